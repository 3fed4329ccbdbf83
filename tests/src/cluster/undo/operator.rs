//! Does to the name what the commands `topic delete`, `undelete` and `restore` do.

use std::rc::Rc;

use control_api::backup::{BackupChange, RestoredOffsets, replacement_name};
use control_api::calls::{
    AssignName, ChangeBackup, CreateTopics, FetchOffsets, PurgeTopics, RestoreOffsets,
};
use control_api::ids::TopicId;
use control_api::message::{NewTopic, OffsetSelection};
use control_api::retained::Purge;
use dataplane::io::Io;
use wire::{BatchBuilder, ErrorCode};

use super::member::GROUP;
use super::model::{Model, place, prefix};
use super::{BACKUP_INTERVAL_MS, BROKERS, NAME, PARTITIONS, disturb, persist};
use crate::cluster::client::Client;
use crate::cluster::committed::call;
use crate::cluster::coverage::Effect;
use crate::cluster::run::start_some;
use crate::cluster::{Cluster, controller_restore, history, host, undeletion};
use crate::sim::CrashKind;

const FILLERS_MAX: i64 = 2_000;

pub(super) struct Operator {
    model: Rc<Model>,
    /// The topic that has the name between two steps.
    live: TopicId,
    /// When it got the name.
    since_ms: i64,
    /// The topic that it has replaced.
    replaced: Option<TopicId>,
}

impl Operator {
    pub(super) fn new(cluster: &mut Cluster, model: &Rc<Model>) -> Operator {
        Operator {
            model: model.clone(),
            live: create(cluster, model),
            since_ms: cluster.clients.wall_clock_ms(),
            replaced: None,
        }
    }

    pub(super) fn step(&mut self, cluster: &mut Cluster) {
        await_commit(cluster, self.live);
        (0..cluster.draw(8)).for_each(|_| disturb(cluster, 3_000));
        match cluster.draw(10) {
            0 => self.undelete(cluster),
            1..=3 => self.undelete_over_a_new_topic(cluster),
            4..=6 => self.restore(cluster),
            7 => self.undo_replacement(cluster),
            8 => restore_controllers(cluster),
            _ => self.purge(cluster),
        }
    }

    fn undelete(&mut self, cluster: &mut Cluster) {
        delete(cluster, self.live);
        disturb(cluster, 2_000);
        let weaker = undeletion::assignment(cluster, self.live, "copy", None);
        let results = call(cluster, AssignName(weaker)).unwrap_or_default();
        assert!(
            results.iter().all(Result::is_err),
            "the records have got weaker ACLs"
        );
        self.assign(cluster, self.live, None);
        cluster.coverage.count(Effect::TopicUndeleted);
    }

    /// A producer has created the topic again, and may have written more than the old one had.
    fn undelete_over_a_new_topic(&mut self, cluster: &mut Cluster) {
        delete(cluster, self.live);
        let interim = create(cluster, &self.model);
        if cluster.draw(2) == 0 {
            outgrow_earlier_logs(cluster, &self.model);
        }
        (0..cluster.draw(12)).for_each(|_| disturb(cluster, 6_000));
        let is_deleted = cluster.draw(2) == 0;
        if is_deleted {
            delete(cluster, interim);
            // Its brokers may restart, and then have to open its logs for their ends.
            (0..cluster.draw(12)).for_each(|_| disturb(cluster, 2_000));
        }
        self.assign(cluster, self.live, (!is_deleted).then_some(interim));
        cluster.coverage.count(Effect::TopicUndeletedOverAnother);
        // A later step could hide a skipped record.
        if cluster.draw(2) == 0 {
            start_some(cluster, 1);
            self.model.check_delivered(cluster);
        }
    }

