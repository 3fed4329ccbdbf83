//! Reading from partitions of one shard, for fetches that came to it or to another one.

use crate::io::{Charge, Io, Slice};
use crate::log::limits::{CHUNK_BYTES, READ_BYTES_MAX};
use crate::log::remote::reader::RemoteQuery;
use crate::log::{self, Bound, Offset, ReadError};
use crate::partition::errors;
use crate::partition::leadership::Tenure;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Readable};
use crate::partition::reading::fetch_watch::Watch;
use crate::partition::reading::remote_read::{self, RemoteOutcome};
use crate::partition::reading::response_memory::{AnswerMemory, KeptRecords, ReadPermit};
use crate::partition::{EpochEnd, Isolation, Partition, prefetch, reading::remote_offsets};
use crate::task::event::Event;
use crate::task::pace::Pace;
use crate::task::select;
use control_api::ids::BrokerId;
use futures::future::join_all;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use wire::ErrorCode;
use wire::messages::fetch::AbortedTransaction;

/// What a fetch asks of one partition.
#[derive(Clone, Debug)]
pub struct PartitionRead {
    pub key: PartitionKey,
    pub offset: i64,
    pub bytes_max: usize,
    /// -1: not checked.
    pub current_leader_epoch: i32,
    /// -1: not checked. Otherwise the epoch of the last record the client has, to find a divergence by (KIP-595).
    pub last_fetched_epoch: i32,
    pub readable: Readable,
    pub isolation: Isolation,
}

/// The aborted transactions that overlap the records of one partition, and the charge for this list and its encoding.
#[derive(Debug)]
pub struct AbortedList {
    pub transactions: Vec<AbortedTransaction>,
    pub charge: Option<Charge>,
}

/// What a fetch may still take.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimit {
    pub bytes_max: usize,
    /// The first batch found is given whole even if it is larger than every limit (KIP-74).
    pub at_least_one: bool,
}

/// What a partition answers. With an error the offsets are -1.
#[derive(Debug)]
pub struct ReadOutcome {
    pub error: ErrorCode,
    pub high_watermark: i64,
    pub last_stable: i64,
    pub log_start: i64,
    pub diverging: Option<EpochEnd>,
    /// Where the client is to read instead.
    pub nearer: Option<BrokerId>,
    pub records: KeptRecords,
    /// `None` if there are none.
    pub aborted: Option<Box<AbortedList>>,
    /// There is more that the client may read, which a limit has kept out of this answer.
    pub cut: bool,
    /// Nothing was read because answers keep all the memory that they may.
    pub starved: bool,
}

impl ReadOutcome {
    pub fn refused(error: ErrorCode) -> Self {
        ReadOutcome {
            error,
            high_watermark: -1,
            last_stable: -1,
            log_start: -1,
            diverging: None,
            nearer: None,
            records: KeptRecords::default(),
            aborted: None,
            cut: false,
            starved: false,
        }
    }

    pub fn bytes(&self) -> usize {
        self.records.bytes
    }

    pub fn visible_end(&self, isolation: Isolation) -> Offset {
        Offset(match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable,
        })
    }

    /// Whether the client has to hear of it at once, records or not.
    pub fn is_urgent(&self) -> bool {
        self.error != ErrorCode::None || self.diverging.is_some() || self.nearer.is_some()
    }
}

impl ReadLimit {
    /// What is left after `bytes` were read.
    pub fn after(self, bytes: usize) -> ReadLimit {
        ReadLimit {
            bytes_max: self.bytes_max.saturating_sub(bytes),
            at_least_one: self.at_least_one && bytes == 0,
        }
    }
}

/// Reads partitions of this shard in order until the limit is used up.
pub async fn read_partitions<I: Io>(
    partitions: &Partitions<I>,
    reads: &[PartitionRead],
    limit: ReadLimit,
) -> Vec<ReadOutcome> {
    read_and_watch(partitions, reads, Vec::new(), limit).await
}

