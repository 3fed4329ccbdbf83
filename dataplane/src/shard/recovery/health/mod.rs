//! Watches a shard's replicas and reports to the controllers those that are incomplete, stalled, corrupt or diverged, and the log ends
//! of partitions that have no leader. `meta/reports.rs` in the control plane says what comes of each report.

mod disk;

use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::metrics::health::ReplicaEvent as Counted;
use crate::partition::Partition;
use crate::partition::maintenance::worklist::Task;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::recovery::{log_starts, watermarks};
use crate::shard::storage::held::Held;
use crate::task::select;
use control_api::calls::{DescribeReplicaHealth, ReportReplicas};
use control_api::ids::{BrokerEpoch, LeaderEpoch, RegisteredBroker};
use control_api::replica_health::{
    LogPosition, LogSummary, REPORTS_MAX, ReplicaCondition, ReplicaEvent, ReplicaReport,
    ReplicaReports,
};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// The replicas are reviewed this often, and sooner when a log has a problem.
const REVIEW_MS: u64 = 500;
const REVIEW_PAUSE_MS_MIN: u64 = 20;
/// A log that takes this long to open on a broker in service is stalled.
const OPENING_MS_MAX: u64 = 5_000;

/// Checks a log that was just opened against what the previous process stored. If records are missing, this returns only once the
/// metadata shows that the controllers know, so the replica never leads on the strength of what it had.
///
/// `known_end` is the end of a log that this process has closed. Returns whether it is complete.
pub(in crate::shard) async fn verify<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
    known_end: Option<Offset>,
) -> bool {
    let health = &shard.health;
    let is_issued = || {
        let image = shard.image();
        let topic = image.topics.get(&key.topic);
        let record = topic.and_then(|topic| topic.partitions.get(key.partition as usize));
        record.is_none_or(|record| partition.epoch() <= record.leader_epoch)
    };
    // The stored metadata can be older than the log.
    let is_decided = || is_issued() || shard.metadata.is_complete();
    shard
        .metadata
        .wait_until(Instant(u64::MAX), is_decided)
        .await;
    let is_shortened = !is_issued()
        && partition
            .completeness()
            .remove_batch_of_unknown_epoch()
            .await;
    let stored = shard.watermarks.stored(key);
    let epoch = stored.map_or(LogPosition::NO_EPOCH, |committed| committed.epoch);
    partition.completeness().note_valid_in(epoch);
    let missing =
        stored.filter(|committed| !partition.completeness().restore_committed(*committed));
    if stored.is_none() && partition.completeness().has_lost_records() && has_left(shard, key).await
    {
        shard.watermarks.checked(key);
        return false;
    }
    let is_incomplete = missing.is_some()
        || is_shortened
        || known_end.is_some_and(|end| end != partition.log_end())
        || partition.completeness().has_lost_records();
    if is_incomplete {
        let committed = missing.unwrap_or_else(|| partition.completeness().committed());
        (shard.metrics.families.replicas.health).count(Counted::Incomplete);
        if let Some(suppressed) = health.lines.allow(shard.io.now()) {
            tracing::error!(
                partition = %partition.identity(),
                log_start = %partition.log_start(),
                log_end = %partition.log_end(),
                last_high_watermark = committed.offset,
                suppressed,
                "the log has lost records; they will be restored from another replica if one has them"
            );
        }
        health.incomplete.borrow_mut().insert(key, committed);
        shard.hindered.notify();
        let is_known = || {
            !health.incomplete.borrow().contains_key(&key)
                && shard.image().index >= health.reported_at.get()
        };
        shard.metadata.wait_until(Instant(u64::MAX), is_known).await;
    }
    shard.watermarks.checked(key);
    !is_incomplete
}

/// Whether a replica that the stored metadata lists has been deleted or reassigned since, which explains a missing directory.
async fn has_left<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    let is_current = || shard.metadata.is_complete();
    shard
        .metadata
        .wait_until(Instant(u64::MAX), is_current)
        .await;
    matches!(shard.held.borrow().get(&key), Some(Held::Opening(Some(_))))
}

