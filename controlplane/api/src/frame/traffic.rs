//! Counts the control frames that this process sends and receives, by kind.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

/// Frames that were encoded for sending.
pub static SENT: Traffic = Traffic::new();
/// Frames that arrived with a valid checksum.
pub static RECEIVED: Traffic = Traffic::new();

const KINDS: usize = 1 << u8::BITS;

pub struct Traffic {
    frames: [AtomicU64; KINDS],
    bytes: [AtomicU64; KINDS],
}

impl Traffic {
    const fn new() -> Traffic {
        Traffic {
            frames: [const { AtomicU64::new(0) }; KINDS],
            bytes: [const { AtomicU64::new(0) }; KINDS],
        }
    }

    pub(super) fn count(&self, kind: u8, bytes: usize) {
        self.frames[usize::from(kind)].fetch_add(1, Ordering::Relaxed);
        self.bytes[usize::from(kind)].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn frames(&self, kinds: RangeInclusive<u8>) -> u64 {
        sum(&self.frames, kinds)
    }

    pub fn bytes(&self, kinds: RangeInclusive<u8>) -> u64 {
        sum(&self.bytes, kinds)
    }
}

fn sum(counters: &[AtomicU64; KINDS], kinds: RangeInclusive<u8>) -> u64 {
    kinds
        .map(|kind| counters[usize::from(kind)].load(Ordering::Relaxed))
        .sum()
}
