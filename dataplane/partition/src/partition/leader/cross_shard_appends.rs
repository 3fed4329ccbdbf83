//! Appends batches that another shard received and checked, and hands back their outcomes in one reply for each request.
//!
//! Those that find no free tail buffer wait, of each partition in the order in which they came: a partition that is flooded keeps no
//! other one waiting.

use crate::connection::frame_memory::SharedRecords;
use crate::io::{Instant, Io};
use crate::limits::FRAME_PIECES_MAX;
use crate::partition::admission::checks::check_lease;
use crate::partition::admission::tickets::Ticket;
use crate::partition::admission::validation::Validated;
use crate::partition::admission::verdict::{TailBuffer, Verdict};
use crate::partition::leader::append::{AppendState, ProduceOutcome, append};
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Place};
use crate::partition::prefetch;
use foldhash::HashMap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use wire::{Batch, ErrorCode, Reader, Records, Scratch};

/// The batches of one Produce request for one shard. They are to reach the level that `acks` asks for, no later than by the deadline
/// where the system is short of something.
pub struct ForeignRequest {
    pub batches: Vec<ForeignBatch>,
    pub acks: i16,
    pub deadline: Instant,
}

/// One batch, which was checked.
pub struct ForeignBatch {
    pub key: PartitionKey,
    pub records: SharedRecords,
    pub validated: Validated,
}

impl ForeignBatch {
    /// Stands for a refused batch. The partition's shard only adds the log start offset.
    pub fn refused(key: PartitionKey, error: ErrorCode) -> Self {
        ForeignBatch {
            key,
            records: SharedRecords::new(Vec::new(), None, None),
            validated: Validated {
                max_timestamp: wire::NO_TIMESTAMP,
                refusal: Some(error),
                ticket: Ticket::None,
                may_wait: false,
            },
        }
    }
}

/// Gathers the states of a request's batches for its one reply. Each batch that waits for memory holds a reference.
struct Progress<I: Io> {
    states: RefCell<Vec<AppendState<I>>>,
    acks: i16,
    deadline: Instant,
    reply: Box<dyn FnOnce(Vec<ProduceOutcome>)>,
}

/// A batch for which the partition has no memory yet, or which is behind such a one.
struct Queued<I: Io> {
    batch: ForeignBatch,
    progress: Rc<Progress<I>>,
    /// Its position in the request.
    index: usize,
}

/// A shard's appends for other shards. A partition is in `blocked` while there is a task that goes through its queue.
pub struct ForeignAppends<I: Io> {
    partitions: Rc<Partitions<I>>,
    blocked: RefCell<HashMap<PartitionKey, VecDeque<Queued<I>>>>,
}

impl<I: Io> ForeignAppends<I> {
    pub fn new(partitions: Rc<Partitions<I>>) -> Rc<Self> {
        Rc::new(ForeignAppends {
            partitions,
            blocked: RefCell::default(),
        })
    }

    /// Appends each batch, or queues it behind those of its partition that wait for memory. Calls `reply` once all have an outcome.
    pub fn begin(
        self: &Rc<Self>,
        request: ForeignRequest,
        reply: impl FnOnce(Vec<ProduceOutcome>) + 'static,
    ) {
        let progress = Rc::new(Progress {
            states: RefCell::new(Vec::with_capacity(request.batches.len())),
            acks: request.acks,
            deadline: request.deadline,
            reply: Box::new(reply),
        });
        let mut batches = request.batches.into_iter();
        for index in 0.. {
            if index % prefetch::WINDOW == 0 {
                self.prefetch(batches.as_slice());
            }
            let Some(batch) = batches.next() else { break };
            let is_behind = self.blocked.borrow().contains_key(&batch.key);
            let appended = (!is_behind).then(|| self.append(&batch, request.acks));
            let state = appended.flatten().unwrap_or_else(|| {
                self.enqueue(Queued {
                    batch,
                    progress: progress.clone(),
                    index,
                });
                // Replaced when the batch leaves the queue.
                AppendState::Done(ProduceOutcome::refused(ErrorCode::RequestTimedOut))
            });
            progress.states.borrow_mut().push(state);
        }
        self.reply_if_last(progress);
    }

    /// Whether batches for the partition wait for memory.
    pub fn has_queued(&self, key: PartitionKey) -> bool {
        self.blocked.borrow().contains_key(&key)
    }

    /// Prefetches for the first batches, as far as they have the same topic.
    fn prefetch(&self, batches: &[ForeignBatch]) {
        let window = &batches[..batches.len().min(prefetch::WINDOW)];
        let mut topics = window.chunk_by(|one, next| one.key.topic == next.key.topic);
        if let Some(batches @ [first, _, ..]) = topics.next()
            && let Some(route) = self.partitions.topic_with_id(first.key.topic)
        {
            let bytes = first
                .records
                .slices()
                .first()
                .map(|it| Records::from_slice(it));
            let numbers = batches.iter().map(|batch| batch.key.partition);
            prefetch::in_topic(&route, numbers, || prefetch::producer_of(bytes));
        }
    }