/// Reads one partition.
pub async fn read_one<I: Io>(
    partitions: &Partitions<I>,
    read: PartitionRead,
    limit: ReadLimit,
) -> Result<ReadOutcome, ErrorCode> {
    let outcome = read_partitions(partitions, &[read], limit).await.pop();
    match outcome {
        Some(outcome) if outcome.error == ErrorCode::None => Ok(outcome),
        outcome => Err(outcome.map_or(ErrorCode::UnknownServerError, |it| it.error)),
    }
}

/// As [`read_partitions`]. The watch at a read's index, if any, reports the first change that the outcome may not include.
pub async fn read_and_watch<I: Io>(
    partitions: &Partitions<I>,
    reads: &[PartitionRead],
    mut watches: Vec<Option<Watch>>,
    mut limit: ReadLimit,
) -> Vec<ReadOutcome> {
    limit.bytes_max = limit.bytes_max.min(partitions.answer_memory.share());
    let mut outcomes = Vec::with_capacity(reads.len());
    let mut pace = Pace::default();
    // Reads from memory are cheapest one after the other.
    let mut has_waited = false;
    while let Some(read) = reads.get(outcomes.len()) {
        let index = outcomes.len();
        if has_waited && limit.bytes_max > 0 && !limit.at_least_one {
            let round = read_round(
                partitions,
                &reads[index..],
                &mut watches,
                limit,
                &mut outcomes,
            );
            limit = Box::pin(round).await;
            continue;
        }
        pace.step().await;
        if index % prefetch::WINDOW == 0 {
            let window = reads[index..].iter().take(prefetch::WINDOW);
            prefetch::for_reads(
                window.map(|it| partitions.readable_here(it.key, &it.readable).ok()),
            );
        }
        match read_offsets(partitions, read, take_watch(&mut watches, index)) {
            Ok((partition, outcome)) if needs_log(&partition, read, &outcome) => {
                let mut reading = pin!(read_records(partitions, &partition, read, limit, outcome));
                // It pushes the outcome itself, because each move of one costs a dozen instructions.
                let try_now = poll_fn(|context| {
                    let Poll::Ready(outcome) = reading.as_mut().poll(context) else {
                        return Poll::Ready(false);
                    };
                    outcomes.push(outcome.unwrap_or_else(ReadOutcome::refused));
                    Poll::Ready(true)
                });
                if !try_now.await {
                    has_waited = true;
                    if !limit.at_least_one && limit.bytes_max > 0 {
                        // A round begins with this read. The chunks that it asked for keep loading.
                        continue;
                    }
                    outcomes.push(reading.await.unwrap_or_else(ReadOutcome::refused));
                    if fills_response(&partition, read, limit, &outcomes[index]) {
                        limit.bytes_max = 0;
                    }
                }
                limit = limit.after(outcomes[index].bytes());
            }
            known => outcomes.push(known.map_or_else(ReadOutcome::refused, |(_, outcome)| outcome)),
        }
    }
    if partitions.cut_gate.is_closed() && outcomes.iter().any(|it| it.bytes() > 0) {
        Box::pin(partitions.cut_gate.pass(&partitions.io)).await;
    }
    outcomes
}