/// Runs until the shard stops.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>, after_disk_review: fn(&Rc<Shard<I>>)) {
    let io = &shard.io;
    io.spawn(publish_watermarks(shard.clone()));
    io.spawn(disk::run(shard.clone(), after_disk_review));
    io.spawn(log_starts::run(shard.clone()));
    let mut reporter = Reporter::default();
    while !shard.stopping.get() {
        let seen = shard.hindered.generation();
        reporter.review(&shard).await;
        let now = io.now();
        io.sleep_until(now.after_ms(REVIEW_PAUSE_MS_MIN)).await;
        let due = io.sleep_until(now.after_ms(REVIEW_MS));
        select::first(shard.hindered.changed_since(seen), due).await;
    }
}

async fn publish_watermarks<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    loop {
        io.sleep_until(io.now().after_ms(2 * REVIEW_MS)).await;
        if shard.stopping.get() {
            return;
        }
        let incomplete = watermarks::publish_for_truncations(&shard).await;
        // A replica that was elected counts as it is.
        for partition in incomplete
            .iter()
            .filter_map(|key| shard.open_partition(*key))
        {
            if partition.completeness().has_lost_records() && partition.leads() {
                // It is tried again, and the marker only makes the next start careful.
                io.spawn(async move { drop(partition.log().clear_loss().await) });
            }
        }
    }
}

#[derive(Default)]
struct Reporter {
    /// The registration that the controllers' knowledge below belongs to.
    registration: Option<BrokerEpoch>,
    sequence: u64,
    /// The replicas that have a problem.
    conditions: BTreeMap<PartitionKey, ReplicaCondition>,
    /// The last reported log end, and its leader epoch. A flush that ends later raises it.
    log_ends: BTreeMap<PartitionKey, (LeaderEpoch, i64)>,
    opening_since: BTreeMap<PartitionKey, Instant>,
    /// The open replicas that have a problem, pending I/O, no leader or an undecided truncation. Each review visits them again.
    unsettled: Vec<PartitionKey>,
}

impl Reporter {
    async fn review<I: Io>(&mut self, shard: &Shard<I>) {
        self.observe(shard);
        let Some(epoch) = shard.metadata.registration.get() else {
            return;
        };
        if self.registration.replace(epoch) != Some(epoch) {
            shard.health.reported.borrow_mut().clear();
            self.log_ends.clear();
        }
        let id = shard.broker;
        for events in self.news(shard).chunks(REPORTS_MAX) {
            if !self
                .send(shard, RegisteredBroker { id, epoch }, events)
                .await
            {
                return;
            }
        }
        ask_for_unclean_epochs(shard, &self.unsettled).await;
    }

    /// Finds the conditions of the replicas; logs and counts those that are new.
    fn observe<I: Io>(&mut self, shard: &Shard<I>) {
        let (now, shared) = (shard.io.now(), &shard.log_shared);
        if shared.journal.is_hung(now) || shared.refuses_appends() {
            shard.list_all(Task::Health);
        }
        let (mut observed, mut stuck_logs) = (self.observe_openings(shard, now), 0);
        self.unsettled.clear();
        for (key, partition) in shard.take_work(Task::Health) {
            let mut condition = condition_of(&partition, now);
            // Where no other broker can take over, a slow disk only applies backpressure.
            let is_stuck =
                condition.stalled && (partition.is_stalled() || is_replicated(shard, key));
            stuck_logs += usize::from(is_stuck);
            condition.stalled |= shared.refuses_appends();
            if condition.corrupt {
                repair(shard, &partition);
            }
            if condition != ReplicaCondition::default()
                || partition.log().awaits_io()
                || partition.truncation_guard().is_truncation_undecided()
                || !partition.leads() && epoch_without_leader(shard, key).is_some()
            {
                partition.worklists().join(Task::Health);
                self.unsettled.push(key);
            }
            observed.push((key, condition));
        }
        let before = std::mem::take(&mut self.conditions);
        let is_disk_full = shared.disk.is_full();
        for (key, mut condition) in observed {
            condition.disk_full = condition.stalled && is_disk_full;
            let known = before.get(&key).copied().unwrap_or_default();
            if condition != known {
                log_change(shard, key, known, condition);
            }
            if condition != ReplicaCondition::default() {
                self.conditions.insert(key, condition);
            }
        }
        shared.starvation.review(now, stuck_logs);
    }

