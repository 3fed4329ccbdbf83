//! What the client of one request may do. Every check reads the shard's current ACLs.
//! A permission that is checked and granted is recorded as used, also without an authorizer.
//!
//! A denial that the client is told of goes to the audit log. Checks that only filter a listing, or that have an alternative, are silent.

use crate::connection::peer::Peer;
use crate::io::Io;
use crate::security::authorizer::{Acls, Authorizer, Denial, Grants, Requester, TopicViewer};
use crate::security::usage::Usage;
use crate::shard::Shard;
use crate::task::pace::Pace;
use control_api::audit::Actor;
use control_api::backup::is_hidden;
use control_api::readers::ReaderPolicy;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType, WILDCARD};
use kafka_client::permissions::Permissions;
use std::net::IpAddr;
use wire::ApiKey;

/// The main permission of an API, as the API table declares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Open,
    Needs(Operation, ResourceType),
}

type Permission<'a> = (Operation, ResourceType, &'a str);

#[derive(Clone, Copy)]
pub struct Access<'a> {
    authorizer: Option<&'a Authorizer>,
    usage: &'a Usage,
    shard: &'a dyn ShardView,
    peer: &'a Peer,
    client_id: Option<&'a str>,
    api: ApiKey,
    rule: Rule,
}

impl<'a> Access<'a> {
    #[inline]
    pub fn new<I: Io>(
        shard: &'a Shard<I>,
        peer: &'a Peer,
        api: ApiKey,
        client_id: Option<&'a str>,
        rule: Rule,
    ) -> Self {
        Access {
            authorizer: shard.security.authorizer.as_ref(),
            usage: &shard.security.usage,
            shard,
            peer,
            client_id,
            api,
            rule,
        }
    }

    #[inline]
    pub fn has_authorizer(&self) -> bool {
        self.authorizer.is_some()
    }

    /// The client, as the audit log names it.
    pub(crate) fn actor(&self) -> Actor {
        let client_id = self.client_id.unwrap_or_default();
        Actor::new(self.peer.principal().as_str(), self.peer.address, client_id)
    }

    /// Checks the API's rule on one resource.
    #[inline]
    pub fn allows(&self, name: &str) -> bool {
        match self.rule {
            Rule::Needs(operation, kind) => self.may(operation, kind, name),
            // A handler that asks has a permission to check, so its row is wrong. That must not grant anything.
            Rule::Open => self.authorizer.is_none(),
        }
    }

    /// Checks the rule of an API that needs a permission on the cluster.
    pub fn allows_cluster(&self) -> bool {
        self.allows(CLUSTER_NAME)
    }

    /// As [`Access::allows_cluster`], with the message that Kafka's controller gives.
    pub fn check_cluster(&self) -> Result<(), String> {
        if self.allows_cluster() {
            return Ok(());
        }
        let operation = match self.rule {
            Rule::Needs(operation, _) => operation,
            Rule::Open => Operation::All,
        };
        let api = self.api;
        Err(format!("Request {api:?} needs {operation} permission."))
    }

    /// Checks another permission than the API's rule.
    #[inline]
    pub fn may(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        let is_allowed = !is_hidden_topic(kind, name)
            && (self.authorizer).is_none_or(|it| self.check(it, operation, kind, name));
        if is_allowed {
            self.record((operation, kind, name));
        }
        is_allowed
    }

    #[inline]
    fn record(&self, permission: Permission<'_>) {
        let client = || {
            (
                self.peer.principal().as_str(),
                self.client_id.unwrap_or_default(),
            )
        };
        self.usage.record(&self.peer.uses, permission, client);
    }

    /// As [`Access::grants`], for this principal at another address. The operation that it
    /// `needs` there is recorded or audited.
    pub(crate) fn permissions_at(
        &self,
        address: IpAddr,
        (kind, name): (ResourceType, &str),
        needs: Option<Operation>,
    ) -> Permissions {
        if is_hidden_topic(kind, name) {
            return Permissions::of(|_| false);
        }
        let mut permissions = Permissions::of(|_| true);
        if let Some(authorizer) = self.authorizer {
            let requester = Requester {
                address,
                ..requester(self.peer)
            };
            let grants = authorizer.grants(&self.shard.acls(), requester, kind, name);
            if let Some(operation) = needs.filter(|it| !grants.allows(*it)) {
                self.audit(authorizer, address, (operation, kind, name), grants);
            }
            if !authorizer.only_audits() {
                permissions = Permissions::of(|it| grants.allows(it));
            } else if !grants.allows(Operation::Describe) {
                permissions = permissions.only_audited();
            }
        }
        if let Some(operation) = needs.filter(|it| permissions.allows(*it)) {
            self.record((operation, kind, name));
        }
        permissions
    }

    /// Records a listing of these topics as a use of the topic `*`. Many clients list topics that
    /// they do not need, so the audit mode logs only a list that the ACLs would leave empty.
    pub(crate) async fn record_listing(&self, address: IpAddr, topics: impl Iterator<Item = &str>) {
        let permission = (Operation::Describe, ResourceType::Topic, WILDCARD);
        self.record(permission);
        let Some(authorizer) = self.authorizer.filter(|it| it.only_audits()) else {
            return;
        };
        let acls = self.shard.acls();
        let viewer = authorizer.viewer(Requester {
            address,
            ..requester(self.peer)
        });
        let mut pace = Pace::default();
        let mut has_topics = false;
        for topic in topics {
            if viewer.may_describe(&acls, topic) {
                return;
            }
            has_topics = true;
            pace.step().await;
        }
        if has_topics {
            self.audit(authorizer, address, permission, Grants::default());
        }
    }

