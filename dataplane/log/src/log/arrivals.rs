//! When back-dated records arrived, so that retention counts from then and an import survives.
//!
//! Records that arrive on time need no entry. The checkpoint stores the entries, and a leader sends
//! them to its followers, so that copying a log does not restart its retention.
//!
//! ```text
//! count u32 x { start offset i64, end offset i64, arrival ms i64 }
//! ```

use std::ops::Range;

use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::types::Offset;

/// A record whose timestamp is further than this before its arrival is back-dated.
const DELAY_MS_MAX: i64 = 1_000;
/// Beyond this, neighbouring entries are merged, which only keeps records longer.
const ENTRIES_MAX: usize = 1_024;
const ENTRY_BYTES: usize = 24;

const MAGIC: u32 = u32::from_be_bytes(*b"MRAR");
const VERSION: u16 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    offsets: Range<Offset>,
    /// Of the last back-dated batch among them.
    arrived_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Arrivals {
    /// In offset order, and about one for each segment.
    entries: Vec<Entry>,
    /// The entries are complete below this offset, even if this replica has yet to copy the records.
    complete_before: Offset,
}

#[inline]
pub(crate) fn is_backdated(max_timestamp: i64, arrived_ms: i64) -> bool {
    arrived_ms.saturating_sub(max_timestamp) > DELAY_MS_MAX
}

impl Arrivals {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn is_known(&self, offset: Offset) -> bool {
        offset < self.complete_before
    }

    /// Records back-dated batches at the end of the log, in the segment that starts at `segment`.
    pub(crate) fn record(&mut self, offsets: Range<Offset>, segment: Offset, arrived_ms: i64) {
        self.truncate(offsets.start);
        if let Some(last) = self.entries.last_mut()
            && last.offsets.start >= segment
        {
            last.offsets.end = offsets.end;
            last.arrived_ms = last.arrived_ms.max(arrived_ms);
            return;
        }
        if self.entries.len() >= ENTRIES_MAX {
            self.halve();
        }
        self.entries.push(Entry {
            offsets,
            arrived_ms,
        });
    }

    /// The last arrival of a back-dated batch among these offsets.
    pub(crate) fn latest(&self, offsets: Range<Offset>) -> Option<i64> {
        let first = (self.entries).partition_point(|it| it.offsets.end <= offsets.start);
        let later = self.entries[first..].iter();
        let overlapping = later.take_while(|it| it.offsets.start < offsets.end);
        overlapping.map(|it| it.arrived_ms).max()
    }

    /// Forgets the offsets from `end` on.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let kept = self.entries.partition_point(|it| it.offsets.start < end);
        self.entries.truncate(kept);
        if let Some(last) = self.entries.last_mut() {
            last.offsets.end = last.offsets.end.min(end);
        }
        self.complete_before = self.complete_before.min(end);
    }

    /// Forgets deleted records, and corrects arrivals that a wrong clock has put in the future.
    pub(crate) fn trim(&mut self, log_start: Offset, now_ms: i64) {
        self.entries.retain_mut(|entry| {
            entry.arrived_ms = entry.arrived_ms.min(now_ms);
            entry.offsets.end > log_start
        });
    }

    /// For a follower. The entries are complete below `log_end`.
    pub(crate) fn to_message(&self, log_end: Offset) -> Vec<u8> {
        let mut encoder = Encoder::new(MAGIC, VERSION, 32 + self.entries.len() * ENTRY_BYTES);
        encoder.i64(log_end.0);
        self.encode(&mut encoder);
        encoder.finish()
    }

    pub(crate) fn from_message(bytes: &[u8]) -> Result<Arrivals, CodecError> {
        let (mut decoder, _) = Decoder::new(bytes, MAGIC, VERSION)?;
        let complete_before = Offset(decoder.i64()?);
        let arrivals = Arrivals::decode(&mut decoder)?;
        decoder.end()?;
        Ok(Arrivals {
            complete_before,
            ..arrivals
        })
    }

    pub(crate) fn encode(&self, encoder: &mut Encoder) {
        encoder.u32(self.entries.len() as u32);
        for entry in &self.entries {
            encoder.i64(entry.offsets.start.0);
            encoder.i64(entry.offsets.end.0);
            encoder.i64(entry.arrived_ms);
        }
    }

    pub(crate) fn decode(decoder: &mut Decoder<'_>) -> Result<Arrivals, CodecError> {
        let count = decoder.count(ENTRY_BYTES)?;
        if count > ENTRIES_MAX {
            return Err(CodecError::Malformed);
        }
        let mut entries: Vec<Entry> = Vec::with_capacity(count);
        for _ in 0..count {
            let entry = Entry {
                offsets: Offset(decoder.i64()?)..Offset(decoder.i64()?),
                arrived_ms: decoder.i64()?,
            };
            let overlaps = (entries.last()).is_some_and(|it| it.offsets.end > entry.offsets.start);
            if overlaps || entry.offsets.is_empty() {
                return Err(CodecError::Malformed);
            }
            entries.push(entry);
        }
        Ok(Arrivals {
            entries,
            complete_before: Offset(0),
        })
    }

    fn halve(&mut self) {
        let merge = |pair: &[Entry]| Entry {
            offsets: pair[0].offsets.start..pair[pair.len() - 1].offsets.end,
            arrived_ms: pair[0].arrived_ms.max(pair[pair.len() - 1].arrived_ms),
        };
        self.entries = self.entries.chunks(2).map(merge).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;

    /// Segments of 100 offsets. Each has a back-dated batch at 10 and one at 50, a second apart.
    fn arrivals(segments: i64) -> Arrivals {
        let mut arrivals = Arrivals::default();
        for base in (0..segments).map(|it| 100 * it) {
            for (start, delay_ms) in [(base + 10, 0), (base + 50, 1_000)] {
                let offsets = Offset(start)..Offset(start + 5);
                arrivals.record(offsets, Offset(base), base * 1_000 + delay_ms);
            }
        }
        arrivals
    }

    fn latest(arrivals: &Arrivals, offsets: Range<i64>) -> Option<i64> {
        arrivals.latest(Offset(offsets.start)..Offset(offsets.end))
    }

    #[test]
    fn a_later_segment_does_not_keep_an_earlier_one() {
        let mut arrivals = arrivals(3);
        assert_eq!(latest(&arrivals, 0..100), Some(1_000));
        assert_eq!(latest(&arrivals, 0..111), Some(101_000));
        assert_eq!(latest(&arrivals, 155..210), None);
        arrivals.truncate(Offset(210));
        arrivals.trim(Offset(55), 90_000);
        assert_eq!(latest(&arrivals, 0..100), None);
        assert_eq!(latest(&arrivals, 0..300), Some(90_000));
    }

    #[test]
    fn many_segments_take_bounded_memory_and_none_expires_early() {
        let segments = 5 * ENTRIES_MAX as i64;
        let arrivals = arrivals(segments);
        assert!(arrivals.entries.len() <= ENTRIES_MAX);
        for base in (0..segments).map(|it| 100 * it) {
            assert!(latest(&arrivals, base..base + 100) >= Some(base * 1_000 + 1_000));
        }
    }

    #[test]
    fn a_followers_message_is_still_read() {
        let stored = golden("log-arrivals.1", || arrivals(2).to_message(Offset(170)));
        let read = Arrivals::from_message(&stored).unwrap();
        assert_eq!(read.entries, arrivals(2).entries);
        assert!(read.is_known(Offset(169)) && !read.is_known(Offset(170)));
        assert_eq!(read.to_message(Offset(170)), stored);
    }
}
