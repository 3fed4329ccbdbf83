//! The options that all client commands share, and the runtime that they run on.

use super::Client;
use super::settings::{PROTOCOLS, Settings};
use crate::output::Format;
use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use process_support::parse::{self, Addresses, items};
use std::path::PathBuf;

const PORT_DEFAULT: u16 = 9092;
const BOOTSTRAP_DEFAULT: &str = "127.0.0.1:9092";

#[derive(Args)]
pub(crate) struct ClientOptions {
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
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
}

impl ClientOptions {
    /// Connects and runs a command. The epoll driver also works where io_uring is not permitted.
    pub(crate) fn run(
        self,
        command: impl AsyncFnOnce(&mut Client, Format) -> Result<()>,
    ) -> Result<()> {
        let format = match self.json {
            true => Format::Json,
            false => Format::Text,
        };
        let settings = self.command_config.as_deref().map(Settings::load);
        let settings = settings.transpose()?.unwrap_or_default();
        let bootstrap = self.addresses(&settings)?;
        let client_id = settings.client_id.as_deref().unwrap_or("millrace");
        bench::client_id::set(client_id.to_owned().leak());
        let builder = monoio::RuntimeBuilder::<monoio::LegacyDriver>::new();
        let runtime = builder.enable_timer().build();
        let mut runtime = runtime.context("cannot start the runtime")?;
        runtime.block_on(async {
            let mut client = Client::connect(bootstrap, settings).await?;
            command(&mut client, format).await
        })
    }

    /// The bootstrap addresses without their prefixes. A prefix such as `SSL://` must not lead to a plaintext connection.
    fn addresses(&self, settings: &Settings) -> Result<Vec<String>> {
        let mut addresses = Addresses::concat(&self.bootstrap);
        if addresses.is_empty() {
            let text = settings.bootstrap.as_deref().unwrap_or(BOOTSTRAP_DEFAULT);
            let parsed = parse_addresses(text).map_err(|why| anyhow!("bootstrap.servers: {why}"));
            addresses = parsed?.0;
        }
        for address in &mut addresses {
            if let Some((scheme, rest)) = address.split_once("://") {
                let protocol = settings.protocol();
                ensure!(
                    scheme.eq_ignore_ascii_case(protocol),
                    "the address {address} does not match the security.protocol of --command-config, which is {protocol}"
                );
                *address = rest.to_owned();
            }
        }
        Ok(addresses)
    }
}

fn parse_addresses(text: &str) -> Result<Addresses, String> {
    let addresses = items(text).map(parse_address);
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    match addresses.is_empty() {
        true => Err("expected HOST:PORT".to_owned()),
        false => Ok(Addresses(addresses)),
    }
}

/// Accepts what Kafka's clients accept: a prefix such as `PLAINTEXT://`, and a host without a port.
fn parse_address(text: &str) -> Result<String, String> {
    let address = match text.split_once("://") {
        None => text,
        Some((scheme, address)) if PROTOCOLS.contains(&scheme.to_uppercase().as_str()) => address,
        Some((scheme, _)) => return Err(format!("{scheme} is not a security protocol")),
    };
    match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        None if !address.is_empty() => Ok(format!("{text}:{PORT_DEFAULT}")),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err("expected HOST:PORT".to_owned()),
    }
}
