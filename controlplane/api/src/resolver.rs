//! The process's cache of host names. It keeps a slow or dead DNS server from delaying connections.
//!
//! The system's resolver blocks and cannot be cancelled. Each lookup therefore has a detached thread, which no runtime waits for when it
//! stops, and callers share the one that is running for a name. If it is slow or fails, they use the name's previous addresses.

mod race;

pub use self::race::{CONNECT_DELAY, race};

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Callers that have previous addresses wait for a lookup until it is this old.
const OPTIONAL_WAIT: Duration = Duration::from_millis(100);
/// The result of a lookup, good or bad, is reused for this long.
const LOOKUP_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Beyond this many names, the previous addresses are forgotten.
const NAMES_MAX: usize = 4_096;

/// By host, so that a broker and a controller on one host share an entry.
static NAMES: Mutex<BTreeMap<String, watch::Sender<Lookup>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Lookup {
    running_since: Option<Instant>,
    ended: Option<Instant>,
    /// Of the last lookup that succeeded, with port 0.
    addresses: Vec<SocketAddr>,
    /// Of the last lookup.
    error: Option<String>,
}

/// Connects to the first address of `host:port` that accepts. The caller bounds the time.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = resolve(address).await?;
    let connected = race(&addresses, TcpStream::connect, || sleep(CONNECT_DELAY)).await;
    // A refusal says more than the unreachable network of another address family.
    let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    connected.map_err(|errors| {
        let error = errors.into_iter().max_by_key(is_refusal);
        error.unwrap_or_else(|| io::Error::other("the host has no address"))
    })
}

/// The addresses of `host:port`.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split(address)?;
    resolve_host(host, port, sleep).await
}

/// The addresses of a host, on any executor. `sleep` is that executor's timer.
pub async fn resolve_host<S: Future<Output = ()>>(
    host: &str,
    port: u16,
    sleep: impl FnOnce(Duration) -> S,
) -> io::Result<Vec<SocketAddr>> {
    if let Some(literal) = literal(host, port) {
        return Ok(vec![literal]);
    }
    let mut lookup = subscribe(host);
    let running_since = lookup.borrow().running_since;
    if let Some(since) = running_since {
        let has_addresses = !lookup.borrow().addresses.is_empty();
        tokio::select! {
            _ = lookup.wait_for(|it| it.running_since != running_since) => {}
            () = sleep(OPTIONAL_WAIT.saturating_sub(since.elapsed())), if has_addresses => {}
        }
    }
    let lookup = lookup.borrow();
    if let Some(error) = &lookup.error
        && lookup.addresses.is_empty()
    {
        return Err(io::Error::other(error.clone()));
    }
    let mut addresses = lookup.addresses.clone();
    addresses.iter_mut().for_each(|it| it.set_port(port));
    Ok(addresses)
}

/// Starts a lookup of `host:port` unless it has addresses, so that a later failover needs no DNS.
pub fn prefetch(address: &str) {
    if let Ok((host, port)) = split(address)
        && literal(host, port).is_none()
        && entry(host).borrow().addresses.is_empty()
    {
        subscribe(host);
    }
}

/// Blocks for at most `wait`. Returns the addresses of each `host:port`, or none where the lookup failed or was too slow.
pub(crate) fn resolve_within(addresses: &[&str], wait: Duration) -> Vec<Vec<SocketAddr>> {
    let (deadline, (sender, results)) = (Instant::now() + wait, mpsc::channel());
    let mut found = vec![Vec::new(); addresses.len()];
    for (index, address) in addresses.iter().enumerate() {
        let sender = sender.clone();
        match address.parse() {
            Ok(literal) => found[index].push(literal),
            Err(_) => drop(spawn(address, move |result| {
                drop(sender.send((index, result)))
            })),
        }
    }
    drop(sender);
    while let Ok((index, result)) = results.recv_timeout(deadline - Instant::now()) {
        found[index] = result.unwrap_or_default();
    }
    found
}

fn split(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':');
    let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT"))
}

/// An IPv6 address may have brackets and a zone.
fn literal(host: &str, port: u16) -> Option<SocketAddr> {
    let host = host.trim_matches(['[', ']']);
    let text = if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    };
    text.parse().ok()
}

fn entry(host: &str) -> watch::Sender<Lookup> {
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if names.len() >= NAMES_MAX {
        names.retain(|_, lookup| lookup.borrow().running_since.is_some());
    }
    names.entry(host.to_owned()).or_default().clone()
}

