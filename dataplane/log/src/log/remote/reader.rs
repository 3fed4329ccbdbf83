//! Reads batches from the remote tier, and finds records and leader epochs in it.

use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::tiering::ObjectId;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use super::cache::{Miss, Waiter};
use super::format::{Block, Directory, Entry, Manifest};
use super::read_ahead::Finished;
use super::tier::RemoteTier;
use crate::io::objects::StoreError;
use crate::io::{Io, Slice};
use crate::limits::TAIL_BUFFER_BYTES;
use crate::log::read::lookup::FoundRecord;
use crate::log::read::records::first_at_or_after;
use crate::log::transactions::state::AbortedTransaction;
use crate::log::types::Offset;

/// One reader reads ahead by at most this part of the cache, and this many objects.
const READ_AHEAD_SHARE: usize = 2;
const READ_AHEAD_OBJECTS_MAX: usize = 8;

/// A view of one manifest.
pub struct RemoteReader<'a, I: Io> {
    pub tier: &'a RemoteTier<I>,
    pub directory: Directory,
    pub manifest: ObjectId,
}

#[derive(Clone, Copy)]
pub struct RemoteQuery {
    pub from: Offset,
    /// Only batches that start below this offset are returned.
    pub below: Offset,
    /// Nothing is read ahead from here on.
    pub local_start: Offset,
    pub bytes_max: usize,
    pub at_least_one: bool,
}

/// Whole batches of one block.
pub struct RemoteRead {
    pub slices: Vec<Slice>,
    pub bytes: usize,
    pub next_offset: Offset,
    /// Those that overlap the batches.
    pub aborts: Vec<AbortedTransaction>,
}

/// A block that a lookup has found.
struct Located {
    object: Entry,
    position: u64,
    block: Block,
    bytes: Slice,
}

