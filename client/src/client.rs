//! A client of a whole cluster. It needs only a bootstrap address, and keeps one connection for each broker.

use crate::clock::now;
use crate::connection::Monoio;
use crate::error::{
    Refusal, Rejected, Unreachable, check, connection_failure, is_retriable, name_permission,
};
use crate::handshake::offered_mechanisms;
use crate::request::Request;
use crate::settings::{Settings, protocol};
use crate::transport::{self, Network, Transport};
use anyhow::{Context, Result, anyhow};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wire::messages::{FindCoordinatorRequest, SaslHandshakeRequest};
use wire::{ApiKey, EncodeError, ErrorCode, Reader, Writer};

/// The time that a broker may take for a request. The connection waits longer than this.
pub const REQUEST_TIMEOUT_MS: i32 = 15_000;
/// Long enough for a leader election.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
/// A request to a silent host can use up the whole time, and the next one goes to the new leader.
const ATTEMPTS_MIN: u32 = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub struct Client {
    /// The bootstrap addresses, then the brokers that metadata has named.
    pub(crate) addresses: Vec<String>,
    settings: Arc<Settings>,
    /// The idle ones. A call that fails or is cancelled does not return its connection.
    connections: RefCell<BTreeMap<String, Session>>,
    network: Box<dyn Network>,
    /// Whether transient errors are retried, which needs monoio's timer.
    pub(crate) retries: bool,
}

struct Session {
    transport: Box<dyn Transport>,
    /// Whether the broker has served a request that needs a login on a SASL listener.
    is_admitted: bool,
}

