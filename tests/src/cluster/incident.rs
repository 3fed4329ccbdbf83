//! The availability check: while faults last, each partition with two healthy replicas that reach
//! each other must take records.

use std::rc::Rc;

use control_api::image::PartitionRecord;
use control_api::message::ConfigResource;
use dataplane::io::Io;

use super::Cluster;
use super::partial_faults::PartialFault;
use super::probes::{self, Producer, RECOVERY_MS_MAX};

/// Half of the default `replica.lag.time.max.ms`.
const REACTION_MS_MAX: u64 = 15_000;
/// Faults that overlap may need that whole time to pass.
const OVERLAP_REACTION_MS_MAX: u64 = 60_000;
const OBSERVED_MS: u64 = 4_000;
/// Healthy simulated replicas need a few milliseconds.
const MEDIAN_MS_MAX: u64 = 40;
const HISTORY_PARTITIONS_MAX: usize = 4;

/// One fault or two.
pub(super) fn draw(cluster: &Cluster) -> Vec<PartialFault> {
    let count = 1 + cluster.draw(2);
    let faults = Vec::from_iter((0..count).map(|_| PartialFault::draw(cluster)));
    // Nothing can react to a second fault while no broker reaches the controllers.
    match faults.contains(&PartialFault::HeartbeatsLost) {
        true => vec![PartialFault::HeartbeatsLost],
        false => faults,
    }
}

/// Needs all brokers in service. It writes to a new topic, and to some partitions that exist.
pub fn check(cluster: &Cluster, faults: &[PartialFault]) {
    let lag = [("replica.lag.time.max.ms", "30000")];
    cluster.set_configs(ConfigResource::Broker(None), &lag);
    let mut existing = cluster.places();
    existing.retain(|it| !it.topic.starts_with("__"));
    existing.retain(|it| cluster.partition(it).unwrap().replicas.len() == 3);
    existing.truncate(HISTORY_PARTITIONS_MAX);
    let created = probes::create_topic(cluster, 3);
    let places = created.iter().cloned().chain(existing);
    let producers = Vec::from_iter(places.map(|it| probes::start(cluster, it, 10..200)));
    producers.iter().for_each(|it| it.wanted.set(usize::MAX));
    await_full_isrs(cluster, &producers, faults);

    for (index, fault) in faults.iter().enumerate() {
        if index > 0 && cluster.draw(2) == 0 {
            // The cluster has reacted to the first fault by the time of the second.
            cluster.pass(cluster.draw(REACTION_MS_MAX));
        }
        fault.set(cluster, true);
    }
    check_serving(cluster, &producers, faults);
    faults.iter().for_each(|it| it.set(cluster, false));

    producers.iter().for_each(|it| it.wanted.set(0));
    await_full_isrs(cluster, &producers, faults);
    // Retention and compaction may remove the records of the other topics.
    for producer in &producers[..created.len()] {
        cluster.run(probes::verify(producer, cluster.customer()));
    }
}

fn check_serving(cluster: &Cluster, producers: &[Rc<Producer>], faults: &[PartialFault]) {
    let reaction_ms = match faults {
        [_] => REACTION_MS_MAX,
        _ => OVERLAP_REACTION_MS_MAX,
    };
    let deadline = cluster.clients.now().after_ms(reaction_ms);
    // Sessions expire in this time, which may be what stops the writes.
    cluster.pass(3_000);
    loop {
        let is_last_try = cluster.clients.now() >= deadline;
        producers.iter().for_each(|it| drop(it.latencies_ms.take()));
        cluster.pass(OBSERVED_MS);
        let Some(producer) = producers.iter().find(|it| !is_served(cluster, it, faults)) else {
            return;
        };
        assert!(
            !is_last_try,
            "{faults:?}: {} is not served: latencies {:?} ms, {:?}",
            producer.place,
            producer.latencies_ms.borrow(),
            cluster.partition(&producer.place)
        );
    }
}

fn is_served(cluster: &Cluster, producer: &Producer, faults: &[PartialFault]) -> bool {
    let PartitionRecord {
        replicas, leader, ..
    } = cluster.partition(&producer.place).unwrap();
    let mut pairs = (0..3).map(|first| [replicas[first], replicas[(first + 1) % 3]]);
    if !pairs.any(|pair| faults.iter().all(|it| it.spares(pair))) {
        return true;
    }
    let mut latencies = producer.latencies_ms.borrow().clone();
    latencies.sort_unstable();
    let median = latencies.get(latencies.len() / 2);
    // A leader cannot tell its own slow links from followers that are all slow.
    let may_be_slow = faults.len() > 1 || leader.map(PartialFault::NarrowLinks) == Some(faults[0]);
    median.is_some_and(|ms| may_be_slow || *ms <= MEDIAN_MS_MAX)
}

fn await_full_isrs(cluster: &Cluster, producers: &[Rc<Producer>], faults: &[PartialFault]) {
    // A broker that was slow several times stays out of the ISR for longer.
    let deadline = cluster.clients.now().after_ms(4 * RECOVERY_MS_MAX);
    for producer in producers {
        let record = || cluster.partition(&producer.place).unwrap();
        while record().in_sync.len() < 3 || producer.acknowledged.borrow().is_empty() {
            let is_late = cluster.clients.now() >= deadline;
            assert!(
                !is_late,
                "{faults:?}: {} does not recover: {:?}",
                producer.place,
                record()
            );
            cluster.pass(100);
        }
    }
}
