//! Sends markers to partition leaders in batches, and retries them until they are flushed or their topic is deleted.

use super::Coordinator;
use crate::io::Io;
use crate::shard::calls::batches::Batches;
use crate::transactions::slot::Slot;
use control_api::calls::{MetadataIndex, RecordMarkers};
use control_api::ids::BrokerId;
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::transactions::calls::MarkerSafety;
use control_api::transactions::{Marker, PartitionId};
use process_support::printable::Printable;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::ErrorCode;

const CALLS_PER_LANE_MAX: usize = 8;
const JOBS_PER_CALL_MAX: usize = 128;
const METADATA_WAIT_MS_MAX: u64 = 1_000;
/// A leader change causes a few failures, which are counted but not logged.
const FAILURES_BEFORE_WARNING: u32 = 6;

/// An id has at most two jobs per partition of its unfinished transactions, which bounds the queues.
pub(super) type Lanes = RefCell<BTreeMap<Lane, Rc<Batches<Job>>>>;

/// A call ends with its slowest marker. Separate queues keep other leaders, flushes and failing partitions from delaying a marker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    /// `None` if this broker's metadata has no such partition, or no leader for it.
    leader: Option<BrokerId>,
    safety: MarkerSafety,
    is_retry: bool,
}

pub(super) struct Job {
    slot: Rc<Slot>,
    partition: PartitionId,
    failures: u32,
}

type MarkerResult = Result<MarkerSafety, ErrorCode>;

impl<I: Io> Coordinator<I> {
    /// Queues the calls that the partition needs next.
    pub(super) fn send_markers(
        self: &Rc<Self>,
        slot: &Rc<Slot>,
        partition: PartitionId,
        failures: u32,
    ) {
        for safety in [MarkerSafety::Visible, MarkerSafety::Flushed] {
            if slot.is_dropped.get()
                || !slot
                    .state
                    .borrow_mut()
                    .markers
                    .begin_call(partition, safety)
            {
                continue;
            }
            let leader = self
                .metadata
                .with_image(|image| record_of(image, partition)?.leader);
            let lane = Lane {
                leader,
                safety,
                is_retry: failures > 0,
            };
            let new = || Rc::new(Batches::new(CALLS_PER_LANE_MAX));
            let jobs = self
                .lanes
                .borrow_mut()
                .entry(lane)
                .or_insert_with(new)
                .clone();
            if jobs.push(Job {
                slot: slot.clone(),
                partition,
                failures,
            }) {
                self.spawn_marker_sender(lane, jobs);
            }
        }
    }

    fn spawn_marker_sender(self: &Rc<Self>, lane: Lane, jobs: Rc<Batches<Job>>) {
        self.io.spawn(self.clone().drain_lane(lane, jobs));
    }

    async fn drain_lane(self: Rc<Self>, lane: Lane, jobs: Rc<Batches<Job>>) {
        while let Some(mut batch) = jobs.take(JOBS_PER_CALL_MAX, |_| 1) {
            if jobs.needs_sender() {
                self.spawn_marker_sender(lane, jobs.clone());
            }
            batch.retain(|job| !job.slot.is_dropped.get());
            let failed = self.call(lane, batch).await;
            if !failed.is_empty() {
                self.spawn_retry(lane.safety, failed);
            }
        }
    }

    /// Returns the jobs that failed.
    async fn call(self: &Rc<Self>, lane: Lane, batch: Vec<Job>) -> Vec<Job> {
        let mut markers = Vec::with_capacity(batch.len());
        let mut ends = Vec::with_capacity(batch.len());
        for job in &batch {
            let state = job.slot.state.borrow();
            let to_send = state.markers.to_send(job.partition, lane.safety);
            markers.extend(to_send.map(|marker| (job.partition, marker)));
            ends.push(markers.len());
        }
        let numbers: Vec<i32> = markers.iter().map(|(_, marker)| marker.number).collect();
        let mut results = match lane.leader {
            _ if markers.is_empty() => Vec::new(),
            Some(leader) => {
                self.router
                    .write_markers(leader, markers, lane.safety)
                    .await
            }
            None => self.check_deleted(&markers).await,
        };
        results.resize(numbers.len(), Err(ErrorCode::RequestTimedOut));
        let (mut failed, mut start) = (Vec::new(), 0);
        for (job, end) in batch.into_iter().zip(ends) {
            let recorded = record(&job, &numbers[start..end], &results[start..end]);
            start = end;
            match recorded {
                Ok(()) => self.go_on(&job, lane.safety, 0),
                Err(error) => {
                    self.report_marker_failure(&job, lane, error);
                    failed.push(job);
                }
            }
        }
        failed
    }