impl<I: Io> RemoteReader<'_, I> {
    pub fn root(&self, waiter: Option<&Rc<dyn Waiter>>) -> Result<Rc<Manifest>, Miss> {
        self.tier.manifest(&self.directory, self.manifest, waiter)
    }

    /// Reads from the first batch that ends after `query.from`. `None` if no object has one.
    pub fn read(
        &self,
        query: RemoteQuery,
        waiter: &Rc<dyn Waiter>,
    ) -> Result<Option<RemoteRead>, Miss> {
        let Some(found) = self.locate(query.from, i64::MIN, waiter)? else {
            return Ok(None);
        };
        let (mut range, mut next_offset) = (None::<Range<usize>>, query.from);
        for (header, batch) in batches(&found.bytes) {
            if header.last_offset() < query.from.0 {
                continue;
            }
            let start = range.as_ref().map_or(batch.start, |range| range.start);
            let fits =
                batch.end - start <= query.bytes_max || query.at_least_one && range.is_none();
            if !fits || header.base_offset >= query.below.0 {
                break;
            }
            (range, next_offset) = (Some(start..batch.end), Offset(header.last_offset() + 1));
        }
        let range = range.unwrap_or_default();
        let index = self
            .tier
            .index(&self.directory, &found.object, Some(waiter))?;
        let overlaps = |it: &&AbortedTransaction| {
            it.marker_offset >= query.from && it.first_offset < next_offset
        };
        if range.end == found.bytes.len() {
            (self.tier.blocks).mark_spent((found.object.id, found.position));
            let first = batches(&found.bytes).next();
            let block = Finished {
                start: first.map_or(query.from, |(header, _)| Offset(header.base_offset)),
                end: found.block.end,
                bytes: found.bytes.len(),
            };
            let windows = &self.tier.read_windows;
            let window_bytes = windows.advance(&self.directory, block, self.tier.io.now());
            self.read_ahead(found.block.end, query.local_start, window_bytes);
        }
        // Responses are charged by the number of their slices.
        let starts = range.clone().step_by(TAIL_BUFFER_BYTES);
        let piece = |start| (found.bytes).slice(start..range.end.min(start + TAIL_BUFFER_BYTES));
        Ok(Some(RemoteRead {
            slices: starts.map(piece).collect(),
            bytes: range.len(),
            next_offset,
            aborts: index.aborts.iter().filter(overlaps).copied().collect(),
        }))
    }

    /// The rest of the block that has `from`, or the next block. It waits for the store, and reads
    /// ahead up to `read_ahead_end`.
    pub async fn load(
        &self,
        from: Offset,
        read_ahead_end: Offset,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let query = RemoteQuery {
            from,
            below: Offset(i64::MAX),
            local_start: read_ahead_end,
            bytes_max: usize::MAX,
            at_least_one: true,
        };
        let read = self.tier.wait_for(|it| self.read(query, it)).await?;
        Ok(read.map(|it| Vec::from_iter(it.slices.iter().map(|slice| &slice[..])).concat()))
    }

    /// The end of the first object that has offsets from `from` on, or else `from` itself.
    pub async fn object_end(&self, from: Offset) -> Result<Offset, StoreError> {
        let first = |object: Entry| Ok(ControlFlow::Break(object.end()));
        let finding =
            (self.tier).wait_for(|it| self.visit_objects(Some(it), |it| it.end() > from, first));
        Ok(finding.await?.unwrap_or(from))
    }

    /// The first record from an offset on whose timestamp is at least `timestamp`.
    pub async fn offset_for_timestamp(
        &self,
        mut from: Offset,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, StoreError> {
        loop {
            let locating = (self.tier).wait_for(move |it| self.locate(from, timestamp, it));
            let Some(found) = locating.await? else {
                return Ok(None);
            };
            for (header, batch) in batches(&found.bytes) {
                let records = &found.bytes[batch.start + BATCH_HEADER_BYTES..batch.end];
                if let Some((offset, timestamp)) =
                    first_at_or_after(&header, records, timestamp, from).await
                {
                    return Ok(Some(FoundRecord {
                        offset,
                        timestamp,
                        leader_epoch: LeaderEpoch(header.partition_leader_epoch),
                    }));
                }
            }
            from = found.block.end;
        }
    }

    /// The first block that ends after `from` and has a timestamp of at least `timestamp`.
    fn locate(
        &self,
        from: Offset,
        timestamp: i64,
        waiter: &Rc<dyn Waiter>,
    ) -> Result<Option<Located>, Miss> {
        let (tier, waiter) = (self.tier, Some(waiter));
        let is_wanted = |it: &Entry| it.end() > from && it.max_timestamp >= timestamp;
        self.visit_objects(waiter, is_wanted, |object| {
            let index = tier.index(&self.directory, &object, waiter)?;
            let mut blocks = index.positions();
            let found = blocks.find(|(_, it)| it.end > from && it.max_timestamp >= timestamp);
            let Some((position, block)) = found else {
                return Ok(ControlFlow::Continue(()));
            };
            let bytes = tier.block(&self.directory, object.id, (position, block), waiter)?;
            Ok(ControlFlow::Break(Located {
                object,
                position,
                block,
                bytes,
            }))
        })
    }

    /// Starts loading the blocks that follow `from`, as far as the cache has room.
    fn read_ahead(&self, from: Offset, end: Offset, window_bytes: usize) {
        let tier = self.tier;
        // Under a rate limit, reading ahead must not keep other readers waiting.
        let rate = &tier.store.read_rate;
        if rate.is_exhausted(tier.io.now()) {
            return;
        }
        let bytes_max = window_bytes.min(tier.blocks.bytes_max() / READ_AHEAD_SHARE);
        let mut bytes_left = bytes_max.min(rate.bytes_per_second()) as i64;
        let mut objects_left = READ_AHEAD_OBJECTS_MAX;
        let visit = |object: Entry| {
            if object.start >= end || objects_left == 0 {
                return Ok(ControlFlow::Break(()));
            }
            // One more index is loaded, before its blocks are wanted.
            objects_left = if bytes_left > 0 { objects_left - 1 } else { 0 };
            let index = match tier.index(&self.directory, &object, None) {
                Err(Miss::Loading) => {
                    bytes_left -= object.extent.bytes as i64;
                    return Ok(ControlFlow::Continue(()));
                }
                index => index?,
            };
            for (position, block) in index.positions().filter(|(_, it)| it.end > from) {
                if bytes_left <= 0 {
                    break;
                }
                match tier.block(&self.directory, object.id, (position, block), None) {
                    Ok(_) | Err(Miss::Loading) => bytes_left -= i64::from(block.bytes),
                    Err(miss) => return Err(miss),
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        // The reader finds any failure when it gets there.
        let _ = self.visit_objects(None, |it| it.end() > from, visit);
    }

    /// Visits the objects that are wanted, in order. A page is loaded only if its entry is wanted.
    fn visit_objects<T>(
        &self,
        waiter: Option<&Rc<dyn Waiter>>,
        is_wanted: impl Fn(&Entry) -> bool,
        mut visit: impl FnMut(Entry) -> Result<ControlFlow<T>, Miss>,
    ) -> Result<Option<T>, Miss> {
        let root = self.root(waiter)?;
        let pages = root.pages.iter().filter(|it| is_wanted(it));
        let pages = pages.map(|page| self.tier.manifest(&self.directory, page.id, waiter));
        for page in pages.chain([Ok(root.clone())]) {
            for object in page?.objects.iter().filter(|it| is_wanted(it)) {
                if let ControlFlow::Break(found) = visit(*object)? {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

/// The header and the range of each batch.
pub fn batches(bytes: &[u8]) -> impl Iterator<Item = (BatchHeader, Range<usize>)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let header = BatchHeader::parse(bytes[next..].first_chunk()?);
        let range = next..next + header.batch_bytes().ok()?;
        next = Some(range.end).filter(|end| *end <= bytes.len())?;
        Some((header, range))
    })
}
