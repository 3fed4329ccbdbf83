//! A second cluster mirrors every topic of the first, while both have faults. What must hold:
//!
//! 1. A mirrored record has the source's offset, key, value, headers and timestamp, and no committed record is missing.
//!    Every partition is compared after its promotion. Either side may be tiered.
//! 2. Only the mirror appends before the promotion, and it never appends afterwards.
//! 3. No group's offset is ahead of the source's, and a partition stops only for a reason that the history gives.
//! 4. The mirror changes nothing in the source. The source's own checks show that.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::calls::{FetchOffsets, ImportOffsets};
use control_api::groups::PartitionOffset;
use control_api::ids::TopicId;
use control_api::message::{ConfigResource, OffsetSelection};
use control_api::mirror::{
    ImportKind, ImportedOffsets, MirrorChange, MirrorDefinition, MirrorImage, StopReason,
};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use wire::{BatchBuilder, ErrorCode};

use super::by_id::Place;
use super::committed::{ask, call, read};
use super::coverage::Effect;
use super::kinds::{Kind, Kinds};
use super::run::start_some;
use super::troubles::Troubles;
use super::workload::{Habits, Work};
use super::{Cluster, broker, host, port};
use crate::batches::Record;

const NAME: &str = "standby";
const GROUP: &str = "mirrored";
const PATIENCE_MS: u64 = 180_000;
const DRAIN_MS: u64 = 30_000;
const RATE_BYTES: u64 = 200_000;
const TIERING: [(&str, &str); 3] = [
    ("remote.storage.enable", "true"),
    ("local.retention.bytes", "1"),
    ("segment.ms", "300"),
];

pub(super) struct Destination {
    cluster: Cluster,
    troubles: Troubles,
    /// Without clients; the troubles need one.
    work: Rc<Work>,
    source_work: Rc<Work>,
    commits: u64,
}

impl Destination {
    pub(super) fn start(source: &Cluster, source_work: &Rc<Work>) -> Destination {
        let cluster = source.beside(11..=13, source_work.habits.kinds.has(Kind::Tiering));
        cluster.bucket.iter().for_each(|it| it.is_faulty.set(true));
        cluster.control.borrow_mut().loses_one_in = source.control.borrow().loses_one_in;
        let min = source_work.habits.in_sync_min.to_string();
        cluster.set_configs(
            ConfigResource::Broker(None),
            &[
                ("min.insync.replicas", &min),
                ("log.segment.bytes", "1048576"),
                ("log.cleaner.backoff.ms", "500"),
            ],
        );
        let habits = Habits {
            kinds: Kinds::NONE,
            ..source_work.habits
        };
        let work = Work::new(habits, &cluster);
        let destination = Destination {
            cluster,
            troubles: Troubles::default(),
            work,
            source_work: source_work.clone(),
            commits: 0,
        };
        let definition = MirrorDefinition {
            bootstrap: source
                .brokers()
                .map(|id| broker::address(port(id)).to_string())
                .collect(),
            replication_factor: Some(3),
            copies_acls: true,
            copies_quotas: true,
            ..MirrorDefinition::default()
        };
        destination.change(MirrorChange::Create {
            definition,
            bytes_per_second: RATE_BYTES * source.draw(2),
            skips_expired: source.draw(2) == 0,
        });
        destination
    }

    /// A fault here or between the clusters, and something that an operator or a client does.
    pub(super) fn step(&mut self, source: &Cluster) {
        self.troubles.end_due(&self.cluster);
        start_some(&mut self.cluster, 2);
        if source.draw(2) == 0 {
            self.troubles.begin_beside(&mut self.cluster, &self.work);
        }
        match source.draw(12) {
            0 => self.change(MirrorChange::Pause),
            1..=4 => self.resume(),
            5 => {
                let ends = [source, &self.cluster]
                    .map(|it| host(it.pick(it.brokers().collect()).unwrap()));
                source.simulation.silence_connections(&ends[0], &ends[1]);
            }
            _ => self.recopy_stopped(source),
        }
        self.tier_copies();
        self.commit_at_source(source);
        self.check_offsets(source, false);
    }

    /// Most topics without keys, whether or not their sources are tiered.
    fn tier_copies(&self) {
        let records = &self.source_work.records;
        let is_wanted = |it: &Place| {
            it.partition == 0 && !it.id.0[0].is_multiple_of(4) && !records.is_keyed(it)
        };
        let places = records.places().into_iter().filter(is_wanted);
        for copy in places.filter_map(|it| self.copy_of(&it)) {
            let control = self.cluster.control.borrow();
            let own = &control.image().topics[&copy.id].configs;
            let is_due = self.cluster.bucket.is_some() && !own.contains_key(TIERING[0].0);
            drop(control);
            if is_due {
                (self.cluster).set_configs(ConfigResource::Topic(copy.id), &TIERING);
            }
        }
    }

