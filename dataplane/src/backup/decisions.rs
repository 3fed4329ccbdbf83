//! Finds the outcome of the transactions that a cut shows as open and the controllers have decided.

use std::collections::BTreeMap;

use control_api::offsets_export::Decision;
use control_api::share::PartitionId;
use control_api::transactions::is_after;

use crate::messages::backup::Sample;

/// By partition and producer id, the first marker that the log lacks. That one ends the open
/// transaction: a later transaction may name the partition without having written to it.
#[derive(Default)]
pub(crate) struct Decisions(BTreeMap<PartitionId, BTreeMap<i64, Marker>>);

#[derive(Clone, Copy)]
struct Marker {
    number: i32,
    is_commit: bool,
}

impl Decisions {
    pub(super) fn note(&mut self, samples: &BTreeMap<PartitionId, Sample>, decision: Decision) {
        let Decision {
            partition,
            producer_id,
            number,
            is_commit,
        } = decision;
        let mut open = samples.get(&partition).into_iter().flat_map(|it| &it.open);
        let open = open.find(|it| it.id == producer_id);
        if !open.is_some_and(|it| it.last_number.is_none_or(|last| is_after(number, last))) {
            return;
        }
        let marker = Marker { number, is_commit };
        let markers = self.0.entry(partition).or_default();
        let first = markers.entry(producer_id).or_insert(marker);
        if is_after(first.number, number) {
            *first = marker;
        }
    }

    /// The producers whose open transactions are committed.
    pub(super) fn commits(&self, partition: PartitionId) -> impl Iterator<Item = i64> {
        let markers = self.0.get(&partition).into_iter().flatten();
        markers.filter(|(_, it)| it.is_commit).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::backup::OpenProducer;
    use control_api::ids::TopicId;

    #[test]
    fn the_first_missing_marker_decides() {
        let partition = (TopicId([1; 16]), 0);
        for (last_number, expected) in [(3, vec![]), (4, vec![7]), (5, vec![])] {
            let sample = Sample {
                partition,
                leader_epoch: 0,
                start: 0,
                end: 1,
                last_epoch: Some(0),
                stable_end: 0,
                open: vec![OpenProducer {
                    id: 7,
                    last_number: Some(last_number),
                }],
                cleaned: None,
                bytes: 1,
            };
            let samples = [(partition, sample)].into();
            let mut decisions = Decisions::default();
            for number in [5, 4] {
                let decision = Decision {
                    partition,
                    producer_id: 7,
                    number,
                    is_commit: number == 5,
                };
                decisions.note(&samples, decision);
            }
            assert_eq!(Vec::from_iter(decisions.commits(partition)), expected);
        }
    }
}
