//! Total retention, which covers both tiers and counts each byte once.

use control_api::tiering::{Extent, RemoteLog};

use crate::io::Io;
use crate::log::handle::Log;
use crate::log::types::Offset;

/// Decides about the parts of a log, from the oldest on.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// Bytes above `retention.bytes`.
    excess: u64,
    oldest_kept_ms: i64,
    /// The log start after what has expired so far.
    pub start: Offset,
}

impl Expiry {
    /// `local_bytes` must not include uploaded ones. A limit of `None` keeps everything.
    pub fn new(
        remote: &RemoteLog,
        local_bytes: u64,
        (retention_bytes, retention_ms): (Option<u64>, Option<u64>),
        now_ms: i64,
    ) -> Expiry {
        let bytes = remote.manifest.all.bytes + local_bytes;
        Expiry {
            excess: retention_bytes.map_or(0, |kept| bytes.saturating_sub(kept)),
            oldest_kept_ms: retention_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub_unsigned(ms)),
            start: Offset(remote.start),
        }
    }

    /// Expires the next part if all of it is due.
    pub fn take(&mut self, part: Extent) -> bool {
        let is_due = part.end <= self.start.0
            || self.excess >= part.bytes
            || part.newest_ms < self.oldest_kept_ms;
        if is_due {
            self.excess = self.excess.saturating_sub(part.bytes);
            self.start = self.start.max(Offset(part.end));
        }
        is_due
    }

    /// Expires local segments, if the whole remote tier is due. It needs no request, so retention goes on while the store fails.
    pub fn take_both_tiers<I: Io>(&mut self, remote: &RemoteLog, log: &Log<I>) {
        if !self.take(remote.manifest.all) {
            return;
        }
        log.0.state.segments.with_live(|live| {
            for segment in live.iter().filter(|it| it.next.get().0 > remote.end()) {
                let part = Extent {
                    end: segment.next.get().0,
                    bytes: segment.bytes.get(),
                    newest_ms: log.0.state.retained_since_ms(segment).unwrap_or(i64::MAX),
                };
                if part.bytes == 0 || part.end > log.high_watermark().0 || !self.take(part) {
                    return;
                }
            }
        });
    }
}

/// The bytes of the segments that have nothing below `offset`.
pub fn segment_bytes_from<I: Io>(log: &Log<I>, offset: Offset) -> u64 {
    log.0.state.segments.with_live(|live| {
        let later = live.iter().rev().take_while(|it| it.base >= offset);
        later.map(|it| it.bytes.get()).sum()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired(start: i64, limits: (Option<u64>, Option<u64>)) -> i64 {
        let part = |number: i64| Extent {
            end: 10 * number,
            bytes: 100,
            newest_ms: 1_000 * number,
        };
        let mut remote = RemoteLog {
            start,
            ..RemoteLog::default()
        };
        remote.manifest.all.bytes = 400;
        let mut expiry = Expiry::new(&remote, 50, limits, 5_000);
        (1..=4)
            .take_while(|it| expiry.take(part(*it)))
            .for_each(drop);
        expiry.start.0
    }

    #[test]
    fn at_least_the_limits_are_kept() {
        assert_eq!(expired(0, (None, None)), 0);
        assert_eq!(expired(0, (Some(250), None)), 20);
        assert_eq!(expired(0, (Some(251), None)), 10);
        assert_eq!(expired(0, (None, Some(2_000))), 20);
        assert_eq!(expired(0, (None, Some(1_999))), 30);
    }

    #[test]
    fn deleted_records_do_not_count_toward_the_size() {
        assert_eq!(expired(25, (Some(250), None)), 25);
    }
}
