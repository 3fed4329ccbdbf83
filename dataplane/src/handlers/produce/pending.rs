//! A Produce request between its appends and its response: the state of each batch, the wait for them, and the response.

use super::messages::error_message;
use super::record_errors::{RecordErrors, RefusedBatch};
use super::remote::{Receipt, RemoteAppends};
use super::tickets::Admission;
use crate::handlers::leader_hints::LeaderHints;
use crate::io::{Charge, Gather, Instant, Io};
use crate::limits::{PRODUCE_PARTITIONS_KEPT_MAX, PRODUCES_KEPT_MAX};
use crate::partition::admission::bad_records::BadRecords;
use crate::partition::admission::interruption::EarlyBatches;
use crate::partition::admission::lease::LeaseState;
use crate::partition::admission::slow_steps::Prepared;
use crate::partition::leader::append::{AppendState, ProduceOutcome};
use crate::partition::placement::routes::TopicRoute;
use crate::partition::prefetch;
use crate::request::context::RequestContext;
use crate::request::errors::RequestError;
use crate::request::memory::element_bytes;
use crate::request::respond::{self, AnswerTo};
use crate::security::Listener;
use crate::shard::Shard;
use control_api::ids::TopicId;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use wire::messages::produce::*;
use wire::{ApiKey, Array, EncodeError, ErrorCode, Uuid};

/// From this version on an answer names the leader of a partition that is not here (KIP-951).
const LEADER_HINT_VERSION: i16 = 10;

/// A response for up to this many partitions is built on the stack.
const OUTCOMES_INLINE: usize = 32;

/// A produce request whose batches are appended, or about to be, and not yet all as safe as asked.
pub struct PendingProduce<I: Io> {
    pub(super) to: AnswerTo,
    /// The end of the request's `timeout_ms`.
    pub(super) deadline: Instant,
    /// A request waits for a new leader epoch only once, so that further elections cannot hold up its connection.
    pub(super) has_waited_for_epoch: bool,
    pub(super) topics: Vec<PendingTopic<I>>,
    partitions: Vec<PendingPartition<I>>,
    pub(super) remote: RemoteAppends,
    /// Boxed, because it is rare.
    pub(super) prepared: Option<Box<Prepared>>,
    record_errors: Option<Box<RecordErrors>>,
    /// Decides the addresses in leader hints.
    listener: Arc<Listener>,
    /// The error of all its batches: the client may not write with its transactional id, or they name several producers.
    pub(super) refusal: Option<ErrorCode>,
    /// The tickets of its transactional batches, if it has a transactional id.
    pub(super) admission: Option<Box<Admission>>,
    /// For its own memory, if it is of some size.
    charge: Option<Charge>,
}

/// Answered requests, whose memory the next ones take over.
#[expect(
    clippy::vec_box,
    reason = "requests wait boxed, and their memory is what is kept"
)]
pub(crate) struct Answered<I: Io>(RefCell<Vec<Box<PendingProduce<I>>>>);

impl<I: Io> Default for Answered<I> {
    fn default() -> Self {
        Answered(RefCell::default())
    }
}

impl<I: Io> Answered<I> {
    /// A request that is to begin.
    #[inline]
    pub(crate) fn take(&self, context: &RequestContext<'_>) -> Box<PendingProduce<I>> {
        let Some(mut pending) = self.0.borrow_mut().pop() else {
            return Box::new(PendingProduce::new(context));
        };
        (pending.to, pending.deadline) = (context.to, context.deadline);
        // All shards share the reference count, so it is touched only when the listener differs.
        if !Arc::ptr_eq(&pending.listener, &context.peer.listener) {
            pending.listener = context.peer.listener.clone();
        }
        pending
    }

    /// Lets go of what the request named.
    pub(crate) fn keep(&self, mut pending: Box<PendingProduce<I>>) {
        pending.topics.clear();
        pending.partitions.clear();
        pending.remote.clear();
        pending.record_errors = None;
        (pending.refusal, pending.admission) = (None, None);
        (pending.prepared, pending.charge) = (None, None);
        let mut kept = self.0.borrow_mut();
        let capacity = pending.topics.capacity().max(pending.partitions.capacity());
        if capacity <= PRODUCE_PARTITIONS_KEPT_MAX && kept.len() < PRODUCES_KEPT_MAX {
            kept.push(pending);
        }
    }
}

