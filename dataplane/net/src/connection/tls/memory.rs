//! One shard's buffers for TLS records on their way to and from sockets.
//!
//! Nothing waits for these budgets. A connection that gets no buffer sends one record at a time, or receives through the ring's
//! receive buffers, so slow peers can make other connections less efficient but cannot stop them.

use super::cipher::RECORD_BYTES;
use crate::io::{Buffer, Charge, MemoryBudget};
use std::cell::RefCell;

/// Bytes that a connection encrypts or decrypts in one turn. They stay in the CPU's second-level cache.
pub(super) const TURN_BYTES: usize = 256 * 1024;

const RECEIVE_BYTES_MAX: usize = 32 * TURN_BYTES;

/// A send takes at most this fraction of what is left of its budget.
const SEND_SHARES: usize = 128;
const SPARE_SEND_BUFFERS_MAX: usize = 16;

/// Header, nonce and tag, with room for a key update.
const RECORD_OVERHEAD_BYTES_MAX: usize = 64;

pub(in crate::connection) struct TlsMemory {
    sends: MemoryBudget,
    receives: MemoryBudget,
    /// Stacks, because the buffer that was used last is still in the cache.
    spare_sends: RefCell<Vec<Vec<u8>>>,
    spare_receives: RefCell<Vec<Buffer>>,
}

/// Room for the records of one send.
pub(super) struct SendBuffer {
    pub(super) records: Vec<u8>,
    pub(super) plaintext_bytes: usize,
    _charge: Option<Charge>,
}

impl TlsMemory {
    pub(in crate::connection) fn new(send_bytes_max: usize) -> Self {
        TlsMemory {
            sends: MemoryBudget::elastic(send_bytes_max),
            receives: MemoryBudget::new(RECEIVE_BYTES_MAX),
            spare_sends: RefCell::default(),
            spare_receives: RefCell::default(),
        }
    }

    pub(in crate::connection) fn charged(&self) -> usize {
        self.sends.charged() + self.receives.charged()
    }

    /// A buffer for as much of `bytes` bytes as may be encrypted now, and for one record at least.
    pub(super) fn send_buffer(&self, bytes: usize) -> SendBuffer {
        let share = (self.sends.left() / SEND_SHARES).min(TURN_BYTES) / RECORD_BYTES * RECORD_BYTES;
        let needs_charge = bytes.min(share) > RECORD_BYTES;
        let charge = needs_charge.then(|| self.sends.try_charge(capacity(share)));
        let charge = charge.flatten();
        let room = if charge.is_some() {
            share
        } else {
            RECORD_BYTES
        };
        let records = match room {
            TURN_BYTES => (self.spare_sends.borrow_mut().pop())
                .unwrap_or_else(|| Vec::with_capacity(capacity(TURN_BYTES))),
            _ => Vec::with_capacity(capacity(bytes.min(room))),
        };
        SendBuffer {
            records,
            plaintext_bytes: bytes.min(room),
            _charge: charge,
        }
    }

    pub(super) fn recycle_send_buffer(&self, mut records: Vec<u8>) {
        let mut spare = self.spare_sends.borrow_mut();
        if records.capacity() == capacity(TURN_BYTES) && spare.len() < SPARE_SEND_BUFFERS_MAX {
            records.clear();
            spare.push(records);
        }
    }

    /// An empty buffer of [`TURN_BYTES`], unless all are in use.
    pub(super) fn receive_buffer(&self) -> Option<(Buffer, Charge)> {
        let charge = self.receives.try_charge(TURN_BYTES)?;
        let spare = self.spare_receives.borrow_mut().pop();
        Some((spare.or_else(|| Buffer::allocate(TURN_BYTES))?, charge))
    }

    pub(super) fn recycle_receive_buffer(&self, mut buffer: Buffer) {
        if buffer.clear() {
            self.spare_receives.borrow_mut().push(buffer);
        }
    }
}

fn capacity(plaintext_bytes: usize) -> usize {
    plaintext_bytes + plaintext_bytes.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES_MAX
}
