//! Who asks, from where and until when: what a handler is told of a request beside its message.

use crate::io::Instant;
use crate::request::respond::AnswerTo;
use std::cell::OnceCell;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

/// Which versions of an API a broker serves.
pub type Versions = RangeInclusive<i16>;

/// The one listener that there is, by the name that Kafka gives it unless it is told another.
pub const LISTENER: &str = "PLAINTEXT";

/// What all requests of a connection have in common.
pub struct Peer {
    pub listener: &'static str,
    pub address: SocketAddr,
    pub principal: Principal,
    software: OnceCell<Software>,
}

/// In whose name a client asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal {
    /// Kafka's `User:ANONYMOUS`: the listener asks nobody who they are.
    Anonymous,
}

/// What a client says that it is (KIP-511).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Software {
    pub name: String,
    pub version: String,
}

/// One request, filled in once. It borrows what it says of the client, so that it costs no memory.
#[derive(Clone, Copy)]
pub struct RequestContext<'a> {
    pub peer: &'a Peer,
    pub client_id: Option<&'a str>,
    pub received: Instant,
    /// When the client stops waiting: the end of the request's own timeout, or never if it names none.
    pub deadline: Instant,
    pub to: AnswerTo,
}

impl Peer {
    pub fn new(address: SocketAddr) -> Peer {
        Peer {
            listener: LISTENER,
            address,
            principal: Principal::Anonymous,
            software: OnceCell::new(),
        }
    }

    /// Known once the client has said so.
    pub fn software(&self) -> Option<&Software> {
        self.software.get()
    }

    /// What it says first counts: a client does not change while it is connected.
    pub fn set_software(&self, name: &str, version: &str) {
        self.software.get_or_init(|| Software {
            name: name.to_owned(),
            version: version.to_owned(),
        });
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on listener {}", self.address, self.listener)?;
        match self.software() {
            Some(Software { name, version }) => write!(f, " using {name} {version}"),
            None => Ok(()),
        }
    }
}

impl RequestContext<'_> {
    pub fn version(&self) -> i16 {
        self.to.version
    }

    /// Milliseconds that the client still waits.
    pub fn ms_left(&self, now: Instant) -> u64 {
        self.deadline.nanos_since(now) / 1_000_000
    }
}

/// The end of a request's `timeout_ms`, which counts from when its turn came.
pub fn deadline(at: Instant, timeout_ms: i32) -> Instant {
    at.after_ms(u64::try_from(timeout_ms).unwrap_or(0))
}
