//! Moves partitions between the shards of a broker (`docs/internals/shards.md`).
//!
//! ```text
//! all shards   Pause ------------------------------------------------> Resume
//! source             drain --> retire --> close --+
//! target                                          +--> Adopt --> open
//! ```
//! Until the source retires the partition, cancelling changes nothing. After that, the source
//! reopens the log itself if the target does not adopt it.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use config_tables::topic_config::{OFFSETS_TOPIC, SHARD_BALANCING_ENABLE, broker_value};
use futures::StreamExt;
use futures::future::join_all;

use super::held::Held;
use super::move_state::{MoveLock, MoveReply, MoveRequest, Step};
use super::question::Question;
use super::reconcile::configs_of_broker;
use super::slots::renew_slot;
use super::{Shard, lifecycle, watermarks};
use crate::io::{Instant, Io};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::partition::placement::shard_balance::{PlannedMove, WINDOW_MS};
use crate::partition::placement::shard_move::{self, SavedState};
use crate::partition::{EpochQuery, Partition};
use crate::task::lasting::lasting;
use crate::task::select;

/// A move is cancelled unless the partition is drained within this time of the pause.
const DRAIN_MS_MAX: u64 = 250;
/// If the disk is so slow, the log stays on its shard, which may have to report it as stalled.
const CLOSE_MS_MAX: u64 = 2_000;
/// After this long, waiting requests get a retriable error.
const PAUSE_MS_MAX: u64 = 5_000;
const POLL_MS: u64 = 1;
const BETWEEN_MOVES_MS: u64 = 250;
/// The balancer chooses a partition at most once in this time.
const STAY_MS: u64 = 300_000;
const BACKOFF_MS: u64 = 60_000;

#[derive(Debug, thiserror::Error)]
enum Cancelled {
    #[error("the replica is busy or not healthy")]
    NotMovable,
    #[error("its pending writes did not complete in time")]
    NotDrained,
    #[error("its log did not close in time")]
    SlowClose,
    #[error("cannot close its log: {0}")]
    Close(#[from] crate::log::LogError),
    #[error("another shard is not ready")]
    Refused,
}

/// Serves the moves of all shards, and starts this shard's own.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    if shard.peers.count() == 1 {
        return;
    }
    shard.io.spawn(balance(shard.clone()));
    let mut inbox = shard.placement.moves.take_inbox(shard.id);
    while let Some(request) = inbox.next().await {
        let MoveRequest { key, from, .. } = request;
        let reply = match request.step {
            Step::Pause => pause(&shard, key).await,
            Step::Adopt(state) => adopt(&shard, key, from, state).await,
            Step::Resume => resume(&shard, key).await,
        };
        let _has_given_up = request.reply.send(reply);
    }
}

/// Counts the partition's work since its last visit.
pub(crate) fn measure<I: Io>(shard: &Shard<I>, key: PartitionKey, partition: &Partition<I>) {
    if shard.peers.count() > 1 {
        let load = shard_move::take_load(partition);
        shard.load_history.borrow_mut().add(key, load);
    }
}

/// Moves a partition of this shard whatever its load, and returns whether it did.
pub async fn move_now<I: Io>(shard: &Rc<Shard<I>>, key: PartitionKey, to: ShardId) -> bool {
    match shard.placement.moves.try_lock() {
        Some(lock) => move_and_report(shard, &lock, PlannedMove { key, to }).await,
        None => false,
    }
}

async fn balance<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    let state = &shard.placement.moves;
    let mut window_start = io.now();
    let mut next_round = io.now();
    while !shard.stopping.get() {
        io.sleep_until(io.now().after_ms(WINDOW_MS)).await;
        let now = io.now();
        let length_ms = now.nanos_since(window_start) / 1_000_000;
        window_start = now;
        shard.load_history.borrow_mut().end_window(length_ms);
        state.publish_load(shard.id, shard.load_history.borrow().peak());
        let moves = plan(&shard, now);
        if moves.is_empty() || now < next_round {
            continue;
        }
        let Some(lock) = state.try_lock() else {
            continue;
        };
        for planned in moves {
            if !move_and_report(&shard, &lock, planned).await {
                next_round = io.now().after_ms(BACKOFF_MS);
                break;
            }
            io.sleep_until(io.now().after_ms(BETWEEN_MOVES_MS)).await;
        }
        window_start = io.now();
    }
}

fn plan<I: Io>(shard: &Shard<I>, now: Instant) -> Vec<PlannedMove> {
    let configs = configs_of_broker(&shard.image(), shard.broker);
    let is_enabled = !broker_value(&configs, SHARD_BALANCING_ENABLE).eq_ignore_ascii_case("false");
    let Some(loads) = shard.placement.moves.loads().filter(|_| is_enabled) else {
        return Vec::new();
    };
    let may_move = |key| movable(shard, key).is_ok_and(|it| it.mobility().stays_until.get() <= now);
    shard.load_history.borrow().plan(shard.id, loads, may_move)
}

