//! Moves partitions between the shards of a broker (`docs/internals/shards.md`).
//!
//! ```text
//! all shards   Pause ----------------------------------------------------------> Resume
//! source             drain --> retire --> close --+
//! target                                          +--> Adopt --> open, AwaitLogs
//! ```
//! The partitions of a group pause and resume together, and each moves or stays by itself. Until
//! the source retires a partition, cancelling changes nothing. After that, the source reopens the
//! log itself if the target does not adopt it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use config_tables::topic_config::OFFSETS_TOPIC;
use futures::StreamExt;
use futures::future::join_all;

use super::move_state::{Adoption, MoveLock, MoveReply, MoveRequest, Step};
use crate::io::{Instant, Io};
use crate::partition::placement::move_gate::MoveGroup;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::partition::placement::shard_balance::PlannedMove;
use crate::partition::placement::shard_move::{self, SavedState};
use crate::partition::{EpochQuery, Partition};
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::shard::metadata::slots::renew_slot;
use crate::shard::recovery::watermarks;
use crate::shard::storage::held::Held;
use crate::shard::storage::lifecycle;
use crate::task::lasting::lasting;
use crate::task::select;

/// A move is cancelled unless the partition is drained within this time of the pause.
const DRAIN_MS_MAX: u64 = 250;
/// If the disk is so slow, the log stays on its shard, which may have to report it as stalled.
const CLOSE_MS_MAX: u64 = 2_000;
/// After this long, waiting requests get a retriable error.
const PAUSE_MS_MAX: u64 = 5_000;
const POLL_MS: u64 = 1;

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

/// Serves the moves of all shards.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let mut inbox = shard.placement.moves.take_inbox(shard.id);
    while let Some(MoveRequest { from, step, reply }) = inbox.next().await {
        let result = match step {
            Step::Pause(group) => pause(&shard, group).await,
            Step::Adopt(adoption) => adopt(&shard, from, adoption).await,
            Step::AwaitLogs(group) => await_logs(&shard, &group).await,
            Step::Resume(group) => resume(&shard, &group),
        };
        let _has_given_up = reply.send(result);
    }
}

/// Moves a partition of this shard whatever its load, and returns whether it did.
pub async fn move_now<I: Io>(shard: &Rc<Shard<I>>, key: PartitionKey, to: ShardId) -> bool {
    let Some(lock) = shard.placement.moves.try_lock() else {
        return false;
    };
    let active = shard.placement.active();
    move_group(shard, &lock, &[PlannedMove { key, to }], active).await == 1
}

pub fn is_moving<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    shard.placement.moves.group().contains(&key)
}

pub(in crate::shard) fn is_movable<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    movable(shard, key).is_ok()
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

/// Moves partitions that were planned for `active` shards, and returns how many have moved.
pub(in crate::shard) async fn move_group<I: Io>(
    shard: &Rc<Shard<I>>,
    lock: &MoveLock<'_>,
    planned: &[PlannedMove],
    active: usize,
) -> usize {
    assert!(planned.iter().all(|it| it.to != shard.id));
    let io = &shard.io;
    let prepare = async |planned: &PlannedMove| {
        let partition = movable(shard, planned.key).ok()?;
        // This shortens the pause. A failure shows again when the log is drained or closed.
        let _ = partition.log().checkpoints().checkpoint().await;
        Some((*planned, partition.identity().clone()))
    };
    let prepared = join_all(planned.iter().map(prepare)).await;
    let (planned, identities): (Vec<_>, Vec<_>) = prepared.into_iter().flatten().unzip();
    if planned.is_empty() {
        return 0;
    }

    let group = MoveGroup::new(planned.iter().map(|it| it.key).collect());
    *shard.placement.moves.group() = group.clone();
    let paused_at = io.now();
    let deadline = paused_at.after_ms(DRAIN_MS_MAX);
    let pausing = select::until(io, deadline, pause_all(shard, lock, &group));
    let is_paused = pausing.await == Some(true);
    let transfers = planned.iter().map(async |planned| {
        if !is_paused {
            return Err(Cancelled::Refused);
        }
        transfer(shard, lock, *planned, active, deadline).await
    });
    let results = join_all(transfers).await;
    let adopted =
        (planned.iter().zip(&results)).filter_map(|(it, result)| result.is_ok().then_some(it));
    let targets = BTreeSet::from_iter(adopted.clone().map(|it| it.to));
    let ask = |to, step| lock.ask(shard.id, to, step);
    join_all((targets.into_iter()).map(|to| ask(to, Step::AwaitLogs(group.clone())))).await;
    adopted.for_each(|it| lifecycle::forget_moved(shard, it.key));
    ask(shard.id, Step::AwaitLogs(group.clone())).await;
    join_all(all_shards(shard).map(|to| ask(to, Step::Resume(group.clone())))).await;
    *shard.placement.moves.group() = MoveGroup::default();

    let pause_ms = io.now().nanos_since(paused_at) / 1_000_000;
    let from = shard.id.0;
    let outcomes = || identities.iter().zip(&results);
    let moved = results.iter().filter(|it| it.is_ok()).count();
    let cancelled = results.len() - moved;
    if let Some((first, _)) = outcomes().find(|(_, result)| result.is_ok()) {
        tracing::info!(count = moved, %first, from, pause_ms, "moved partitions to other shards");
    }
    if let Some((first, Err(reason))) = outcomes().find(|(_, result)| result.is_err()) {
        tracing::info!(count = cancelled, %first, from, pause_ms, %reason, "cancelled moves to other shards");
    }
    let counters = &shard.metrics.families.replicas.shard_moves;
    for (outcome, count) in [("moved", moved), ("cancelled", cancelled)] {
        counters.with_label_values(&[outcome]).inc_by(count as u64);
    }
    moved
}

