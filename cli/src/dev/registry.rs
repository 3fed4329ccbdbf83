//! The schema registry of a local cluster. This command binds its port and hands it over, so a
//! taken port is replaced without a race, and clients can connect before the process has started.

use super::{http, security};
use crate::local_cluster::layout::{self, Cluster, Member};
use crate::output;
use anyhow::{Context, Result};
use std::net::TcpListener;
use std::process::Command;

pub(super) const DEFAULT_PORT: u16 = 8081;

pub(super) fn local_url(cluster: &Cluster) -> Option<String> {
    let scheme = if cluster.secure { "https" } else { "http" };
    (cluster.registry_port).map(|_| format!("{scheme}://{}", layout::registry_address(cluster)))
}

/// The URL for the user's clients, with the host of the bootstrap address.
pub(super) fn client_url(cluster: &Cluster) -> Option<String> {
    let scheme = if cluster.secure { "https" } else { "http" };
    let bootstrap = cluster.client_address(Member::FIRST_BROKER);
    let (host, _) = bootstrap.rsplit_once(':')?;
    Some(format!("{scheme}://{host}:{}", cluster.registry_port?))
}

/// Listens on the cluster's registry port, or else on a free one, which it records.
pub(super) fn listen(cluster: &mut Cluster) -> Result<TcpListener> {
    let wanted = cluster.listen_port(Member::REGISTRY);
    // A port that the firewall forwards to a container can be bound.
    let is_free = wanted != 0 && http::connect(wanted).is_none();
    let first = is_free.then(|| TcpListener::bind((layout::registry_ip(cluster), wanted)).ok());
    let listener = first
        .flatten()
        .map_or_else(|| TcpListener::bind((layout::registry_ip(cluster), 0)), Ok);
    let listener = listener.context("the registry cannot listen; add --no-registry")?;
    let port = listener.local_addr()?.port();
    if wanted != 0 && port != wanted {
        output::note(&format!(
            "port {wanted} is in use, so the registry has port {port}"
        ));
    }
    cluster.registry_port = Some(port);
    cluster.save()?;
    Ok(listener)
}

pub(super) fn configure(cluster: &Cluster, command: &mut Command) {
    // They could name another cluster.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("MILLRACE_") && !text.starts_with("MILLRACE_LOG") {
            command.env_remove(name);
        }
    }
    let brokers = cluster
        .members_of(crate::local_cluster::layout::Kind::Broker)
        .into_iter();
    let brokers = Vec::from_iter(brokers.map(|it| cluster.address(it)));
    command.args(["registry", "serve", "--bootstrap", &brokers.join(",")]);
    command
        .arg("--dev-member")
        .arg(cluster.data_of(Member::REGISTRY));
    if cluster.secure {
        command
            .arg("--command-config")
            .arg(security::path(cluster, security::JAVA_FILE));
        command
            .arg("--cert")
            .arg(security::path(cluster, security::KEYSTORE_FILE));
    }
}
