//! Closes the connections that the metadata no longer allows: those of a deleted user, and all of
//! them on a broker that would ignore the cluster's ACLs.
//!
//! A changed password closes nothing, as in Kafka, so that it can be replaced without an outage.

use control_api::image::MetadataImage;

use crate::connection::peer::Peer;
use crate::io::Io;
use crate::security::sasl::Mechanism;
use crate::server::clients::Clients;
use crate::shard::services::Services;

/// Why the client must not be served, if so.
pub(super) fn reason<I: Io>(services: &Services<I>, peer: &Peer) -> Option<&'static str> {
    services.with_image(|image| {
        if has_unenforced_acls(services, image) {
            return Some("the cluster has ACLs, and this broker has no authorizer");
        }
        let credentials = || image.security.users.get(peer.principal().name());
        let has_credential = match peer.sasl.borrow().mechanism()? {
            Mechanism::Plain => credentials().is_some(),
            Mechanism::Scram(scram) => credentials().is_some_and(|it| it.contains_key(&scram)),
            Mechanism::OAuthBearer => true,
        };
        (!has_credential).then_some("its user was deleted")
    })
}

/// Call it after the shard has replaced the image `before`.
pub(super) fn close_revoked<I: Io>(clients: &Clients<I>, before: &MetadataImage) {
    let services = &clients.shard;
    let image = services.image();
    if image.security.users.ptr_eq(&before.security.users) && !has_unenforced_acls(services, &image)
    {
        return;
    }
    for client in clients.connections.clients() {
        let Some(reason) = reason(services, &client.peer) else {
            continue;
        };
        // Requests that were received already must not be served either.
        client.peer.sasl.borrow_mut().fail();
        services.io.shutdown(client.stream.socket());
        super::login::log(clients, &client.peer, &reason);
    }
}

fn has_unenforced_acls<I: Io>(services: &Services<I>, image: &MetadataImage) -> bool {
    services.security.refuses_acls() && !image.security.acls.is_empty()
}
