//! The options that all client commands share, and the runtime that they run on.

use super::Client;
use crate::output::Format;
use anyhow::{Context, Result};
use clap::Args;
use control_api::parse::{Addresses, items};

const PORT_DEFAULT: u16 = 9092;

#[derive(Args)]
pub(crate) struct ClientOptions {
    /// One or more brokers of the cluster, separated by commas
    #[arg(
        short,
        long,
        global = true,
        aliases = ["bootstrap-server", "brokers"],
        env = "MILLRACE_BOOTSTRAP",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9092",
        value_parser = parse_addresses
    )]
    bootstrap: Vec<Addresses>,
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
        bench::client_id::set("millrace");
        let builder = monoio::RuntimeBuilder::<monoio::LegacyDriver>::new();
        let runtime = builder.enable_timer().build();
        let mut runtime = runtime.context("cannot start the runtime")?;
        runtime.block_on(async {
            let mut client = Client::connect(Addresses::concat(&self.bootstrap)).await?;
            command(&mut client, format).await
        })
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

/// Accepts what Kafka's clients accept: a `PLAINTEXT://` prefix, and a host without a port.
fn parse_address(text: &str) -> Result<String, String> {
    let address = match text.split_once("://") {
        None => text,
        Some((scheme, address)) if scheme.eq_ignore_ascii_case("plaintext") => address,
        Some((scheme, _)) => return Err(format!("{scheme} is not supported, only PLAINTEXT")),
    };
    match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        None if !address.is_empty() => Ok(format!("{address}:{PORT_DEFAULT}")),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(address.into()),
        _ => Err("expected HOST:PORT".to_owned()),
    }
}
