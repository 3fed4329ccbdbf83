//! Deleted keys stay deleted on a replica that was away, wiped or restored while the others cleaned their logs.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use dataplane::io::Io;
use millrace_tests::cluster::coverage::{Coverage, Effect};
use millrace_tests::cluster::keyed::{self, Label};
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::run_with;
use millrace_tests::cluster::{host, stored};
use millrace_tests::sweep::{for_each_seed, for_new_seeds};
use wire::BatchBuilder;

use super::LENGTH;
use super::rig::Rig;

const PRODUCER: i64 = 1;
const DELETE_RETENTION_MS: u64 = 1_000;

/// Random histories that all have compacted topics, and draw the other kinds as usual.
fn sweep(seeds: u64, factor: i16) {
    for_new_seeds(seeds, |seed| run(seed, factor));
}

fn run(seed: u64, factor: i16) {
    let kinds = super::KINDS
        .draw(seed)
        .union(Kinds::of(&[Kind::Compaction]));
    run_with(seed, LENGTH, factor, kinds);
}

#[test]
fn a_log_opens_although_the_cleaner_state_is_removed_meanwhile() {
    run(3_518_536_013, 1);
}

#[test]
fn an_incoming_replica_on_a_full_disk_is_not_elected_for_records_in_its_memory() {
    run(547_184_700, 1);
}

#[test]
fn every_replica_replays_to_the_table_of_the_model() {
    sweep(4, 3);
}

#[test]
fn a_sole_replica_replays_to_the_table_of_the_model() {
    sweep(2, 1);
}

#[test]
fn histories_with_compaction_clean_their_logs_and_are_repeatable() {
    let history = |seed| run_with(seed, LENGTH, 3, Kinds::of(&[Kind::Compaction]));
    let (first, coverage) = (history(0), Coverage::default());
    assert_eq!(first, history(0));
    coverage.merge(&first.coverage);
    coverage.merge(&history(1).coverage);
    for effect in [
        Effect::CleanerPass,
        Effect::TombstoneRemoved,
        Effect::PartitionFullyCleaned,
    ] {
        assert!(coverage.counts().contains_key(&effect), "{effect:?}");
    }
}

/// A compacted partition with one idempotent producer, which sends one record in each batch.
struct Topic {
    rig: Rig,
    /// The offset of each live key's value.
    table: BTreeMap<u64, i64>,
    end: i64,
    last_batch: Vec<u8>,
}

impl Topic {
    fn new(seed: u64) -> Topic {
        let retention_ms = DELETE_RETENTION_MS.to_string();
        let configs = [
            ("min.insync.replicas", "2"),
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", &retention_ms),
            ("max.compaction.lag.ms", "500"),
        ];
        let topic = Topic {
            rig: Rig::with_configs(seed, &configs),
            table: BTreeMap::new(),
            end: 0,
            last_batch: Vec::new(),
        };
        topic.set_backoff(None, "100");
        topic
    }

    fn set_backoff(&self, broker: Option<i32>, ms: &str) {
        let resource = ConfigResource::Broker(broker.map(BrokerId));
        (self.rig.cluster).set_configs(resource, &[("log.cleaner.backoff.ms", ms)]);
    }

    /// Without `value_bytes` the records are tombstones.
    fn write(&mut self, keys: impl IntoIterator<Item = u64>, value_bytes: Option<usize>) {
        for key in keys {
            let label = Label {
                producer: PRODUCER,
                number: self.end as u64,
                key,
                is_tombstone: value_bytes.is_none(),
            };
            let mut value = label.text().into_bytes();
            value.resize(value.len() + value_bytes.unwrap_or(0), b'.');
            let now_ms = self.rig.cluster.clients.wall_clock_ms();
            let mut batch = BatchBuilder::new(now_ms);
            batch.producer(PRODUCER, 0, self.end as i32);
            self.last_batch = keyed::build_batch(batch, now_ms, &[value]);
            assert_eq!(self.rig.produce(&self.last_batch), self.end);
            match value_bytes {
                Some(_) => self.table.insert(key, self.end),
                None => self.table.remove(&key),
            };
            self.end += 1;
        }
    }

