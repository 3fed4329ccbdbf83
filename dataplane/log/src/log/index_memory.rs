//! Keeps the segment indexes of one shard within their memory budget.
//!
//! An index takes up to 1/128 of its segment's size. That of a closed segment can be loaded again, but that of an active one stays in
//! memory until the segment is rolled.

use std::cmp::Reverse;

use crate::io::Io;
use crate::log::handle::Log;

/// A roll costs several flushes, so they are spread over calls.
const ROLLS_MAX: usize = 32;
/// Rolling for less would cost more memory than it frees.
const ROLLED_INDEX_BYTES_MIN: usize = 2048;

/// The memory that a log's indexes take.
pub fn bytes_of<I: Io>(log: &Log<I>) -> usize {
    let segments = &log.0.state.segments;
    segments.active().segment.index_bytes() + segments.warm_index_bytes()
}

/// Up to this total, [`trim`] frees nothing.
pub fn threshold(bytes_max: usize) -> usize {
    bytes_max / 4 * 3
}

/// Frees the largest indexes. Active segments may take three quarters of `bytes_max`. Returns how many of them it rolled.
pub fn trim<I: Io>(logs: &mut [&Log<I>], bytes_max: usize) -> u64 {
    let active = |log: &Log<I>| log.0.state.segments.active().segment.index_bytes();
    let warm = |log: &Log<I>| log.0.state.segments.warm_index_bytes();
    let active_max = threshold(bytes_max);
    let active_bytes: usize = logs.iter().map(|log| active(log)).sum();
    for log in excess(logs, bytes_max - active_bytes.min(active_max), warm) {
        log.0.state.segments.cool_all();
    }
    let largest = excess(logs, active_max, active).iter();
    let may_roll =
        |log: &Log<I>| active(log) >= ROLLED_INDEX_BYTES_MIN && log.0.state.may_append().is_ok();
    let mut rolls = 0;
    for log in largest.filter(|log| may_roll(log)).take(ROLLS_MAX) {
        log.0.writer.roll_and_seal();
        rolls += 1;
    }
    rolls
}

/// The fewest logs without which the others take at most `bytes_max`.
fn excess<'a, 'b, I: Io>(
    logs: &'a mut [&'b Log<I>],
    bytes_max: usize,
    bytes_of: impl Fn(&Log<I>) -> usize,
) -> &'a [&'b Log<I>] {
    let mut bytes: usize = logs.iter().map(|log| bytes_of(log)).sum();
    if bytes > bytes_max {
        logs.sort_by_cached_key(|log| Reverse(bytes_of(log)));
    }
    let mut count = 0;
    while bytes > bytes_max {
        bytes -= bytes_of(logs[count]);
        count += 1;
    }
    &logs[..count]
}
