//! Restores copies of a cluster's bucket in a world of their own, as if every disk were lost at that
//! moment. Each must reach the recovery point that the brokers report (`checks/restored.rs`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use config_tables::backup::{BackupConfig, INTERVAL_MS};
use config_tables::balancer::BalancerConfig;
use control_api::backup::{BackupChange, BackupDeletion};
use control_api::calls::{ChangeBackup, FetchOffsets};
use control_api::message::{ConfigResource, OffsetSelection};
use dataplane::broker::restore::Snapshot;
use dataplane::io::Io;
use wire::ErrorCode;

use super::bucket_restore::{replace_everything, take_snapshot_over};
use super::by_id::Place;
use super::checks::restored::{LastRecords, Restore, RestoredLog, Timeline};
use super::checks::{backup_objects, tiers};
use super::committed::{self, ask, call};
use super::control::ControlPlane;
use super::coverage::Effect;
use super::history::{History, begin_load};
use super::kinds::Kind;
use super::transactional::calls::GROUP;
use super::workload::Work;
use super::{Cluster, host};
use crate::sim::{CrashKind, SimOptions};

const RECOVERY_POINT: &str = "millrace_backup_recovery_point_timestamp_seconds";
const TIMELINE_STEP_MS: u64 = 25;
/// So many cuts are restored before the faults begin, if they come within their time.
const CALM_CUTS: usize = 4;
const CONTROLLER_DELAY_MS_MAX: u64 = 80;
const LINK_DELAY_MS_MAX: u64 = 40;
/// Few cuts succeed between two faults, so one step in this many waits for one.
const WAITS_ONE_IN: u64 = 4;
/// One step in this many pauses the backup, and one in two resumes it.
const PAUSES_ONE_IN: u64 = 16;
/// One restore in this many is followed by that of an earlier cut.
const EARLIER_CUTS_ONE_IN: u64 = 10;
const CUT_WAIT_MS_MAX: u64 = 3_000;
/// Simulated time within which a healthy cluster completes a backup.
const PATIENCE_MS: u64 = 120_000;
/// Enough for a merge that follows an earlier one.
const ADVANCING_CUTS: usize = 26;
/// Topics that are not compacted have simpler upkeep, so fewer histories check them.
const ADVANCES_ONE_IN: u64 = 4;
/// Two cuts are never further apart while nothing is broken, apart from the time of the uploads.
const STALL_MS_MAX: u64 = 10_000;
const UPLOAD_MS_MAX: u64 = 10;
/// Clients work for this part of each second, so that their records are stored as pieces.
const TRICKLE_MS: u64 = 60;

pub(super) struct Backup {
    work: Rc<Work>,
    timeline: Rc<RefCell<Timeline>>,
    /// The latest recovery point that any broker has reported.
    reported_ms: i64,
    /// The metadata index of the last snapshot that was restored.
    restored_index: Option<u64>,
    restored_point_ms: i64,
    last_records: LastRecords,
    history: History,
    interval_ms: u64,
    is_paused: bool,
}

pub fn set_interval(cluster: &Cluster, ms: u64) {
    let configs = [(INTERVAL_MS, &*ms.to_string())];
    cluster.set_configs(ConfigResource::Broker(None), &configs);
}

/// As `delete-backup` does.
pub fn delete(cluster: &Cluster, deletion: BackupDeletion) {
    call(cluster, ChangeBackup(BackupChange::Delete(deletion))).unwrap();
}

/// Until the coordinator has carried out all deletions and loads.
pub fn wait_for_requests(cluster: &Cluster) {
    let failure = "a load or a deletion does not end";
    wait_for(
        cluster,
        PATIENCE_MS + throttled_ms(cluster),
        failure,
        || !cluster.control.borrow().image().backup.has_requests(),
    );
}

/// The least time in which the balancer's rate lets all replicas get the topics that are loading.
fn throttled_ms(cluster: &Cluster) -> u64 {
    let control = cluster.control.borrow();
    let image = control.image();
    let sizes = image.backup.unfinished_loads().filter_map(|(topic, load)| {
        let replicas = image.topics.get(topic)?.partitions.first()?.replicas.len();
        Some(load.plan.as_ref()?.bytes * replicas as u64)
    });
    let rate = BalancerConfig::resolve(image.broker_configs.get(&None)).bytes_per_second;
    (1_000 * sizes.sum::<u64>()).checked_div(rate).unwrap_or(0)
}

/// The latest recovery point in the metrics of the running brokers.
pub fn reported_ms(cluster: &Cluster) -> i64 {
    let processes = cluster.processes.borrow();
    let alive = processes.iter().filter(|(id, _)| cluster.is_alive(**id));
    let seconds = alive.filter_map(|(_, process)| {
        let shards = process.shards.borrow();
        let families = shards.first()?.shard.metrics.families.registry.gather();
        let family = families.iter().find(|it| it.name() == RECOVERY_POINT)?;
        Some(family.get_metric()[0].get_gauge().get_value() as i64)
    });
    seconds.max().unwrap_or(0) * 1_000
}

