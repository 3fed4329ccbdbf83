//! The replicas of a topic use all shards of each broker, and leaders find their followers' shards.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;
use dataplane::io::Io;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::sim::{CrashKind, SimIo};
use wire::ErrorCode;

use super::broker::{self, BrokerOptions, Process};
use super::client::Client;
use super::moves::port;
use super::{World, options};

const TOPIC: &str = "spread";

fn start(world: &World, id: i32, shards: usize) -> (SimIo, Process) {
    let io = world.simulation.boot(&format!("broker-{id}"));
    let options = BrokerOptions {
        id: BrokerId(id),
        port: port(id),
        ..options(shards)
    };
    let process = broker::start(&io, options, &world.control);
    (io, process)
}

/// Produces one record to each partition, and waits until each of its replicas has `records`.
async fn replicate(world: &World, io: &SimIo, brokers: &[(SimIo, Process)], records: i64) {
    let image = world.control.borrow().image().clone();
    let topic = image.topics.values().next().unwrap();
    for (number, record) in (0..).zip(&topic.partitions) {
        let mut client = Client::of(io.clone(), port(record.leader.unwrap().0));
        client.produce(TOPIC, number, b"value").await;
    }
    io.sleep_until(io.now().after_ms(1_000)).await;
    let mut replicas = 0;
    for (_, process) in brokers {
        for running in process.shards.borrow().iter() {
            let open = running.shard.open_partitions();
            assert!(open.iter().all(|it| it.log_end().0 == records));
            replicas += open.len();
        }
    }
    let assigned = topic.partitions.iter().map(|it| it.replicas.len());
    assert_eq!(replicas, assigned.sum::<usize>());
}

#[test]
fn leaders_and_followers_use_every_shard_and_replicate_across_a_restart() {
    for (count, shards, factor) in [(3, 3, 3), (4, 2, 2)] {
        let world = World::with(ControlPlane::new(), 1, shards);
        let io = world.simulation.boot("clients");
        let mut brokers: Vec<_> = (1..=count).map(|id| start(&world, id, shards)).collect();
        world.pass(&io, 2_000);
        world.run(&io, async {
            let (mut admin, partitions) = (Client::new(io.clone()), count * shards as i32);
            let created = admin.try_create_topic_with(TOPIC, partitions, factor, &[]);
            assert_eq!(created.await, Some(ErrorCode::None));
            replicate(&world, &io, &brokers, 1).await;
        });
        let mut shard_of_partition = BTreeMap::new();
        for (_, process) in &brokers {
            for running in process.shards.borrow().iter() {
                let open = running.shard.open_partitions();
                assert_eq!(open.iter().filter(|it| it.leads()).count(), 1);
                // Followers take their leader's shard, which is even only if every broker has all.
                if i32::from(factor) == count {
                    assert_eq!(open.len(), factor as usize);
                }
                for partition in open {
                    let shard = shard_of_partition.entry(partition.identity().partition);
                    assert_eq!(*shard.or_insert(running.shard.id), running.shard.id);
                }
            }
        }
        brokers[0].0.crash(CrashKind::ProcessKilled);
        brokers[0] = start(&world, 1, shards + 1);
        world.pass(&io, 15_000);
        world.run(&io, replicate(&world, &io, &brokers, 2));
    }
}