/// Starts a lookup unless one is running or has just ended.
fn subscribe(host: &str) -> watch::Receiver<Lookup> {
    let lookup = entry(host);
    if lookup.send_if_modified(|it| it.begin(Instant::now())) {
        let shared = lookup.clone();
        let name = host.to_owned();
        let done = move |result| finish(&name, &shared, result);
        if let Err(error) = spawn(&format!("{host}:0"), done) {
            finish(host, &lookup, Err(error));
        }
    }
    lookup.subscribe()
}

fn finish(host: &str, lookup: &watch::Sender<Lookup>, result: io::Result<Vec<SocketAddr>>) {
    let has_worked = {
        let last = lookup.borrow();
        last.ended.is_some() && last.error.is_none()
    };
    if has_worked && let Err(error) = &result {
        tracing::warn!(host, %error, "cannot resolve a name; using its previous addresses");
    }
    lookup.send_modify(|it| it.end(Instant::now(), result));
}

impl Lookup {
    /// Whether the caller is to run a lookup.
    fn begin(&mut self, now: Instant) -> bool {
        let is_recent = self.ended.is_some_and(|it| now < it + LOOKUP_INTERVAL_MIN);
        let is_due = self.running_since.is_none() && !is_recent;
        if is_due {
            self.running_since = Some(now);
        }
        is_due
    }

    fn end(&mut self, now: Instant, result: io::Result<Vec<SocketAddr>>) {
        self.running_since = None;
        self.ended = Some(now);
        self.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = result {
            self.addresses = addresses;
        }
    }
}

fn spawn(
    address: &str,
    done: impl FnOnce(io::Result<Vec<SocketAddr>>) + Send + 'static,
) -> io::Result<()> {
    let address = address.to_owned();
    let thread = thread::Builder::new().name("resolver".to_owned());
    thread
        .spawn(move || done(address.to_socket_addrs().map(Iterator::collect)))
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    /// Gives a name these addresses, and a later lookup that never ends.
    fn with_dead_name_server(host: &str, addresses: &[&str]) {
        let addresses = addresses.iter().map(|it| literal(it, 0).unwrap());
        entry(host).send_modify(|it| {
            it.addresses = addresses.collect();
            it.running_since = Some(Instant::now());
        });
    }

    #[test]
    fn lookups_are_shared_and_spaced_and_a_failure_keeps_the_addresses() {
        let start = Instant::now();
        let mut lookup = Lookup::default();
        let addresses = vec![literal("127.0.0.1", 0).unwrap()];
        assert!(lookup.begin(start));
        assert!(!lookup.begin(start + 9 * LOOKUP_INTERVAL_MIN));
        let ended = start + 10 * LOOKUP_INTERVAL_MIN;
        lookup.end(ended, Ok(addresses.clone()));
        assert!(!lookup.begin(ended + LOOKUP_INTERVAL_MIN / 2));
        assert!(lookup.begin(ended + LOOKUP_INTERVAL_MIN));
        lookup.end(ended, Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(lookup.addresses, addresses);
    }

    #[tokio::test]
    async fn addresses_need_no_lookup_and_all_ports_share_a_name() {
        with_dead_name_server("shared.invalid", &["127.0.0.1"]);
        for (text, expected) in [
            ("10.1.2.3:1", "10.1.2.3:1"),
            ("[::1]:1", "[::1]:1"),
            ("::1:1", "[::1]:1"),
            ("[fe80::1%2]:1", "[fe80::1%2]:1"),
            ("shared.invalid:1", "127.0.0.1:1"),
            ("shared.invalid:2", "127.0.0.1:2"),
        ] {
            let expected: SocketAddr = expected.parse().unwrap();
            assert_eq!(resolve(text).await.unwrap(), [expected]);
        }
        assert!(resolve("shared.invalid").await.is_err());
    }

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next() {
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = working.local_addr().unwrap().port();
        // A listener whose queue is full drops further connection requests.
        let silent = literal("127.0.0.2", port).unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(silent).unwrap();
        let _listener = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();

        with_dead_name_server("two.invalid", &["127.0.0.2", "127.0.0.1"]);
        let stream = connect(&format!("two.invalid:{port}")).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working.local_addr().unwrap());
    }
}