/// Divides the limit among the first of `reads`, reads these at once, and returns the limit's rest.
async fn read_round<I: Io>(
    partitions: &Partitions<I>,
    reads: &[PartitionRead],
    watches: &mut [Option<Watch>],
    mut limit: ReadLimit,
    outcomes: &mut Vec<ReadOutcome>,
) -> ReadLimit {
    assert!(limit.bytes_max > 0 && !limit.at_least_one);
    let mut round = Vec::new();
    let mut planned_bytes = 0;
    let mut bytes_in_flight = 0;
    let mut pace = Pace::default();
    for read in reads {
        pace.step().await;
        let index = outcomes.len();
        let (partition, outcome) = match read_offsets(partitions, read, take_watch(watches, index))
        {
            Ok((partition, outcome)) if needs_log(&partition, read, &outcome) => {
                (partition, outcome)
            }
            known => {
                outcomes.push(known.map_or_else(ReadOutcome::refused, |(_, outcome)| outcome));
                continue;
            }
        };
        let bytes_left = limit.bytes_max - planned_bytes;
        let wanted = wanted_bytes(&partition, read);
        let share = ReadLimit {
            bytes_max: wanted.min(bytes_left),
            at_least_one: false,
        };
        planned_bytes += share.bytes_max;
        bytes_in_flight += share.bytes_max.max(CHUNK_BYTES);
        let is_last = planned_bytes == limit.bytes_max
            || bytes_in_flight >= partition.log.reader().bytes_in_flight_max();
        outcomes.push(ReadOutcome::refused(ErrorCode::UnknownServerError));
        round.push(async move {
            let outcome = read_records(partitions, &partition, read, share, outcome).await;
            (
                index,
                partition,
                read,
                wanted > bytes_left,
                outcome.unwrap_or_else(ReadOutcome::refused),
            )
        });
        if is_last {
            break;
        }
    }
    for (index, partition, read, is_short, outcome) in join_all(round).await {
        if is_short && outcome.cut && limit.bytes_max >= wanted_bytes(&partition, read) {
            // The others have left more than was planned, so the next round repeats this last read.
            outcomes.truncate(index);
            break;
        }
        let is_full = is_short && fills_response(&partition, read, limit, &outcome);
        limit = limit.after(if is_full { usize::MAX } else { outcome.bytes() });
        outcomes[index] = outcome;
    }
    limit
}

#[inline]
fn take_watch(watches: &mut [Option<Watch>], index: usize) -> Option<Watch> {
    watches.get_mut(index)?.take()
}

/// The share of a response that a read could use.
fn wanted_bytes<I: Io>(partition: &Partition<I>, read: &PartitionRead) -> usize {
    let from = Offset(read.offset);
    let is_local = (partition.log_start()..partition.log_end()).contains(&from);
    // Reads skip the empty batches of compacted logs and copies, and may end in a later segment.
    let config = partition.log.config();
    if !is_local || config.compaction.is_some() || config.has_fillers {
        return read.bytes_max.min(READ_BYTES_MAX);
    }
    // The journal may have more.
    let readable = partition.log.reader().readable_bytes(from);
    read.bytes_max
        .min(readable.clamp(CHUNK_BYTES, READ_BYTES_MAX))
}

/// Whether the response's limit has cut this read. Later partitions are then left for the next
/// fetch, because each would read from the disk only to find that its batch does not fit.
fn fills_response<I: Io>(
    partition: &Partition<I>,
    read: &PartitionRead,
    limit: ReadLimit,
    outcome: &ReadOutcome,
) -> bool {
    let is_local = Offset(read.offset) >= partition.log_start();
    is_local && outcome.cut && !outcome.starved && limit.bytes_max < wanted_bytes(partition, read)
}

