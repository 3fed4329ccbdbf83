//! How far the markers of one transactional id's decided transactions have come, and which may be sent next.
//!
//! A marker is first written until it is visible (below the high watermark), and only then is the partition's next marker sent. If it was
//! not flushed by then, as with `write.caching`, a second call waits for the flush beside the next write. This state is not stored: a
//! new coordinator sends all unfinished markers again.

use control_api::transactions::calls::MarkerSafety;
use control_api::transactions::record::Decided;
use control_api::transactions::{Marker, PartitionId, is_after};
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(super) struct MarkerProgress {
    partitions: BTreeMap<PartitionId, Queue>,
    /// Each unfinished transaction's number and how many of its markers are not flushed, oldest first.
    unflushed: VecDeque<(i32, usize)>,
    finished_through: Option<i32>,
}

/// The markers of one partition that are not flushed, oldest first.
#[derive(Default)]
struct Queue {
    markers: VecDeque<Marker>,
    /// How many at the front are visible.
    visible: usize,
    is_writing: bool,
    is_flushing: bool,
}

impl MarkerProgress {
    pub(super) fn add(&mut self, decided: &Decided) {
        for partition in &decided.partitions {
            let queue = self.partitions.entry(*partition).or_default();
            queue.markers.push_back(decided.marker);
        }
        let unflushed = (decided.marker.number, decided.partitions.len());
        self.unflushed.push_back(unflushed);
    }

    /// Whether a call for this safety is needed and none is in flight. If so, the caller makes it and then calls [`Self::end_call`].
    pub(super) fn begin_call(&mut self, partition: PartitionId, safety: MarkerSafety) -> bool {
        let Some(queue) = self.partitions.get_mut(&partition) else {
            return false;
        };
        let (is_needed, is_calling) = match safety {
            MarkerSafety::Visible => (queue.visible < queue.markers.len(), &mut queue.is_writing),
            MarkerSafety::Flushed => (queue.visible > 0, &mut queue.is_flushing),
        };
        is_needed && !std::mem::replace(is_calling, true)
    }

    /// The markers that a call carries, in order. A flush carries all visible ones, because a loss of power may have removed them.
    pub(super) fn to_send(
        &self,
        partition: PartitionId,
        safety: MarkerSafety,
    ) -> impl Iterator<Item = Marker> {
        let queue = self.partitions.get(&partition);
        queue.into_iter().flat_map(move |queue| {
            let (skip, count) = match safety {
                MarkerSafety::Visible => (queue.visible, 1),
                MarkerSafety::Flushed => (0, queue.visible),
            };
            queue.markers.iter().skip(skip).take(count).copied()
        })
    }

    /// Records that the partition's marker of transaction `number` has reached `safety`.
    pub(super) fn reached(&mut self, partition: PartitionId, number: i32, safety: MarkerSafety) {
        let Some(queue) = self.partitions.get_mut(&partition) else {
            return;
        };
        let next = queue.markers.get(queue.visible);
        if next.is_some_and(|next| next.number == number) {
            queue.visible += 1;
        }
        // A flush covers the earlier markers of the same log.
        while safety == MarkerSafety::Flushed
            && let Some(oldest) = queue.markers.front().map(|marker| marker.number)
            && !is_after(oldest, number)
        {
            queue.markers.pop_front();
            queue.visible = queue.visible.saturating_sub(1);
            let mut unflushed = self.unflushed.iter_mut();
            if let Some((_, count)) = unflushed.find(|(number, _)| *number == oldest) {
                *count -= 1;
            }
        }
        while let Some(&(number, 0)) = self.unflushed.front() {
            self.unflushed.pop_front();
            self.finished_through = Some(number);
        }
    }

    /// After a failed call the leader may have lost unflushed markers, so they are written again from the oldest.
    pub(super) fn failed(&mut self, partition: PartitionId) {
        if let Some(queue) = self.partitions.get_mut(&partition) {
            queue.visible = 0;
        }
    }

    pub(super) fn end_call(&mut self, partition: PartitionId, safety: MarkerSafety) {
        let Some(queue) = self.partitions.get_mut(&partition) else {
            return;
        };
        match safety {
            MarkerSafety::Visible => queue.is_writing = false,
            MarkerSafety::Flushed => queue.is_flushing = false,
        }
        if queue.markers.is_empty() && !queue.is_writing && !queue.is_flushing {
            self.partitions.remove(&partition);
        }
    }