pub(super) struct PendingTopic<I: Io> {
    name: TopicName<I>,
    /// How many of the request's partitions are this topic's.
    pub(super) partitions: usize,
}

enum TopicName<I: Io> {
    Known(Rc<TopicRoute<I>>),
    /// Boxed, because it is rare.
    Unknown(Box<(String, Uuid)>),
}

pub(super) struct PendingPartition<I: Io> {
    pub(super) index: i32,
    /// The topic is compacted, and a record of the batch has no key.
    pub(super) lacks_key: bool,
    pub(super) is_mirror: bool,
    pub(super) state: PendingState<I>,
}

pub(super) enum PendingState<I: Io> {
    Here(AppendState<I>),
    OnOtherShard(Receipt),
}

impl<I: Io> PendingTopic<I> {
    pub(super) fn new(
        topic: &TopicProduceData<'_>,
        route: &Result<Rc<TopicRoute<I>>, ErrorCode>,
    ) -> Self {
        let name = match route {
            Ok(route) => TopicName::Known(route.clone()),
            Err(_) => TopicName::Unknown(Box::new((topic.name.to_owned(), topic.topic_id))),
        };
        PendingTopic {
            name,
            partitions: 0,
        }
    }
}

impl<I: Io> PendingProduce<I> {
    fn new(context: &RequestContext<'_>) -> Self {
        PendingProduce {
            to: context.to,
            deadline: context.deadline,
            has_waited_for_epoch: false,
            topics: Vec::new(),
            partitions: Vec::new(),
            remote: RemoteAppends::default(),
            prepared: None,
            record_errors: None,
            listener: context.peer.listener.clone(),
            refusal: None,
            admission: None,
            charge: None,
        }
    }

    pub(super) fn prepared(&mut self) -> &mut Prepared {
        self.prepared.get_or_insert_default()
    }

    /// The last topic may be known in a moment.
    pub(super) fn note_early(&self, early: &EarlyBatches, partition: i32, now: Instant) {
        if let Some(TopicName::Unknown(unknown)) = self.topics.last().map(|topic| &topic.name) {
            match &**unknown {
                (name, Uuid::ZERO) => early.refused(&**name, partition, now),
                (_, id) => early.refused(TopicId(id.0), partition, now),
            }
        }
    }

    /// Another partition of the last topic.
    pub(super) fn add(&mut self, partition: PendingPartition<I>) {
        self.partitions.push(partition);
        if let Some(topic) = self.topics.last_mut() {
            topic.partitions += 1;
        }
    }

    /// For the partition of the last topic that is added next.
    #[cold]
    pub(super) fn add_bad_records(&mut self, partition: i32, records: BadRecords) {
        if let Some(TopicName::Known(route)) = self.topics.last().map(|topic| &topic.name) {
            self.record_errors
                .get_or_insert_default()
                .add(RefusedBatch {
                    position: self.partitions.len(),
                    partition: format!("{}-{partition}", route.name()),
                    records,
                });
        }
    }

    /// Whether a batch was refused on this shard.
    pub(super) fn has_refusal(&self) -> bool {
        self.partitions.iter().any(|it| it.state.is_refused())
    }

    #[cold]
    pub(super) fn replace_refusals(&mut self, error: ErrorCode) {
        let partitions = self.partitions.iter_mut();
        for partition in partitions.filter(|it| it.state.is_refused()) {
            partition.state = PendingState::refused(error);
        }
    }

    /// What it and its answer may come to.
    pub(crate) fn bytes(&self) -> usize {
        let named = |topic: &PendingTopic<I>| match &topic.name {
            TopicName::Known(_) => 0,
            TopicName::Unknown(unknown) => 2 * unknown.0.len(),
        };
        let names: usize = self.topics.iter().map(named).sum();
        let record_errors = self.record_errors.as_ref().map_or(0, |it| it.bytes());
        names
            + record_errors
            + (self.topics.len() + self.partitions.len()) * element_bytes(ApiKey::Produce)
    }