    /// The member learns of its removal from its own attempt to rejoin.
    pub(super) fn undelete_under_a_rejoin(&mut self, cluster: &mut Cluster) {
        await_commit(cluster, self.live);
        cluster.pass(10_000);
        delete(cluster, self.live);
        cluster.pass(2_000);
        let interim = create(cluster, &self.model);
        outgrow_earlier_logs(cluster, &self.model);
        cluster.pass(10_000);
        let assignment = undeletion::assignment(cluster, self.live, NAME, Some(interim));
        persist(cluster, "an assignment", |cluster| {
            call(cluster, AssignName(assignment.clone()))?.pop()?.ok()
        });
        self.model.wants_rejoin.set(true);
    }

    fn restore(&mut self, cluster: &mut Cluster) {
        let earliest_ms = self.since_ms + 2 * BACKUP_INTERVAL_MS as i64;
        let end_ms = persist(cluster, "the wait for a history", |cluster| {
            let summary = cluster.control.borrow().image().backup.summary.clone();
            Some(summary?.history?.end_ms).filter(|it| *it > earliest_ms)
        });
        let at_ms = earliest_ms + cluster.draw((end_ms - earliest_ms) as u64) as i64;
        let source = place(self.live, 0);
        let name = replacement_name(NAME);
        let begin = |it: &Cluster| history::begin_load(it, &source, &name, Some(at_ms));
        let loaded = persist(cluster, "the start of a load", begin).id;
        let plan = persist(cluster, "a load", |cluster| {
            let load = cluster.control.borrow().image().backup.loads[&loaded].clone();
            load.plan.filter(|_| load.is_finished)
        });
        let earlier = plan.earlier.expect("the load should have a time");
        if earlier.partitions == 0 || earlier.behind_partitions > 0 {
            let cancellation = || ChangeBackup(BackupChange::CancelReplacement(loaded));
            return persist(cluster, "a cancellation", |it| call(it, cancellation()));
        }
        let offsets = RestoredOffsets {
            source: self.live,
            topic: loaded,
            ends: earlier.ends,
            earlier: None,
            now_ms: cluster.clients.wall_clock_ms(),
        };
        persist(cluster, "a copy of offsets", |it| {
            call(it, RestoreOffsets(offsets.clone()))
        });
        disturb(cluster, 2_000);
        let live = self.live;
        self.assign(cluster, loaded, Some(live));
        self.replaced = Some(live);
        cluster.coverage.count(Effect::TopicReplaced);
    }

    fn undo_replacement(&mut self, cluster: &mut Cluster) {
        if let Some(replaced) = self.replaced {
            let live = self.live;
            self.assign(cluster, replaced, Some(live));
            self.replaced = Some(live);
        }
    }

    /// Erases every log that the name has had, and creates it again.
    fn purge(&mut self, cluster: &mut Cluster) {
        delete(cluster, self.live);
        let deleted = cluster.control.borrow().image().deleted_topics.clone();
        let purge = Purge {
            topics: deleted.all_retained().map(|it| it.record.id).collect(),
            index_max: u64::MAX,
            includes_tiers: true,
        };
        persist(cluster, "a purge", |it| {
            call(it, PurgeTopics(purge.clone()))
        });
        // No request with a record or an offset of the old life is under way after this.
        cluster.pass(4_000);
        let erased = prefix(self.model.life.get());
        self.model.begin_life();
        *self = Operator::new(cluster, &self.model);
        persist(cluster, "the erasure of purged records", |cluster| {
            cluster.pass(2_000);
            (!is_stored(cluster, erased.as_bytes())).then_some(())
        });
    }

    fn assign(&mut self, cluster: &mut Cluster, topic: TopicId, replaced: Option<TopicId>) {
        let assignment = undeletion::assignment(cluster, topic, NAME, replaced);
        persist(cluster, "an assignment", |cluster| {
            call(cluster, AssignName(assignment.clone()))?.pop()?.ok()
        });
        self.model.note_assignment();
        self.live = topic;
        self.since_ms = cluster.clients.wall_clock_ms();
        // The next step often begins before this one's succession has ended.
        disturb(cluster, 200);
        if cluster.draw(2) == 0 {
            self.await_records(cluster);
        }
    }