    /// The records on a broker's disk; `None` while it lacks some offsets.
    fn records(&self, broker: i32) -> Option<Vec<(i64, Label)>> {
        let log = self.rig.stored(broker);
        let records = log.records(0..self.end).into_iter();
        let records = records.map(|it| (it.offset, Label::parse(&it.value).unwrap()));
        log.covers(0..self.end).then(|| records.collect())
    }

    /// How many records and tombstones a broker has, once it has all offsets. They must replay to the table.
    fn count(&self, broker: i32) -> Option<(usize, usize)> {
        let (records, mut table) = (self.records(broker)?, BTreeMap::new());
        for (offset, label) in &records {
            match label.is_tombstone {
                true => table.remove(&label.key),
                false => table.insert(label.key, *offset),
            };
        }
        assert_eq!(table, self.table, "the table on broker {broker}");
        let tombstones = records.iter().filter(|(_, it)| it.is_tombstone).count();
        Some((records.len() - tombstones, tombstones))
    }

    /// Waits until these brokers hold only the live values and so many tombstones.
    fn wait_for_cleaning(&self, brokers: &[i32], tombstones: usize) {
        let expected = Some((self.table.len(), tombstones));
        self.rig.wait_until("the logs are cleaned", |_| {
            let counts = brokers.iter().map(|broker| self.count(*broker));
            counts.filter(|count| *count != expected).count() == 0
        });
    }

    /// All replicas end up fully cleaned. This one then leads: it serves the table, and knows the producer's last batch.
    fn assert_converges(&mut self, leader: i32) {
        self.rig.wait_for_isr(&[1, 2, 3]);
        self.wait_for_cleaning(&[1, 2, 3], 0);
        while let Some(other) = self.rig.record().leader.filter(|it| it.0 != leader) {
            self.rig.stop(other.0);
            let third = 6 - leader - other.0;
            if self.rig.record().leader == Some(BrokerId(third)) {
                self.rig.stop(third);
                self.rig.start(third);
            }
            self.rig.start(other.0);
            self.rig.wait_for_isr(&[1, 2, 3]);
        }
        assert_eq!(self.rig.produce(&self.last_batch), self.end - 1);
        let served = self.rig.consume(0..self.end).into_iter();
        let served = served.map(|it| (Label::parse(&it.value).unwrap().key, it.offset));
        assert_eq!(served.collect::<BTreeMap<_, _>>(), self.table);
    }

    fn log_end(&self, broker: i32) -> i64 {
        let replica = stored::replica(&self.rig.cluster, BrokerId(broker), &self.rig.place);
        replica.map_or(0, |replica| replica.log_end().0)
    }
}

#[test]
fn tombstones_wait_for_a_replica_that_is_away_for_longer_than_their_retention() {
    for_each_seed(2, |seed| {
        let mut topic = Topic::new(seed);
        topic.write(0..10, Some(100));
        topic.wait_for_cleaning(&[1, 2, 3], 0);
        topic.rig.kill(3);
        topic.write(5..8, Some(100));
        topic.write(0..5, None);
        topic.wait_for_cleaning(&[1, 2], 5);
        // Neither a leader that has heard of the absent replica nor a new one may give it up.
        for _ in 0..2 {
            topic.rig.cluster.pass(5 * DELETE_RETENTION_MS);
            assert_eq!([1, 2].map(|id| topic.count(id)), [Some((5, 5)); 2]);
            let leader = topic.rig.record().leader.unwrap().0;
            topic.rig.stop(leader);
            topic.rig.start(leader);
            topic.rig.wait_for_isr(&[1, 2]);
        }
        topic.rig.start(3);
        topic.assert_converges(3);
    });
}