    /// As [`Access::may`], without an audit line.
    pub fn may_silently(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        // These two replace a permission on a topic. Unless an ACL grants them, the caller checks
        // that one instead, so that it is recorded and audited.
        let is_alternative = matches!(operation, Operation::Create | Operation::Delete);
        if is_alternative && kind == ResourceType::Cluster {
            let grants = (self.authorizer).map(|it| self.shard.grants(it, self.peer, kind, name));
            return grants.is_some_and(|it| it.allows(operation));
        }
        self.grants(kind, name).allows(operation)
    }

    /// All that the client may do on a resource. It bypasses the connection's cache, which a listing would flood.
    pub fn grants(&self, kind: ResourceType, name: &str) -> Grants {
        match self.enforcer() {
            _ if is_hidden_topic(kind, name) => Grants::default(),
            Some(authorizer) => self.shard.grants(authorizer, self.peer, kind, name),
            None => Grants::ALL,
        }
    }

    /// Whether the client may have a producer id: it needs IdempotentWrite on the cluster, or Write on any topic.
    pub async fn may_write_idempotently(&self) -> bool {
        let Some(authorizer) = self.authorizer else {
            return true;
        };
        let (operation, kind) = (Operation::IdempotentWrite, ResourceType::Cluster);
        if self.may_silently(operation, kind, CLUSTER_NAME) {
            return true;
        }
        let (acls, requester) = (self.shard.acls(), requester(self.peer));
        authorizer.may_write_any_topic(&acls, requester).await
            || self.check(authorizer, operation, kind, CLUSTER_NAME)
    }

    /// `None` if the client sees every topic because no ACLs are enforced.
    pub fn viewer(&self) -> Option<TopicViewer> {
        (self.enforcer()).map(|authorizer| authorizer.viewer(requester(self.peer)))
    }

    /// Where no ACLs are enforced, everybody could read the records before, too.
    pub(crate) fn reader_policy(&self, allows_new_readers: bool) -> ReaderPolicy {
        ReaderPolicy {
            allows_new_readers: allows_new_readers || !self.has_authorizer(),
            is_open_without_acls: self.authorizer.is_some_and(Authorizer::allows_without_acls),
        }
    }

    fn enforcer(&self) -> Option<&Authorizer> {
        self.authorizer.filter(|it| !it.only_audits())
    }

    fn check(
        &self,
        authorizer: &Authorizer,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> bool {
        let grants = match kind == ResourceType::Topic {
            true => self.shard.cached_topic_grants(authorizer, self.peer, name),
            false => self.shard.grants(authorizer, self.peer, kind, name),
        };
        if grants.allows(operation) {
            return true;
        }
        let address = self.peer.address.ip();
        self.audit(authorizer, address, (operation, kind, name), grants);
        authorizer.only_audits()
    }

    fn audit(
        &self,
        authorizer: &Authorizer,
        address: IpAddr,
        (operation, resource_type, name): Permission<'_>,
        grants: Grants,
    ) {
        let denial = Denial {
            requester: Requester {
                address,
                ..requester(self.peer)
            },
            via: Some(self.peer.address.ip()).filter(|it| *it != address),
            listener: &self.peer.listener.name,
            client_id: self.client_id,
            api: self.api,
            operation,
            resource_type,
            name,
            is_explicit: grants.denies_explicitly(operation),
        };
        self.shard.audit(authorizer, self.peer, &denial);
    }
}

/// A replacement that is being loaded is denied to everybody, also without an authorizer.
#[inline]
fn is_hidden_topic(kind: ResourceType, name: &str) -> bool {
    kind == ResourceType::Topic && is_hidden(name)
}

fn requester(peer: &Peer) -> Requester<'_> {
    Requester {
        principal: peer.principal().as_str(),
        address: peer.address.ip(),
    }
}

/// Hides the shard's type parameter, so that a request's context needs none.
trait ShardView {
    fn acls(&self) -> Acls;
    fn grants(&self, by: &Authorizer, peer: &Peer, kind: ResourceType, name: &str) -> Grants;
    fn cached_topic_grants(&self, by: &Authorizer, peer: &Peer, name: &str) -> Grants;
    fn audit(&self, by: &Authorizer, peer: &Peer, denial: &Denial<'_>);
}

impl<I: Io> ShardView for Shard<I> {
    fn acls(&self) -> Acls {
        self.with_image(|image| image.security.acls.clone())
    }

    fn grants(&self, by: &Authorizer, peer: &Peer, kind: ResourceType, name: &str) -> Grants {
        self.with_image(|image| by.grants(&image.security.acls, requester(peer), kind, name))
    }

    fn cached_topic_grants(&self, by: &Authorizer, peer: &Peer, name: &str) -> Grants {
        self.with_image(|image| {
            let acls = &image.security.acls;
            let look_up = || by.grants(acls, requester(peer), ResourceType::Topic, name);
            peer.grants.topic(acls, name, look_up)
        })
    }

    fn audit(&self, by: &Authorizer, peer: &Peer, denial: &Denial<'_>) {
        let metrics = &self.metrics.families.authorization;
        by.audit(denial, &peer.grants, self.io.now(), metrics);
    }
}
