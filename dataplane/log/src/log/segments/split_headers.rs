//! The batches of a segment that a torn write could bring back to life if its file were written again: see `allocator.rs`.
//!
//! No CRC covers a batch's offset. Where a sector ends behind the offset and before the end of the CRC, a new batch that begins at the same
//! place may get its first sector to the disk and no other. It would lend its offset to the old one, which is whole:
//!
//! ```text
//!   | offset | length | epoch | magic | CRC | what the CRC covers ...
//!   ... new sector |  old sector
//! ```

use crate::log::limits::{SECTOR_BYTES, SPLIT_HEADER_EVERY_BYTES, SPLIT_HEADERS_SPARE};
use crate::log::types::block_floor;

/// Of a batch, up to the end of its CRC.
const UNCOVERED_BYTES: u64 = 21;

/// Where the sectors begin that split a header; `None` if that is not known, or if it is too many to be worth knowing.
pub(crate) struct SplitHeaders(Option<Vec<u32>>);

impl SplitHeaders {
    /// Of a segment without batches.
    pub(crate) const NONE_YET: SplitHeaders = SplitHeaders(Some(Vec::new()));
    pub(crate) const UNKNOWN: SplitHeaders = SplitHeaders(None);

    /// A batch begins here.
    #[inline]
    pub(crate) fn note(&mut self, position: u64) {
        let next_sector = (position + 1).next_multiple_of(SECTOR_BYTES);
        let is_split = next_sector < position + UNCOVERED_BYTES;
        let Some(sectors) = self.0.as_mut().filter(|_| is_split) else {
            return;
        };
        let allowed = SPLIT_HEADERS_SPARE + position / SPLIT_HEADER_EVERY_BYTES;
        match u32::try_from(next_sector) {
            Ok(sector) if (sectors.len() as u64) < allowed => sectors.push(sector),
            _ => self.0 = None,
        }
    }

    /// The blocks that have to be zeros for none of those batches to be whole.
    pub(crate) fn blocks(&self) -> Option<Vec<u64>> {
        let sectors = self.0.as_ref()?.iter();
        Some(Vec::from_iter(
            sectors.map(|sector| block_floor(u64::from(*sector))),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks_of(positions: impl IntoIterator<Item = u64>) -> Option<Vec<u64>> {
        let mut headers = SplitHeaders::NONE_YET;
        positions.into_iter().for_each(|at| headers.note(at));
        headers.blocks()
    }

    #[test]
    fn a_header_is_split_where_a_sector_ends_before_its_crc_does() {
        assert_eq!(blocks_of([0, 491, 512, 4096 - 21, 4096]), Some(vec![]));
        assert_eq!(
            blocks_of([492, 4096 - 20, 8192 - 1, 8192 + 500]),
            Some(vec![0, 4096, 8192, 8192])
        );
    }

    #[test]
    fn of_small_batches_there_are_too_many() {
        let segment_of = |batch_bytes| blocks_of((0..1 << 27).step_by(batch_bytes));
        assert!(segment_of(16_001).is_some());
        assert!(segment_of(65_535).is_some());
        assert!(segment_of(4_001).is_none());
    }
}