/// Waits until a broker reports a recovery point of at least this time, and not in the future.
pub fn wait_for_recovery_point(cluster: &Cluster, at_least_ms: i64) {
    wait(cluster, "the recovery point stays behind", || {
        (at_least_ms..=cluster.clients.wall_clock_ms()).contains(&reported_ms(cluster))
    });
}

/// A new cluster of the same shape that has begun to load a copy of this one's bucket.
pub fn restore_copy(cluster: &Cluster) -> (Cluster, Snapshot) {
    restore_copy_at(cluster, None)
}

fn restore_copy_at(cluster: &Cluster, at_ms: Option<i64>) -> (Cluster, Snapshot) {
    let options = SimOptions {
        wall_clock_ms: cluster.clients.wall_clock_ms(),
        ..SimOptions::seeded(cluster.clients.random_u64())
    };
    let shape = (cluster.brokers().count() as i32, cluster.shards);
    let mut copy = Cluster::with_store(ControlPlane::new(), options, shape, cluster.journal, true);
    copy.brokers().for_each(|id| copy.lose_disk(id));
    let objects = cluster.bucket.as_ref().unwrap().objects.borrow().clone();
    backup_objects::check_complete(&objects);
    copy.bucket.as_ref().unwrap().objects.replace(objects);
    let (snapshot, restored) = take_snapshot_over(&copy, at_ms);
    replace_everything(&mut copy, restored);
    (copy, snapshot)
}

impl Backup {
    pub(super) fn start(cluster: &Cluster, work: &Rc<Work>, has_transactions: bool) -> Backup {
        let interval_ms = 1_000 << (cluster.draw(4) / 3);
        set_interval(cluster, interval_ms);
        let mut backup = Backup {
            work: work.clone(),
            timeline: Rc::default(),
            reported_ms: 0,
            restored_index: None,
            restored_point_ms: 0,
            last_records: LastRecords::default(),
            history: History::start(cluster, !work.habits.kinds.has(Kind::WrongClock)),
            interval_ms,
            is_paused: false,
        };
        let io = cluster.clients.clone();
        let work = work.clone();
        let timeline = Rc::downgrade(&backup.timeline);
        cluster.clients.spawn(async move {
            while let Some(timeline) = timeline.upgrade() {
                timeline.borrow_mut().note(&work, io.wall_clock_ms());
                io.sleep_until(io.now().after_ms(TIMELINE_STEP_MS)).await;
            }
        });
        // More transactions are then decided and still lack their markers.
        cluster.control.borrow_mut().answers_after_ms = cluster.draw(CONTROLLER_DELAY_MS_MAX);
        let delivery_ms = has_transactions.then(|| cluster.draw(LINK_DELAY_MS_MAX));
        narrow_links(cluster, delivery_ms);
        (0..CALM_CUTS).for_each(|_| backup.check_next_cut(cluster, CUT_WAIT_MS_MAX));
        narrow_links(cluster, None);
        cluster.control.borrow_mut().answers_after_ms = 0;
        if backup.work.habits.kinds.has(Kind::Compaction) || cluster.draw(ADVANCES_ONE_IN) == 0 {
            backup.check_advances(cluster);
        }
        backup
    }

    /// Nothing is broken, so each cut must be followed by another, whatever upkeep is due.
    fn check_advances(&mut self, cluster: &Cluster) {
        let bucket = cluster.bucket.as_ref().unwrap();
        bucket.is_faulty.set(false);
        let loses_one_in = std::mem::take(&mut cluster.control.borrow_mut().loses_one_in);
        self.work.rest(true);
        wait_for_recovery_point(cluster, cluster.clients.wall_clock_ms());
        for _ in 0..ADVANCING_CUTS {
            let before_ms = reported_ms(cluster);
            let deadline = cluster.clients.now().after_ms(STALL_MS_MAX);
            let objects = bucket.objects.borrow().len();
            while reported_ms(cluster) <= before_ms {
                let uploaded = bucket.objects.borrow().len().saturating_sub(objects) as u64;
                let is_late = cluster.clients.now() >= deadline.after_ms(uploaded * UPLOAD_MS_MAX);
                assert!(!is_late, "the backup stalls although nothing is broken");
                self.work.rest(false);
                cluster.pass(TRICKLE_MS);
                self.work.rest(true);
                cluster.pass(1_000 - TRICKLE_MS);
            }
        }
        self.check_restore(cluster);
        self.work.rest(false);
        cluster.control.borrow_mut().loses_one_in = loses_one_in;
        bucket.is_faulty.set(true);
    }

