//! Asks brokers and controllers which cluster they belong to, within a time limit.

use anyhow::{Context, Result, anyhow, ensure};
use control_api::calls::Status;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use control_api::secured::{self, Credentials};
use kafka_client::clock::now;
use kafka_client::metadata::Metadata;
use kafka_client::settings::Settings;
use kafka_client::{Client, address_of};
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

pub(super) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);
/// The wait for a server whose response the command can do without.
pub(super) const OPTIONAL_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) enum Protocol {
    Kafka(Arc<Settings>),
    Control(Credentials),
}

pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    pub(super) protocol: Protocol,
}

pub(super) struct Response<T> {
    pub(super) address: String,
    pub(super) value: T,
}

impl Servers {
    pub(super) fn cluster_ids(&self, wait: Duration) -> Result<Vec<Response<String>>> {
        self.ask_each(Protocol::cluster_id, wait)
    }

    /// The addresses that the brokers of their cluster advertise.
    pub(super) fn brokers(&self) -> Result<Vec<String>> {
        let responses = self.ask_each(Protocol::brokers, RESPONSE_TIME_MAX)?;
        Ok(responses.into_iter().flat_map(|it| it.value).collect())
    }

    /// Fails if no server responds. Each has a thread, because a name lookup cannot be cancelled.
    fn ask_each<T: Send + 'static>(
        &self,
        ask: fn(Protocol, &str) -> Result<T>,
        wait: Duration,
    ) -> Result<Vec<Response<T>>> {
        let (sender, results) = sync_channel(self.addresses.len());
        for address in self.addresses.clone() {
            let protocol = self.protocol.clone();
            let sender = sender.clone();
            thread::Builder::new().spawn(move || {
                let result = ask(protocol, &address).map(|value| Response { address, value });
                // The receiver is gone after the deadline.
                let _ = sender.send(result);
            })?;
        }
        drop(sender);
        let mut deadline = now() + wait;
        let mut responses = Vec::new();
        let mut failure = anyhow!("no response from {}", self.addresses.join(","));
        while let Ok(result) = results.recv_timeout(deadline.saturating_duration_since(now())) {
            match result {
                Ok(response) => {
                    responses.push(response);
                    deadline = deadline.min(now() + OPTIONAL_TIME_MAX);
                }
                Err(error) => failure = error,
            }
        }
        ensure!(!responses.is_empty(), failure);
        Ok(responses)
    }
}

impl Protocol {
    fn cluster_id(self, address: &str) -> Result<String> {
        let id = match self {
            Protocol::Kafka(settings) => metadata(address, settings)?.cluster_id,
            // The handshake has the id, so this needs no quorum.
            Protocol::Control(credentials) => {
                let party = Party::client(credentials, String::new());
                let opening =
                    secured::connect(address, &party, Role::Operator, 0, RESPONSE_TIME_MAX);
                let (_, server) = runtime()?
                    .block_on(opening)
                    .with_context(|| format!("cannot connect to the controller at {address}"))?;
                Some(server.cluster_id)
            }
        };
        id.filter(|it| !it.is_empty())
            .with_context(|| format!("{address} reports no cluster id"))
    }

    fn brokers(self, address: &str) -> Result<Vec<String>> {
        Ok(match self {
            Protocol::Kafka(settings) => {
                metadata(address, settings)?.brokers.into_values().collect()
            }
            Protocol::Control(credentials) => {
                let party = Party::client(credentials, String::new());
                let client = ControlClient::new(vec![address.to_owned()], party, Role::Operator);
                let status =
                    runtime()?.block_on(client.call_one(address, Status, RESPONSE_TIME_MAX))?;
                let brokers = status.image.live_brokers();
                brokers
                    .map(|it| address_of(&it.host, it.port.into()))
                    .collect()
            }
        })
    }
}

/// Whether `address` is one of `known`, possibly under another name or through loopback.
pub(super) fn is_among(address: &str, known: &[String]) -> bool {
    let resolve = |it: &str| Vec::from_iter(it.to_socket_addrs().into_iter().flatten());
    let is_same = |own: SocketAddr, other: SocketAddr| {
        let is_on_this_host = || UdpSocket::bind((other.ip(), 0)).is_ok();
        let is_alias = own.ip().is_loopback() && !other.ip().is_loopback();
        own == other || (own.port() == other.port() && is_alias && is_on_this_host())
    };
    known.iter().any(|it| it == address)
        || resolve(address).into_iter().any(|own| {
            let mut others = known.iter().flat_map(|it| resolve(it));
            others.any(|other| is_same(own, other))
        })
}

fn metadata(address: &str, settings: Arc<Settings>) -> Result<Metadata> {
    kafka_client::block_on(async {
        let mut client = Client::connect(vec![address.to_owned()], settings).await?;
        client.metadata(Some(&[])).await
    })
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}
