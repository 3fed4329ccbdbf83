//! The Kafka client behind `millrace topic`, `group`, `cluster`, `user` and `acl`. It needs only a bootstrap address, keeps one
//! connection for each broker, and sends one request at a time.

mod acls;
pub(crate) mod configs;
mod connection;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod membership;
pub(crate) mod metadata;
pub(crate) mod offsets;
pub(crate) mod options;
mod properties;
mod sasl;
mod settings;
mod stream;
mod tls;

use anyhow::{Result, anyhow};
use bench::clock::now;
use bench::topic::Refusal;
use connection::Connection;
use error::{Unreachable, connection_failure, is_retriable, name_permission};
use settings::Settings;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;
use wire::{ApiKey, EncodeError, ErrorCode, Reader, Writer};

/// The time that a broker may take for a request. The connection waits longer than this.
pub(crate) const REQUEST_TIMEOUT_MS: i32 = 15_000;
/// Long enough for a leader election.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
/// A request to a silent host can use up the whole time, and the next one goes to the new leader.
const ATTEMPTS_MIN: u32 = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Client {
    /// The bootstrap addresses, then the brokers that metadata has named.
    addresses: Vec<String>,
    settings: Settings,
    connections: HashMap<String, Connection>,
}

impl Client {
    /// Fails at once if no bootstrap broker is reachable.
    async fn connect(bootstrap: Vec<String>, settings: Settings) -> Result<Self> {
        let mut client = Client {
            addresses: bootstrap,
            settings,
            connections: HashMap::new(),
        };
        match client.any_broker().await {
            Ok(_) => Ok(client),
            Err(error) if !error.is::<Unreachable>() => Err(error),
            Err(error) => Err(anyhow!(
                "{error:#}; check --bootstrap, or start a local cluster with `millrace dev`"
            )),
        }
    }

    /// The address of a reachable broker. The error names every address that was tried.
    async fn any_broker(&mut self) -> Result<String> {
        let mut addresses = self.addresses.clone();
        addresses.sort_by_key(|address| !self.connections.contains_key(address));
        let mut failure: Option<anyhow::Error> = None;
        for address in addresses {
            match self.connection(&address).await {
                Ok(_) => return Ok(address),
                // Other brokers would reject the same settings, and count more failed logins.
                Err(error) if !error.is::<Unreachable>() => return Err(error),
                Err(error) => {
                    failure = Some(match failure {
                        Some(earlier) => error.context(format!("{earlier:#}")),
                        None => error,
                    });
                }
            }
        }
        Err(failure.unwrap_or_else(|| anyhow!("no broker address is known")))
    }

    async fn connection(&mut self, address: &str) -> Result<&mut Connection> {
        self.connections.retain(|_, it| !it.is_expiring());
        match self.connections.entry(address.to_owned()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let connection = Connection::open(address, &self.settings).await;
                Ok(entry.insert(connection.map_err(|error| connection_failure(address, error))?))
            }
        }
    }

    /// Sends one request in the highest version up to `version_max` that the broker supports.
    pub(crate) async fn call<R>(
        &mut self,
        address: &str,
        (api, version_max): (ApiKey, i16),
        encode: impl FnOnce(&mut Writer<'_>, i16) -> Result<(), EncodeError>,
        decode: impl FnOnce(&mut Reader<'_>, i16) -> Result<R>,
    ) -> Result<R> {
        let connection = self.connection(address).await?;
        let version = connection.versions.agreed_at_most(api, version_max);
        let unsupported = Refusal(ErrorCode::UnsupportedVersion.code());
        let version =
            version.map_err(|why| anyhow::Error::new(unsupported).context(why.to_string()))?;
        let exchange = connection.call(
            api,
            version,
            |writer| encode(writer, version),
            |reader| Ok(decode(reader, version)),
        );
        let mut error = match exchange.await {
            Ok(decoded) => {
                connection.is_admitted = true;
                return decoded.map_err(|error| name_permission(api, error));
            }
            Err(error) => error,
        };
        let was_admitted = connection.is_admitted;
        self.connections.remove(address);
        if error.is::<EncodeError>() {
            return Err(error);
        }
        if !was_admitted
            && let Some(rejected) = Connection::missing_login(address, &self.settings).await
        {
            error = rejected.into();
        }
        Err(connection_failure(
            address,
            error.context(format!("{api:?} failed")),
        ))
    }

    /// Like `call`, for a request that any broker serves.
    pub(crate) async fn call_any<R>(
        &mut self,
        api: (ApiKey, i16),
        encode: impl FnOnce(&mut Writer<'_>, i16) -> Result<(), EncodeError>,
        decode: impl FnOnce(&mut Reader<'_>, i16) -> Result<R>,
    ) -> Result<R> {
        let address = self.any_broker().await?;
        self.call(&address, api, encode, decode).await
    }
}

/// Repeats an attempt while it fails for a transient reason. Each attempt must look up its leader or coordinator again.
pub(crate) async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = now() + RETRY_TIME_MAX;
    let mut attempts = 0;
    loop {
        attempts += 1;
        match attempt().await {
            Err(error) if is_retriable(&error) && (now() < deadline || attempts < ATTEMPTS_MIN) => {
            }
            result => return result,
        }
        monoio::time::sleep(RETRY_PAUSE).await;
    }
}

pub(crate) fn address_of(host: &str, port: i32) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