    /// Keeps the charge for [`PendingProduce::bytes`] until the answer is sent.
    pub(crate) fn keep(&mut self, charge: Option<Charge>) {
        self.charge = charge;
    }

    /// Whether a request that was begun to its end is answered; `acks=0` wants no answer.
    pub(crate) fn is_answered(&self, acks: i16) -> Result<bool, RequestError> {
        if acks != 0 {
            return Ok(true);
        }
        if self.has_refusal() {
            self.count_failures(self.partitions.iter().map(|it| match &it.state {
                PendingState::Here(AppendState::Done(outcome)) => outcome.error as i16,
                PendingState::Here(_) | PendingState::OnOtherShard(_) => 0,
            }));
            return Err(RequestError::UnacknowledgedFailed);
        }
        Ok(false)
    }

    /// Whether every batch has its outcome.
    pub(crate) fn is_ready(&self) -> bool {
        let is_ready = |partition: &PendingPartition<I>| partition.state.is_ready();
        self.remote.is_ready()
            && self.partitions.chunks(prefetch::WINDOW).all(|window| {
                is_ready(&window[0]) && {
                    prefetch_waiting(&window[1..]);
                    window[1..].iter().all(is_ready)
                }
            })
    }

    /// Whether some of its batches are another shard's.
    pub(crate) fn hops(&self) -> bool {
        !self.remote.is_empty()
    }

    /// Waits until [`PendingProduce::is_ready`].
    pub(crate) async fn settle(&mut self) {
        let mut prefetched_end = 1;
        for index in 0..self.partitions.len() {
            if index >= prefetched_end {
                prefetched_end = self.partitions.len().min(index + prefetch::WINDOW);
                prefetch_waiting(&self.partitions[index..prefetched_end]);
            }
            let PendingState::Here(state @ AppendState::Waiting { .. }) =
                &mut self.partitions[index].state
            else {
                continue;
            };
            // One write usually completes all batches, so only the first one waits.
            *state = AppendState::Done(match state.is_ready() {
                true => state.outcome(),
                false => {
                    prefetched_end = 0;
                    state.settle(self.deadline).await
                }
            });
        }
        self.remote.settle().await;
    }