    fn spawn_retry(self: &Rc<Self>, safety: MarkerSafety, failed: Vec<Job>) {
        let coordinator = self.clone();
        self.io.spawn(async move {
            let failures = failed.iter().map(|job| job.failures).min();
            coordinator.back_off(failures.unwrap_or(0)).await;
            for job in failed {
                coordinator.go_on(&job, safety, job.failures.saturating_add(1));
            }
        });
    }

    fn go_on(self: &Rc<Self>, job: &Job, safety: MarkerSafety, failures: u32) {
        job.slot
            .state
            .borrow_mut()
            .markers
            .end_call(job.partition, safety);
        self.send_markers(&job.slot, job.partition, failures);
        self.schedule(&job.slot);
        job.slot.changed.notify();
    }

    /// A partition existed when it was added. If it is missing from metadata that is at least as new as this call, it was deleted.
    async fn check_deleted(&self, markers: &[(PartitionId, Marker)]) -> Vec<MarkerResult> {
        let is_missing = |partition| {
            self.metadata
                .with_image(|image| record_of(image, partition).is_none())
        };
        let mut is_current = false;
        if markers.iter().any(|(partition, _)| is_missing(*partition))
            && let Ok(index) = self.peers.call_controller(MetadataIndex).await
        {
            let has_reached = |image: &MetadataImage| image.index >= index;
            is_current = self
                .metadata
                .wait_for_image(METADATA_WAIT_MS_MAX, has_reached)
                .await
                && self.metadata.is_complete();
        }
        let result =
            |(partition, _): &(PartitionId, Marker)| match (is_missing(*partition), is_current) {
                (true, true) => Ok(MarkerSafety::Flushed),
                (true, false) => Err(ErrorCode::UnknownTopicOrPartition),
                (false, _) => Err(ErrorCode::LeaderNotAvailable),
            };
        let mut results = Vec::from_iter(markers.iter().map(result));
        self.record_missed(markers, &mut results).await;
        results
    }

    /// The controllers keep the markers of a topic that can be undeleted. Without them, a committed
    /// transaction would come back open.
    async fn record_missed(&self, markers: &[(PartitionId, Marker)], results: &mut [MarkerResult]) {
        let image = self.metadata.image();
        let all = markers.iter().copied().zip(results);
        let (missed, results): (Vec<_>, Vec<_>) = all
            .filter(|(((topic, _), _), result)| {
                result.is_ok() && image.deleted_topics.is_retained(*topic)
            })
            .unzip();
        if missed.is_empty() {
            return;
        }
        let recorded = self.peers.call_controller(RecordMarkers(missed)).await;
        let recorded = recorded.unwrap_or_default();
        for (position, result) in results.into_iter().enumerate() {
            if !recorded.get(position).is_some_and(Result::is_ok) {
                *result = Err(ErrorCode::LeaderNotAvailable);
            }
        }
    }

    fn report_marker_failure(&self, job: &Job, lane: Lane, error: ErrorCode) {
        self.metrics().marker_retries.inc();
        if job.failures >= FAILURES_BEFORE_WARNING
            && let Some(suppressed) = self.failure_log.allow(self.io.now())
        {
            let image = self.metadata.image();
            let (topic, partition) = job.partition;
            tracing::warn!(
                transactional_id = %Printable(&job.slot.id),
                topic = image.topics.get(&topic).map(|topic| topic.name.as_str()),
                partition,
                leader = ?lane.leader,
                ?error,
                attempts = job.failures,
                suppressed,
                "cannot write a transaction marker; retrying, and read_committed consumers of the partition wait"
            );
        }
    }
}

/// Records the results of one job's markers, up to the first failure.
fn record(job: &Job, numbers: &[i32], results: &[MarkerResult]) -> Result<(), ErrorCode> {
    let markers = &mut job.slot.state.borrow_mut().markers;
    for (number, result) in numbers.iter().zip(results) {
        let safety = result.inspect_err(|_| markers.failed(job.partition))?;
        markers.reached(job.partition, *number, safety);
    }
    Ok(())
}

fn record_of(image: &MetadataImage, (topic, partition): PartitionId) -> Option<&PartitionRecord> {
    image.topics.get(&topic)?.partitions.get(partition as usize)
}
