//! The idle transactional ids that no coordinator has in memory, in sorted and compressed blocks.
//!
//! An id here has all that its record had, so its producer notices nothing.
//! [`control_api::transactions::packing`] describes how ids come and go.

mod block;
mod pruning;

pub(super) use self::block::Block;
use self::block::Entry;
use super::usage::Usage;
use control_api::groups::Authority;
use control_api::map::Map;
use control_api::transactions::record::TransactionRecord;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

/// Owns the ids of clients without a login.
pub(super) const ANONYMOUS: &str = "User:ANONYMOUS";

/// A change rewrites one block. These sizes decide the stored blocks, so they belong to level 11.
const BLOCK_BYTES_MAX: usize = 1_024;
const BLOCK_BYTES_MIN: usize = 256;

/// A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PackedIds {
    /// By first id. None is empty.
    blocks: Map<Arc<[u8]>, Block>,
    /// None is empty.
    by_owner: Map<Arc<str>, Usage>,
    total: Usage,
}

pub(super) struct Unpacked {
    pub(super) record: TransactionRecord,
    pub(super) owner: Arc<str>,
}

impl PackedIds {
    pub(super) fn from_blocks(blocks: Vec<Block>) -> PackedIds {
        let mut ids = PackedIds::default();
        blocks.into_iter().for_each(|block| ids.add_block(block));
        ids
    }

    pub(super) fn to_blocks(&self) -> Vec<Block> {
        self.blocks.values().cloned().collect()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.total
    }

    pub(super) fn usage_of(&self, owner: &str) -> Usage {
        self.by_owner.get(owner).copied().unwrap_or_default()
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = (&str, Usage)> {
        (self.by_owner.iter()).map(|(owner, usage)| (&**owner, *usage))
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.get(id).is_some()
    }

    /// The record has no authority.
    pub(super) fn get(&self, id: &str) -> Option<Unpacked> {
        let mut found = None;
        self.blocks
            .get(&self.key_for(id.as_bytes())?)?
            .visit(|entry, _| {
                if entry.id == id.as_bytes() {
                    found = Some(entry.clone());
                }
            });
        let entry = found?;
        let record = TransactionRecord {
            id: id.to_owned(),
            by: Authority::default(),
            producer: entry.producer,
            previous: entry.previous,
            timeout_ms: entry.timeout_ms,
            number: entry.number,
            updated_ms: entry.updated_ms,
            open: None,
            last: entry.last,
            unfinished: Vec::new(),
        };
        let owner = entry.owner;
        Some(Unpacked { record, owner })
    }

    pub(super) fn insert(&mut self, record: &TransactionRecord, owner: &str) {
        assert!(record.open.is_none() && record.unfinished.is_empty());
        let entry = Entry {
            id: record.id.as_bytes().to_vec(),
            owner: owner.into(),
            producer: record.producer,
            previous: record.previous,
            timeout_ms: record.timeout_ms,
            number: record.number,
            updated_ms: record.updated_ms,
            last: record.last,
        };
        let key = self.key_for(&entry.id);
        let mut entries = key.map(|key| self.take_block(&key)).unwrap_or_default();
        match entries.binary_search_by(|it| it.id.cmp(&entry.id)) {
            Ok(index) => entries[index] = entry,
            Err(index) => entries.insert(index, entry),
        }
        self.add_entries(&entries);
    }

    /// `by` becomes the authority of the record.
    pub(super) fn take(&mut self, id: &str, by: Authority) -> Option<Unpacked> {
        let mut unpacked = self.get(id)?;
        unpacked.record.by = by;
        self.remove_from(&self.key_for(id.as_bytes())?, |it| it.id == id.as_bytes());
        Some(unpacked)
    }

    /// Of the block in which the id belongs.
    fn key_for(&self, id: &[u8]) -> Option<Arc<[u8]>> {
        let mut up_to = self.blocks.range::<[u8], _>((Unbounded, Included(id)));
        let key = up_to.next_back().map(|(key, _)| key);
        key.or_else(|| self.blocks.keys().next()).cloned()
    }

    /// Returns how many it removed. A block that has become small joins the next one.
    fn remove_from(&mut self, key: &[u8], is_removed: impl Fn(&Entry) -> bool) -> usize {
        let mut entries = self.take_block(key);
        let removed = entries.extract_if(.., |it| is_removed(it)).count();
        if !entries.is_empty() && Block::encode(&entries).len() < BLOCK_BYTES_MIN {
            let next = (self.blocks.range::<[u8], _>((Excluded(key), Unbounded))).next();
            if let Some(next) = next.map(|(key, _)| key.clone()) {
                entries.extend(self.take_block(&next));
            }
        }
        self.add_entries(&entries);
        removed
    }

    fn take_block(&mut self, key: &[u8]) -> Vec<Entry> {
        let mut entries = Vec::new();
        if let Some(block) = self.blocks.take(key) {
            block.visit(|entry, _| entries.push(entry.clone()));
            self.account(&block, |usage, part| usage - part);
        }
        entries
    }

    fn add_entries(&mut self, entries: &[Entry]) {
        let block = Block::encode(entries);
        // Two long ids stay together, because they may share most of their bytes.
        if block.len() > BLOCK_BYTES_MAX && entries.len() > 2 {
            let (first, second) = entries.split_at(entries.len() / 2);
            self.add_entries(first);
            self.add_entries(second);
        } else {
            self.add_block(block);
        }
    }

    fn add_block(&mut self, block: Block) {
        if let Some(first) = block.first_id() {
            self.account(&block, |usage, part| usage + part);
            self.blocks.insert(first.into(), block);
        }
    }

    fn account(&mut self, block: &Block, combine: fn(Usage, Usage) -> Usage) {
        let mut parts: BTreeMap<Arc<str>, Usage> = BTreeMap::new();
        block.visit(|entry, bytes| {
            let part = parts.entry(entry.owner.clone()).or_default();
            part.packed_ids += 1;
            part.packed_bytes += bytes;
        });
        for (owner, part) in parts {
            self.total = combine(self.total, part);
            let usage = combine(self.usage_of(&owner), part);
            if usage.packed_ids == 0 {
                self.by_owner.remove(&owner);
            } else {
                self.by_owner.insert(owner, usage);
            }
        }
    }
}

#[cfg(test)]
mod tests;
