//! One broker of four dies while all disks are 70% full, and the data then grows by a sixth.
//!
//! The other disks can hold its replicas or the growth, but not both. Writes must go on, and the
//! replicas must be replaced once the disks are larger.

use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use dataplane::io::Io;

use super::broker::DATA;
use super::probes::{self, Producer, RECOVERY_MS_MAX};
use super::{Cluster, host};
use crate::sim::{CrashKind, SimOptions};

const BROKERS: i32 = 4;
const DEAD: BrokerId = BrokerId(BROKERS);
const PARTITIONS: i32 = 12;
const DISK_BYTES: u64 = 40 << 20;
const USED_PERCENT: u64 = 70;
/// Long enough to copy all replicas of the dead broker.
const HEALING_MS: u64 = 30_000;

pub fn check(seed: u64) {
    let mut options = SimOptions::seeded(seed);
    options.disk_bytes = DISK_BYTES;
    let mut cluster = Cluster::new(options, BROKERS, 1 + seed as usize % 2);
    cluster.pass(1_000);
    let places = probes::create_topic_on(&cluster, PARTITIONS, BROKERS).into_iter();
    let producers = Vec::from_iter(places.map(|it| probes::start(&cluster, it, 50_000..60_000)));
    let mut records = 0;
    while fullest_percent(&cluster) < USED_PERCENT {
        records += 1;
        produce_until(&cluster, &producers, records);
    }

    let configs = [
        ("balancer.bytes.per.second", "50000000"),
        ("balancer.replace.after.ms", "3000"),
    ];
    cluster.set_configs(ConfigResource::Broker(None), &configs);
    cluster.control.borrow_mut().balances = true;
    cluster.crash(DEAD, CrashKind::ProcessKilled);
    cluster.pass(HEALING_MS);
    produce_until(&cluster, &producers, records + records / 6);
    assert!(!cluster.places_on(DEAD).is_empty(), "all replicas fit");

    for broker in cluster.brokers() {
        (cluster.simulation).set_disk_bytes(&host(broker), 2 * DISK_BYTES);
    }
    cluster.pass(HEALING_MS);
    let left = cluster.places_on(DEAD).len();
    assert_eq!(left, 0, "replicas stay on the dead broker");
    for producer in &producers {
        cluster.run(probes::verify(producer, cluster.customer()));
    }
}

/// Waits until each partition has acknowledged this many records in all.
fn produce_until(cluster: &Cluster, producers: &[Rc<Producer>], records: usize) {
    producers.iter().for_each(|it| it.wanted.set(records));
    let deadline = cluster.clients.now().after_ms(RECOVERY_MS_MAX);
    for producer in producers {
        while producer.acknowledged.borrow().len() < records {
            assert!(
                cluster.clients.now() < deadline,
                "{} takes no records, and the fullest disk is at {}%",
                producer.place,
                fullest_percent(cluster)
            );
            cluster.pass(50);
        }
    }
}

fn fullest_percent(cluster: &Cluster) -> u64 {
    let running = cluster.brokers().filter_map(|id| cluster.running(id));
    let volumes = running.filter_map(|io| cluster.run(io.volume_bytes(DATA.as_ref())));
    let percents = volumes.map(|it| it.used * 100 / it.total);
    percents.max().expect("a broker should be running")
}
