//! The options that all commands share that connect to brokers.

use crate::client_properties::{self, ClientProperties};
use crate::output::Format;
use crate::target::{self, Access, Brokers, Connected, Identity, Sources};
use anyhow::{Result, anyhow};
use clap::Args;
use kafka_client::Client;
use kafka_client::settings::{Settings, parse_addresses};
use process_support::parse::{self, Addresses};
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct BrokerOptions {
    /// One or more brokers of the cluster, separated by commas [default: bootstrap.servers of --command-config, or 127.0.0.1:9092]
    #[arg(
        short,
        long,
        global = true,
        aliases = ["bootstrap-server", "brokers"],
        env = "MILLRACE_BOOTSTRAP",
        value_name = "HOST:PORT",
        value_parser = parse_addresses
    )]
    bootstrap: Vec<Addresses>,
    /// A properties file with the TLS and SASL settings, in the keys of Kafka's Java client or of librdkafka
    #[arg(long, global = true, env = "MILLRACE_COMMAND_CONFIG", value_name = "FILE", value_parser = parse::path())]
    command_config: Option<PathBuf>,
    /// Set one property of --command-config, overriding the file; repeatable. A property that is unknown or has no effect is an error
    #[arg(id = client_properties::FLAG, short = 'X', global = true, value_name = "KEY=VALUE")]
    properties: Vec<String>,
}

#[derive(Args)]
pub(crate) struct ClientOptions {
    #[command(flatten)]
    brokers: BrokerOptions,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
}

impl BrokerOptions {
    pub(crate) fn load(&self) -> Result<Brokers> {
        client_properties::check_none_dropped(&self.properties)?;
        let properties = ClientProperties::parse(&self.properties)?;
        let file = self.command_config.as_deref();
        let settings = Settings::install_with_overrides(file, &properties.overrides, "millrace")?;
        // Beside -X, `bootstrap` can come only from a variable or a profile, which rank lower.
        let given = match properties.bootstrap {
            Some(text) => {
                parse_addresses(text)
                    .map_err(|why| anyhow!("-X bootstrap.servers: {why}"))?
                    .0
            }
            None => Addresses::concat(&self.bootstrap),
        };
        let addresses = settings.bootstrap_addresses(given)?;
        Ok(Brokers {
            addresses,
            settings,
        })
    }

    /// The file of --command-config, if reading it again gives all settings.
    pub(crate) fn regular_settings_file(&self) -> Option<PathBuf> {
        let file = self.command_config.clone();
        file.filter(|it| it.is_file() && self.properties.is_empty())
    }
}

impl ClientOptions {
    pub(crate) fn format(&self) -> Format {
        match self.json {
            true => Format::Json,
            false => Format::Text,
        }
    }

    pub(crate) fn brokers(&self) -> Result<Brokers> {
        self.brokers.load()
    }

    /// Connects and runs a command.
    pub(crate) fn run(
        self,
        sources: &Sources,
        access: Access,
        command: impl AsyncFnOnce(&mut Client, &Identity, Format) -> Result<()>,
    ) -> Result<()> {
        let format = self.format();
        let brokers = self.brokers.load()?;
        kafka_client::block_on(async {
            let Connected {
                mut client,
                cluster,
            } = target::connect_brokers(sources, &brokers, None, access).await?;
            command(&mut client, &cluster, format).await
        })
    }
}
