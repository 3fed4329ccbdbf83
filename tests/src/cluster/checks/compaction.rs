//! Compares the replicas of compacted partitions with the model in `table.rs`: between faults, and after the cleaners have finished.

use std::collections::BTreeSet;
use std::ops::Range;

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use dataplane::io::Io;
use wire::Records;

use crate::cluster::by_id::Place;
use crate::cluster::client::Produced;
use crate::cluster::coverage::Effect;
use crate::cluster::keyed::{self, Label};
use crate::cluster::kinds::Kind;
use crate::cluster::stored::{self, StoredLog};
use crate::cluster::transactional::is_transactional;
use crate::cluster::workload::{Work, look_through};
use crate::cluster::{Cluster, host};

/// Without faults, every replica is fully cleaned within this time.
const CLEANING_MS_MAX: u64 = 30_000;

/// The committed records on one replica's disk at one moment, without those of transactions, which have other keys.
struct Snapshot {
    /// From the log start to the high watermark, or to the first offset that the disk lacks.
    offsets: Range<i64>,
    records: Vec<Produced>,
}

impl Snapshot {
    /// `None` unless the broker runs and the log is open and at rest.
    fn take(cluster: &Cluster, broker: BrokerId, place: &Place) -> Option<Snapshot> {
        let replica = stored::replica(cluster, broker, place)?;
        if !cluster.is_alive(broker) || replica.is_being_cut() || replica.is_poisoned() {
            return None;
        }
        let (log, start) = (StoredLog::read(cluster, broker, place), replica.log_start());
        let offsets = start.0..log.covered_end(start.0..replica.high_watermark().0);
        let mut records = log.records(offsets.clone());
        records.retain(|record| !is_transactional(&record.value));
        Some(Snapshot { offsets, records })
    }

    fn check(&self, cluster: &Cluster, work: &Work, broker: BrokerId, place: &Place) {
        let (offsets, now_ms) = (self.offsets.clone(), cluster.clients.wall_clock_ms());
        (work.records).check_replica(place, broker, offsets, &self.records, now_ms);
    }

    /// Each key has one record, and none is a tombstone.
    fn is_clean(&self) -> bool {
        let mut keys = BTreeSet::new();
        let mut labels = self.records.iter().map(|it| Label::parse(&it.value));
        labels.all(|label| label.is_some_and(|it| !it.is_tombstone && keys.insert(it.key)))
    }

    fn offsets_from(&self, start: i64) -> Vec<i64> {
        let offsets = self.records.iter().map(|record| record.offset);
        offsets.filter(|offset| *offset >= start).collect()
    }
}

/// Checks the running replicas of all compacted partitions, in whatever state the faults have left them. `is_undamaged`: no replica
/// awaits the repair of records that the simulator destroyed.
pub fn check_running(cluster: &Cluster, work: &Work, is_undamaged: bool) {
    for place in compacted(work) {
        if !work.habits.kinds.has(Kind::BitFlip) {
            let down = cluster.brokers().filter(|id| !cluster.is_alive(*id));
            down.for_each(|broker| check_cleaned_files(cluster, broker, &place));
        }
        // After an unclean election a replica may still hold records that were given up.
        if work.records.counts_from(&place) > 0 {
            continue;
        }
        for broker in cluster.partition(&place).unwrap().replicas {
            let Some(snapshot) = Snapshot::take(cluster, broker, &place) else {
                continue;
            };
            snapshot.check(cluster, work, broker, &place);
            let replica = stored::replica(cluster, broker, &place).unwrap();
            let (cleaned, committed) = (
                replica.log().cleaner().cleaned().0,
                replica.high_watermark().0,
            );
            assert!(
                cleaned <= committed,
                "broker {broker} has cleaned {place} up to {cleaned}, but its high watermark is {committed}"
            );
            assert!(
                snapshot.offsets.end >= cleaned || !is_undamaged,
                "broker {broker} has cleaned {place} up to {cleaned}, but its disk holds only {:?}",
                snapshot.offsets
            );
        }
    }
}

/// Liveness: once clients and faults have stopped, every replica is left with the last value of each key and nothing else.
pub fn check_final(cluster: &Cluster, work: &Work) {
    let mut places = work.records.places();
    places.retain(|place| work.records.is_keyed(place));
    if places.is_empty() {
        return;
    }
    make_everything_due(cluster, work, &places);
    let mut deadline = cluster.clients.now().after_ms(CLEANING_MS_MAX);
    let mut cleaned_at_deadline = sum_of_cleaned_offsets(cluster, &places);
    // With several wrong clocks the cluster's time is uncertain by up to their spread. A tombstone
    // is rightly kept that much longer after its first pass, so that time passes once more.
    let mut uncertain_ms = work.records.clock_spread_ms();
    for place in &places {
        let replicas = cluster.partition(place).unwrap().replicas;
        for broker in &replicas {
            while !is_fully_cleaned(cluster, *broker, place) {
                // With the smallest offset map, a long log needs thousands of passes.
                if cluster.clients.now() >= deadline {
                    let cleaned = sum_of_cleaned_offsets(cluster, &places);
                    if cleaned <= cleaned_at_deadline {
                        assert!(
                            uncertain_ms > 0,
                            "not cleaned: {}",
                            describe(cluster, place)
                        );
                        (cluster.simulation).move_wall_clock(std::mem::take(&mut uncertain_ms));
                    }
                    cleaned_at_deadline = cleaned;
                    deadline = deadline.after_ms(CLEANING_MS_MAX);
                }
                cluster.pass(500);
            }
        }
        compare_cleaned(cluster, work, place, &replicas);
        let mut customer = cluster.customer();
        let looking = look_through(work, &mut customer, place, CLEANING_MS_MAX);
        assert!(cluster.run(looking), "a consumer is stuck in {place}");
        cluster.coverage.count(Effect::PartitionFullyCleaned);
    }
}

