//! Divides a broker's memory among its shards, their tails and their budgets.
//!
//! ```text
//!   | overhead: the program, partitions, socket buffers | tail | working memory, an equal part for each shard |
//! ```

use anyhow::ensure;
use process_support::host_memory::MemoryLimit;

use crate::limits::Budgets;

/// Room for the largest batch that a log takes, and for those that are being written before it.
pub(super) const TAIL_MIB_PER_SHARD_MIN: usize = 32;
const TAIL_MIB_DEFAULT: usize = 128;

/// A shard does not start with less working memory than the first. By default there are no more shards than get the second.
const WORKING_MIB_MIN: usize = 48;
const WORKING_MIB_WANTED: usize = 192;

#[derive(Clone, Copy, Debug)]
pub struct Sizing {
    pub memory: MemoryLimit,
    pub shards: usize,
    pub tail_bytes: usize,
    /// What the tail may grow by.
    pub tail_bytes_extra: usize,
    is_tail_fixed: bool,
    pub budgets: Budgets,
}

impl Sizing {
    /// `shards` and `tail_mib` are the operator's settings. It is an error if they do not fit into the memory.
    pub(super) fn new(
        memory: MemoryLimit,
        cpus: usize,
        shards: Option<usize>,
        tail_mib: Option<usize>,
    ) -> anyhow::Result<Sizing> {
        let usable = usable_mib(memory.mib);
        let affordable = match tail_mib {
            Some(tail) => usable.saturating_sub(tail) / WORKING_MIB_WANTED,
            None => usable / (TAIL_MIB_PER_SHARD_MIN + WORKING_MIB_WANTED),
        };
        let shards = shards.unwrap_or(cpus.min(affordable).max(1));
        let (tail_min, working_min) = (shards * TAIL_MIB_PER_SHARD_MIN, shards * WORKING_MIB_MIN);
        let spare = usable.saturating_sub(working_min);
        let tail = tail_mib.unwrap_or(
            (memory.mib / 4)
                .min(TAIL_MIB_DEFAULT)
                .min(spare)
                .max(tail_min),
        );
        ensure!(
            tail >= tail_min,
            "--tail-mib {tail} is too small for {shards} shards: raise it to {tail_min} or lower --shards"
        );
        let needed = tail + working_min;
        ensure!(
            needed <= usable,
            "not enough memory: with --shards {shards} and --tail-mib {tail} a broker needs {} MiB, but {} is {} MiB; {}",
            (needed..MemoryLimit::MIB_MAX)
                .find(|mib| usable_mib(*mib) >= needed)
                .unwrap_or(needed),
            memory.source,
            memory.mib,
            if tail > TAIL_MIB_PER_SHARD_MIN {
                "lower --tail-mib or --shards, or give it more memory"
            } else {
                "give it more memory"
            },
        );
        let tail_max = tail_mib.unwrap_or((memory.mib / 8).clamp(tail, spare));
        let mut budgets = Budgets::new(((usable - tail_max) / shards) << 20, shards);
        if memory.is_whole_host() {
            // These decide which requests are accepted, so only a stated limit lowers them.
            let Budgets {
                frame,
                requests,
                groups,
                ..
            } = Budgets::default();
            budgets = Budgets {
                frame,
                requests,
                groups,
                ..budgets
            };
        }
        Ok(Sizing {
            memory,
            shards,
            tail_bytes: tail << 20,
            tail_bytes_extra: (tail_max - tail) << 20,
            is_tail_fixed: tail_mib.is_some(),
            budgets,
        })
    }

    /// The memory in use at which the budgets are reduced. The rest is for sockets, and for what
    /// the reduced budgets still grant.
    pub(super) fn pressure_bytes(&self) -> usize {
        usable_mib(self.memory.mib).max(self.memory.mib * 3 / 4) << 20
    }

    /// The free space that the tail needs at least in its tmpfs.
    pub(super) fn tmpfs_mib_min(&self) -> usize {
        match self.is_tail_fixed {
            true => (self.tail_bytes >> 20) + 4 * self.shards,
            false => (TAIL_MIB_PER_SHARD_MIN + 8) * self.shards,
        }
    }

    /// Shrinks the default tail to the free space of its tmpfs, if each shard still gets its minimum there.
    pub(super) fn fit_tail_into(&mut self, free_bytes: u64) {
        // The files also hold metadata, and are rounded up to huge pages.
        let fitting_mib = ((free_bytes >> 20) as usize * 15 / 16 / self.shards).saturating_sub(2);
        if !self.is_tail_fixed && fitting_mib >= TAIL_MIB_PER_SHARD_MIN {
            let fitting = self.tail_bytes.min((fitting_mib * self.shards) << 20);
            self.tail_bytes_extra += self.tail_bytes - fitting;
            self.tail_bytes = fitting;
        }
    }
}

/// What the overhead leaves.
fn usable_mib(memory_mib: usize) -> usize {
    memory_mib.saturating_sub(16 + (memory_mib / 4).min(1024))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(mib: usize, shards: Option<usize>, tail_mib: Option<usize>) -> anyhow::Result<Sizing> {
        let source = "the limit";
        Sizing::new(MemoryLimit { mib, source }, 16, shards, tail_mib)
    }

    #[test]
    fn the_defaults_fit_into_any_memory_from_the_minimum_on() {
        assert!(size(120, None, None).is_err());
        for mib in 128..70_000 {
            let sizing = size(mib, None, None).unwrap();
            assert!(sizing.tail_bytes + sizing.tail_bytes_extra <= (mib << 20) / 4);
        }
        let shards = [512, 1024, 65_536].map(|mib| size(mib, None, None).unwrap().shards);
        assert_eq!(shards, [1, 3, 16]);
    }

    #[test]
    fn a_refusal_names_the_memory_that_is_enough() {
        let error = size(512, Some(16), None).unwrap_err().to_string();
        assert!(
            error.contains("needs 1727 MiB, but the limit is 512"),
            "{error}"
        );
        assert!(size(1727, Some(16), None).is_ok());
        assert!(size(1726, Some(16), None).is_err());
        assert!(size(512, None, Some(400)).is_err());
    }

    #[test]
    fn only_a_default_tail_shrinks_to_its_tmpfs() {
        let fitted = |shards, tail_mib| {
            let mut sizing = size(4096, Some(shards), tail_mib).unwrap();
            sizing.fit_tail_into(64 << 20);
            sizing.tail_bytes >> 20
        };
        assert_eq!(
            [fitted(1, None), fitted(2, None), fitted(1, Some(100))],
            [58, 128, 100]
        );
    }
}
