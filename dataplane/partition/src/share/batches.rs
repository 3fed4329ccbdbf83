//! Finds the batches in the slices of a read, and cuts out those that a response needs, without copying records.

use super::acquisition::{BatchKind, ReadBatch};
use crate::io::Slice;
use crate::partition::reading::fetch::ReadOutcome;
use crate::partition::reading::response_memory::KeptRecords;
use std::collections::BTreeSet;
use std::ops::Range;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

/// The batches of a read, up to the one that reaches the offset `end`.
pub fn list(read: &ReadOutcome, end: i64) -> Vec<ReadBatch> {
    let mut aborts = Vec::from_iter(read.aborted.iter().flat_map(|list| &list.transactions));
    aborts.sort_by_key(|it| std::cmp::Reverse(it.first_offset));
    let (mut aborting, mut batches) = (BTreeSet::new(), Vec::new());
    let (mut slices, mut skipped, mut position) = (&read.records.slices[..], 0, 0);
    loop {
        while let Some((first, rest)) = slices
            .split_first()
            .filter(|(first, _)| skipped + first.len() <= position)
        {
            (slices, skipped) = (rest, skipped + first.len());
        }
        let Some((header, Ok(bytes))) =
            header_at(slices, position - skipped).map(|it| (it, it.batch_bytes()))
        else {
            return batches;
        };
        let offsets = header.base_offset..header.last_offset() + 1;
        while let Some(abort) = aborts.pop_if(|it| it.first_offset < offsets.end) {
            aborting.insert(abort.producer_id);
        }
        // A producer has one open transaction at a time, so its next marker ends the aborted one.
        if header.attributes.is_control() {
            aborting.remove(&header.producer_id);
        }
        let kind = match header.records_count {
            0 => BatchKind::Empty,
            _ if header.attributes.is_transactional() && aborting.contains(&header.producer_id) => {
                BatchKind::Aborted
            }
            _ => BatchKind::Records,
        };
        let is_last = offsets.end >= end;
        batches.push(ReadBatch {
            offsets,
            bytes: position..position + bytes,
            kind,
        });
        position += bytes;
        if is_last {
            return batches;
        }
    }
}

/// Keeps only the batches from the one with the first of the offsets to the one with the last.
pub fn cut(records: &mut KeptRecords, batches: &[ReadBatch], offsets: Range<i64>) {
    let needed = || {
        batches
            .iter()
            .filter(|it| it.offsets.end > offsets.start && it.offsets.start < offsets.end)
    };
    let bytes = needed().next().map_or(0, |it| it.bytes.start)
        ..needed().next_back().map_or(0, |it| it.bytes.end);
    let mut position = 0;
    records.slices.retain_mut(|slice| {
        let within = |at: usize| at.saturating_sub(position).min(slice.len());
        let kept = within(bytes.start)..within(bytes.end);
        position += slice.len();
        *slice = slice.slice(kept);
        !slice.is_empty()
    });
    records.bytes = bytes.len();
}

/// A header may span slices.
fn header_at(slices: &[Slice], position: usize) -> Option<BatchHeader> {
    if let Some(header) = slices.first()?[position..].first_chunk() {
        return Some(BatchHeader::parse(header));
    }
    let mut source = slices[0][position..]
        .iter()
        .chain(slices[1..].iter().flat_map(|slice| slice.iter()));
    let mut header = [0; BATCH_HEADER_BYTES];
    for byte in &mut header {
        *byte = *source.next()?;
    }
    Some(BatchHeader::parse(&header))
}
