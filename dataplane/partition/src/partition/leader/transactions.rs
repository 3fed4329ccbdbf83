//! A partition's open transactions and last stable offset, and the markers that its leader writes.
//!
//! Coordinators repeat markers freely: one whose transaction number is not above the producer's last appends nothing, and is
//! acknowledged once that last marker is as safe as asked.

use crate::io::{Instant, Io};
use crate::log::{
    Acknowledgement, AppendError, Appended, Level, Log, Offset, OpenTransaction,
    ProducerTransaction, WaitError,
};
use crate::metrics::transactions::TransactionMetrics;
use crate::partition::admission::tickets::last_marker;
use crate::partition::admission::verdict::{TailBuffer, Verdict};
use crate::partition::leader::acks::Acks;
use crate::partition::leader::marker_flush::flush_markers;
use crate::partition::leader::role::LeaderRole;
use crate::partition::leadership::Leadership;
use crate::partition::maintenance::worklist::Task;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::{Partition, errors};
use crate::task::backoff::Backoff;
use crate::task::select;
use config_tables::topic_config::Origin;
use control_api::ids::LeaderEpoch;
use control_api::transactions::calls::MarkerSafety;
use control_api::transactions::{Marker, Producer, is_after};
use std::rc::Rc;
use wire::marker::{self, TransactionMarker};
use wire::{Batch, ErrorCode, Records};

/// The number in an abort marker that no coordinator decided, if the producer has no earlier marker in the partition.
const NO_NUMBER: i32 = -1;

/// A marker that waits for flushes polls for them, so that acknowledgements from followers need not look for such waiters.
const FLUSH_POLL: Backoff = Backoff::new(1, 50);

/// Unlike the other parts it borrows the whole partition, because it appends markers.
pub struct Transactions<'a, I: Io> {
    io: &'a I,
    log: &'a Log<I>,
    leadership: &'a Rc<Leadership>,
    partition: &'a Partition<I>,
    leader: LeaderRole<'a, I>,
    acks: Acks<'a, I>,
}

impl<I: Io> Partition<I> {
    #[inline]
    pub fn transactions(&self) -> Transactions<'_, I> {
        Transactions {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            partition: self,
            leader: self.leader(),
            acks: self.acks(),
        }
    }
}

impl<I: Io> Transactions<'_, I> {
    /// The first offset of the transaction that the producer has open in this epoch, if this broker leads.
    pub fn open_transaction(&self, producer: Producer) -> Option<Offset> {
        let state = self.log.producer_table().transaction_of(producer.id)?;
        let is_current = self.leadership.is_serving()
            && !self.log.truncation().is_being_cut()
            && state.epoch == producer.epoch;
        state.first_offset.filter(|_| is_current)
    }

    /// Those that this replica may have to end by itself. For a follower, they are the ones whose batches were all deleted: a leader that
    /// has rebuilt its state from its segments does not know them, and writes no marker.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        let mut open = self.log.producer_table().open_transactions();
        open.retain(|it| {
            self.leadership.is_serving()
                || self
                    .log
                    .producer_table()
                    .has_deleted_batches_of(it.producer_id)
        });
        open
    }

    /// See [`crate::log::ProducerTable::forget_transaction`].
    pub fn forget_transaction(&self, producer_id: i64) -> bool {
        !self.log.truncation().is_being_cut()
            && self.log.producer_table().forget_transaction(producer_id)
    }

    /// Aborts the producer's open transaction. The marker keeps the last number, so the coordinator's markers are not affected.
    pub(crate) fn append_abort(
        &self,
        producer_id: i64,
        state: &ProducerTransaction,
    ) -> Result<Offset, Verdict<TailBuffer>> {
        self.append_marker(Marker {
            producer: Producer {
                id: producer_id,
                epoch: state.epoch,
            },
            number: last_marker(state).map_or(NO_NUMBER, |(number, _)| number),
            commit: false,
        })
    }

    /// Returns the offset behind the marker. Like a batch with `acks=all`, it needs `min.insync.replicas`.
    pub(crate) fn append_marker(&self, marker: Marker) -> Result<Offset, Verdict<TailBuffer>> {
        if !self.leadership.has_enough_in_sync() {
            return Err(Verdict::Refuse(ErrorCode::NotEnoughReplicas));
        }
        let Producer { id, epoch } = marker.producer;
        let content = TransactionMarker {
            commit: marker.commit,
            coordinator_epoch: marker.number,
        };
        let bytes = marker::encode(id, epoch, content, self.io.wall_clock_ms());
        let batch = Batch::first(&Records::from_slice(&bytes));
        let batch = batch.map_err(|error| Verdict::Refuse(error.code()))?;
        let appended = self.partition.append(&batch, Acknowledgement::AfterFlush);
        let appended = appended.map_err(|error| match error {
            AppendError::Busy => Verdict::Wait(TailBuffer),
            other => Verdict::Refuse(errors::append_error_code(&other)),
        })?;
        self.partition.deferred.forget(id);
        flush_markers(self.io, self.log, self.leadership);
        Ok(appended.next_offset)
    }

    /// Whether the leader and every in-sync follower have flushed everything before `end`.
    fn is_flushed_in_sync(&self, end: Offset) -> bool {
        let own = self.partition.stored();
        let flushed = match self.leadership.is_alone() {
            true => Some(own.flushed),
            false => self
                .leader
                .with_followers(|it| it.end(own, false))
                .flatten(),
        };
        flushed >= Some(end)
    }

    /// Waits until everything before `end`, in the log that this broker leads in `epoch`, is as safe as asked.
    async fn wait_until_safe(
        &self,
        (end, epoch): (Offset, LeaderEpoch),
        safety: MarkerSafety,
        deadline: Instant,
    ) -> Result<MarkerSafety, ErrorCode> {
        let last = Appended {
            base_offset: Offset(end.0 - 1),
            next_offset: end,
            leader_epoch: epoch,
            log_append_time_ms: -1,
            duplicate: false,
            forgotten: false,
        };
        let mut poll_ms = FLUSH_POLL.ms_min;
        loop {
            let visible = self.acks.wait_until(&last, Level::Visible, deadline).await;
            visible.map_err(wait_error_code)?;
            if self.is_flushed_in_sync(end) {
                return Ok(MarkerSafety::Flushed);
            }
            let now = self.io.now();
            if safety == MarkerSafety::Visible {
                return Ok(MarkerSafety::Visible);
            } else if self.log.is_poisoned() {
                return Err(ErrorCode::KafkaStorageError);
            } else if now >= deadline {
                return Err(ErrorCode::RequestTimedOut);
            }
            if self.log.flushed() < end {
                flush_markers(self.io, self.log, self.leadership);
            }
            let next = deadline.min(now.after_ms(poll_ms));
            self.io.sleep_until(next).await;
            poll_ms = FLUSH_POLL.next_ms(poll_ms);
        }
    }
}