    pub(super) fn end_troubles(&mut self) {
        (self.cluster.bucket.iter()).for_each(|it| it.is_faulty.set(false));
        self.troubles.end_all(&self.cluster);
        self.cluster.control.borrow_mut().loses_one_in = 0;
        self.resume();
    }

    /// The source is healthy and idle.
    pub(super) fn finish(&mut self, source: &Cluster) {
        let places = source.places();
        let Some(place) = source.pick(places.clone()) else {
            return;
        };
        // Otherwise only the promotion itself can notice that a copy differs.
        if source.draw(2) == 0 {
            self.check_copies(source, &places);
        }

        self.commit_at_source(source);
        self.drain();
        let victim = self.cluster.pick(self.cluster.brokers().collect()).unwrap();
        source.pass(source.draw(3_000));
        self.cluster
            .crash(victim, crate::sim::CrashKind::ProcessKilled);
        let next_drain = Cell::new(source.clients.now().after_ms(DRAIN_MS));
        self.wait("the promotion", source, |this| {
            // A topic may have been found, or copied again, since the last one.
            if source.clients.now() >= next_drain.get() {
                next_drain.set(source.clients.now().after_ms(DRAIN_MS));
                this.drain();
            }
            let is_promoted = |copy: Place| !this.mirrors().is_read_only(copy.id);
            (places.iter()).all(|it| this.copy_of(it).is_some_and(is_promoted))
        });
        let promoted = Vec::from_iter(places.iter().map(|it| self.copy_of(it).unwrap()));
        let topics = BTreeSet::from_iter(promoted.iter().map(|it| it.id));
        (source.coverage).add(Effect::MirroredTopicPromoted, topics.len() as u64);
        self.wait("the restart", source, |this| {
            this.cluster
                .brokers()
                .all(|id| this.cluster.is_in_service(id))
        });
        self.check_offsets(source, true);

        source.pass(1_000);
        for (place, copy) in places.iter().zip(&promoted) {
            self.compare(source, place, copy);
            let control = self.cluster.control.borrow();
            let state = (control.image()).replica_state(copy.id, copy.partition as u32);
            if state
                .and_then(|it| it.remote)
                .is_some_and(|it| !it.is_empty())
            {
                source.coverage.count(Effect::TieredCopyPromoted);
            }
        }
        let copy = self.copy_of(&place).unwrap();
        let end = read(&self.cluster, &copy).end;
        produce(source, &place).unwrap();
        source.pass(3_000);
        assert_eq!(
            read(&self.cluster, &copy).end,
            end,
            "{place} was mirrored after its promotion"
        );
        assert!(produce(&self.cluster, &copy).unwrap() >= end);
    }

    fn check_copies(&mut self, source: &Cluster, places: &[Place]) {
        self.wait("the copy", source, |this| {
            places.iter().all(|place| this.has_caught_up(source, place))
        });
        for place in places {
            let copy = self.copy_of(place).unwrap();
            self.compare(source, place, &copy);
            assert_eq!(
                produce(&self.cluster, &copy),
                Err(ErrorCode::PolicyViolation),
                "{copy} is writable too early"
            );
        }
    }

    fn drain(&self) {
        self.change(MirrorChange::Drain {
            topics: None,
            ignores_groups: false,
        });
    }

    /// The least time in which the mirror's rate limit allows a copy of both tiers of the source.
    /// Each partition is sure only of an equal share of the rate, so the largest one counts.
    fn rate_limited_ms(&self, source: &Cluster) -> u64 {
        let sizes = source.places().into_iter().filter_map(|place| {
            let leader = source.partition(&place)?.leader?;
            let replica = super::stored::replica(source, leader, &place)?;
            let remote = replica.tiering().remote();
            Some(replica.log().bytes() + remote.map_or(0, |it| it.manifest.all.bytes))
        });
        let mirrors = self.mirrors();
        let rate = mirrors.by_name.values().map(|it| it.bytes_per_second).sum();
        let bytes = sizes.max().unwrap_or(0) * source.places().len() as u64;
        (1_000 * bytes).checked_div(rate).unwrap_or(0)
    }

    fn wait(&mut self, what: &str, source: &Cluster, is_done: impl Fn(&Self) -> bool) {
        let copy_ms = self.rate_limited_ms(source);
        tracing::debug!(what, copy_ms, "waiting for the mirror");
        let deadline = source.clients.now().after_ms(PATIENCE_MS + copy_ms);
        while !is_done(self) {
            assert!(
                source.clients.now() < deadline,
                "{what} does not end: {:?}",
                self.mirrors()
            );
            start_some(&mut self.cluster, 1);
            source.pass(500);
            // The source has every record, so an election that loses some here does no harm.
            if self
                .cluster
                .brokers()
                .all(|id| self.cluster.is_in_service(id))
                && source.draw(10) == 0
            {
                self.cluster
                    .control
                    .borrow_mut()
                    .propose(&MetaCommand::ElectLeaders {
                        partitions: None,
                        unclean: true,
                    });
            }
            self.keep_tombstones_longer(source);
            self.tier_copies();
            self.recopy_stopped(source);
        }
    }