    /// Frees the memory that emptied collections keep.
    pub(super) fn shrink(&mut self) {
        if self.partitions.is_empty() {
            self.partitions = BTreeMap::new();
        }
        self.unflushed.shrink_to_fit();
    }

    /// Whether all of this id's markers for the partition are visible.
    pub(super) fn is_visible(&self, partition: &PartitionId) -> bool {
        let queue = self.partitions.get(partition);
        queue.is_none_or(|queue| queue.visible == queue.markers.len())
    }

    /// Whether `marker` is the only one for the partition that is not visible.
    pub(super) fn lacks_only(&self, partition: &PartitionId, marker: Marker) -> bool {
        let queue = self.partitions.get(partition);
        queue.is_some_and(|queue| queue.markers.range(queue.visible..).eq([&marker]))
    }

    /// The partitions with a marker that is not visible yet.
    pub(super) fn awaited(&self) -> impl Iterator<Item = PartitionId> {
        let partitions = self.partitions.iter();
        let awaited = partitions.filter(|(_, queue)| queue.visible < queue.markers.len());
        awaited.map(|(partition, _)| *partition)
    }

    /// How many decided transactions remain in the record after its next change.
    pub(super) fn unfinished(&self) -> usize {
        self.unflushed.len()
    }

    /// The number up to which all markers are flushed.
    pub(super) fn finished_through(&self) -> Option<i32> {
        self.finished_through
    }
}

#[cfg(test)]
mod tests {
    use super::MarkerSafety::{Flushed, Visible};
    use super::*;
    use control_api::ids::TopicId;
    use control_api::transactions::Producer;

    const A: PartitionId = (TopicId([1; 16]), 0);
    const B: PartitionId = (TopicId([1; 16]), 1);

    fn progress(transactions: &[(i32, &[PartitionId])]) -> MarkerProgress {
        let mut progress = MarkerProgress::default();
        for &(number, partitions) in transactions {
            let producer = Producer { id: 1, epoch: 0 };
            progress.add(&Decided {
                marker: Marker {
                    producer,
                    number,
                    commit: true,
                },
                started_ms: 0,
                partitions: partitions.iter().copied().collect(),
            });
        }
        progress
    }

    fn to_send(progress: &MarkerProgress, safety: MarkerSafety) -> Vec<i32> {
        progress
            .to_send(A, safety)
            .map(|marker| marker.number)
            .collect()
    }

    #[test]
    fn markers_are_written_one_at_a_time_and_flushed_together() {
        let mut progress = progress(&[(i32::MAX, &[A]), (0, &[A])]);
        assert!(!progress.begin_call(A, Flushed));
        for number in [i32::MAX, 0] {
            assert!(!progress.is_visible(&A));
            assert!(progress.begin_call(A, Visible));
            assert!(!progress.begin_call(A, Visible));
            assert_eq!(to_send(&progress, Visible), [number]);
            progress.reached(A, number, Visible);
            progress.end_call(A, Visible);
        }
        assert!(progress.is_visible(&A));
        assert_eq!(progress.finished_through(), None);
        assert!(progress.begin_call(A, Flushed));
        assert_eq!(to_send(&progress, Flushed), [i32::MAX, 0]);
        progress.reached(A, 0, Flushed);
        progress.end_call(A, Flushed);
        assert_eq!(progress.finished_through(), Some(0));
        assert!(progress.partitions.is_empty());
    }

    #[test]
    fn transactions_finish_in_order() {
        let mut progress = progress(&[(1, &[A, B]), (2, &[A])]);
        progress.reached(A, 1, Flushed);
        progress.reached(A, 2, Flushed);
        progress.reached(A, 1, Flushed);
        assert_eq!(
            (progress.finished_through(), progress.unfinished()),
            (None, 2)
        );
        assert_eq!(progress.awaited().collect::<Vec<_>>(), [B]);
        progress.reached(B, 1, Flushed);
        assert_eq!(
            (progress.finished_through(), progress.unfinished()),
            (Some(2), 0)
        );
    }

    #[test]
    fn after_a_failure_unflushed_markers_are_written_again_from_the_oldest() {
        let mut progress = progress(&[(1, &[A]), (2, &[A])]);
        progress.reached(A, 1, Visible);
        progress.failed(A);
        progress.reached(A, 2, Visible);
        assert_eq!(to_send(&progress, Visible), [1]);
        assert!(to_send(&progress, Flushed).is_empty());
    }
}