/// Appends a coordinator's marker unless it is a repeat, and returns the safety that it has reached.
///
/// A producer without an open transaction gets the marker too, because the marker fences batches that are still on their way.
pub async fn write_marker<I: Io>(
    partitions: &Partitions<I>,
    key: PartitionKey,
    marker: Marker,
    safety: MarkerSafety,
    deadline: Instant,
) -> Result<MarkerSafety, ErrorCode> {
    if marker.producer.id < 0 || marker.producer.epoch < 0 || marker.number < 0 {
        return Err(ErrorCode::InvalidRequest);
    }
    let write = |partition: &Partition<I>| append_once(partitions, key, partition, marker);
    write_and_wait(
        partitions,
        || partitions.held_here(key),
        safety,
        deadline,
        write,
    )
    .await
}

/// Writes and flushes markers in their order, on a leader that does not serve clients yet.
pub async fn write_missed_markers<I: Io>(
    partitions: &Partitions<I>,
    key: PartitionKey,
    partition: &Rc<Partition<I>>,
    markers: &[Marker],
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let write = |partition: &Partition<I>| {
        for marker in markers {
            append_once(partitions, key, partition, *marker)?;
        }
        Ok(partition.log_end())
    };
    let find = || Ok(partition.clone());
    let written = write_and_wait(partitions, find, MarkerSafety::Flushed, deadline, write);
    written.await.map(drop)
}

/// Returns the offset before which the log must become safe.
fn append_once<I: Io>(
    partitions: &Partitions<I>,
    key: PartitionKey,
    partition: &Partition<I>,
    marker: Marker,
) -> Result<Offset, Verdict<TailBuffer>> {
    let state = partition
        .log
        .producer_table()
        .transaction_of(marker.producer.id);
    if let Some((number, offset)) = state.as_ref().and_then(last_marker)
        && !is_after(marker.number, number)
    {
        return Ok(Offset(offset.0 + 1).min(partition.log_end()));
    }
    // In a reversed topic, the marker would take an offset of the source.
    let is_copy = || {
        partitions
            .topic_with_id(key.topic)
            .is_some_and(|it| it.config.origin == Origin::Mirror)
    };
    if state.as_ref().is_none_or(|it| it.first_offset.is_none()) && is_copy() {
        return Ok(partition.log_end());
    }
    // The marker's transaction has ended here, and the marker would end the one of a newer epoch.
    if state.is_some_and(|it| it.first_offset.is_some() && marker.producer.epoch < it.epoch) {
        return Ok(partition.log_end());
    }
    partition.transactions().append_marker(marker)
}