    fn enqueue(self: &Rc<Self>, queued: Queued<I>) {
        let key = queued.batch.key;
        let mut blocked = self.blocked.borrow_mut();
        let queue = blocked.entry(key).or_insert_with(|| {
            self.partitions.io.spawn(self.clone().go_through(key));
            VecDeque::new()
        });
        queue.push_back(queued);
    }

    /// Appends what is blocked and whatever comes for its partition meanwhile.
    async fn go_through(self: Rc<Self>, key: PartitionKey) {
        while let Some(queued) = self.dequeue(key) {
            let state = loop {
                if let Some(state) = self.append(&queued.batch, queued.progress.acks) {
                    break state;
                }
                if let Ok(partition) = self.partitions.held_here(key) {
                    partition.room(queued.batch.records.bytes()).await;
                }
            };
            queued.progress.states.borrow_mut()[queued.index] = state;
            self.reply_if_last(queued.progress);
        }
    }

    /// The partition stops being blocked when this returns `None`.
    fn dequeue(&self, key: PartitionKey) -> Option<Queued<I>> {
        let mut blocked = self.blocked.borrow_mut();
        let next = blocked.get_mut(&key)?.pop_front();
        if next.is_none() {
            blocked.remove(&key);
        }
        next
    }

    /// Arranges for the reply, unless other batches of the request are still queued.
    fn reply_if_last(&self, progress: Rc<Progress<I>>) {
        let Some(progress) = Rc::into_inner(progress) else {
            return;
        };
        let states = progress.states.into_inner();
        let (deadline, reply) = (progress.deadline, progress.reply);
        if states.iter().all(AppendState::is_ready) {
            return reply(states.iter().map(AppendState::outcome).collect());
        }
        self.partitions.io.spawn(async move {
            let mut outcomes = Vec::with_capacity(states.len());
            for state in states {
                outcomes.push(match state.is_ready() {
                    true => state.outcome(),
                    false => state.settle(deadline).await,
                });
            }
            reply(outcomes);
        });
    }

    /// `None` if the partition has no memory for the batch now.
    fn append(&self, foreign: &ForeignBatch, acks: i16) -> Option<AppendState<I>> {
        let refused = |error| Some(AppendState::Done(ProduceOutcome::refused(error)));
        let partitions = &self.partitions;
        let found = partitions
            .topic_with_id(foreign.key.topic)
            .ok_or(ErrorCode::UnknownTopicOrPartition);
        let now = partitions.io.now();
        let lease_state = partitions.lease.state(now);
        let acks = lease_state.required_acks(acks);
        let number = foreign.key.partition;
        let route = found.as_deref().ok();
        let leased = check_lease(partitions, route, number, acks, lease_state, now).is_ok();
        let found = found.and_then(|route| match route.leader(foreign.key.partition)? {
            Place::Here(partition) if leased => Ok((route, partition)),
            Place::Here(_) | Place::There(_) => Err(ErrorCode::NotLeaderOrFollower),
        });
        let (route, partition) = match found {
            Ok(found) => found,
            Err(error) => {
                let PartitionKey { topic, partition } = foreign.key;
                partitions.early.refused(topic, partition, now);
                return refused(error);
            }
        };
        if let Some(error) = foreign.validated.refusal
            && foreign.records.slices().is_empty()
        {
            let outcome = ProduceOutcome::refused_with_log_start(error, &partition);
            return Some(AppendState::Done(outcome));
        }
        let mut parts = [&[][..]; FRAME_PIECES_MAX + 2];
        let count = parts
            .iter_mut()
            .zip(foreign.records.slices())
            .map(|(slot, slice)| *slot = slice)
            .count();
        let bytes = foreign.records.bytes();
        let scratch = Scratch::new();
        let records = Reader::fragments(&parts[..count], &scratch).read_records(bytes);
        let batch = records.ok().and_then(|records| Batch::first(&records).ok());
        let Some(mut batch) = batch else {
            return refused(ErrorCode::CorruptMessage);
        };
        let validated = foreign.validated;
        batch.max_timestamp = validated.max_timestamp;
        match append(&route, &partition, &batch, validated, acks, partitions) {
            Err(Verdict::Wait(TailBuffer)) => None,
            Err(Verdict::Refuse(error)) => {
                let outcome = ProduceOutcome::not_appended(error, &partition, &batch);
                Some(AppendState::Done(outcome))
            }
            Ok(appended) => Some(AppendState::of(
                &route, partition, appended, acks, partitions,
            )),
        }
    }
}