fn all_shards<I: Io>(shard: &Shard<I>) -> impl Iterator<Item = ShardId> + use<I> {
    (0..shard.peers.count()).map(ShardId)
}

/// Gives a paused partition to its target, if it is drained by the deadline. The source then still
/// has to forget it.
async fn transfer<I: Io>(
    shard: &Rc<Shard<I>>,
    lock: &MoveLock<'_>,
    PlannedMove { key, to }: PlannedMove,
    active: usize,
    deadline: Instant,
) -> Result<(), Cancelled> {
    let io = &shard.io;
    let drained = select::until(io, deadline, drain(shard, key)).await;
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
    let adoption = Adoption {
        key,
        state,
        active,
        source_count: shard.held_count(),
        deadline: io.now().after_ms(DRAIN_MS_MAX),
    };
    let reply = lock.ask(shard.id, to, Step::Adopt(adoption)).await;
    // A target that stops may adopt the partition without a reply.
    match reply {
        MoveReply::Refused(state) if shard.placement.get(key) == Some(shard.id) => {
            reopen(state, Cancelled::Refused)
        }
        MoveReply::Refused(_) | MoveReply::Done => Ok(()),
    }
}

/// Returns whether all shards have paused the group, and this one has taken their earlier batches.
async fn pause_all<I: Io>(shard: &Shard<I>, lock: &MoveLock<'_>, group: &MoveGroup) -> bool {
    let pauses = all_shards(shard).map(|to| lock.ask(shard.id, to, Step::Pause(group.clone())));
    let replies = join_all(pauses).await;
    // Any question will do: it comes after all batches in this shard's inbox.
    let key = *group.first().expect("a group is not empty");
    let query = EpochQuery {
        current_leader_epoch: -1,
        epoch: 0,
    };
    let barrier = || (shard.peers).ask(shard.id, |call| Question::EpochEnd(call, key, query));
    replies.iter().all(|it| matches!(it, MoveReply::Done)) && barrier().await.is_ok()
}

/// Returns a paused partition at a moment at which it can be retired.
async fn drain<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Result<Rc<Partition<I>>, Cancelled> {
    let io = &shard.io;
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

async fn pause<I: Io>(shard: &Rc<Shard<I>>, group: MoveGroup) -> MoveReply {
    let io = &shard.io;
    if !is_healthy(shard) {
        return MoveReply::Refused(None);
    }
    let gate = &shard.partitions.move_gate;
    gate.close(group.clone());
    for partition in group.iter().filter_map(|key| shard.open_partition(*key)) {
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
    let deadline = io.now().after_ms(DRAIN_MS_MAX);
    if poll(io, deadline, || !shard.peers.has_unsent_appends()).await {
        MoveReply::Done
    } else {
        MoveReply::Refused(None)
    }
}

async fn adopt<I: Io>(shard: &Rc<Shard<I>>, from: ShardId, adoption: Adoption) -> MoveReply {
    let Adoption {
        key,
        state,
        active,
        source_count,
        deadline,
    } = adoption;
    // The replica must not go back to a role that it has left.
    let applied = |id: ShardId| shard.reached[id.0].load(Ordering::Acquire);
    let is_current = poll(&shard.io, deadline, || applied(shard.id) >= applied(from)).await;
    let route = shard.partitions.topic_with_id(key.topic).filter(|route| {
        let record = route.record.partitions.get(key.partition as usize);
        record.is_some_and(|it| it.replicas.contains(&shard.broker))
    });
    let has_room = shard.held_count() < shard.budgets.partitions.max(source_count);
    let Some(route) = route.filter(|_| is_current && has_room && is_healthy(shard)) else {
        return MoveReply::Refused(Some(state));
    };
    assert!(!shard.held.borrow().contains_key(&key), "one owner");
    shard.placement.reassign(key, shard.id, active);
    lifecycle::expect_moved(shard, key, &state);
    let config = lifecycle::log_config(shard, route.id, &route.config);
    lifecycle::open_moved(shard, key, route.name(), config, Some(state));
    MoveReply::Done
}

async fn await_logs<I: Io>(shard: &Shard<I>, group: &MoveGroup) -> MoveReply {
    // The broker's checkpoint must list the replicas for this shard before the source drops them.
    watermarks::publish(shard).await;
    let is_opening = |key| matches!(shard.held.borrow().get(key), Some(Held::Opening(_)));
    let are_open = || !group.iter().any(is_opening);
    let deadline = shard.io.now().after_ms(PAUSE_MS_MAX);
    shard.metadata.wait_until(deadline, are_open).await;
    MoveReply::Done
}

fn resume<I: Io>(shard: &Shard<I>, group: &MoveGroup) -> MoveReply {
    for &key in group.iter() {
        if shard.placement.get(key) != Some(shard.id) {
            renew_slot(shard, key);
        }
    }
    shard.partitions.move_gate.open();
    shard.load_history.take();
    shard.placement.moves.publish_load(shard.id, None);
    MoveReply::Done
}

/// Returns whether the condition became true by the deadline.
async fn poll<I: Io>(io: &I, deadline: Instant, condition: impl Fn() -> bool) -> bool {
    while !condition() {
        if io.now() >= deadline {
            return false;
        }
        io.sleep_until(io.now().after_ms(POLL_MS)).await;
    }
    true
}