/// The partition, and its outcome without records.
#[inline]
fn read_offsets<I: Io>(
    partitions: &Partitions<I>,
    read: &PartitionRead,
    watch: Option<Watch>,
) -> Result<(Rc<Partition<I>>, ReadOutcome), ErrorCode> {
    let partition = partitions.readable_here(read.key, &read.readable)?;
    if let Some(watch) = watch {
        partition.leadership.watches.add(watch);
    }
    errors::check_leader_epoch(read.current_leader_epoch, partition.leader_epoch())?;
    if partition.leadership.tenure.get() == Tenure::Deposed {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    if remote_read::lacks_metadata(&partition) {
        return Err(ErrorCode::OffsetNotAvailable);
    }
    let high_watermark = partition.high_watermark();
    let last_stable = partition.last_stable_offset();
    let mut outcome = ReadOutcome {
        error: ErrorCode::None,
        high_watermark: high_watermark.0,
        last_stable: last_stable.0,
        log_start: partition.earliest_offset().0,
        diverging: divergence(partitions, &partition, read)?,
        nearer: match &read.readable {
            Readable::Leader => None,
            Readable::Any { near } => partition.leader().nearer_replica(near, Offset(read.offset)),
        },
        records: KeptRecords::default(),
        aborted: None,
        cut: false,
        starved: false,
    };
    outcome.cut = Offset(read.offset) < outcome.visible_end(read.isolation);
    // What was committed before a log failed can be read still; nothing will come after it.
    if partition.is_poisoned() && Offset(read.offset) == high_watermark {
        return Err(ErrorCode::KafkaStorageError);
    }
    Ok((partition, outcome))
}

/// False if the outcome is final, as for a client that has caught up.
#[inline]
fn needs_log<I: Io>(partition: &Partition<I>, read: &PartitionRead, outcome: &ReadOutcome) -> bool {
    let is_in_range = (outcome.log_start..=partition.log_end().0).contains(&read.offset);
    !outcome.is_urgent() && (outcome.cut || !is_in_range || partition.is_being_cut())
}

/// Adds the records to the outcome of [`read_offsets`].
async fn read_records<I: Io>(
    partitions: &Partitions<I>,
    partition: &Partition<I>,
    read: &PartitionRead,
    limit: ReadLimit,
    mut outcome: ReadOutcome,
) -> Result<ReadOutcome, ErrorCode> {
    let end = outcome.visible_end(read.isolation);
    let bytes_max = read.bytes_max.min(limit.bytes_max).min(READ_BYTES_MAX);
    let mut from = Offset(read.offset);
    if from < partition.earliest_offset() && partition.tiering().remote().is_some() {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    if bytes_max == 0 && !limit.at_least_one {
        // Nothing is read, but who is at no offset that there is hears of it all the same.
        let there = partition.earliest_offset()..=partition.log_end();
        return match Offset(read.offset) {
            offset if there.contains(&offset) => Ok(outcome),
            offset if offset > *there.end() && !partition.verification().knows_its_end() => {
                Err(ErrorCode::OffsetNotAvailable)
            }
            _ => Err(ErrorCode::OffsetOutOfRange),
        };
    }
    let mut permit = match outcome.cut {
        true => partitions.answer_memory.permit(bytes_max),
        false => None,
    };
    outcome.starved = outcome.cut && permit.is_none();
    let bytes_max = permit.as_ref().map_or(0, |permit| permit.bytes_max);
    let at_least_one = limit.at_least_one && permit.is_some();
    if remote_read::is_remote(partition, from) {
        if permit.is_none() {
            return Ok(outcome);
        }
        let query = RemoteQuery {
            from,
            below: end,
            local_start: partition.log_start(),
            bytes_max,
            at_least_one,
        };
        match (
            remote_read::read(&partitions.remote, partition, query)?,
            permit.take(),
        ) {
            (RemoteOutcome::Read(found), Some(permit)) => {
                let records = (found.slices, found.bytes);
                keep(
                    &partitions.answer_memory,
                    permit,
                    records,
                    &found.aborts,
                    read,
                    &mut outcome,
                );
                outcome.cut = outcome.starved || found.next_offset < end;
                return Ok(outcome);
            }
            (RemoteOutcome::Gap, kept) => (from, permit) = (partition.log_start(), kept),
            (RemoteOutcome::Loading, _) | (_, None) => return Ok(outcome),
        }
    }
    let mut aborted = Vec::new();
    let bound = match read.isolation {
        Isolation::ReadUncommitted => Ok(Bound::HighWatermark),
        // Listed before the read: retention or the cleaner may remove a transaction between the two, and the records must not outlast
        // their entry. Boxed, so that other reads do not carry this future.
        Isolation::ReadCommitted if permit.is_some() && has_aborts(partition, from) => {
            let listed =
                Box::pin(partition.log.abort_index().aborted_transactions(from, end)).await;
            listed.map(|(transactions, end)| {
                aborted = transactions;
                Bound::Below(end)
            })
        }
        Isolation::ReadCommitted => Ok(Bound::Below(end)),
    };
    let found = match bound {
        Ok(bound) => partition.read(from, bytes_max, at_least_one, bound).await,
        Err(error) => Err(error),
    };
    if found.is_err() && remote_read::is_remote(partition, from) {
        // Local retention removed the segment during the read, so the next one goes to the remote tier.
        outcome.starved = true;
        return Ok(outcome);
    }
    let found = found.map_err(|error| {
        // The partition may have left meanwhile.
        if let Err(gone) = partitions.readable_here(read.key, &read.readable) {
            return gone;
        }
        // The log reports each corrupt range once.
        if let ReadError::Io(_) = &error {
            tracing::error!(partition = %partition.identity(), %error, "cannot read from the log");
        }
        errors::read_error_code(&error)
    })?;
    if let Some(permit) = permit {
        aborted.retain(|it| it.first_offset < found.next_offset);
        let records = (found.slices, found.bytes);
        keep(
            &partitions.answer_memory,
            permit,
            records,
            &aborted,
            read,
            &mut outcome,
        );
        // Behind the records of a failed log comes its error.
        outcome.cut = outcome.starved || found.next_offset < end || partition.is_poisoned();
    }
    Ok(outcome)
}

#[inline]
fn keep(
    memory: &AnswerMemory,
    permit: ReadPermit,
    (slices, bytes): (Vec<Slice>, usize),
    aborted: &[log::AbortedTransaction],
    read: &PartitionRead,
    outcome: &mut ReadOutcome,
) {
    match memory.keep(permit, slices, bytes) {
        Some(records) => outcome.records = records,
        None => outcome.starved = true,
    }
    if read.isolation == Isolation::ReadCommitted && outcome.bytes() > 0 {
        add_aborted(memory, aborted, outcome);
    }
}

/// False also where the read itself is going to fail.
fn has_aborts<I: Io>(partition: &Partition<I>, from: Offset) -> bool {
    partition.log.abort_index().may_have_aborts(from)
        && from >= partition.log_start()
        && !partition.is_being_cut()
}

/// Records must not be sent without their aborted transactions, so they are dropped if there is no memory for the list.
fn add_aborted(memory: &AnswerMemory, aborted: &[log::AbortedTransaction], to: &mut ReadOutcome) {
    if aborted.is_empty() {
        return;
    }
    // The list, and its encoding with one byte of tagged fields for each entry.
    let charge = memory.charge(aborted.len() * (2 * size_of::<AbortedTransaction>() + 1));
    if charge.is_none() {
        (to.records, to.starved) = (KeptRecords::default(), true);
        return;
    }
    let transactions = aborted.iter().map(|it| AbortedTransaction {
        producer_id: it.producer_id,
        first_offset: it.first_offset.0,
    });
    let transactions = transactions.collect();
    to.aborted = Some(Box::new(AbortedList {
        transactions,
        charge,
    }));
}

/// Where the client's log departs from ours, if it does.
fn divergence<I: Io>(
    partitions: &Partitions<I>,
    partition: &Partition<I>,
    read: &PartitionRead,
) -> Result<Option<EpochEnd>, ErrorCode> {
    if read.last_fetched_epoch < 0 || !partition.verification().knows_its_end() {
        return Ok(None);
    }
    // The epochs of the remote tier are unknown until its manifest is cached. Clients retry.
    let end = remote_offsets::epoch_end(&partitions.remote, partition, read.last_fetched_epoch)
        .map_err(|_| ErrorCode::OffsetNotAvailable)?;
    if end.end_offset < 0 {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    let departs = end.end_offset < read.offset || end.leader_epoch < read.last_fetched_epoch;
    Ok(departs.then_some(end))
}

/// Waits until one of the partitions has a high watermark beyond the offset given or can no longer be read here, or the time is over.
/// This serves `read_committed` too: the last stable offset moves when the high watermark passes a marker.
pub async fn wait_for_data<I: Io>(
    partitions: &Partitions<I>,
    positions: &[(PartitionKey, Offset)],
    readable: &Readable,
    wait_ms_max: u64,
) {
    let deadline = partitions.io.now().after_ms(wait_ms_max);
    let changed = Rc::new(Event::default());
    let seen = changed.generation();
    let mut pace = Pace::default();
    let mut waiters = Vec::with_capacity(positions.len());
    for (key, offset) in positions {
        pace.step().await;
        // What left since it was read is told by the next read.
        let Ok(partition) = partitions.readable_here(*key, readable) else {
            return;
        };
        waiters.push(partition.watch(*offset, &changed));
        if partition.high_watermark() > *offset {
            return;
        }
    }
    select::first(
        changed.changed_since(seen),
        partitions.io.sleep_until(deadline),
    )
    .await;
}
