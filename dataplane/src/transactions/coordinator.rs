//! The transactional ids that one shard coordinates.
//!
//! Each request runs in its own task, which applies `rules.rs` to the committed record and waits while the id has a change in flight.
//! A response that no committed change backs is sent only after the controllers have confirmed this coordinator's claim, because a
//! deposed coordinator's records may be stale.

mod changes;
mod expiry;
mod loading;
mod markers;
mod timers;
mod unpacking;

use self::markers::Lanes;
use super::confirmation::Confirmation;
use super::idle_ids::IdleIds;
use super::lookup::Lookup;
use super::producer_ids::{self, ProducerIds};
use super::rules::{self, Step};
use super::slot::{Outcome, Slot, State};
use crate::coordination::ownership;
use crate::coordination::runtime::{CoordinatorRuntime, StateMachine};
use crate::io::{Instant, Io};
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest, CoordinatorResponse};
use crate::metrics::transaction_coordinator::TransactionCoordinatorMetrics;
use crate::partition::admission::lease::Lease;
use crate::shard::calls::batches::Batches;
use crate::shard::calls::peers::Peers;
use crate::shard::calls::transaction_router::TransactionRouter;
use crate::shard::metadata::view::MetadataView;
use crate::task::backoff::Backoff;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use crate::task::select;
use control_api::groups::CoordinatorClaim;
use control_api::ids::BrokerId;
use control_api::image::coordinator_shard;
use control_api::transactions::Producer;
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use control_api::transactions::config::TransactionConfig;
use control_api::transactions::record::TransactionAction;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::{Rc, Weak};
use wire::ErrorCode;

/// How long a request is held before it gets a retriable error.
const HOLD_MS_MAX: u64 = 5_000;
/// The pause before a failed controller request or marker is sent again.
const BACKOFF: Backoff = Backoff::new(10, 640);
/// Held requests of the shard, and of one id.
const HELD_MAX: usize = 16_384;
const HELD_PER_ID_MAX: usize = 256;
/// Requests with changes that are on their way to the controllers at once. More would make each one smaller, and a Raft entry costs
/// about the same CPU time whatever its size.
const REQUESTS_IN_FLIGHT_MAX: usize = 1;
/// Records of unpacked ids that are being loaded at once, and as many lookups.
const LOADS_IN_FLIGHT_MAX: usize = 4;
/// Ids in one page of a listing.
const LISTED_MAX: usize = 256;
/// The longest string of the non-flexible protocol versions.
const ID_BYTES_MAX: usize = i16::MAX as usize;

/// The retriable error for a request whose outcome is unknown.
const UNKNOWN_OUTCOME: ErrorCode = ErrorCode::CoordinatorNotAvailable;

/// The outcome of a change that has unpacked its id instead. Its request starts again.
const WAS_PACKED: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

/// When it is due, and for which id.
type Timer = (Instant, Rc<str>);

/// What the coordinator uses of its shard.
pub(crate) struct CoordinatorParts<I: Io> {
    pub(crate) io: I,
    pub(crate) broker: BrokerId,
    pub(crate) metadata: Rc<MetadataView<I>>,
    pub(crate) peers: Rc<Peers<I>>,
    pub(crate) router: Rc<TransactionRouter<I>>,
    pub(crate) lease: Lease,
    pub(crate) metrics: TransactionCoordinatorMetrics,
    /// In bytes, for the idle ids.
    pub(crate) memory_budget: usize,
}

pub(crate) struct Coordinator<I: Io> {
    io: I,
    broker: BrokerId,
    metadata: Rc<MetadataView<I>>,
    peers: Rc<Peers<I>>,
    router: Rc<TransactionRouter<I>>,
    lease: Lease,
    metrics: TransactionCoordinatorMetrics,
    memory_budget: usize,
    runtime: Rc<CoordinatorRuntime<I>>,
    /// By coordinator shard.
    loaded: RefCell<BTreeMap<u32, Loaded>>,
    unloaded: Event,
    /// Includes the coordinator shards that are not loaded yet.
    owned_count: Cell<usize>,
    /// By coordinator shard: changes that were sent and have no definite result yet.
    unsettled: RefCell<BTreeMap<u32, usize>>,
    /// The number of the last change's authority.
    decisions: Cell<u64>,
    /// At most one entry per id.
    changes: Batches<Rc<Slot>>,
    confirmations: Batches<Confirmation>,
    /// The controllers have unpacked these ids, and their records are not loaded yet.
    unpacked: Batches<Rc<Slot>>,
    lookups: Batches<Weak<Lookup>>,
    lanes: Lanes,
    timers: RefCell<BTreeMap<Timer, Rc<Slot>>>,
    earlier_timer: Event,
    config: Cell<TransactionConfig>,
    idle: RefCell<IdleIds<Rc<Slot>>>,
    /// Ids that became idle since the last round of removals, which must keep up with them.
    newly_idle: Cell<usize>,
    /// The idle ids or their limits.
    idle_changed: Event,
    producer_ids: RefCell<ProducerIds>,
    /// An unused producer id, taken from `producer_ids` in advance.
    unused_id: Cell<Option<i64>>,
    held: Cell<usize>,
    failure_log: LogLimit,
    timeout_log: LogLimit,
    /// The index of the metadata whose undeleted topics have had their transactions aborted.
    undeletions_seen: Cell<u64>,
}

