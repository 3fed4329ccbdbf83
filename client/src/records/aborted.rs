//! Tells which batches of a fetch response belong to aborted transactions.

use std::collections::BTreeSet;
use wire::BatchHeader;
use wire::messages::fetch::PartitionData;

#[derive(Default)]
pub struct AbortedFilter {
    /// The first offset and the producer of each aborted transaction that the batches have not reached, the last one first.
    ahead: Vec<(i64, i64)>,
    /// The producers whose current transaction is aborted.
    aborting: BTreeSet<i64>,
}

impl AbortedFilter {
    /// A `read_uncommitted` response lists no transactions, so nothing is filtered.
    pub fn new(data: &PartitionData<'_>) -> Self {
        let listed = data.aborted_transactions.iter().flat_map(|it| it.iter());
        Self::of(listed.map(|it| (it.first_offset, it.producer_id)))
    }

    /// From the first offset and the producer of each aborted transaction.
    pub fn of(aborted: impl Iterator<Item = (i64, i64)>) -> Self {
        let mut ahead = Vec::from_iter(aborted);
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        AbortedFilter {
            ahead,
            aborting: BTreeSet::new(),
        }
    }

    /// Whether a consumer skips the batch. It must see every batch in order, markers included.
    pub fn skips(&mut self, header: &BatchHeader, is_abort_marker: bool) -> bool {
        while let Some((_, producer)) = self.ahead.pop_if(|it| it.0 <= header.last_offset()) {
            self.aborting.insert(producer);
        }
        if is_abort_marker {
            self.aborting.remove(&header.producer_id);
        }
        let attributes = header.attributes;
        attributes.is_control()
            || (attributes.is_transactional() && self.aborting.contains(&header.producer_id))
    }
}