    /// The conditions of the replicas whose logs are being opened.
    fn observe_openings<I: Io>(
        &mut self,
        shard: &Shard<I>,
        now: Instant,
    ) -> Vec<(PartitionKey, ReplicaCondition)> {
        let before = std::mem::take(&mut self.opening_since);
        if !shard.metadata.is_registered() || shard.opening.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let held = shard.held.borrow();
        let opening = held.iter().filter(|(_, it)| matches!(it, Held::Opening(_)));
        let observe = |(key, _): (&PartitionKey, _)| {
            let since = before.get(key).copied().unwrap_or(now);
            self.opening_since.insert(*key, since);
            // A log that waits behind thousands of others is not stalled while those get opened.
            let since = since.max(shard.opening_turns.last_opened.get());
            let condition = ReplicaCondition {
                stalled: now >= since.after_ms(OPENING_MS_MAX),
                ..ReplicaCondition::default()
            };
            (*key, condition)
        };
        opening.map(observe).collect()
    }

    /// What the controllers do not have yet.
    fn news<I: Io>(&mut self, shard: &Shard<I>) -> Vec<(PartitionKey, ReplicaEvent)> {
        let mut news = Vec::new();
        for (key, committed) in shard.health.incomplete.borrow().clone() {
            news.push((key, ReplicaEvent::Incomplete { committed }));
        }
        let mut conditions = self.conditions.clone();
        for key in shard.health.reported.borrow().keys() {
            conditions.entry(*key).or_default();
        }
        for (key, condition) in conditions {
            if shard.health.reported.borrow().get(&key) != Some(&Some(condition)) {
                news.push((key, ReplicaEvent::Condition(condition)));
            }
        }
        let reported = std::mem::take(&mut self.log_ends);
        for key in &self.unsettled {
            let Some(partition) = shard.open_partition(*key) else {
                continue;
            };
            if partition.leads() || partition.is_being_cut() || partition.is_poisoned() {
                continue;
            }
            let Some(leader_epoch) = epoch_without_leader(shard, *key) else {
                continue;
            };
            let log = reported_log(shard, *key, &partition);
            if reported.get(key) == Some(&(leader_epoch, log.log_end)) {
                self.log_ends.insert(*key, (leader_epoch, log.log_end));
            } else {
                news.push((*key, ReplicaEvent::LogEnd { leader_epoch, log }));
            }
        }
        news
    }

    /// Returns whether the controllers answered.
    async fn send<I: Io>(
        &mut self,
        shard: &Shard<I>,
        broker: RegisteredBroker,
        events: &[(PartitionKey, ReplicaEvent)],
    ) -> bool {
        self.sequence += 1;
        let reports = events.iter().map(|(key, event)| ReplicaReport {
            topic: key.topic,
            partition: key.partition as u32,
            event: event.clone(),
        });
        let request = ReportReplicas(ReplicaReports {
            broker,
            shard: shard.id.0 as u32,
            sequence: self.sequence,
            reports: reports.collect(),
        });
        for (key, event) in events {
            if let ReplicaEvent::Condition(_) = event {
                shard.health.reported.borrow_mut().insert(*key, None);
            }
        }
        let Ok(index) = shard.peers.call_controller(request).await else {
            return false;
        };
        shard.health.reported_at.set(index);
        for (key, event) in events {
            match event {
                ReplicaEvent::Incomplete { .. } => {
                    shard.health.incomplete.borrow_mut().remove(key);
                }
                ReplicaEvent::Condition(condition) if *condition == Default::default() => {
                    shard.health.reported.borrow_mut().remove(key);
                }
                ReplicaEvent::Condition(condition) => {
                    shard
                        .health
                        .reported
                        .borrow_mut()
                        .insert(*key, Some(*condition));
                }
                ReplicaEvent::LogEnd { leader_epoch, log } => {
                    self.log_ends.insert(*key, (*leader_epoch, log.log_end));
                }
            }
        }
        shard.metadata.changed.notify();
        true
    }
}

/// A replica that is not a holder may have committed records only in memory, as on a full disk. It
/// must not be elected for those.
fn reported_log<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
) -> LogSummary {
    let mut log = partition.completeness().summary();
    let is_holder = shard.with_image(|image| {
        let state = image.replica_state(key.topic, key.partition as u32);
        state.is_some_and(|it| it.eligible.contains(&shard.broker))
    });
    let stored_end = partition.stored().end(partition.write_caching()).0;
    if !is_holder && stored_end < log.log_end {
        log.log_end = stored_end;
        log.epochs.retain(|it| it.offset < stored_end);
    }
    log
}