/// A crash leaves no torn file under a cleaned segment's name. Recovery would hide that by copying the records from another replica.
fn check_cleaned_files(cluster: &Cluster, broker: BrokerId, place: &Place) {
    for file in stored::files(cluster, broker, place, "log") {
        let [base, next, generation] = stored::parse_name(&file);
        if generation < 0 {
            continue;
        }
        let bytes = cluster.simulation.file_bytes(&host(broker), &file).unwrap();
        let end = Records::from_slice(&bytes)
            .batches()
            .try_fold(base, |due, batch| {
                let batch = batch.ok().filter(|it| it.check_crc().is_ok())?;
                (batch.header.base_offset == due).then(|| batch.header.last_offset() + 1)
            });
        assert_eq!(end, Some(next), "{file:?} is torn on broker {broker}");
    }
}

fn compacted(work: &Work) -> Vec<Place> {
    let mut places = work.records.places();
    places.retain(|place| work.records.may_be_compacted(place));
    places
}

/// `max.compaction.lag.ms` rolls the active segments and overrides the dirty ratio. The clocks pass every time that any of them has shown.
fn make_everything_due(cluster: &Cluster, work: &Work, places: &[Place]) {
    for place in places.iter().filter(|place| place.partition == 0) {
        let configs = cluster.control.borrow().image().topics[&place.id]
            .configs
            .clone();
        if configs["cleanup.policy"] == "delete" {
            keyed::set_policy(cluster, work, place, "compact");
        }
        let topic = ConfigResource::Topic(place.id);
        cluster.set_configs(topic, &[("max.compaction.lag.ms", "1000")]);
    }
    let fast = [
        ("log.cleaner.io.max.bytes.per.second", "1000000000"),
        ("log.cleaner.backoff.ms", "200"),
    ];
    cluster.set_configs(ConfigResource::Broker(None), &fast);
    let spread_ms = work.records.clock_spread_ms();
    cluster.simulation.move_wall_clock(spread_ms);
}

fn sum_of_cleaned_offsets(cluster: &Cluster, places: &[Place]) -> i64 {
    let replicas = places.iter().flat_map(|place| {
        cluster
            .brokers()
            .filter_map(move |id| stored::replica(cluster, id, place))
    });
    replicas.map(|it| it.log().cleaner().cleaned().0).sum()
}

fn is_fully_cleaned(cluster: &Cluster, broker: BrokerId, place: &Place) -> bool {
    let end = stored::replica(cluster, broker, place).map(|it| it.log_end().0);
    let snapshot = Snapshot::take(cluster, broker, place);
    snapshot.is_some_and(|it| Some(it.offsets.end) == end && it.is_clean())
}

/// The replicas hold the model's table, the same records, and the same producer state.
fn compare_cleaned(cluster: &Cluster, work: &Work, place: &Place, replicas: &[BrokerId]) {
    let take = |broker: &BrokerId| Snapshot::take(cluster, *broker, place).unwrap();
    let snapshots: Vec<Snapshot> = replicas.iter().map(take).collect();
    let start = snapshots.iter().map(|it| it.offsets.start).max().unwrap();
    let now_ms = cluster.clients.wall_clock_ms();
    work.records.check_log_start(place, start, now_ms);
    for (broker, snapshot) in replicas.iter().zip(&snapshots) {
        snapshot.check(cluster, work, *broker, place);
        assert_eq!(
            snapshot.offsets_from(start),
            snapshots[0].offsets_from(start),
            "brokers {broker} and {} differ in {}",
            replicas[0],
            describe(cluster, place)
        );
    }
    // Deleted records and unclean elections take producer state with them.
    if start > 0 || work.records.counts_from(place) > 0 {
        return;
    }
    let end = snapshots[0].offsets.end;
    let is_shared = work.transactions.has_written(place);
    let checked = work
        .records
        .table(place, |it| it.check_idempotence(end, is_shared));
    assert_eq!(checked, Some(Ok(())), "{place}");
    let producers = |broker: BrokerId| -> Vec<_> {
        let active = stored::replica(cluster, broker, place)
            .unwrap()
            .log()
            .producer_table()
            .producers();
        let active = active.iter();
        active
            .map(|it| (it.id, it.epoch, it.last_sequence))
            .collect()
    };
    for broker in replicas {
        assert_eq!(
            producers(*broker),
            producers(replicas[0]),
            "the producers of {place} differ on brokers {broker} and {}",
            replicas[0]
        );
    }
}

/// For the message of a failed check.
fn describe(cluster: &Cluster, place: &Place) -> String {
    let record = cluster.partition(place).unwrap();
    let mut text = format!("{place}: {record:?}");
    for broker in record.replicas {
        let Some(it) = stored::replica(cluster, broker, place) else {
            continue;
        };
        text += &format!(
            "\nbroker {broker}: start {}, floor {}, cleaned {}, high watermark {}, end {}, clean: {}",
            it.log_start(),
            it.log().cleaner().tombstone_floor(),
            it.log().cleaner().cleaned(),
            it.high_watermark(),
            it.log_end(),
            is_fully_cleaned(cluster, broker, place)
        );
    }
    text
}