    /// Appends the answer to `message`, once ready. A process that may no longer acknowledge says that it does not lead.
    pub(crate) fn finish(
        &mut self,
        shard: &Shard<I>,
        message: &mut Gather,
        lease: LeaseState,
    ) -> Result<(), EncodeError> {
        message.charges.extend(self.charge.take());
        let mut outcomes: SmallVec<[PartitionProduceResponse<'static>; OUTCOMES_INLINE]> = self
            .partitions
            .iter()
            .map(|partition| {
                let outcome = match &partition.state {
                    PendingState::Here(state) => state.outcome(),
                    PendingState::OnOtherShard(receipt) => self.remote.outcome(*receipt),
                };
                partition_response(partition, outcome.unless_superseded(lease))
            })
            .collect();
        let mut elsewhere = false;
        if outcomes.iter().any(|it| it.error_code != 0) {
            self.count_failures(outcomes.iter().map(|it| it.error_code));
            elsewhere = self.to.version >= LEADER_HINT_VERSION && outcomes.iter().any(is_elsewhere);
        }
        let image = elsewhere.then(|| shard.image());
        let node_endpoints = image.as_deref().map_or_else(Vec::new, |image| {
            let successors = shard.partitions.lease.successors();
            let hints = LeaderHints::new(image, successors, shard.broker, &self.listener.name);
            self.name_leaders(hints, &mut outcomes)
        });
        match &self.record_errors {
            None => self.encode(&outcomes, &node_endpoints, message),
            Some(errors) => {
                errors.attach(&outcomes, |it| self.encode(it, &node_endpoints, message))
            }
        }
    }

    #[inline]
    fn encode(
        &self,
        outcomes: &[PartitionProduceResponse<'_>],
        node_endpoints: &[NodeEndpoint<'_>],
        message: &mut Gather,
    ) -> Result<(), EncodeError> {
        let mut rest = outcomes;
        let topics: SmallVec<[TopicProduceResponse<'_>; 1]> = self
            .topics
            .iter()
            .filter(|topic| topic.partitions > 0)
            .map(|topic| {
                let (own, others) = rest.split_at(topic.partitions);
                rest = others;
                let (name, topic_id) = match &topic.name {
                    TopicName::Known(route) => (route.name(), Uuid(route.id.0)),
                    TopicName::Unknown(unknown) => (unknown.0.as_str(), unknown.1),
                };
                TopicProduceResponse {
                    name,
                    topic_id,
                    partition_responses: Array::from(own),
                }
            })
            .collect();
        let response = ProduceResponse {
            responses: Array::from(&topics[..]),
            node_endpoints: Array::from(node_endpoints),
            ..Default::default()
        };
        respond::append(message, self.to, [], |writer, version| {
            response.encode(writer, version)
        })
    }
}

impl<I: Io> PendingProduce<I> {
    /// Takes the error code of each partition, in the order of the request.
    #[cold]
    fn count_failures(&self, mut codes: impl Iterator<Item = i16>) {
        for topic in &self.topics {
            for code in codes.by_ref().take(topic.partitions) {
                let failed = code != 0 && code != ErrorCode::NotLeaderOrFollower as i16;
                if let (true, TopicName::Known(route)) = (failed, &topic.name) {
                    route.metrics.produces.count_failure();
                }
            }
        }
    }

    /// Says with each partition that is not here who leads it, and returns where these brokers are.
    #[cold]
    fn name_leaders<'a>(
        &self,
        mut hints: LeaderHints<'a>,
        outcomes: &mut [PartitionProduceResponse<'_>],
    ) -> Vec<NodeEndpoint<'a>> {
        let mut rest = outcomes;
        for topic in &self.topics {
            let (own, others) = rest.split_at_mut(topic.partitions);
            rest = others;
            let TopicName::Known(route) = &topic.name else {
                continue;
            };
            for partition in own.iter_mut().filter(|partition| is_elsewhere(partition)) {
                let hint = hints.leader(route.id, partition.index);
                let leaderless = || Some((-1, hints.leaderless_epoch(route.id, partition.index)?));
                if let Some((leader_id, leader_epoch)) = hint.or_else(leaderless) {
                    partition.current_leader = LeaderIdAndEpoch {
                        leader_id,
                        leader_epoch,
                    };
                }
            }
        }
        let endpoints = hints.nodes().map(|node| NodeEndpoint {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        });
        endpoints.collect()
    }
}

#[inline]
fn prefetch_waiting<I: Io>(partitions: &[PendingPartition<I>]) {
    prefetch::for_acks(partitions.iter().filter_map(|it| match &it.state {
        PendingState::Here(AppendState::Waiting { partition, .. }) => Some(partition),
        PendingState::Here(AppendState::Done(_)) | PendingState::OnOtherShard(_) => None,
    }));
}

fn is_elsewhere(partition: &PartitionProduceResponse<'_>) -> bool {
    partition.error_code == ErrorCode::NotLeaderOrFollower as i16
}

impl<I: Io> PendingState<I> {
    pub(super) fn refused(error: ErrorCode) -> Self {
        PendingState::Here(AppendState::Done(ProduceOutcome::refused(error)))
    }

    fn is_refused(&self) -> bool {
        matches!(self, PendingState::Here(AppendState::Done(outcome)) if outcome.error != ErrorCode::None)
    }

    /// As far as this shard is concerned.
    fn is_ready(&self) -> bool {
        match self {
            PendingState::Here(state) => state.is_ready(),
            PendingState::OnOtherShard(_) => true,
        }
    }
}

fn partition_response<I: Io>(
    partition: &PendingPartition<I>,
    outcome: ProduceOutcome,
) -> PartitionProduceResponse<'static> {
    PartitionProduceResponse {
        index: partition.index,
        error_code: outcome.error as i16,
        base_offset: outcome.base_offset,
        log_append_time_ms: outcome.log_append_time_ms,
        log_start_offset: outcome.log_start_offset,
        error_message: error_message(outcome.error, partition.lacks_key, partition.is_mirror),
        ..Default::default()
    }
}
