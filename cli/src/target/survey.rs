//! Collects the cluster ids of all servers that a target names, and compares them.

use super::endpoints::Endpoint;
use super::servers::Servers;
use anyhow::{Result, anyhow, bail};
use control_api::handshake::HandshakeError;
use std::fmt::{self, Display};
use std::time::Duration;

/// A cluster, and how the command came to it.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) id: Option<String>,
    pub(super) address: String,
    pub(super) origin: String,
}

impl Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            Some(id) => write!(formatter, "cluster {id}")?,
            None => formatter.write_str("the cluster")?,
        }
        write!(formatter, " at {} (from {})", self.address, self.origin)
    }
}

#[derive(Default)]
pub(super) struct Survey {
    found: Vec<Identity>,
    /// One message for each list of servers whose cluster id is unknown.
    pub(super) gaps: Vec<String>,
    /// The origin of controllers that have another secret, and so belong to another cluster.
    pub(super) foreign: Option<String>,
}

impl Survey {
    pub(super) fn add(&mut self, identity: Identity) {
        match identity.id {
            Some(_) => self.found.push(identity),
            None => self.gaps.push(format!("{identity} reports no cluster id")),
        }
    }

    pub(super) fn ask(&mut self, servers: Result<&Servers>, origin: &str, wait: Duration) {
        match servers.and_then(|it| it.cluster_ids(wait)) {
            Ok(responses) => self.found.extend(responses.into_iter().map(|it| Identity {
                id: Some(it.value),
                address: it.address,
                origin: origin.to_owned(),
            })),
            Err(error) => {
                if matches!(error.downcast_ref(), Some(HandshakeError::Secret)) {
                    self.foreign = Some(origin.to_owned());
                }
                self.gaps.push(format!(
                    "cannot check the cluster id of {origin}: {error:#}"
                ));
            }
        }
    }

    pub(super) fn ask_all(&mut self, endpoints: &[Endpoint<'_>], wait: Duration) {
        for endpoint in endpoints {
            let servers = endpoint.servers.as_ref().map_err(|it| anyhow!("{it:#}"));
            self.ask(servers, &endpoint.source.origin(endpoint.key), wait);
        }
    }

    /// The id that all servers agree on. `None` if none has responded.
    pub(super) fn cluster_id(&self) -> Result<Option<String>> {
        let Some(first) = self.found.first() else {
            return Ok(None);
        };
        if let Some(other) = self.found.iter().find(|it| it.id != first.id) {
            bail!(
                "the target mixes two clusters: {first} and {other}; \
                 give the addresses of one cluster, or choose a --profile"
            );
        }
        Ok(first.id.clone())
    }
}