    pub(super) fn step(&mut self, cluster: &Cluster) {
        self.history.step(cluster);
        let one_in = if self.is_paused { 2 } else { PAUSES_ONE_IN };
        if self.reported_ms > 0 && cluster.draw(one_in) == 0 {
            self.is_paused = !self.is_paused;
            set_interval(cluster, if self.is_paused { 0 } else { self.interval_ms });
        }
        let waits = cluster.draw(WAITS_ONE_IN) == 0;
        // A large round rarely gets past a faulty store, so half of the waits have only the other faults.
        let bucket = cluster.bucket.as_ref().unwrap();
        let was_faulty = bucket.is_faulty.get();
        bucket
            .is_faulty
            .set(was_faulty && (!waits || cluster.draw(2) == 0));
        self.check_next_cut(cluster, if waits { CUT_WAIT_MS_MAX } else { 0 });
        bucket.is_faulty.set(was_faulty);
    }

    /// Restores the newest snapshot, unless that was done before.
    fn check_next_cut(&mut self, cluster: &Cluster, wait_ms: u64) {
        let objects = &cluster.bucket.as_ref().unwrap().objects;
        let newest = || tiers::newest_snapshot(&objects.borrow()).map(|it| it.index);
        let deadline = cluster.clients.now().after_ms(wait_ms);
        while newest() == self.restored_index && cluster.clients.now() < deadline {
            cluster.pass(100);
        }
        // Brokers report a snapshot a little later, and must not report more than it has.
        let reported_ms = reported_ms(cluster);
        if newest() != self.restored_index || reported_ms > self.restored_point_ms {
            self.check_restore(cluster);
        }
    }

    /// For the end of the faults.
    pub(super) fn resume(&self, cluster: &Cluster) {
        set_interval(cluster, self.interval_ms);
    }

    /// For a cluster that is healthy again, before its history is shortened.
    pub(super) fn check_loads(&mut self, cluster: &mut Cluster) {
        wait_for_requests(cluster);
        self.history.finish(cluster, &self.work);
    }

    /// The cluster is healthy and idle, so the backup must catch up.
    pub(super) fn finish(&mut self, cluster: &Cluster) {
        (cluster.brokers()).for_each(|id| cluster.simulation.skew_clock(&host(id), 0));
        wait_for_recovery_point(cluster, cluster.clients.wall_clock_ms());
        self.check_restore(cluster);
    }

    fn check_restore(&mut self, cluster: &Cluster) {
        self.reported_ms = self.reported_ms.max(reported_ms(cluster));
        tracing::debug!(self.reported_ms, "restoring a copy of the bucket");
        let (mut copy, snapshot) = restore_copy(cluster);
        self.restored_index = Some(snapshot.image.index);
        let restore = Restore {
            logs: load(&mut copy),
            position: position(&copy),
            snapshot,
        };
        let point_ms = restore.recovery_point_ms();
        self.restored_point_ms = point_ms;
        // The next cut may be taken by a broker whose clock is further behind.
        assert!(
            self.reported_ms <= point_ms + self.work.records.clock_spread_ms(),
            "the reported recovery point is {}, but the restore reaches {point_ms}",
            self.reported_ms
        );
        let now_ms = cluster.clients.wall_clock_ms();
        restore.check(&self.work, &self.timeline.borrow(), now_ms);
        self.last_records.check(&self.work, &restore);
        cluster.coverage.count(Effect::BackupRestored);
        if cluster.draw(6) == 0 {
            check_next_generation(&copy, &restore);
            cluster.coverage.count(Effect::BackupRestoredTwice);
        } else if cluster.draw(8) == 0 {
            check_topic_load(&mut copy, &restore);
        }
        self.history.note(restore);
        self.check_earlier_cut(cluster);
        tracing::debug!("the restore is checked");
    }

    fn check_earlier_cut(&self, cluster: &Cluster) {
        let Some(at_ms) = self.history.pick_time(cluster) else {
            return;
        };
        let objects = &cluster.bucket.as_ref().unwrap().objects;
        let start_ms = backup_objects::check_history(&objects.borrow(), at_ms);
        if start_ms.is_some_and(|it| it <= at_ms) && cluster.draw(EARLIER_CUTS_ONE_IN) == 0 {
            let (mut copy, snapshot) = restore_copy_at(cluster, Some(at_ms));
            let (sequence, _) = snapshot.point().unwrap();
            self.history.check_cluster(sequence, &load(&mut copy));
            cluster.coverage.count(Effect::ClusterRestoredToTime);
        }
    }
}

/// Between all brokers.
fn narrow_links(cluster: &Cluster, delivery_ms: Option<u64>) {
    for from in cluster.brokers() {
        for to in cluster.brokers().filter(|it| *it != from) {
            (cluster.simulation).narrow_link(&host(from), &host(to), delivery_ms);
        }
    }
}