    /// The manual's remedy. A new copy stops again unless it ends within the topic's `delete.retention.ms`, which may be 0 here.
    fn keep_tombstones_longer(&self, source: &Cluster) {
        for (_, record) in self.mirrors().topics.iter() {
            if record
                .stopped
                .values()
                .any(|it| *it == StopReason::TombstonesMissed)
            {
                let retention = PATIENCE_MS.to_string();
                source.set_configs(
                    ConfigResource::Topic(record.source_id),
                    &[("delete.retention.ms", &retention)],
                );
            }
        }
    }

    fn change(&self, change: MirrorChange) {
        self.cluster
            .control
            .borrow_mut()
            .propose(&MetaCommand::ChangeMirror {
                name: NAME.to_owned(),
                change,
            });
    }

    fn resume(&self) {
        self.change(MirrorChange::Resume {
            bytes_per_second: None,
            skips_expired: None,
        });
    }

    fn mirrors(&self) -> MirrorImage {
        self.cluster.control.borrow().image().mirrors.clone()
    }

    fn copy_of(&self, place: &Place) -> Option<Place> {
        let id = *self
            .mirrors()
            .topics
            .iter()
            .find(|(_, it)| it.source_id == place.id)?
            .0;
        Some(Place {
            id,
            ..place.clone()
        })
        .filter(|it| self.cluster.partition(it).is_some())
    }

    /// Checks the reason of each stop, and deletes the topic, so that it is copied again.
    fn recopy_stopped(&self, source: &Cluster) {
        let kinds = self.source_work.habits.kinds;
        for (id, record) in self
            .mirrors()
            .topics
            .iter()
            .filter(|(_, it)| !it.stopped.is_empty())
        {
            let exists = source
                .control
                .borrow()
                .image()
                .topics
                .contains_key(&record.source_id);
            for (number, reason) in &record.stopped {
                let place = source
                    .places()
                    .into_iter()
                    .find(|it| it.id == record.source_id && it.partition == *number as i32);
                let may = |all: &[Kind]| all.iter().any(|kind| kinds.has(*kind));
                let is_explained = match reason {
                    _ if !exists => true,
                    StopReason::Truncated => {
                        place.is_some_and(|it| !self.source_work.is_intact(&it))
                    }
                    StopReason::Expired => may(&[
                        Kind::Retention,
                        Kind::Recycling,
                        Kind::DeleteRecords,
                        Kind::Compaction,
                        Kind::Tiering,
                    ]),
                    StopReason::TombstonesMissed => may(&[Kind::Compaction]),
                    StopReason::Deleted | StopReason::Recreated => {
                        (self.source_work.undeleted.borrow()).contains(&record.source_id)
                    }
                    StopReason::InvalidBatch => may(&[
                        Kind::BitFlip,
                        Kind::MissingFile,
                        Kind::Journal,
                        Kind::Tiering,
                    ]),
                    _ => false,
                };
                assert!(
                    is_explained,
                    "the mirror stopped partition {number} for no reason: {record:?}"
                );
            }
            tracing::debug!(?record, "copying a topic again");
            self.cluster
                .control
                .borrow_mut()
                .propose(&MetaCommand::DeleteTopics(vec![*id]));
            source.coverage.count(Effect::MirroredTopicRecopied);
        }
    }

    fn has_caught_up(&self, source: &Cluster, place: &Place) -> bool {
        let Some(copy) = self.copy_of(place) else {
            return false;
        };
        let [theirs, ours] = [(source, place), (&self.cluster, &copy)].map(|(cluster, place)| {
            let leader = super::stored::replica(cluster, cluster.partition(place)?.leader?, place)?;
            Some(leader.earliest_offset().0..leader.high_watermark().0)
        });
        if theirs != ours {
            tracing::debug!(%place, ?theirs, ?ours, "the copy has another start or end");
        }
        theirs.zip(ours).is_some_and(|(theirs, ours)| {
            ours.end == theirs.end
                && ours.start >= theirs.start
                && self.may_start_at(place, ours.start, theirs.start)
        })
    }

    /// The copy keeps a deletion that the source's next leader has missed.
    fn may_start_at(&self, place: &Place, start: i64, source_start: i64) -> bool {
        let records = &self.source_work.records;
        start <= source_start
            || records.log_start(place, |it| it.may_have_reappeared(start - 1)) == Some(true)
    }

