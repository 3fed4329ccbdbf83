//! Write buffers that are lent to connections, so that a large batch is received where the device
//! will read it (`docs/internals/produce.md`).
//!
//! A loan holds no place in a log. A log takes a filled buffer only if a part of the batch that it
//! appends is that buffer's whole content, so a wrong prediction costs a copy and nothing else.

use std::cell::{Cell, RefCell};
use std::ptr;
use std::rc::Rc;

use super::{BLOCK_BYTES, Buffer, Slice};

/// The loans of one shard.
#[derive(Default)]
pub struct InPlaceBuffers {
    /// Each with the number of its loan.
    filled: RefCell<Vec<(u64, Buffer)>>,
    loans_made: Cell<u64>,
    lent: Cell<usize>,
    lent_max: Cell<usize>,
}

/// The buffers for the end of one batch. Dropping it frees those that no log has taken.
pub struct BufferLoan {
    lender: Rc<InPlaceBuffers>,
    number: u64,
    count: usize,
    empty: Vec<Buffer>,
    head_bytes: usize,
    missing_bytes: usize,
}

impl InPlaceBuffers {
    /// Without this call, nothing is lent.
    pub fn set_limit(&self, buffers: usize) {
        self.lent_max.set(buffers);
    }

    /// Lends buffers for `bytes` bytes that follow `head_bytes` others, or none at all.
    pub fn lend(
        self: &Rc<Self>,
        head_bytes: usize,
        bytes: usize,
        buffer_bytes: usize,
        take_buffer: impl Fn() -> Option<Buffer>,
    ) -> Option<BufferLoan> {
        let count = bytes.div_ceil(buffer_bytes - BLOCK_BYTES);
        if count == 0 || self.lent.get() + count > self.lent_max.get() {
            return None;
        }
        let empty = (0..count).map(|_| take_buffer()).collect::<Option<_>>()?;
        self.lent.set(self.lent.get() + count);
        self.loans_made.set(self.loans_made.get() + 1);
        Some(BufferLoan {
            lender: Rc::clone(self),
            number: self.loans_made.get(),
            count,
            empty,
            head_bytes,
            missing_bytes: bytes,
        })
    }

    #[inline]
    pub fn has_filled(&self) -> bool {
        !self.filled.borrow().is_empty()
    }

    /// The filled buffer whose whole content is `part`.
    pub fn take(&self, part: &[u8]) -> Option<Buffer> {
        let mut filled = self.filled.borrow_mut();
        let index = (filled.iter()).position(|(_, buffer)| ptr::eq(buffer.as_slice(), part))?;
        Some(filled.swap_remove(index).1)
    }
}

impl BufferLoan {
    /// How many bytes go elsewhere before the first buffer's.
    pub fn head_bytes(&self) -> usize {
        self.head_bytes
    }

    /// How many bytes the buffers that have not been handed out will hold.
    pub fn missing_bytes(&self) -> usize {
        self.missing_bytes
    }

    /// The next buffer, and how many bytes belong in it. A log keeps the last block for zeros.
    pub fn next_buffer(&mut self) -> Option<(Buffer, usize)> {
        let buffer = self.empty.pop()?;
        let bytes = self.missing_bytes.min(buffer.capacity() - BLOCK_BYTES);
        self.missing_bytes -= bytes;
        Some((buffer, bytes))
    }

    /// Offers a buffer to the logs, and returns its content.
    pub fn filled(&self, buffer: Buffer) -> Slice {
        let content = buffer.slice(0..buffer.len());
        self.lender.filled.borrow_mut().push((self.number, buffer));
        content
    }
}

impl Drop for BufferLoan {
    fn drop(&mut self) {
        let lender = &self.lender;
        (lender.filled.borrow_mut()).retain(|(loan, _)| *loan != self.number);
        lender.lent.set(lender.lent.get() - self.count);
    }
}