fn wait_for_end_of_restore(restored: &Cluster) {
    wait(restored, "the restore does not end", || {
        let control = restored.control.borrow();
        let config = BackupConfig::resolve(control.image().broker_configs.get(&None));
        config.restore_sequence.is_none()
    });
}

/// The restored cluster ends its restore, and its own backup has the same records.
fn check_next_generation(restored: &Cluster, first: &Restore) {
    wait_for_end_of_restore(restored);
    let (mut copy, _) = restore_copy(restored);
    for (place, log) in load(&mut copy) {
        assert!(
            log.committed.records == first.logs[&place].committed.records,
            "{place} has other records after a second restore"
        );
    }
    assert_eq!(position(&copy), first.position);
}

/// A topic that is loaded from the backup has the records of its source, or of a lost copy.
fn check_topic_load(restored: &mut Cluster, restore: &Restore) {
    let source = restored.pick(Vec::from_iter(restore.logs.keys().cloned()));
    let Some(source) = source.filter(|_| restore.snapshot.backup().is_some()) else {
        return;
    };
    wait_for_end_of_restore(restored);
    let place = begin_load(restored, &source, "loaded", None).unwrap();
    restored.pass(restored.draw(2_000));
    let loaded = load(restored).remove(&place).unwrap().committed;
    wait_for_requests(restored);
    let lost = restore.snapshot.partitions_with_lost_copies();
    let original = &restore.logs[&source].committed;
    let start = original.start.max(loaded.start);
    assert!(
        lost.contains(&(source.id, source.partition as u32))
            || loaded.end == original.end
                && loaded
                    .records
                    .range(start..)
                    .eq(original.records.range(start..)),
        "{source} has other records after a load"
    );
}

/// Lets a restored cluster load its logs, with crashes and a faulty store, and reads them.
fn load(cluster: &mut Cluster) -> BTreeMap<Place, RestoredLog> {
    let mut places = cluster.places();
    places.retain(|it| !control_api::backup::is_hidden(&it.topic));
    // Whatever is missing then was not restored.
    let keeping = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];
    for place in places.iter().filter(|it| it.partition == 0) {
        cluster.set_configs(ConfigResource::Topic(place.id), &keeping);
    }
    let bucket = cluster.bucket.clone().unwrap();
    bucket
        .unread
        .replace(bucket.objects.borrow().keys().cloned().collect());
    bucket.is_faulty.set(true);
    for _ in 0..cluster.draw(3) {
        cluster.pass(cluster.draw(1_000));
        let victim = cluster.pick(cluster.brokers().collect()).unwrap();
        cluster.crash(victim, CrashKind::ProcessKilled);
        cluster.pass(cluster.draw(1_500));
        cluster.boot(victim);
    }
    // A log may have thousands of tiny objects, and each failed request pauses its load.
    let unread = || bucket.unread.borrow().len();
    let progress = || usize::MAX - unread();
    for place in &places {
        committed::ask_while_advancing(cluster, place, progress, async |client, epoch| {
            client.end_of(place, epoch).await
        });
    }
    bucket.is_faulty.set(false);
    let logs = places.into_iter().map(|place| {
        let log = read(cluster, &place);
        (place, log)
    });
    logs.collect()
}

fn read(cluster: &Cluster, place: &Place) -> RestoredLog {
    let committed = committed::read(cluster, place);
    let mut uncommitted = Vec::new();
    let mut next = committed.start;
    while next < committed.end {
        let fetched = ask(cluster, place, async |client, epoch| {
            let fetched = client.fetch_from(place, epoch, next).await;
            fetched.filter(|it| it.error == ErrorCode::None && it.next_offset > next)
        });
        next = fetched.next_offset;
        uncommitted.extend(fetched.records);
    }
    RestoredLog {
        uncommitted,
        committed,
    }
}

fn position(cluster: &Cluster) -> i64 {
    let request = FetchOffsets {
        group: GROUP.to_owned(),
        which: OffsetSelection::All,
    };
    let offsets = call(cluster, request).unwrap();
    // A topic that was restored to a time has the group's offsets too.
    let control = cluster.control.borrow();
    let loads = &control.image().backup.loads;
    let own = offsets.iter().find(|it| !loads.contains_key(&it.topic));
    own.map_or(0, |it| it.offset)
}

fn wait(cluster: &Cluster, failure: &str, is_done: impl Fn() -> bool) {
    wait_for(cluster, PATIENCE_MS, failure, is_done);
}

fn wait_for(cluster: &Cluster, patience_ms: u64, failure: &str, is_done: impl Fn() -> bool) {
    let deadline = cluster.clients.now().after_ms(patience_ms);
    while !is_done() {
        assert!(cluster.clients.now() < deadline, "{failure}");
        cluster.pass(500);
    }
}
