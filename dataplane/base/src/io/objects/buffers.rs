//! Reuses the memory of blocks that were read from the store. Faulting in a new mapping costs more than reading into it.

use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::io::{Buffer, Slice};

/// The sizes of full blocks. Smaller ones would leave too much of a buffer unused.
const REUSED_BYTES: RangeInclusive<usize> = 896 << 10..=1 << 20;
/// Further unused buffers are freed.
const UNUSED_MAX: usize = 4;

/// Every buffer that it has shared. One is unused once its last slice is gone.
#[derive(Default)]
pub(super) struct BlockBuffers(Mutex<Vec<Buffer>>);

impl BlockBuffers {
    /// An empty buffer with room for `bytes`, or `None` if there is no memory.
    pub(super) fn take(&self, bytes: usize) -> Option<Buffer> {
        let mut shared = self.lock();
        let mut unused = Vec::from_iter(shared.extract_if(.., |it| it.truncate(0)));
        let is_block = REUSED_BYTES.contains(&bytes);
        let reused = unused.pop_if(|_| is_block);
        shared.extend(unused.drain(..unused.len().min(UNUSED_MAX)));
        drop(shared);
        reused.or_else(|| Buffer::allocate(if is_block { *REUSED_BYTES.end() } else { bytes }))
    }

    /// All that the buffer holds.
    pub(super) fn share(&self, buffer: Buffer) -> Slice {
        let slice = buffer.slice(0..buffer.len());
        if buffer.capacity() == *REUSED_BYTES.end() {
            self.lock().push(buffer);
        }
        slice
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Buffer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_only_after_its_last_slice_and_few_are_kept() {
        let buffers = BlockBuffers::default();
        let read = |byte: u8| {
            let mut buffer = buffers.take(1_000_000).unwrap();
            buffer.append(1_000_000, |target| target.fill(byte));
            buffers.share(buffer)
        };
        let mut slices = Vec::from_iter((0..10).map(read));
        let (part, unused) = (slices.remove(0).slice(5..6), slices.remove(0).as_ptr());
        assert_eq!((read(10).as_ptr(), part[0]), (unused, 0));
        drop((part, slices));
        buffers.take(1);
        assert_eq!(buffers.lock().len(), UNUSED_MAX);
    }
}