struct Loaded {
    epoch: i32,
    slots: BTreeMap<Rc<str>, Rc<Slot>>,
    /// The slots that are not idle.
    active: BTreeMap<Rc<str>, Rc<Slot>>,
}

/// Counts a held request until it is dropped.
struct Held<'a>([&'a Cell<usize>; 2]);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|count| count.set(count.get() - 1));
    }
}

impl<I: Io> Coordinator<I> {
    pub(crate) fn new(parts: CoordinatorParts<I>, runtime: Rc<CoordinatorRuntime<I>>) -> Rc<Self> {
        let config = TransactionConfig::of(&parts.metadata.image(), Some(parts.broker));
        Rc::new(Coordinator {
            io: parts.io,
            broker: parts.broker,
            metadata: parts.metadata,
            peers: parts.peers,
            router: parts.router,
            lease: parts.lease,
            metrics: parts.metrics,
            memory_budget: parts.memory_budget,
            runtime,
            loaded: RefCell::default(),
            unloaded: Event::default(),
            owned_count: Cell::new(0),
            unsettled: RefCell::default(),
            decisions: Cell::new(0),
            changes: Batches::new(REQUESTS_IN_FLIGHT_MAX),
            confirmations: Batches::new(1),
            unpacked: Batches::new(LOADS_IN_FLIGHT_MAX),
            lookups: Batches::new(LOADS_IN_FLIGHT_MAX),
            lanes: Lanes::default(),
            timers: RefCell::default(),
            earlier_timer: Event::default(),
            config: Cell::new(config),
            idle: RefCell::new(IdleIds::new()),
            newly_idle: Cell::new(0),
            idle_changed: Event::default(),
            producer_ids: RefCell::default(),
            unused_id: Cell::new(None),
            held: Cell::new(0),
            failure_log: LogLimit::default(),
            timeout_log: LogLimit::default(),
            undeletions_seen: Cell::new(0),
        })
    }

    /// Runs the timers, for as long as the shard runs.
    pub(crate) async fn run(self: Rc<Self>) {
        select::either(self.run_timers(), self.remove_idle_ids()).await;
    }

    pub(crate) async fn handle(self: &Rc<Self>, request: CoordinatorRequest) -> CoordinatorAnswer {
        let deadline = self.io.now().after_ms(HOLD_MS_MAX);
        match request {
            CoordinatorRequest::Init {
                transactional_id,
                timeout_ms,
                current,
                connection,
            } => {
                self.init(&transactional_id, timeout_ms, current, connection, deadline)
                    .await
            }
            CoordinatorRequest::Admit {
                request,
                connection,
            } => self.admit(&request, connection, deadline).await,
            CoordinatorRequest::End {
                transactional_id,
                producer,
                commit,
                bumps_epoch,
                connection,
            } => {
                self.end(
                    &transactional_id,
                    producer,
                    commit,
                    bumps_epoch,
                    connection,
                    deadline,
                )
                .await
            }
            CoordinatorRequest::Describe(id) => self.describe(&id, deadline).await,
            CoordinatorRequest::List { after } => self.list(after.as_deref(), |it| &it.slots),
            CoordinatorRequest::ListActive { after } => {
                self.list(after.as_deref(), |it| &it.active)
            }
        }
    }

