//! How many bytes of group changes one request to the controllers takes.
//!
//! A light change waits for the request in flight. So while groups with light changes share the
//! queue with a backlog, a request takes about as many bytes as double its time. With slow disks or
//! links that is still the full size.

use crate::io::Instant;

/// One change may be longer.
const BYTES_MAX: usize = 256 * 1024;
const BYTES_MIN: usize = 32 * 1024;
/// The controllers store two to three times this in a millisecond.
const BYTES_PER_MS: u64 = 32 * 1024;
/// Twice the default interval of automatic commits.
const MEMORY_MS: u64 = 10_000;

#[derive(Clone, Copy, Default)]
pub(super) struct RequestSize {
    reduced_bytes: usize,
    reduced_until: Instant,
}

impl RequestSize {
    pub(super) fn bytes_max(self, now: Instant) -> usize {
        match now < self.reduced_until {
            true => self.reduced_bytes,
            false => BYTES_MAX,
        }
    }

    /// One slow request raises the size only a little.
    pub(super) fn after_light_request(self, sent: Instant, now: Instant) -> RequestSize {
        let bytes = now.nanos_since(sent).saturating_mul(BYTES_PER_MS) / 1_000_000;
        let raised = self.bytes_max(now) / 8 * 9;
        RequestSize {
            reduced_bytes: (bytes as usize).min(raised).clamp(BYTES_MIN, BYTES_MAX),
            reduced_until: now.after_ms(MEMORY_MS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_shrink_only_for_a_while_and_only_if_the_controllers_are_fast() {
        let at = |ms| Instant(0).after_ms(ms);
        let slow = RequestSize::default().after_light_request(at(0), at(20));
        assert_eq!(slow.bytes_max(at(20)), BYTES_MAX);
        let fast = slow.after_light_request(at(20), at(22));
        assert_eq!(fast.bytes_max(at(22)), 64 * 1024);
        let stalled = fast.after_light_request(at(22), at(500));
        assert_eq!(stalled.bytes_max(at(500)), 72 * 1024);
        assert_eq!(stalled.bytes_max(at(500 + MEMORY_MS)), BYTES_MAX);
    }
}