/// Aborts the producer's open transaction without its coordinator; with `first_offset`, only the one that starts there.
pub async fn abort_open<I: Io>(
    partitions: &Partitions<I>,
    key: PartitionKey,
    producer: Producer,
    first_offset: Option<Offset>,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let write =
        |partition: &Partition<I>| match partition.log.producer_table().transaction_of(producer.id)
        {
            Some(state) if first_offset.is_none() && producer.epoch < state.epoch => {
                Err(Verdict::Refuse(ErrorCode::InvalidProducerEpoch))
            }
            Some(state)
                if (state.first_offset)
                    .is_some_and(|open| first_offset.unwrap_or(open) == open) =>
            {
                partition.transactions().append_abort(producer.id, &state)
            }
            // The marker of an earlier attempt may not be visible yet.
            Some(_) | None => Ok(partition.log_end()),
        };
    let written = write_and_wait(
        partitions,
        || partitions.held_here(key),
        MarkerSafety::Visible,
        deadline,
        write,
    );
    written.await.map(drop)
}

/// Sums up one shard's partitions for its gauges.
#[derive(Default)]
pub struct TransactionTotals {
    open: i64,
    age_ms_max: i64,
    lag_max: i64,
}

impl TransactionTotals {
    pub fn add<I: Io>(&mut self, partition: &Partition<I>) {
        if !partition.leads() {
            return;
        }
        let unstable = partition.high_watermark().0 - partition.last_stable_offset().0;
        let transactions = partition.transactions().open_transactions();
        if unstable > 0 || !transactions.is_empty() {
            partition.worklists().join(Task::Metrics);
        }
        self.lag_max = self.lag_max.max(unstable);
        for transaction in transactions {
            let age_ms = (partition.io.wall_clock_ms()).saturating_sub(transaction.started_ms);
            self.open += 1;
            self.age_ms_max = self.age_ms_max.max(age_ms);
        }
    }

    pub fn publish(&self, metrics: &TransactionMetrics, shard: &str) {
        for (family, value) in [
            (&metrics.open, self.open),
            (&metrics.age_seconds_max, self.age_ms_max / 1000),
            (&metrics.last_stable_lag_max, self.lag_max),
        ] {
            family.with_label_values(&[shard]).set(value);
        }
    }
}

/// `write` returns the offset before which the log must become safe. It runs again after a wait for memory, on the state of then.
async fn write_and_wait<I: Io>(
    partitions: &Partitions<I>,
    find: impl Fn() -> Result<Rc<Partition<I>>, ErrorCode>,
    safety: MarkerSafety,
    deadline: Instant,
    write: impl Fn(&Partition<I>) -> Result<Offset, Verdict<TailBuffer>>,
) -> Result<MarkerSafety, ErrorCode> {
    loop {
        if partitions.cut_gate.is_closed() {
            Box::pin(partitions.cut_gate.pass(&partitions.io)).await;
        }
        let partition = led_partition(partitions, &find)?;
        match write(&partition) {
            Ok(end) => {
                let position = (end, partition.epoch());
                let reached = partition
                    .transactions()
                    .wait_until_safe(position, safety, deadline)
                    .await?;
                return led_partition(partitions, &find).map(|_| reached);
            }
            Err(Verdict::Refuse(error)) => return Err(error),
            Err(Verdict::Wait(TailBuffer)) => {
                let room = partition.room(marker::BATCH_BYTES);
                let waited = select::until(&partitions.io, deadline, room).await;
                waited.ok_or(ErrorCode::RequestTimedOut)?;
            }
        }
    }
}

fn led_partition<I: Io>(
    partitions: &Partitions<I>,
    find: impl Fn() -> Result<Rc<Partition<I>>, ErrorCode>,
) -> Result<Rc<Partition<I>>, ErrorCode> {
    if !partitions.lease.holds(partitions.io.now()) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    let partition = find()?;
    match partition.leads() && !partition.is_being_cut() {
        true => Ok(partition),
        false => Err(ErrorCode::NotLeaderOrFollower),
    }
}

fn wait_error_code(error: WaitError) -> ErrorCode {
    match error {
        WaitError::Poisoned => ErrorCode::KafkaStorageError,
        WaitError::Stalled => ErrorCode::RequestTimedOut,
        WaitError::LeaderEpochChanged => ErrorCode::NotLeaderOrFollower,
        WaitError::TooFewReplicas => ErrorCode::NotEnoughReplicasAfterAppend,
    }
}