    async fn init(
        self: &Rc<Self>,
        id: &str,
        timeout_ms: i32,
        current: Option<Producer>,
        connection: u64,
        deadline: Instant,
    ) -> CoordinatorAnswer {
        loop {
            let slot = self.settled_slot(id, deadline).await?;
            let step = {
                let state = slot.state.borrow();
                rules::init(
                    state.record.as_ref(),
                    &state.markers,
                    timeout_ms,
                    self.config.get().timeout_ms_max,
                    current,
                    self.unused_id.get(),
                )
            };
            if let Step::Propose(action @ TransactionAction::Init { .. }) = step {
                let was_known = slot.state.borrow().record.is_some();
                let answer = match self.commit_producer(&slot, action, deadline).await {
                    Err(WAS_PACKED) if !was_known && slot.state.borrow().record.is_some() => {
                        continue;
                    }
                    answer => answer?,
                };
                slot.connection.set(slot.connection.get().max(connection));
                return Ok(answer);
            }
            if let Some(answer) = self.perform(&slot, step, deadline).await? {
                return Ok(answer);
            }
        }
    }

    async fn admit(
        self: &Rc<Self>,
        request: &AdmitRequest,
        connection: Option<u64>,
        deadline: Instant,
    ) -> CoordinatorAnswer {
        let (mut joined, mut is_confirmed) = (None, false);
        loop {
            let slot = (self.unpacked_slot(&request.transactional_id, deadline)).await?;
            note_connection(&slot, request.producer, connection.unwrap_or(0));
            let (step, open, is_settled, stays_open) = {
                let state = slot.state.borrow();
                let record = state.record.as_ref();
                let pending = state.pending.as_ref().map(|one| &one.change.action);
                let level = self.metadata.with_image(|image| image.feature_level);
                let step = match rules::admit(record, &state.markers, request, joined, level) {
                    // The controllers stage offsets only for a transaction that they know.
                    Step::Admitted(_)
                        if request.partitions.is_empty() && state.has_own_reservation() =>
                    {
                        Step::Propose(TransactionAction::Add(Vec::new()))
                    }
                    step => step,
                };
                (
                    step,
                    record.and_then(|record| record.ongoing().map(|_| record.number)),
                    pending.is_none(),
                    matches!(
                        pending,
                        None | Some(TransactionAction::Add(_) | TransactionAction::Finish)
                    ),
                )
            };
            joined = joined.or(open.filter(|_| stays_open));
            match step {
                Step::Admitted(admitted)
                    if stays_open
                        && (request.mode != AdmitMode::Verify || admitted.missing.is_empty()) =>
                {
                    if !is_confirmed && !self.may_admit_unconfirmed(request) {
                        self.confirm(&slot, deadline).await?;
                    }
                    slot.state.borrow_mut().has_offsets |= request.partitions.is_empty();
                    return Ok(CoordinatorResponse::Admitted(admitted));
                }
                Step::Propose(TransactionAction::Add(partitions))
                    if is_settled && self.is_reserved(&slot, request, connection) =>
                {
                    let io = &self.io;
                    joined = (slot.state.borrow_mut()).add_reserved(
                        &partitions,
                        io.now(),
                        io.clock().latest_ms,
                    );
                    is_confirmed = true;
                    if slot.state.borrow().prepares_for_offsets() {
                        self.propose(&slot, TransactionAction::Add(Vec::new()));
                    }
                    self.schedule(&slot);
                }
                Step::Propose(TransactionAction::Add(partitions)) => {
                    let outcome = match is_settled {
                        true => Some(self.propose(&slot, TransactionAction::Add(partitions))),
                        false => slot.state.borrow_mut().merge(&partitions),
                    };
                    let Some(outcome) = outcome else {
                        self.wait(&slot, deadline, UNKNOWN_OUTCOME).await?;
                        continue;
                    };
                    joined = Some(self.outcome(&slot, &outcome, deadline).await?);
                    is_confirmed = true;
                }
                _ if !is_settled => self.wait(&slot, deadline, UNKNOWN_OUTCOME).await?,
                step => {
                    if let Some(answer) = self.perform(&slot, step, deadline).await? {
                        return Ok(answer);
                    }
                }
            }
        }
    }

    fn is_reserved(&self, slot: &Slot, request: &AdmitRequest, connection: Option<u64>) -> bool {
        let (state, now) = (slot.state.borrow(), self.io.now());
        (state.last_commit.as_ref()).is_some_and(|last| last.covers(request, connection, now))
            && self.has_lease()
    }

    /// A stale admission is harmless where its transaction number is checked again: by the partition against its last marker, and by
    /// the controllers for offsets. That is not so for AddPartitionsToTxn, which tells the producer that the previous marker is visible.
    fn may_admit_unconfirmed(&self, request: &AdmitRequest) -> bool {
        (request.mode != AdmitMode::Add || request.partitions.is_empty()) && self.has_lease()
    }

