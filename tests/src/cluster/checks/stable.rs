//! No transaction hangs: once faults and clients have stopped, every replica's last stable offset reaches its high watermark, and the
//! group's offset is stable. Then all replicas must give a `read_committed` consumer the same records, also after an unclean election.
//! During the faults, the replicas in the ISR must agree on the last stable offset.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;
use dataplane::io::Io;

use crate::cluster::by_id::Place;
use crate::cluster::coverage::Effect;
use crate::cluster::transactional::{RecordId, consumer, workload};
use crate::cluster::workload::Work;
use crate::cluster::{Cluster, stored};

/// Longer than the longest transaction timeout, and than a leader takes to ask about an open transaction.
const STABLE_MS_MAX: u64 = 45_000;

pub fn wait_until_stable(cluster: &Cluster) {
    let deadline = cluster.clients.now().after_ms(STABLE_MS_MAX);
    while let Some(unstable) = find_unstable(cluster) {
        assert!(
            cluster.clients.now() < deadline,
            "stuck last stable offset: {unstable}"
        );
        cluster.pass(250);
    }
}

/// Replicas in the ISR that have the same high watermark have the same last stable offset.
pub fn check_in_sync(cluster: &Cluster, work: &Work) {
    // After an unclean election a replica may still hold records that were given up.
    for place in cluster.places().iter().filter(|it| work.is_intact(it)) {
        let in_sync = cluster.partition(place).unwrap().in_sync;
        let alive = in_sync
            .into_iter()
            .filter(|broker| cluster.is_alive(*broker));
        let open =
            alive.filter_map(|broker| Some((broker, stored::replica(cluster, broker, place)?)));
        let replicas: Vec<_> = open.filter(|(_, it)| !it.is_being_cut()).collect();
        let start = replicas
            .iter()
            .map(|(_, it)| it.log_start().0)
            .max()
            .unwrap_or(0);
        let mut seen = BTreeMap::new();
        for (broker, replica) in &replicas {
            let (stable, end) = (replica.last_stable_offset(), replica.high_watermark());
            // A replica that has deleted the start of a transaction may not know it.
            if start > 0 && stable.0 <= start {
                continue;
            }
            // Until a corrupt range is repaired and scanned, the replica holds its last stable offset before that range.
            if replica.log().truncation().needs_rescan() {
                continue;
            }
            let (other, expected) = *seen.entry(end).or_insert((broker, stable));
            assert_eq!(
                stable, expected,
                "in-sync brokers {broker} and {other} disagree on the last stable offset of {place} at high watermark {end}"
            );
        }
    }
}

/// Reads everything from every replica, which gives `transactions.rs` the outcome of every transaction.
pub fn check(cluster: &Cluster, work: &Work) {
    check_in_sync(cluster, work);
    wait_until_stable(cluster);
    for place in work.records.places() {
        compare_replicas(cluster, work, &place);
    }
    let (mut customer, input) = (cluster.customer(), workload::input());
    let deadline = cluster.clients.now().after_ms(STABLE_MS_MAX);
    while let Err(error) = cluster.run(consumer::stable_position(work, &mut customer, &input)) {
        assert!(cluster.clients.now() < deadline, "stuck offsets: {error}");
        cluster.pass(250);
    }
    let removed = (work.transactions).check_removed(|place| work.is_intact(place));
    (cluster.coverage).add(Effect::AbortedRecordCompacted, removed);
}

/// The committed transactional records that a replica serves, by offset.
pub fn read_replica(
    cluster: &Cluster,
    work: &Work,
    broker: BrokerId,
    place: &Place,
) -> BTreeMap<i64, RecordId> {
    let (mut customer, mut found, mut next) = (cluster.customer(), BTreeMap::new(), 0);
    let deadline = cluster.clients.now().after_ms(STABLE_MS_MAX);
    loop {
        let replica = stored::replica(cluster, broker, place).unwrap();
        next = next.max(replica.log_start().0);
        if next >= replica.high_watermark().0 {
            return found;
        }
        let is_late = cluster.clients.now() >= deadline;
        assert!(
            !is_late,
            "a consumer is stuck at {place}@{next} on broker {broker}"
        );
        match cluster.run(consumer::fetch(work, &mut customer, broker, place, next)) {
            Some(read) => {
                next = read.next_offset;
                found.extend(read.delivered);
            }
            None => cluster.pass(100),
        }
    }
}

fn compare_replicas(cluster: &Cluster, work: &Work, place: &Place) {
    let brokers = cluster.partition(place).unwrap().replicas;
    let read = |broker: &BrokerId| read_replica(cluster, work, *broker, place);
    let mut views: Vec<_> = brokers.iter().map(read).collect();
    let start = |broker: &BrokerId| {
        stored::replica(cluster, *broker, place)
            .unwrap()
            .log_start()
    };
    let start = brokers.iter().map(start).max().unwrap();
    for view in &mut views {
        *view = view.split_off(&start.0);
        // Each replica cleans by itself, so only the last record of each key is on all.
        if work.records.may_be_compacted(place) {
            let keyed = view.iter();
            let keyed = keyed.map(|(at, id)| (work.transactions.key_of(*id), (*at, *id)));
            *view = keyed.collect::<BTreeMap<_, _>>().into_values().collect();
        }
    }
    for (broker, view) in brokers.iter().zip(&views) {
        assert_eq!(
            *view, views[0],
            "replicas disagree: the committed records of {place} on brokers {broker} and {}",
            brokers[0]
        );
    }
}

fn find_unstable(cluster: &Cluster) -> Option<String> {
    cluster.places().iter().find_map(|place| {
        let brokers = cluster.partition(place)?.replicas;
        brokers.into_iter().find_map(|broker| {
            let replica = stored::replica(cluster, broker, place)?;
            let (stable, end) = (replica.last_stable_offset(), replica.log_end());
            // The last stable offset does not show a transaction that began before the log start.
            let mut open = replica.log().producer_table().producers();
            open.retain(|producer| producer.first_offset.is_some());
            (stable < end || !open.is_empty()).then(|| {
                format!("{place} on broker {broker} is stable up to {stable} of {end}: {open:?}")
            })
        })
    })
}