/// Whether the shard is in service and has no problem, so that it may take part in a move.
fn is_healthy<I: Io>(shard: &Shard<I>) -> bool {
    let is_in_service = shard.with_image(|image| {
        let broker = image.brokers.get(&shard.broker);
        broker.is_some_and(|it| !it.shutting_down)
    });
    is_in_service
        && !shard.stopping.get()
        && shard.metadata.is_registered()
        && shard.metadata.is_complete()
        && !shard.partitions.lease.is_stale(shard.io.now())
        && !shard.log_shared.refuses_appends()
        && !shard.log_shared.journal.has_failed()
}

fn movable<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Result<Rc<Partition<I>>, Cancelled> {
    let has_its_role = |partition: &Rc<Partition<I>>| {
        let route = shard.partitions.topic_with_id(key.topic)?;
        let record = route.record.partitions.get(key.partition as usize)?;
        Some(
            route.name() != OFFSETS_TOPIC
                && record.leader_epoch == partition.epoch()
                && (record.leader? == shard.broker) == partition.leads(),
        )
    };
    let partition = shard.open_partition(key).filter(|it| {
        is_healthy(shard)
            && has_its_role(it) == Some(true)
            && shard_move::is_movable(it)
            && !shard.health.reported.borrow().contains_key(&key)
    });
    partition.ok_or(Cancelled::NotMovable)
}

async fn move_and_report<I: Io>(
    shard: &Rc<Shard<I>>,
    lock: &MoveLock<'_>,
    planned: PlannedMove,
) -> bool {
    assert_ne!(planned.to, shard.id);
    let PlannedMove { key, to } = planned;
    let Ok(partition) = movable(shard, key) else {
        return false;
    };
    let io = &shard.io;
    let identity = partition.identity().clone();
    (partition.mobility().stays_until).set(io.now().after_ms(STAY_MS));
    // This shortens the pause. A failure shows again when the log is drained or closed.
    let _ = partition.log().checkpoints().checkpoint().await;
    drop(partition);

    let paused_at = io.now();
    let result = transfer(shard, lock, planned).await;
    let owner = if result.is_ok() { to } else { shard.id };
    lock.ask(shard.id, owner, key, Step::Resume).await;
    let others = all_shards(shard).filter(|it| *it != owner);
    join_all(others.map(|other| lock.ask(shard.id, other, key, Step::Resume))).await;

    let pause_ms = io.now().nanos_since(paused_at) / 1_000_000;
    let from = shard.id.0;
    let outcome = match &result {
        Ok(()) => {
            tracing::info!(partition = %identity, from, to = to.0, pause_ms, "moved a partition to another shard");
            "moved"
        }
        Err(reason) => {
            tracing::info!(partition = %identity, from, to = to.0, pause_ms, %reason, "cancelled a move to another shard");
            "cancelled"
        }
    };
    let moves = &shard.metrics.families.replicas.shard_moves;
    moves.with_label_values(&[outcome]).inc();
    result.is_ok()
}

fn all_shards<I: Io>(shard: &Shard<I>) -> impl Iterator<Item = ShardId> + use<I> {
    (0..shard.peers.count()).map(ShardId)
}

async fn transfer<I: Io>(
    shard: &Rc<Shard<I>>,
    lock: &MoveLock<'_>,
    PlannedMove { key, to }: PlannedMove,
) -> Result<(), Cancelled> {
    let io = &shard.io;
    let deadline = io.now().after_ms(DRAIN_MS_MAX);
    let drained = select::until(io, deadline, drain(shard, lock, key)).await;
    // If this thread was stopped meanwhile, the other shards may have opened their gates.
    let drained = drained.filter(|_| io.now() <= deadline);
    let partition = drained.ok_or(Cancelled::NotDrained)??;

    let state = SavedState::retire(&partition);
    lifecycle::expect_moved(shard, key, &state);
    let released = partition.log().release().await;
    let name = partition.identity().topic.clone();
    let config = partition.log().config();
    drop(partition);
    let reopen = |state, reason| {
        lifecycle::open_moved(shard, key, &name, config, state);
        Err(reason)
    };
    if let Err(error) = released {
        return reopen(Some(state), error.into());
    }
    if io.now() > deadline.after_ms(CLOSE_MS_MAX) {
        return reopen(Some(state), Cancelled::SlowClose);
    }
    let reply = lock.ask(shard.id, to, key, Step::Adopt(state)).await;
    // A target that stops may adopt the partition without a reply.
    match reply {
        MoveReply::Refused(state) if shard.placement.get(key) == Some(shard.id) => {
            reopen(state, Cancelled::Refused)
        }
        MoveReply::Refused(_) | MoveReply::Done => {
            lifecycle::forget_moved(shard, key);
            Ok(())
        }
    }
}

