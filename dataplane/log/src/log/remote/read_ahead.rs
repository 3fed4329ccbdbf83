//! Decides how far to read ahead of each sequential reader: as much as it has read lately.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::format::Directory;
use crate::io::Instant;
use crate::log::types::Offset;

/// What a reader has read counts for less and less over this time.
const MEMORY_NANOS: u64 = 4_000_000_000;
const READERS_MAX: usize = 4_096;

/// A reader is recognized by the offset at which its last block ended.
#[derive(Default)]
pub(super) struct ReadWindows(RefCell<BTreeMap<(Directory, Offset), Window>>);

struct Window {
    bytes: usize,
    updated: Instant,
}

/// A block that a reader has finished.
pub(super) struct Finished {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) bytes: usize,
}

impl Window {
    fn bytes_at(&self, now: Instant) -> usize {
        let left_nanos = MEMORY_NANOS.saturating_sub(now.nanos_since(self.updated));
        (self.bytes as u128 * u128::from(left_nanos) / u128::from(MEMORY_NANOS)) as usize
    }
}

impl ReadWindows {
    /// Returns the bytes to read ahead. The window of a reader that waits for the store doubles with
    /// each round trip.
    pub(super) fn advance(&self, directory: &Directory, block: Finished, now: Instant) -> usize {
        let mut windows = self.0.borrow_mut();
        let before = windows.remove(&(directory.clone(), block.start));
        if windows.len() >= READERS_MAX {
            windows.retain(|_, it| it.bytes_at(now) > 0);
        }
        let bytes = before.map_or(0, |it| it.bytes_at(now)) + block.bytes;
        if windows.len() < READERS_MAX {
            let window = Window {
                bytes,
                updated: now,
            };
            windows.insert((directory.clone(), block.end), window);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    fn window_after_ten_blocks(pause_ms: u64) -> usize {
        let windows = ReadWindows::default();
        let directory = Directory::new("cluster", 1, TopicId([1; 16]), 0);
        let advance = |number: i64| {
            let block = Finished {
                start: Offset(number),
                end: Offset(number + 1),
                bytes: 1_000,
            };
            windows.advance(
                &directory,
                block,
                Instant(0).after_ms(number as u64 * pause_ms),
            )
        };
        (0..10).map(advance).fold(0, |_, bytes| bytes)
    }

    #[test]
    fn the_window_follows_the_speed_of_the_reader() {
        assert_eq!(window_after_ten_blocks(0), 10_000);
        assert_eq!(window_after_ten_blocks(4_000), 1_000);
    }
}
