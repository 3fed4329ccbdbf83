//! The interim checkpoint: a later recovery point in the segment of the durable checkpoint, with the index entries up to it.
//!
//! It is overwritten in place and never synced, so a power loss may leave an older or a torn one.
//!
//! ```text
//! length u32 | "MRIC" | version | checkpoint: length u32, bytes | suffix start u64 | index: length u32, bytes | crc32c | ignored bytes
//! ```

use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::format::index::Index;

/// Its name in the partition's directory.
pub(crate) const INTERIM_FILE: &str = "checkpoint.interim";

const MAGIC: u32 = u32::from_be_bytes(*b"MRIC");
const VERSION: u16 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InterimCheckpoint {
    pub(crate) checkpoint: Checkpoint,
    /// The position up to which the segment's index file reached.
    pub(crate) suffix_start: u64,
    /// See [`Index::suffix`]. It ends at the recovery point.
    pub(crate) index_suffix: Index,
}

impl InterimCheckpoint {
    /// The index of the recovery point's segment, if `stored` has the entries before the suffix.
    ///
    /// It ends a few batches before the recovery point, so that the loader notices a file that lacks them.
    pub(crate) fn complete_index(&self, stored: &Index) -> Option<Index> {
        let recovery = self.checkpoint.recovery;
        let fits = stored.base() == recovery.segment && stored.covered_bytes() >= self.suffix_start;
        let index = fits.then(|| stored.followed_by(&self.index_suffix))?;
        Some(index.prefix(recovery.position))
            .filter(|it| it.covered_bytes() > stored.covered_bytes())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (checkpoint, index) = (self.checkpoint.encode(), self.index_suffix.encode());
        let mut encoder = Encoder::new(MAGIC, VERSION, 32 + checkpoint.len() + index.len());
        encoder.bytes(&checkpoint);
        encoder.u64(self.suffix_start);
        encoder.bytes(&index);
        let frame = encoder.finish();
        [&(frame.len() as u32).to_le_bytes()[..], &frame].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<InterimCheckpoint, CodecError> {
        let (length, rest) = bytes.split_first_chunk().ok_or(CodecError::Malformed)?;
        let frame = rest.get(..u32::from_le_bytes(*length) as usize);
        let frame = frame.ok_or(CodecError::Malformed)?;
        let (mut decoder, _) = Decoder::new(frame, MAGIC, VERSION)?;
        let checkpoint = Checkpoint::decode(decoder.bytes()?)?;
        let (recovery, suffix_start) = (checkpoint.recovery, decoder.u64()?);
        let index_suffix = Index::decode(decoder.bytes()?, recovery.segment)?;
        decoder.end()?;
        let index_end = (index_suffix.covered_bytes(), index_suffix.next_offset());
        if index_end != (recovery.position, recovery.offset) {
            return Err(CodecError::Malformed);
        }
        Ok(InterimCheckpoint {
            checkpoint,
            suffix_start,
            index_suffix,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::checkpoint::RecoveryPoint;
    use crate::log::format::codec::golden;
    use crate::log::types::Offset;

    /// Batches of one offset and 1,000 bytes, with rising timestamps.
    fn index(batches: i64) -> Index {
        let mut index = Index::new(Offset(100));
        for batch in 0..batches {
            index.append(Offset(100 + batch), Offset(101 + batch), 1000, batch, 2500);
        }
        index
    }

    fn interim(stored_batches: i64, batches: i64) -> InterimCheckpoint {
        let suffix_start = stored_batches as u64 * 1000;
        let recovery = RecoveryPoint {
            offset: Offset(100 + batches),
            segment: Offset(100),
            position: batches as u64 * 1000,
        };
        InterimCheckpoint {
            checkpoint: Checkpoint {
                recovery,
                ..Checkpoint::of_start(Offset(100), Offset(100))
            },
            suffix_start,
            index_suffix: index(batches).suffix(suffix_start),
        }
    }

    #[test]
    fn it_keeps_its_form_whatever_follows_it_and_no_damage_passes() {
        let stored = golden("log-interim-checkpoint.1", || interim(10, 30).encode());
        assert_eq!(interim(10, 30).encode(), stored);
        let padded = [&stored[..], &[7; 100]].concat();
        assert_eq!(InterimCheckpoint::decode(&padded), Ok(interim(10, 30)));
        for at in 0..stored.len() {
            let mut damaged = padded.clone();
            damaged[at] ^= 4;
            assert!(InterimCheckpoint::decode(&damaged).is_err(), "byte {at}");
            assert!(
                InterimCheckpoint::decode(&stored[..at]).is_err(),
                "cut at {at}"
            );
        }
    }

    #[test]
    fn the_index_is_completed_only_from_a_file_that_reaches_the_suffix() {
        for stored_batches in [10, 15] {
            let completed = interim(10, 30).complete_index(&index(stored_batches));
            assert_eq!(completed, Some(index(30).prefix(30_000)));
        }
        assert_eq!(interim(10, 30).complete_index(&index(9)), None);
        assert_eq!(interim(10, 30).complete_index(&index(30)), None);
    }

    #[test]
    fn a_long_suffix_is_small_and_still_leads_near_every_offset() {
        let interim = interim(0, 64_000);
        assert!(interim.encode().len() < 20_000);
        let index = interim.complete_index(&index(0)).unwrap();
        assert!((63_990_000..64_000_000).contains(&index.covered_bytes()));
        for batch in 0..63_990 {
            let by_offset = index.boundary_of(Offset(100 + batch)).position;
            let by_time = index.boundary_of_timestamp(batch).position;
            let near = (batch as u64 * 1000).saturating_sub(70_000)..=batch as u64 * 1000;
            assert!(
                near.contains(&by_offset) && near.contains(&by_time),
                "{batch}"
            );
        }
    }
}
