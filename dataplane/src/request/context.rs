//! Who asks, from where and until when: what a handler is told of a request beside its message.

pub use crate::connection::peer::Peer;
use crate::io::Instant;
use crate::request::access::Access;
use crate::request::respond::AnswerTo;
use std::ops::RangeInclusive;

/// Which versions of an API a broker serves.
pub type Versions = RangeInclusive<i16>;

/// One request, filled in once. It borrows what it says of the client, so that it costs no memory.
#[derive(Clone, Copy)]
pub struct RequestContext<'a> {
    pub peer: &'a Peer,
    pub client_id: Option<&'a str>,
    pub access: Access<'a>,
    pub received: Instant,
    /// When the client stops waiting: the end of the request's own timeout, or never if it names none.
    pub deadline: Instant,
    pub to: AnswerTo,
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