    async fn end(
        self: &Rc<Self>,
        id: &str,
        producer: Producer,
        commit: bool,
        bumps_epoch: bool,
        connection: u64,
        deadline: Instant,
    ) -> CoordinatorAnswer {
        loop {
            let slot = self.unpacked_slot(id, deadline).await?;
            if slot.state.borrow().pending.is_some() {
                self.wait(&slot, deadline, UNKNOWN_OUTCOME).await?;
                continue;
            }
            note_connection(&slot, producer, connection);
            let unused_id = self.unused_id.get();
            let step = rules::end(
                slot.state.borrow().record.as_ref(),
                producer,
                commit,
                bumps_epoch,
                unused_id,
            );
            if let Step::Propose(action) = step {
                // Without an epoch bump, a delayed EndTxn is indistinguishable from that of the next transaction (KAFKA-17754).
                if !bumps_epoch && connection < slot.connection.get() {
                    self.count_refusal("superseded_connection");
                    return Ok(CoordinatorResponse::Superseded);
                }
                slot.state.borrow_mut().ended_on = connection;
                return self.commit_producer(&slot, action, deadline).await;
            }
            if let Some(answer) = self.perform(&slot, step, deadline).await? {
                return Ok(answer);
            }
        }
    }

    /// `None` means that the rules must be applied again.
    async fn perform(
        self: &Rc<Self>,
        slot: &Rc<Slot>,
        step: Step,
        deadline: Instant,
    ) -> Result<Option<CoordinatorResponse>, ErrorCode> {
        let answer = match step {
            Step::Producer(producer) => Ok(CoordinatorResponse::Producer(producer)),
            Step::Admitted(admitted) => Ok(CoordinatorResponse::Admitted(admitted)),
            Step::Refuse(error) => Err(error),
            Step::Hold => {
                self.wait(slot, deadline, ErrorCode::ConcurrentTransactions)
                    .await?;
                return Ok(None);
            }
            Step::NeedsProducerId => {
                let _held = self.hold(slot)?;
                // The allocation ends by itself, well within the time that callers wait.
                self.fetch_unused_id().await?;
                return Ok(None);
            }
            Step::Propose(action) => {
                self.outcome(slot, &self.propose(slot, action), deadline)
                    .await?;
                return Ok(None);
            }
        };
        if answer
            .as_ref()
            .is_err_and(|error| *error == rules::LIMIT_REACHED)
        {
            self.count_refusal("limit");
        }
        self.confirm(slot, deadline).await?;
        answer.map(Some)
    }

    /// Commits an `Init` or a `Decide`, and responds with the producer that it sets.
    async fn commit_producer(
        self: &Rc<Self>,
        slot: &Rc<Slot>,
        action: TransactionAction,
        deadline: Instant,
    ) -> CoordinatorAnswer {
        let producer = producer_of(&action).expect("the action should set the producer");
        self.outcome(slot, &self.propose(slot, action), deadline)
            .await?;
        Ok(CoordinatorResponse::Producer(producer))
    }

    async fn fetch_unused_id(&self) -> Result<(), ErrorCode> {
        let id = producer_ids::producer_id(
            &self.io,
            self.broker,
            &self.metadata,
            &self.peers,
            &self.producer_ids,
        )
        .await?;
        self.unused_id.set(Some(id));
        Ok(())
    }

    async fn describe(self: &Rc<Self>, id: &str, deadline: Instant) -> CoordinatorAnswer {
        let slot = self.slot(id)?;
        let mut description = slot.state.borrow().describe(true);
        if description.is_none() {
            description = match self.look_up(&slot, deadline).await {
                Err(ErrorCode::InvalidProducerIdMapping) => None,
                found => State::loaded(found?, self.io.now(), 0).describe(true),
            };
        }
        match description {
            _ if !self.has_lease() => Err(ErrorCode::CoordinatorNotAvailable),
            Some(description) => Ok(CoordinatorResponse::Described(description)),
            None => Err(ErrorCode::TransactionalIdNotFound),
        }
    }

    fn list(
        &self,
        after: Option<&str>,
        slots_of: fn(&Loaded) -> &BTreeMap<Rc<str>, Rc<Slot>>,
    ) -> CoordinatorAnswer {
        let owned = self.runtime.owned();
        if !self.metadata.is_registered() || !owned.iter().all(|claim| self.is_loaded(*claim)) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        let loaded = self.loaded.borrow();
        let first = after.map_or(0, coordinator_shard);
        let slots = loaded.range(first..).flat_map(|(shard, loaded)| {
            let after = after.filter(|_| *shard == first);
            let start = after.map_or(Bound::Unbounded, Bound::Excluded);
            let is_owned = owned.iter().any(|claim| claim.shard == *shard);
            let slots = slots_of(loaded).range::<str, _>((start, Bound::Unbounded));
            slots.take_while(move |_| is_owned)
        });
        let page = slots.filter_map(|(_, slot)| slot.state.borrow().describe(false));
        Ok(CoordinatorResponse::Listed(page.take(LISTED_MAX).collect()))
    }