/// Whose coordinator a request is for.
#[derive(Clone, Copy)]
pub enum Coordinator<'a> {
    Group(&'a str),
    Transaction(&'a str),
}

impl Client {
    /// Fails at once if no bootstrap broker is reachable.
    pub async fn connect(bootstrap: Vec<String>, settings: Arc<Settings>) -> Result<Self> {
        let mut client = Client::unconnected(bootstrap, settings);
        client.retries = true;
        client.any_broker().await?;
        Ok(client)
    }

    /// It connects on its first request, and leaves retries to the caller.
    pub fn unconnected(bootstrap: Vec<String>, settings: Arc<Settings>) -> Self {
        Client::over(Box::new(Monoio), bootstrap, settings)
    }

    /// A client for another event loop. It connects on its first request, and leaves retries to the caller.
    pub fn over(
        network: Box<dyn Network>,
        bootstrap: Vec<String>,
        settings: Arc<Settings>,
    ) -> Self {
        Client {
            addresses: bootstrap,
            settings,
            connections: RefCell::default(),
            network,
            retries: false,
        }
    }

    /// The address of a reachable broker. The error names every address that was tried.
    pub async fn any_broker(&mut self) -> Result<String> {
        let mut addresses = self.addresses.clone();
        addresses.sort_by_key(|address| !self.connections.get_mut().contains_key(address));
        let mut failure: Option<anyhow::Error> = None;
        for address in addresses {
            match self.take_session(&address).await {
                Ok(session) => {
                    self.return_session(&address, session);
                    return Ok(address);
                }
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

    async fn take_session(&self, address: &str) -> Result<Session> {
        let idle = {
            let mut connections = self.connections.borrow_mut();
            connections.retain(|_, it| !it.transport.is_expiring());
            connections.remove(address)
        };
        if let Some(session) = idle {
            return Ok(session);
        }
        let opened = self.network.open(address, &self.settings).await;
        Ok(Session {
            transport: opened.map_err(|error| connection_failure(address, error))?,
            is_admitted: self.settings.login.is_some(),
        })
    }

    fn return_session(&self, address: &str, session: Session) {
        (self.connections.borrow_mut()).insert(address.to_owned(), session);
    }

    /// Sends one request in the highest version that both sides support, and returns what `read` makes of the response.
    pub async fn call<R: Request, T>(
        &mut self,
        address: &str,
        request: &R,
        read: impl FnOnce(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        let mut read = Some(read);
        let mut value = None;
        let read_once = |_: usize, response: R::Response<'_>| {
            value = read.take().map(|read| read(response)).transpose()?;
            Ok(())
        };
        self.pipeline(address, std::slice::from_ref(request), read_once)
            .await?;
        Ok(value.expect("a request should have a response"))
    }

    /// Sends all requests before it reads a response, so the responses must be small. `read` gets
    /// each with the position of its request, also after it has failed. Returns the first error.
    ///
    /// Calls to several brokers may run at once.
    pub async fn pipeline<R: Request>(
        &self,
        address: &str,
        requests: &[R],
        mut read: impl FnMut(usize, R::Response<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut session = self.take_session(address).await?;
        let versions = session.transport.versions();
        let version = match versions.agreed_at_most(R::API, R::VERSION_MAX) {
            Ok(version) => version,
            Err(why) => {
                let unsupported = Refusal(ErrorCode::UnsupportedVersion.code());
                self.return_session(address, session);
                return Err(anyhow::Error::new(unsupported).context(why.to_string()));
            }
        };
        let transport = session.transport.as_mut();
        let mut result = Ok(());
        let exchanged = async {
            let mut ids = Vec::new();
            for request in requests {
                let encode = |writer: &mut Writer<'_>| request.write(writer, version);
                ids.push(transport::send(transport, R::API, version, encode).await?);
            }
            for (position, id) in ids.into_iter().enumerate() {
                let decode = |reader: &mut Reader<'_>| {
                    let response = R::read_response(reader, version).map_err(Into::into);
                    let outcome = response.and_then(|it| read(position, it));
                    if result.is_ok() {
                        result = outcome;
                    }
                    Ok(())
                };
                transport::receive(transport, R::API, version, id, decode).await?;
            }
            anyhow::Ok(())
        };
        let exchanged = exchanged.await;
        let result = result.map_err(|error| name_permission(R::API, error));
        match exchanged {
            Ok(()) => {
                session.is_admitted = true;
                self.return_session(address, session);
                result
            }
            Err(error) => result.and(Err(self.explain_failure(address, session, error).await)),
        }
    }

    async fn explain_failure(
        &self,
        address: &str,
        session: Session,
        mut error: anyhow::Error,
    ) -> anyhow::Error {
        drop(session.transport);
        if error.is::<EncodeError>() {
            return error;
        }
        if !session.is_admitted
            && let Some(rejected) = missing_login(&*self.network, address, &self.settings).await
        {
            error = rejected.into();
        }
        connection_failure(address, error)
    }

    /// Like `call`, for a request that any broker serves.
    pub async fn call_any<R: Request, T>(
        &mut self,
        request: &R,
        read: impl FnOnce(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        let address = self.any_broker().await?;
        self.call(&address, request, read).await
    }

    /// The highest version of the API that a broker and this client both support.
    pub async fn agreed_version(&mut self, api: wire::ApiKey) -> Result<i16> {
        let address = self.any_broker().await?;
        let session = self.take_session(&address).await?;
        let version = session.transport.versions().agreed(api);
        self.return_session(&address, session);
        version
    }

    /// Like `call`, sent to a coordinator and retried while that changes.
    pub async fn call_coordinator<R: Request, T>(
        &mut self,
        coordinator: Coordinator<'_>,
        request: &R,
        read: impl Fn(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        let (key, key_type) = match coordinator {
            Coordinator::Group(key) => (key, 0),
            Coordinator::Transaction(key) => (key, 1),
        };
        let lookup = FindCoordinatorRequest {
            key,
            key_type,
            ..Default::default()
        };
        retry_if(self.retries, async || {
            let found = self.call_any(&lookup, |response| {
                check(response.error_code, response.error_message)?;
                Ok(address_of(response.host, response.port))
            });
            let address = found.await?;
            self.call(&address, request, &read).await
        })
        .await
    }
}

/// A SASL listener closes the connection of a client that does not log in, and gives no reason. This asks whether it is one.
async fn missing_login(
    network: &dyn Network,
    address: &str,
    settings: &Arc<Settings>,
) -> Option<Rejected> {
    let mut connection = network.open(address, settings).await.ok()?;
    connection
        .versions()
        .agreed(ApiKey::SaslAuthenticate)
        .ok()?;
    let (request, version) = (
        SaslHandshakeRequest { mechanism: "" },
        SaslHandshakeRequest::VERSION_MAX,
    );
    let offered = transport::call(
        connection.as_mut(),
        ApiKey::SaslHandshake,
        version,
        |writer| request.write(writer, version),
        |reader| {
            Ok(offered_mechanisms(&SaslHandshakeRequest::read_response(
                reader, version,
            )?))
        },
    );
    let offered = offered.await.ok()??;
    Some(Rejected(format!(
        "the listener requires a login with one of {offered}; set security.protocol={} and sasl.mechanism in --command-config",
        protocol(settings.tls.is_some(), true)
    )))
}

/// Repeats an attempt while it fails for a transient reason. Each attempt must look up its leader or coordinator again.
pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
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

pub(crate) async fn retry_if<T>(
    retries: bool,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    match retries {
        true => retry(attempt).await,
        false => attempt().await,
    }
}

/// Runs client code on this thread. The epoll driver also works where io_uring is not permitted.
pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let builder = monoio::RuntimeBuilder::<monoio::LegacyDriver>::new();
    let runtime = builder.enable_timer().build();
    runtime.context("cannot start the runtime")?.block_on(work)
}

pub fn address_of(host: &str, port: i32) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
