//! Chooses a cluster of `millrace dev` for a command for which nothing else names a cluster.
//!
//! Such a command has always gone to the default address, so whatever listens there comes first.
//! If two clusters could be meant, a command may still read, but it changes neither.

use super::servers::is_among;
use crate::local_cluster::discovery::{self, Running};
use crate::profile::{BOOTSTRAP, CONTROLLERS, Profile};
use process_support::{parse, shell};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

const DEFAULT_PORT: u16 = 9092;
const SEVERAL: &str = "several clusters of `millrace dev` run";
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) enum Local {
    Absent,
    /// The path of the chosen cluster's profile.
    Profile(String),
    /// This cluster has the default address, but another one runs too.
    Contested {
        profile: String,
        reason: String,
    },
    /// Why no cluster is chosen, although one runs.
    Ignored(String),
}

pub(super) fn choose() -> Local {
    let mut clusters = discovery::running();
    if let Some(cluster) = clusters.iter().find(|it| it.ports.contains(&DEFAULT_PORT)) {
        let profile = cluster.profile.clone();
        clusters.retain(|it| !it.is_temporary || it.profile == profile);
        if clusters.len() == 1 {
            return Local::Profile(profile);
        }
        let reason = format!("{SEVERAL}; add {}", choices(&clusters));
        return Local::Contested { profile, reason };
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
        _ => SEVERAL.to_owned(),
    };
    Local::Ignored(format!("{reason}; add {}", choices(&clusters)))
}

/// Why the current profile may not be meant: the user has started another cluster in this directory.
pub(super) fn rival_of(name: &str, profile: &Profile) -> Option<String> {
    let mut clusters = discovery::running();
    let is_named = |it: &Running| Profile::named(&it.profile).is_ok_and(|it| overlap(profile, &it));
    if clusters.iter().any(is_named) {
        return None;
    }
    let directory = std::env::current_dir().ok()?;
    clusters.retain(|it| {
        !it.is_temporary && it.data.parent().is_some_and(|it| directory.starts_with(it))
    });
    (!clusters.is_empty()).then(|| {
        format!(
            "the current profile is {name}, but `millrace dev` runs in this directory; \
             add --profile {name} or {}",
            choices(&clusters)
        )
    })
}

fn overlap(one: &Profile, other: &Profile) -> bool {
    let addresses = |profile: &Profile| {
        let lists = [BOOTSTRAP, CONTROLLERS]
            .into_iter()
            .filter_map(|key| profile.get(key));
        Vec::from_iter(lists.flat_map(parse::addresses).flat_map(|it| it.0))
    };
    let known = addresses(other);
    addresses(one).iter().any(|it| is_among(it, &known))
}

fn choices(clusters: &[Running]) -> String {
    let choices = (clusters.iter()).map(|it| format!("--profile {}", shell::quoted(&it.profile)));
    Vec::from_iter(choices).join(" or ")
}

/// Connects, because a port that the firewall forwards to a container has no socket here.
fn is_default_port_free() -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
    let connected = TcpStream::connect_timeout(&address, PROBE_TIME_MAX);
    connected.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
}