    /// The slot of an id that this shard coordinates. That of an unknown id is kept only once a change is proposed for it.
    fn slot(&self, id: &str) -> Result<Rc<Slot>, ErrorCode> {
        if id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        let broker = self.broker;
        let epoch =
            (self.metadata).with_image(|image| ownership::check_coordinator(image, broker, id))?;
        let shard = coordinator_shard(id);
        let loaded = self.loaded.borrow();
        let loaded = loaded.get(&shard).filter(|loaded| loaded.epoch == epoch);
        let slots = &loaded.ok_or(ErrorCode::CoordinatorLoadInProgress)?.slots;
        let unknown = || Slot::new(id, CoordinatorClaim { shard, epoch }, State::default());
        Ok(slots.get(id).cloned().unwrap_or_else(unknown))
    }

    /// The slot, once it has no change in flight.
    async fn settled_slot(&self, id: &str, deadline: Instant) -> Result<Rc<Slot>, ErrorCode> {
        loop {
            let slot = self.slot(id)?;
            if slot.state.borrow().pending.is_none() {
                return Ok(slot);
            }
            self.wait(&slot, deadline, UNKNOWN_OUTCOME).await?;
        }
    }

    /// Waits for the result of a change. The change goes on if the request gives up.
    async fn outcome(
        &self,
        slot: &Slot,
        outcome: &Outcome,
        deadline: Instant,
    ) -> Result<i32, ErrorCode> {
        loop {
            match outcome.get() {
                Some(result) => return result,
                None if slot.is_dropped.get() => return Err(ErrorCode::NotCoordinator),
                None => self.wait(slot, deadline, UNKNOWN_OUTCOME).await?,
            }
        }
    }

    /// Holds a request until the slot changes. Fails with `late` at the deadline.
    async fn wait(&self, slot: &Slot, deadline: Instant, late: ErrorCode) -> Result<(), ErrorCode> {
        let _held = self.hold(slot)?;
        let changed = slot.changed.changed_since(slot.changed.generation());
        let woken = select::until(&self.io, deadline, changed).await;
        woken.ok_or_else(|| {
            self.count_refusal("held_too_long");
            late
        })
    }

    fn hold<'a>(&'a self, slot: &'a Slot) -> Result<Held<'a>, ErrorCode> {
        if self.held.get() >= HELD_MAX || slot.held.get() >= HELD_PER_ID_MAX {
            self.count_refusal("too_many_held");
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        let counts = [&self.held, &slot.held];
        counts.iter().for_each(|count| count.set(count.get() + 1));
        Ok(Held(counts))
    }

    fn has_lease(&self) -> bool {
        self.lease.holds(self.io.now())
    }

    fn metrics(&self) -> &TransactionCoordinatorMetrics {
        &self.metrics
    }

    fn count_refusal(&self, cause: &str) {
        self.metrics().refused.with_label_values(&[cause]).inc();
    }

    fn report_failure(&self, operation: &str, error: &dyn std::fmt::Display) {
        let failures = &self.metrics().controller_failures;
        failures.with_label_values(&[operation]).inc();
        if let Some(suppressed) = self.failure_log.allow(self.io.now()) {
            tracing::warn!(operation, %error, suppressed, "a transaction coordinator's request to the controllers failed");
        }
    }

    async fn back_off(&self, failures: u32) {
        let end = self.io.now().after_ms(BACKOFF.nth_ms(failures));
        self.io.sleep_until(end).await;
    }
}

/// Fenced producers do not count, or they could make the coordinator close the current producer's connection.
fn note_connection(slot: &Slot, producer: Producer, connection: u64) {
    let state = slot.state.borrow();
    if state
        .record
        .as_ref()
        .is_some_and(|record| record.producer == producer)
    {
        slot.connection.set(slot.connection.get().max(connection));
    }
}

fn producer_of(action: &TransactionAction) -> Option<Producer> {
    match action {
        TransactionAction::Init { producer, .. } | TransactionAction::Decide { producer, .. } => {
            Some(*producer)
        }
        TransactionAction::Conclude(conclusion) => Some(conclusion.producer),
        TransactionAction::Add(_)
        | TransactionAction::Finish
        | TransactionAction::Release
        | TransactionAction::Expire => None,
    }
}
