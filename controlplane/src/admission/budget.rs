//! The limits on the `offsets` state, and how close to each an owner may go.
//!
//! An owner must leave free a part of each limit that grows with what it has. So the largest owner
//! is refused first, whichever one asks.

use crate::limits::{MEMORY_PER_LASTING_BYTE, MEMORY_PER_PACKED_BYTE, MEMORY_PER_TRANSIENT_BYTE};
use crate::offsets::growth::Growth;
use crate::offsets::usage::Usage;
use crate::offsets::{OffsetsState, SHARE_PARTITIONS_MAX};
use crate::rules::Rules;

/// No request adds more than about this much.
const STEP_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) name: &'static str,
    pub(crate) max: usize,
    pub(crate) measure: fn(&Usage) -> usize,
    /// Whether `apply` would accept more than `max`.
    is_soft: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Budget {
    /// These refuse growth.
    limits: [Limit; 9],
    /// Beyond this one, the largest owners lose their oldest ids.
    packed: Limit,
}

impl Limit {
    fn hard(name: &'static str, max: usize, measure: fn(&Usage) -> usize) -> Limit {
        Limit {
            name,
            max,
            measure,
            is_soft: false,
        }
    }

    fn soft(name: &'static str, max: usize, measure: fn(&Usage) -> usize) -> Limit {
        Limit {
            name,
            max,
            measure,
            is_soft: true,
        }
    }
}

impl Budget {
    pub(crate) fn new(state: &OffsetsState, memory_bytes: usize) -> Budget {
        let rules = Rules::of(state.feature_level());
        let lasting_max = memory_bytes / MEMORY_PER_LASTING_BYTE;
        let transient_max = memory_bytes / MEMORY_PER_TRANSIENT_BYTE;
        let limits = [
            Limit::soft("memory for offsets", lasting_max, Usage::lasting_bytes),
            Limit::soft(
                "memory for members and transactions",
                transient_max,
                Usage::transient_bytes,
            ),
            Limit::hard("groups", rules.groups_max, |it| it.groups),
            Limit::hard("offsets", rules.offsets_max, |it| it.offsets),
            Limit::hard(
                "offset metadata",
                rules.offset_metadata_bytes_total_max,
                |it| it.metadata_bytes,
            ),
            Limit::hard("staged offsets", rules.staged_offsets_max, |it| {
                it.staged_offsets
            }),
            Limit::hard("members", rules.generations_bytes_max, |it| it.member_bytes),
            Limit::hard("share partitions", SHARE_PARTITIONS_MAX, |it| {
                it.share_partitions
            }),
            // The other half is for the ids.
            Limit::hard("open transactions", rules.transaction_bytes_max / 2, |it| {
                it.transaction_bytes
            }),
        ];
        let packed_max = memory_bytes / MEMORY_PER_PACKED_BYTE;
        let packed = Limit::soft("idle transactional ids", packed_max, |it| it.packed_bytes);
        Budget { limits, packed }
    }

    pub(crate) fn limits(&self) -> impl Iterator<Item = &Limit> {
        self.limits.iter().chain([&self.packed])
    }

    /// The limit on packed ids, if the next eviction is near and would include this owner.
    pub(super) fn evicts(&self, total: &Usage, owned: &Usage, most_bytes: usize) -> Option<&Limit> {
        let is_large = owned.packed_bytes > most_bytes / 8 * 7;
        (is_large && self.evicts_soon(total)).then_some(&self.packed)
    }

    pub(super) fn evicts_soon(&self, total: &Usage) -> bool {
        total.packed_bytes > self.packed.max / 4 * 3
    }

    /// The largest part that this usage takes of any limit. All its memory counts too, so that
    /// owners of idle ids have a rank.
    pub(super) fn largest_part(&self, usage: &Usage) -> f64 {
        let part = |used: usize, limit: &Limit| used as f64 / limit.max.max(1) as f64;
        let parts = self
            .limits()
            .map(|limit| part((limit.measure)(usage), limit));
        parts.fold(part(usage.bytes(), &self.limits[0]), f64::max)
    }

    /// While this holds for the total, no owner is refused.
    pub(super) fn is_ample(&self, total: &Usage) -> bool {
        (self.limits.iter()).all(|limit| (limit.measure)(total) <= limit.max / 2)
    }

    /// The limit that refuses the growth, if any. `total` and `owned` do not include it yet.
    pub(super) fn exceeded_by(&self, total: Usage, owned: Usage, growth: Growth) -> Option<&Limit> {
        let is_new = owned == Usage::default();
        let mut lasting = growth.lasting;
        // Before a group exists, nothing depends on its members.
        if lasting.groups > 0 {
            lasting.member_bytes = growth.transient.member_bytes;
        }
        self.limits.iter().find(|limit| {
            let used = (limit.measure)(&total);
            let owned = (limit.measure)(&owned);
            let lasting = (limit.measure)(&lasting);
            let transient = (limit.measure)(&growth.transient);
            lasting > 0 && !fits_lasting(limit.max, used + lasting, owned + lasting, is_new)
                || transient > 0 && !fits_transient(limit, used + transient, owned + transient)
        })
    }

    /// A limit of which the owner has over 1%, and which would refuse it another large request.
    pub(crate) fn reached_by(&self, total: &Usage, owned: &Usage) -> Option<&Limit> {
        self.limits.iter().find(|limit| {
            let owned = (limit.measure)(owned);
            let step = owned.min(STEP_BYTES_MAX).min(limit.max / 16);
            let used = (limit.measure)(total);
            let is_large = owned > limit.max / 100;
            is_large && !fits_lasting(limit.max, used + step, owned + step, false)
        })
    }
}

/// Both `used` and `owned` include the growth.
fn fits_transient(limit: &Limit, used: usize, owned: usize) -> bool {
    let max = limit.max;
    // Small applications keep running even if the memory was lowered below the state.
    limit.is_soft && owned <= max / 256 && used + 64 * owned <= max + max / 2
        || used + (16 * owned).min(max / 64) + owned / 8 <= max
}

/// Both `used` and `owned` include the growth.
fn fits_lasting(max: usize, used: usize, owned: usize, is_new: bool) -> bool {
    // The last part is for transient state, and the one before it for established owners.
    let reserved = match is_new {
        true => max / 16,
        false => max / 32,
    };
    used + reserved + (64 * owned).min(max / 8) + owned / 8 <= max
}
