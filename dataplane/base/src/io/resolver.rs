//! Looks up where a host is. The system's resolver blocks, so a thread of its own asks it; whoever names an address needs none.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::thread;

use atomic_waker::AtomicWaker;

#[derive(Default)]
struct Lookup {
    found: Mutex<Option<io::Result<Vec<SocketAddr>>>>,
    waker: AtomicWaker,
}

impl Lookup {
    fn take(&self) -> Option<io::Result<Vec<SocketAddr>>> {
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        found.take()
    }
}

/// All addresses of a host, in the order that the system prefers.
pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let lookup = Arc::new(Lookup::default());
    let (answering, host) = (Arc::clone(&lookup), host.to_owned());
    let looking = move || {
        let found = (host.as_str(), port).to_socket_addrs();
        let found = found.map(Iterator::collect);
        let mut place = answering
            .found
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *place = Some(found);
        drop(place);
        answering.waker.wake();
    };
    thread::Builder::new()
        .name("resolver".to_owned())
        .spawn(looking)?;
    poll_fn(|context| {
        // Registered first: it may be found in between.
        lookup.waker.register(context.waker());
        match lookup.take() {
            Some(found) => Poll::Ready(found),
            None => Poll::Pending,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::ring::{Ring, RingConfig};

    #[test]
    fn hosts_are_found_by_address_and_by_name() {
        let ring = Ring::new(RingConfig::default()).unwrap();
        let find = |host| ring.block_on(resolve(host, 9092));
        for (host, address) in [("10.1.2.3", "10.1.2.3:9092"), ("[::1]", "[::1]:9092")] {
            assert_eq!(find(host).unwrap()[0].to_string(), address);
        }
        assert!(find("localhost").unwrap()[0].ip().is_loopback());
        assert!(find("no-such-host.invalid").is_err());
    }
}
