//! Chooses a cluster of `millrace dev` for a command for which nothing else names a cluster.
//!
//! Such a command has always gone to the default address, so whatever listens there comes first.

use crate::dev::discovery;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

const DEFAULT_PORT: u16 = 9092;
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) enum Local {
    Absent,
    /// The path of the chosen cluster's profile.
    Profile(String),
    /// Why no cluster is chosen, although one runs.
    Ignored(String),
}

pub(super) fn choose() -> Local {
    let mut clusters = discovery::running();
    if let Some(cluster) = clusters.iter().find(|it| it.ports.contains(&DEFAULT_PORT)) {
        return Local::Profile(cluster.profile.clone());
    }
    // A test run must not take the commands away from a developer's own cluster.
    if clusters.iter().any(|it| !it.is_temporary) {
        clusters.retain(|it| !it.is_temporary);
    }
    let reason = match clusters.as_slice() {
        [] => return Local::Absent,
        [only] if is_default_port_free() => return Local::Profile(only.profile.clone()),
        [_] => format!(
            "the cluster of `millrace dev` is not the default, because another program listens on 127.0.0.1:{DEFAULT_PORT}"
        ),
        _ => "several clusters of `millrace dev` run".to_owned(),
    };
    let choices = clusters.iter().map(|it| {
        let path = shlex::try_quote(&it.profile).unwrap_or_default();
        format!("--profile {path}")
    });
    Local::Ignored(format!(
        "{reason}; add {}",
        Vec::from_iter(choices).join(" or ")
    ))
}

/// Connects, because a port that the firewall forwards to a container has no socket here.
fn is_default_port_free() -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
    let connected = TcpStream::connect_timeout(&address, PROBE_TIME_MAX);
    connected.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
}