    /// The first record of each producer may have been sent to the earlier log.
    fn await_records(&self, cluster: &mut Cluster) {
        for _ in 0..2 {
            for partition in 0..PARTITIONS {
                let before = self.model.acknowledged_in(partition);
                persist(cluster, "the wait for a new record", |_| {
                    (self.model.acknowledged_in(partition) > before).then_some(())
                });
            }
        }
    }
}

/// A running group without offsets makes a replacement fail.
fn await_commit(cluster: &mut Cluster, topic: TopicId) {
    persist(cluster, "the group's first commit", |cluster| {
        let group = GROUP.to_owned();
        let which = OffsetSelection::All;
        let offsets = call(cluster, FetchOffsets { group, which })?;
        offsets.iter().any(|it| it.topic == topic).then_some(())
    });
}

fn create(cluster: &mut Cluster, model: &Model) -> TopicId {
    let topic = NewTopic {
        name: NAME.to_owned(),
        id: TopicId::random(|| cluster.clients.random_u64()),
        partitions: PARTITIONS,
        replication_factor: BROKERS as i16,
        assignment: Vec::new(),
        configs: Default::default(),
    };
    persist(cluster, "a creation", |cluster| {
        let request = CreateTopics {
            topics: vec![topic.clone()],
            validate_only: false,
        };
        call(cluster, request)?.pop()?.ok()
    });
    model.note_creation();
    topic.id
}

/// The member's position in this log then lies beyond what it has left unread in the earlier ones.
fn outgrow_earlier_logs(cluster: &mut Cluster, model: &Model) {
    let mut batch = BatchBuilder::new(cluster.clients.wall_clock_ms());
    let value = model.value("filler");
    for _ in 0..model.highest(0).min(FILLERS_MAX) + 10 {
        batch.record(cluster.clients.wall_clock_ms(), None, Some(&value), &[]);
    }
    let batch = batch.build();
    let mut customer = cluster.customer();
    let offset = persist(cluster, "a large batch", |cluster| {
        let (_, leader) = model.leader(0)?;
        let send = async |it: &mut Client| it.try_produce_batch(NAME, 0, &batch, 2_000).await;
        let (error, offset) = cluster.run(customer.ask(leader.broker, send))?;
        (error == ErrorCode::None).then_some(offset)
    });
    model.note_acknowledged(0, offset);
}

/// The offsets come from a surviving controller. A succession may be under way.
fn restore_controllers(cluster: &mut Cluster) {
    cluster.control.borrow_mut().set_available(false);
    cluster.pass(3_000);
    if !controller_restore::has_recent_image(cluster) {
        return cluster.control.borrow_mut().set_available(true);
    }
    for broker in cluster.brokers() {
        if controller_restore::is_ahead_of_files(cluster, broker) {
            cluster.crash(broker, CrashKind::ProcessKilled);
        }
    }
    let offsets = cluster.control.borrow().offsets.clone();
    controller_restore::restore(cluster, Some(offsets));
    persist(cluster, "a restore of the controllers", |cluster| {
        controller_restore::elect_leaders(cluster).then_some(())
    });
    cluster.coverage.count(Effect::ControllersRestored);
}

/// Whether a file or an object has these bytes.
fn is_stored(cluster: &Cluster, wanted: &[u8]) -> bool {
    let has_it = |bytes: &[u8]| bytes.windows(wanted.len()).any(|it| it == wanted);
    let is_on_disk = |host: String| {
        let mut paths = cluster.simulation.paths(&host).into_iter();
        paths.any(|path| has_it(&cluster.simulation.file_bytes(&host, path).unwrap()))
    };
    let mut buckets = cluster.bucket.iter();
    buckets.any(|it| it.objects.borrow().values().any(|bytes| has_it(bytes)))
        || cluster.brokers().map(host).any(is_on_disk)
}

fn delete(cluster: &mut Cluster, topic: TopicId) {
    persist(cluster, "a deletion", |it| {
        undeletion::delete(it, topic).then_some(())
    });
}