/// It copies old values from a leader that has not cleaned yet, and goes on with one that has.
#[test]
fn a_wiped_replica_changes_its_leader_while_it_catches_up() {
    const KEYS: u64 = 60;
    for_each_seed(2, |seed| {
        let mut topic = Topic::new(seed);
        topic.set_backoff(Some(1), "3600000");
        topic.rig.cluster.pass(2_000);
        topic.write(0..KEYS, Some(30_000));
        topic.write(KEYS - 5..KEYS, Some(100));
        topic.write(0..KEYS - 5, None);
        topic.rig.kill(3);
        topic.rig.cluster.lose_disk(BrokerId(3));
        topic.rig.cluster.pass(3 * DELETE_RETENTION_MS);
        let tombstones = KEYS as usize - 5;
        assert_eq!(topic.count(1), Some((KEYS as usize + 5, tombstones)));
        topic.wait_for_cleaning(&[2], tombstones);

        topic.rig.cluster.boot(BrokerId(3));
        for _ in 0..10_000 {
            if topic.log_end(3) < 3 {
                topic.rig.cluster.pass(1);
            }
        }
        topic.rig.set_cut(1, &[3], true);
        topic.rig.cluster.pass(100);
        assert!((3..KEYS as i64 - 5).contains(&topic.log_end(3)));
        topic.rig.kill(1);
        topic.rig.wait_for_isr(&[2, 3]);
        topic.wait_for_cleaning(&[2, 3], tombstones);

        topic.rig.set_cut(1, &[3], false);
        topic.set_backoff(Some(1), "100");
        topic.rig.start(1);
        topic.assert_converges(3);
    });
}

/// The others have removed the tombstones, since this replica had cleaned past them before its disk went back in time.
#[test]
fn a_replica_restored_from_an_old_copy_brings_no_deleted_key_back() {
    for_each_seed(4, |seed| {
        let restored = [3, 1][seed as usize / 2 % 2];
        let (mut topic, host) = (Topic::new(seed), host(BrokerId(restored)));
        topic.write(0..10, Some(100));
        topic.rig.cluster.pass(6_000);
        let copy = topic.rig.cluster.simulation.snapshot_disk(&host);
        topic.write(5..8, Some(100));
        topic.write(0..5, None);
        topic.wait_for_cleaning(&[1, 2, 3], 0);
        topic.rig.stop(restored);
        topic.rig.cluster.simulation.restore_disk(&host, &copy);
        topic.rig.start(restored);
        topic.assert_converges(restored);
    });
}

/// Broker 2 copies a log without the first value of key 0. The record that superseded it is given up, so it needs that value again.
#[test]
fn a_copy_of_a_compacted_log_gets_the_values_that_an_unclean_election_brings_back() {
    const KEYS: u64 = 60;
    for_each_seed(3, |seed| {
        let (is_copy_complete, restarts) = (seed % 3 == 0, seed % 3 < 2);
        let mut topic = Topic::new(seed);
        topic.set_backoff(Some(2), "3600000");
        topic.rig.cluster.pass(2_000);
        topic.write(0..KEYS, Some(30_000));
        topic.rig.stop(3);
        let kept = (topic.table.clone(), topic.end);
        topic.write([0], Some(100));
        topic.wait_for_cleaning(&[1], 0);
        topic.rig.kill(2);
        topic.rig.cluster.lose_disk(BrokerId(2));

        topic.rig.cluster.boot(BrokerId(2));
        let copied = if is_copy_complete { topic.end } else { 3 };
        for _ in 0..10_000 {
            if topic.log_end(2) < copied {
                topic.rig.cluster.pass(1);
            }
        }
        topic.rig.set_cut(1, &[2], true);
        topic.rig.cluster.pass(100);
        assert_eq!(topic.log_end(2) > kept.1, is_copy_complete);
        if restarts {
            topic.rig.kill(2);
        }
        topic.rig.kill(1);
        topic.rig.start(3);
        topic.rig.elect(3, true);
        if restarts {
            topic.rig.start(2);
        }
        (topic.table, topic.end) = kept;
        topic.rig.wait_for_isr(&[2, 3]);
        assert_eq!(topic.count(2), Some((KEYS as usize, 0)));
    });
}

/// A log is cleaned while one broker's clock is days ahead and another broker is silent.
#[test]
fn one_wrong_clock_keeps_no_tombstone() {
    assert!(super::run(1_202_933_041, super::LENGTH, 1, super::KINDS).acknowledged > 0);
}
