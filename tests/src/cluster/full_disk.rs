//! Fills one disk of a healthy cluster while producers keep more partitions busy than a shard has buffers.
//!
//! The broker must hand over all its partitions, each partition must take records again while the disk is still full, and the broker must
//! rejoin once it has space. No acknowledged record may be lost.

use control_api::ids::BrokerId;
use dataplane::io::Io;

use super::coverage::Effect;
use super::probes::{self, Producer, RECOVERY_MS_MAX, verify};
use super::{Cluster, host};

const PARTITIONS: i32 = 18;
const DISK_BYTES: u64 = 1 << 30;
/// A broker creates its reserve within this time.
const RESERVE_MS: u64 = 1_100;
const FAILOVER_MS_MAX: u64 = 15_000;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Another program leaves so many bytes, and producers use them up.
    Filled {
        bytes_left: u64,
    },
    /// Every allocation fails, and the broker has no reserve.
    NoReserve,
    Hung,
}

impl Fault {
    pub(super) fn draw(cluster: &Cluster) -> Fault {
        match cluster.draw(3) {
            0 => Fault::NoReserve,
            1 => Fault::Filled { bytes_left: 0 },
            _ => Fault::Filled {
                bytes_left: cluster.draw(3 << 20),
            },
        }
    }
}

/// Gives a disk a size, and its broker the time to create a reserve.
pub(super) fn limit_disk(cluster: &Cluster, broker: BrokerId) {
    cluster.simulation.set_disk_bytes(&host(broker), DISK_BYTES);
    cluster.pass(RESERVE_MS);
}

/// Needs brokers 1 to 3 in service, and no other fault.
pub fn check(cluster: &Cluster, fault: Fault) {
    tracing::debug!(?fault, "drawn");
    let (broker, simulation) = (BrokerId(1), &cluster.simulation);
    let places = probes::create_topic(cluster, PARTITIONS).into_iter();
    // Some batches are small enough for the journal.
    let producers = Vec::from_iter(places.map(|it| probes::start(cluster, it, 10_000..60_000)));
    let wait = |what: &str, ms, is_done: &dyn Fn(&Producer) -> bool| {
        let deadline = cluster.clients.now().after_ms(ms);
        while let Some(late) = producers.iter().find(|it| !is_done(it)) {
            let (place, record) = (&late.place, cluster.partition(&late.place));
            assert!(
                cluster.clients.now() < deadline,
                "{fault:?}: {place} {what}: {record:?}"
            );
            cluster.pass(100);
        }
    };
    let produce_more = |records| {
        for producer in &producers {
            producer
                .wanted
                .set(producer.acknowledged.borrow().len() + records);
        }
    };
    let is_served = |it: &Producer| it.acknowledged.borrow().len() >= it.wanted.get();
    let in_sync = |it: &Producer| cluster.partition(&it.place).unwrap().in_sync;

    limit_disk(cluster, broker);
    produce_more(1);
    wait("does not start", RECOVERY_MS_MAX, &|it| {
        is_served(it) && in_sync(it).len() == 3
    });
    match fault {
        Fault::Filled { bytes_left } => simulation.fill_disk(&host(broker), Some(bytes_left)),
        Fault::NoReserve => simulation.set_disk_bytes(&host(broker), 0),
        Fault::Hung => simulation.hang_disk(&host(broker), true),
    }
    wait("keeps the bad replica", FAILOVER_MS_MAX, &|it| {
        // The load lasts for as long as the partition depends on the disk.
        for producer in producers.iter().filter(|it| in_sync(it).contains(&broker)) {
            producer
                .wanted
                .set(producer.acknowledged.borrow().len() + 2);
        }
        let leader = cluster.partition(&it.place).unwrap().leader;
        leader.is_some_and(|id| id != broker) && !in_sync(it).contains(&broker)
    });
    produce_more(1);
    wait("takes no records", FAILOVER_MS_MAX, &is_served);
    cluster.coverage.count(Effect::LeaderLeftFullDisk);

    simulation.hang_disk(&host(broker), false);
    simulation.set_disk_bytes(&host(broker), DISK_BYTES);
    simulation.fill_disk(&host(broker), None);
    wait("stays out of sync", RECOVERY_MS_MAX, &|it| {
        in_sync(it).len() == 3
    });
    produce_more(1);
    wait("does not resume", RECOVERY_MS_MAX, &is_served);
    for producer in &producers {
        cluster.run(verify(producer, cluster.customer()));
    }
}
