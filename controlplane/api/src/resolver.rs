//! Name lookups that a slow DNS server cannot turn into delays elsewhere.
//!
//! The system's resolver blocks and cannot be cancelled. Each lookup therefore has a detached thread, which no runtime waits for when it
//! stops, and callers share the one that is running for a name. If it is slow or fails, they use the name's previous addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a caller waits for a lookup if it can do without.
const OPTIONAL_WAIT: Duration = Duration::from_millis(100);
/// Beyond this many names, the previous addresses are forgotten.
const NAMES_MAX: usize = 4_096;

static NAMES: Mutex<BTreeMap<String, watch::Sender<Lookup>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Lookup {
    is_running: bool,
    /// Of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Of the last lookup.
    error: Option<String>,
}

/// Connects to `host:port`. The caller bounds the time.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(&resolve(address).await?[..]).await
}

/// The addresses of `host:port`.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let mut lookup = begin(address)?;
    let previous = lookup.borrow().addresses.clone();
    let wait = if previous.is_empty() {
        Duration::MAX
    } else {
        OPTIONAL_WAIT
    };
    let Ok(ended) = timeout(wait, lookup.wait_for(|it| !it.is_running)).await else {
        return Ok(previous);
    };
    let ended = ended.map_err(io::Error::other)?;
    match &ended.error {
        Some(error) if ended.addresses.is_empty() => Err(io::Error::other(error.clone())),
        Some(_) | None => Ok(ended.addresses.clone()),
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

/// Starts a lookup unless one is running.
fn begin(address: &str) -> io::Result<watch::Receiver<Lookup>> {
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if names.len() >= NAMES_MAX {
        names.retain(|_, lookup| lookup.borrow().is_running);
    }
    let lookup = names.entry(address.to_owned()).or_default();
    if lookup.send_if_modified(|it| !std::mem::replace(&mut it.is_running, true)) {
        let shared = lookup.clone();
        let spawned = spawn(address, move |result| {
            shared.send_modify(|it| {
                it.error = result
                    .map(|found| it.addresses = found)
                    .err()
                    .map(|error| error.to_string());
                it.is_running = false;
            });
        });
        spawned.inspect_err(|_| lookup.send_modify(|it| it.is_running = false))?;
    }
    Ok(lookup.subscribe())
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
