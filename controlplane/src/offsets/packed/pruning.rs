//! Removes packed ids: when they expire, and earlier when they exceed their budget.
//!
//! The leader plans on a copy of the state. `apply` judges each id again, because it may have been
//! used meanwhile.

use super::PackedIds;
use super::block::Entry;
use crate::command::{IdPruning, IdRank};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// These bound the size of a command, and the time that applying it takes.
const BLOCKS_PER_COMMAND: usize = 64;
const KEY_BYTES_PER_COMMAND: usize = 256 << 10;
const EVICTED_OWNERS_MAX: usize = 256;

/// Longer ids are evicted first.
const ORDINARY_ID_BYTES_MAX: u32 = 127;

/// The ids of an owner are ranked by a sample, which bounds the memory of a plan.
const SAMPLES_MAX: usize = 65_536;

impl PackedIds {
    /// Visits every id. Eviction frees a sixteenth of the budget, so that it is rarely needed.
    pub(crate) fn plan(&self, expired_before_ms: i64, bytes_max: usize) -> Vec<IdPruning> {
        let evicted_through = match self.total.packed_bytes > bytes_max {
            true => self.last_evicted(self.total.packed_bytes - (bytes_max - bytes_max / 16)),
            false => BTreeMap::new(),
        };
        let rule = IdPruning {
            blocks: Vec::new(),
            expired_before_ms,
            evicted_through,
        };
        let mut commands: Vec<IdPruning> = Vec::new();
        // From the end, because a block that becomes small changes the next one.
        let mut blocks = self.blocks.range::<[u8], _>(..).rev().peekable();
        while let Some((key, block)) = blocks.next() {
            let mut is_affected = false;
            block.visit(|entry, _| is_affected |= rule.removes(entry));
            if !is_affected {
                continue;
            }
            if commands.last().is_none_or(IdPruning::is_full) {
                commands.push(rule.clone());
            }
            let command = commands.last_mut().expect("one was just added");
            let before = blocks.peek().map_or(&[][..], |(before, _)| before);
            let shared = key.iter().zip(before).take_while(|(a, b)| a == b).count();
            command
                .blocks
                .push(key.iter().take(shared + 1).copied().collect());
        }
        commands
    }

    /// Returns how many ids it removed.
    pub(crate) fn prune(&mut self, pruning: &IdPruning) -> usize {
        let mut removed = 0;
        for start in &pruning.blocks {
            let from = (Included(start.as_slice()), Unbounded);
            let first = self.blocks.range::<[u8], _>(from).next();
            if let Some(key) = first.map(|(key, _)| key.clone()) {
                removed += self.remove_from(&key, |entry| pruning.removes(entry));
            }
        }
        removed
    }

    /// By owner, the highest rank to evict so that this many bytes become free.
    fn last_evicted(&self, excess_bytes: usize) -> BTreeMap<String, IdRank> {
        let excess_by_owner = self.excess_by_owner(excess_bytes);
        let bytes_per_sample = self.total.packed_bytes.div_ceil(SAMPLES_MAX);
        let mut samples: BTreeMap<&str, Sampler> = (excess_by_owner.keys())
            .map(|owner| (*owner, Sampler::default()))
            .collect();
        for block in self.blocks.values() {
            block.visit(|entry, bytes| {
                if let Some(sampler) = samples.get_mut(&*entry.owner) {
                    sampler.add(rank(entry), bytes, bytes_per_sample);
                }
            });
        }
        let ranks = samples.into_iter().filter_map(|(owner, sampler)| {
            let last = sampler.rank_at(excess_by_owner[owner])?;
            Some((owner.to_owned(), last))
        });
        ranks.collect()
    }

    /// Cuts the largest owners down to a common size.
    fn excess_by_owner(&self, excess_bytes: usize) -> BTreeMap<&str, usize> {
        let mut owners = Vec::from_iter(self.owners());
        owners.sort_by_key(|(_, usage)| Reverse(usage.packed_bytes));
        let mut sum = 0;
        let mut kept_bytes = 0;
        for (index, (_, usage)) in owners.iter().enumerate() {
            sum += usage.packed_bytes;
            kept_bytes = sum.saturating_sub(excess_bytes) / (index + 1);
            let next = owners.get(index + 1);
            if next.is_none_or(|(_, next)| next.packed_bytes <= kept_bytes) {
                break;
            }
        }
        (owners.into_iter().take(EVICTED_OWNERS_MAX))
            .filter(|(_, usage)| usage.packed_bytes > kept_bytes)
            .map(|(owner, usage)| (owner, usage.packed_bytes - kept_bytes))
            .collect()
    }
}

impl IdPruning {
    fn removes(&self, entry: &Entry) -> bool {
        let last_evicted = self.evicted_through.get(&*entry.owner);
        entry.updated_ms < self.expired_before_ms
            || last_evicted.is_some_and(|last| rank(entry) <= *last)
    }

    fn is_full(&self) -> bool {
        self.blocks.len() >= BLOCKS_PER_COMMAND
            || self.blocks.iter().map(Vec::len).sum::<usize>() >= KEY_BYTES_PER_COMMAND
    }
}

fn rank(entry: &Entry) -> IdRank {
    IdRank {
        shortness: (entry.id.len() as u32)
            .max(ORDINARY_ID_BYTES_MAX)
            .leading_zeros(),
        is_reused: entry.number > 1,
        updated_ms: entry.updated_ms,
    }
}

#[derive(Default)]
struct Sampler {
    /// With the bytes that each stands for.
    samples: BTreeMap<IdRank, usize>,
    unsampled_bytes: usize,
}

impl Sampler {
    fn add(&mut self, rank: IdRank, bytes: usize, bytes_per_sample: usize) {
        self.unsampled_bytes += bytes;
        if self.unsampled_bytes >= bytes_per_sample {
            *self.samples.entry(rank).or_default() += std::mem::take(&mut self.unsampled_bytes);
        }
    }

    /// The lowest rank up to which the ids have this many bytes, or else the highest.
    fn rank_at(&self, bytes: usize) -> Option<IdRank> {
        let mut sum = 0;
        let reached = self.samples.iter().find(|(_, sampled)| {
            sum += **sampled;
            sum >= bytes
        });
        let sample = reached.or_else(|| self.samples.last_key_value());
        sample.map(|(rank, _)| *rank)
    }
}
