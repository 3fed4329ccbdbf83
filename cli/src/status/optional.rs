//! The controllers of a command that works without them, and does more with them.

use super::report::ClusterStatus;
use crate::control::credentials::CredentialArgs;
use crate::health::verdict::Health;
use crate::target::Identity;
use anyhow::Result;
use clap::Args;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use control_api::secured::Credentials;
use process_support::parse::{self, Addresses};

#[derive(Args)]
pub(crate) struct OptionalControllers {
    /// Addresses of the controllers, which know more than the brokers, such as lost data and the load of each shard
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...", value_parser = parse::addresses)]
    controllers: Vec<Addresses>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

pub(crate) struct NamedControllers {
    pub(crate) addresses: Vec<String>,
    pub(crate) credentials: Credentials,
}

pub(crate) struct Controllers {
    pub(crate) addresses: Vec<String>,
    pub(crate) client: ControlClient,
}

impl OptionalControllers {
    pub(crate) fn load(&self) -> Result<Option<NamedControllers>> {
        let addresses = Addresses::concat(&self.controllers);
        if addresses.is_empty() {
            return Ok(None);
        }
        Ok(Some(NamedControllers {
            credentials: self.credentials.load_for(&addresses)?,
            addresses,
        }))
    }
}

impl NamedControllers {
    /// The controllers of another cluster refuse its id, so no command mixes two.
    pub(crate) fn of_cluster(self, cluster: &Identity) -> Controllers {
        let party = Party::client(self.credentials, cluster.id.clone().unwrap_or_default());
        Controllers {
            client: ControlClient::new(self.addresses.clone(), party, Role::Operator),
            addresses: self.addresses,
        }
    }
}

impl Controllers {
    /// What `millrace status` finds.
    pub(crate) async fn health(&self) -> Result<Health> {
        let status = ClusterStatus::read(&self.client, &self.addresses).await?;
        Ok(status.into_health())
    }

    /// For a thread that has no tokio runtime.
    pub(crate) fn wait_for_health(&self) -> Result<Health> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build()?.block_on(self.health())
    }
}