/// The partition's leader epoch, if it has no leader and this replica is not in its ISR.
fn epoch_without_leader<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Option<LeaderEpoch> {
    shard.with_image(|image| {
        let topic = image.topics.get(&key.topic)?;
        let record = topic.partitions.get(key.partition as usize)?;
        let is_candidate = record.leader.is_none() && !record.in_sync.contains(&shard.broker);
        is_candidate.then_some(record.leader_epoch)
    })
}

/// Has the streams ask for the corrupt batches. Once there are none left, the log scans what recovery had skipped.
fn repair<I: Io>(shard: &Shard<I>, partition: &Rc<Partition<I>>) {
    if !partition.log().corruption().corrupt_ranges().is_empty() {
        partition.follower().request_repair();
    } else if !partition.is_being_cut() && !partition.is_poisoned() {
        shard.io.spawn(partition.clone().rescan());
    }
}

fn is_replicated<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    let image = shard.image();
    let topic = image.topics.get(&key.topic);
    let record = topic.and_then(|topic| topic.partitions.get(key.partition as usize));
    record.is_some_and(|record| record.replicas.len() > 1)
}

fn condition_of<I: Io>(partition: &Partition<I>, now: Instant) -> ReplicaCondition {
    ReplicaCondition {
        stalled: partition.log().is_io_hung(now) || partition.is_stalled(),
        disk_full: false,
        corrupt: !partition.log().corruption().corrupt_ranges().is_empty()
            || partition.log().truncation().needs_rescan(),
        diverged: partition.truncation_guard().is_diverged(),
        uncleanable: partition.compaction().is_uncleanable(),
    }
}

fn log_change<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    before: ReplicaCondition,
    now: ReplicaCondition,
) {
    let problems = [
        (
            now.stalled && !before.stalled,
            Counted::Stalled,
            "the replica is stalled: its disk is full or unresponsive; an in-sync replica takes over if there is one",
        ),
        (
            now.corrupt && !before.corrupt,
            Counted::Corrupt,
            "the replica has corrupt batches; it is repaired from another replica that has them",
        ),
        (
            now.diverged && !before.diverged,
            Counted::Diverged,
            "the leader lacks committed records that this replica holds; the replica keeps them and stays out of the ISR. Stop the \
             leader and run an unclean election to keep them, or run one with the leader up to discard them",
        ),
    ];
    let topic = shard.partitions.topic_with_id(key.topic);
    let topic = topic.as_ref().map_or("", |topic| topic.name());
    let partition = format!("{topic}-{}", key.partition);
    let may_log = || shard.health.lines.allow(shard.io.now());
    for (_, event, text) in problems.into_iter().filter(|(is_new, ..)| *is_new) {
        shard.metrics.families.replicas.health.count(event);
        if let Some(suppressed) = may_log() {
            tracing::error!(%partition, suppressed, "{text}");
        }
    }
    if now == ReplicaCondition::default()
        && let Some(suppressed) = may_log()
    {
        tracing::info!(%partition, suppressed, "the replica is healthy again");
    }
}

/// Answers the truncation guards that wait (`partition/follower/truncation_guard.rs`).
async fn ask_for_unclean_epochs<I: Io>(shard: &Shard<I>, candidates: &[PartitionKey]) {
    let mut waiting = Vec::new();
    for key in candidates {
        if let Some(partition) = shard.open_partition(*key)
            && partition.truncation_guard().wants_unclean_epoch()
        {
            let place = (key.topic, key.partition as u32);
            waiting.push((place, partition.clone(), partition.epoch()));
        }
    }
    for waiting in waiting.chunks(REPORTS_MAX) {
        let places = waiting.iter().map(|(place, ..)| *place).collect();
        let request = DescribeReplicaHealth(Some(places));
        let Ok(described) = shard.peers.call_controller(request).await else {
            return;
        };
        for ((_, partition, asked_in), health) in waiting.iter().zip(described) {
            partition
                .truncation_guard()
                .learn_unclean_epoch(*asked_in, health.unclean_epoch);
        }
    }
}