    fn compare(&self, source: &Cluster, place: &Place, copy: &Place) {
        let ours = read(&self.cluster, copy);
        let theirs = read(source, place);
        assert_eq!(ours.end, theirs.end, "{place}");
        if !self.may_start_at(place, ours.start, theirs.start) {
            // The copy has its own segments, so its retention may be ahead of the source's.
            let records = self.source_work.records.clone();
            let has_retention = records.log_start(place, |it| it.highest_possible() == i64::MAX);
            assert!(
                has_retention == Some(true),
                "the copy of {place} starts at {}, not {}",
                ours.start,
                theirs.start
            );
            let now_ms = source.clients.wall_clock_ms() + self.work.records.clock_ahead_ms();
            records.check_log_start(place, ours.start, now_ms);
        }
        let content = |it: &Record| {
            (
                it.offset,
                it.timestamp,
                it.key.clone(),
                it.value.clone(),
                it.headers.clone(),
            )
        };
        let start = ours.start.max(theirs.start);
        let [copied, original] = [&ours, &theirs]
            .map(|it| Vec::from_iter(it.records.range(start..).map(|(_, it)| content(it))));
        if self.source_work.records.may_be_compacted(place) {
            // Each side cleans at its own pace.
            let [copied, original] = [copied, original].map(|records| {
                let mut latest =
                    BTreeMap::from_iter(records.into_iter().map(|it| (it.2.clone(), it)));
                latest.retain(|key, it| key.is_some() && it.3.is_some());
                latest
            });
            let keys = copied.keys().chain(original.keys());
            let differing = keys.filter(|key| copied.get(*key) != original.get(*key));
            let offsets = differing.map(|key| [&copied, &original].map(|it| Some(it.get(key)?.0)));
            assert_eq!(
                Vec::from_iter(offsets),
                [[None; 2]; 0],
                "the copy of {place} has other latest values than its source, at these offsets"
            );
        } else {
            let first = copied
                .iter()
                .zip(&original)
                .find(|(a, b)| a != b)
                .map(|(a, b)| (a.0, b.0));
            assert!(
                copied == original,
                "the copy of {place} has {} records, not {}; offsets {first:?} differ",
                copied.len(),
                original.len()
            );
        }
        source
            .coverage
            .add(Effect::MirroredRecordCompared, ours.records.len() as u64);
        source
            .coverage
            .add(Effect::MirroredAbortSkipped, theirs.aborted);
    }

    /// The group's offsets only rise, and lie beyond the end of short logs.
    fn commit_at_source(&mut self, source: &Cluster) {
        self.commits += 1;
        let offset = |place: Place| PartitionOffset {
            topic: place.id,
            partition: place.partition as u32,
            offset: 5 * self.commits as i64,
            leader_epoch: 99,
            metadata: self.commits.to_string(),
            timestamp_ms: source.clients.wall_clock_ms(),
            retention_ms: -1,
        };
        let offsets = source.places().into_iter().map(offset).collect();
        call(
            source,
            ImportOffsets(vec![ImportedOffsets {
                group: GROUP.to_owned(),
                sequence: self.commits,
                removed: Vec::new(),
                offsets,
                kind: ImportKind::Commits,
            }]),
        );
    }

    fn check_offsets(&self, source: &Cluster, is_promoted: bool) {
        let which = OffsetSelection::All;
        let offsets = call(
            &self.cluster,
            FetchOffsets {
                group: GROUP.to_owned(),
                which,
            },
        )
        .unwrap_or_default();
        let offsets: BTreeMap<(TopicId, u32), _> = offsets
            .into_iter()
            .map(|it| ((it.topic, it.partition), it))
            .collect();
        let committed = 5 * self.commits as i64;
        assert!(
            offsets
                .values()
                .all(|it| it.offset <= committed && it.leader_epoch == -1),
            "{offsets:?}"
        );
        for place in source.places().iter().filter(|_| is_promoted) {
            let copy = self.copy_of(place).unwrap();
            let found = offsets
                .get(&(copy.id, copy.partition as u32))
                .map(|it| (it.offset, it.metadata.clone()));
            assert_eq!(
                found,
                Some((
                    committed.min(read(&self.cluster, &copy).end),
                    self.commits.to_string()
                )),
                "{place}"
            );
        }
    }
}

fn produce(cluster: &Cluster, place: &Place) -> Result<i64, ErrorCode> {
    let now_ms = cluster.clients.wall_clock_ms();
    let batch = BatchBuilder::new(now_ms)
        .record(now_ms, Some(b"last"), Some(b"0:0:"), &[])
        .build();
    ask(cluster, place, async |client, _| {
        match client.produce_to(place, &batch).await? {
            (ErrorCode::None, offset) => Some(Ok(offset)),
            (error @ ErrorCode::PolicyViolation, _) => Some(Err(error)),
            _ => None,
        }
    })
}