/// Pauses the partition on all shards, and returns it at a moment at which it can be retired.
async fn drain<I: Io>(
    shard: &Shard<I>,
    lock: &MoveLock<'_>,
    key: PartitionKey,
) -> Result<Rc<Partition<I>>, Cancelled> {
    let io = &shard.io;
    let pauses = all_shards(shard).map(|other| lock.ask(shard.id, other, key, Step::Pause));
    let replies = join_all(pauses).await;
    if !replies.iter().all(|it| matches!(it, MoveReply::Done)) {
        return Err(Cancelled::Refused);
    }
    // Any question will do: it comes after all batches in this shard's inbox.
    let query = EpochQuery {
        current_leader_epoch: -1,
        epoch: 0,
    };
    let barrier = (shard.peers).ask(shard.id, |call| Question::EpochEnd(call, key, query));
    let _ = barrier.await.map_err(|_| Cancelled::NotDrained)?;
    loop {
        let partition = movable(shard, key)?;
        if shard_move::is_drained(&partition) && !shard.foreign_appends.has_queued(key) {
            return Ok(partition);
        }
        let next_poll = io.now().after_ms(POLL_MS);
        let log = partition.log().clone();
        let flushed = lasting(io, async move { log.flush().await }).await;
        flushed.map_err(|_| Cancelled::NotDrained)?;
        io.sleep_until(next_poll).await;
    }
}

async fn pause<I: Io>(shard: &Rc<Shard<I>>, key: PartitionKey) -> MoveReply {
    let io = &shard.io;
    if !is_healthy(shard) {
        return MoveReply::Refused(None);
    }
    let gate = &shard.partitions.move_gate;
    gate.close(key);
    if let Some(partition) = shard.open_partition(key) {
        partition.follower().fence_slots();
    }
    let partitions = shard.partitions.clone();
    let generation = gate.generation();
    io.spawn(async move {
        let io = &partitions.io;
        io.sleep_until(io.now().after_ms(PAUSE_MS_MAX)).await;
        if partitions.move_gate.generation() == generation {
            partitions.move_gate.open();
        }
    });
    match poll(io, || !shard.peers.has_unsent_appends()).await {
        true => MoveReply::Done,
        false => MoveReply::Refused(None),
    }
}

async fn adopt<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    from: ShardId,
    state: Box<SavedState>,
) -> MoveReply {
    // The replica must not go back to a role that it has left.
    let applied = |id: ShardId| shard.reached[id.0].load(Ordering::Acquire);
    let is_current = poll(&shard.io, || applied(shard.id) >= applied(from)).await;
    let route = shard.partitions.topic_with_id(key.topic).filter(|route| {
        let record = route.record.partitions.get(key.partition as usize);
        record.is_some_and(|it| it.replicas.contains(&shard.broker))
    });
    let has_room = shard.held_count() < shard.budgets.partitions;
    let Some(route) = route.filter(|_| is_current && has_room && is_healthy(shard)) else {
        return MoveReply::Refused(Some(state));
    };
    assert!(!shard.held.borrow().contains_key(&key), "one owner");
    shard.placement.reassign(key, shard.id);
    lifecycle::expect_moved(shard, key, &state);
    let config = lifecycle::log_config(&route.config);
    lifecycle::open_moved(shard, key, route.name(), config, Some(state));
    // The broker's checkpoint must list the replica for this shard before the source drops it.
    watermarks::publish(shard).await;
    MoveReply::Done
}

async fn resume<I: Io>(shard: &Shard<I>, key: PartitionKey) -> MoveReply {
    let is_open = || !matches!(shard.held.borrow().get(&key), Some(Held::Opening(_)));
    let deadline = shard.io.now().after_ms(PAUSE_MS_MAX);
    shard.metadata.wait_until(deadline, is_open).await;
    if shard.placement.get(key) != Some(shard.id) {
        renew_slot(shard, key);
    }
    shard.partitions.move_gate.open();
    shard.load_history.take();
    shard.placement.moves.publish_load(shard.id, None);
    MoveReply::Done
}

/// Returns whether the condition became true within [`DRAIN_MS_MAX`].
async fn poll<I: Io>(io: &I, condition: impl Fn() -> bool) -> bool {
    let deadline = io.now().after_ms(DRAIN_MS_MAX);
    while !condition() {
        if io.now() >= deadline {
            return false;
        }
        io.sleep_until(io.now().after_ms(POLL_MS)).await;
    }
    true
}
