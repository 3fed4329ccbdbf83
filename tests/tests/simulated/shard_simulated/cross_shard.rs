//! Producers whose partitions are on another shard than their connection.

use dataplane::io::Io;
use millrace_tests::sweep::for_each_seed;
use wire::ApiKey;
use wire::messages::AnyRequest;
use wire::messages::produce::ProduceResponse;

use super::broker::Process;
use super::client::{Client, PRODUCE_VERSION, answer_reader};
use super::floods::produce_many;
use super::slow_disk::frame;
use super::{PARTITIONS, PORT, TOPIC, World};

const ROUNDS: usize = 30;
const PIPELINED: usize = 10;

/// The open connections of the shard that has partition 0, and of the other shard.
fn connections(process: &Process) -> (i64, i64) {
    let mut counts = (0, 0);
    for running in process.shards.borrow().iter() {
        let shard = &running.shard;
        let open = shard.metrics.connections_open.get();
        let partitions = shard.open_partitions();
        match partitions.iter().any(|it| it.identity().partition == 0) {
            true => counts.0 = open,
            false => counts.1 = open,
        }
    }
    counts
}

/// Two producers, one on each shard, pipeline requests to `partitions` in turn for three seconds. Checks that no connection breaks and
/// that each producer's records are stored in order. Returns where the connections are then.
fn produce(seed: u64, partitions: i32, acks: i16) -> (i64, i64) {
    let world = World::new(seed, 2);
    let io = world.simulation.boot("clients");
    let (_broker, process) = world.boot_process("broker", PORT);
    world.run(&io, async {
        let mut producers = [Client::new(io.clone()), Client::new(io.clone())];
        for producer in &mut producers {
            producer.produce(TOPIC, 3, b"first").await;
        }
        assert_eq!(connections(&process), (1, 1));
        for round in 0..ROUNDS {
            for (id, producer) in (0u8..).zip(&mut producers) {
                // The client expects the correlation id of its last request in every response.
                let request = AnyRequest::ApiVersions(Default::default());
                let last = producer.exchange(request, 0).await.unwrap();
                let numbers = round * PIPELINED..(round + 1) * PIPELINED;
                let burst = numbers.flat_map(|number| {
                    let value = [&[id][..], &number.to_be_bytes()].concat();
                    let mut frame = frame(&io, number as i32 % partitions, &value, acks);
                    frame[8..12].copy_from_slice(&last[..4]);
                    frame
                });
                let socket = producer.connected().await.unwrap();
                producer.send_bytes(&socket, burst.collect()).await.unwrap();
                for _ in (0..PIPELINED).filter(|_| acks != 0) {
                    let answer = producer.answer(0).await.unwrap();
                    let mut reader = answer_reader(&answer, ApiKey::Produce, PRODUCE_VERSION);
                    let response = ProduceResponse::decode(&mut reader, PRODUCE_VERSION).unwrap();
                    let topic = response.responses.iter().next().unwrap();
                    let mut outcomes = topic.partition_responses.iter();
                    assert_eq!(outcomes.next().unwrap().error_code, 0);
                }
            }
            io.sleep_until(io.now().after_ms(100)).await;
        }
        let counts = connections(&process);
        let stored = Client::new(io.clone()).fetch_all(TOPIC, 0).await;
        for id in 0..2 {
            let own = stored.iter().filter(|record| record.value[0] == id);
            let sent = (0..ROUNDS * PIPELINED).step_by(partitions as usize);
            let own = own.map(|record| record.value[1..].to_vec());
            assert!(own.eq(sent.map(|number| number.to_be_bytes().to_vec())));
        }
        counts
    })
}

#[test]
fn a_connection_moves_to_the_shard_of_its_partition_and_keeps_its_order() {
    for_each_seed(4, |seed| assert_eq!(produce(seed, 1, -1), (2, 0)));
}

#[test]
fn a_connection_stays_if_its_traffic_is_even_or_unacknowledged() {
    assert_eq!(produce(1, 2, -1), (1, 1));
    assert_eq!(produce(1, 1, 0), (1, 1));
}

#[test]
fn a_request_sends_one_message_to_the_other_shard() {
    const BATCHES: usize = 40;
    let world = World::new(1, 2);
    let io = world.simulation.boot("clients");
    let (_broker, process) = world.boot_process("broker", PORT);
    let messages = || {
        let shards = process.shards.borrow();
        shards.iter().for_each(|it| it.shard.metrics.flush());
        let families = shards[0].shard.metrics.families.registry.gather();
        let mut families = families.iter();
        let family = families.find(|it| it.name() == "millrace_cross_shard_appends_total");
        family.unwrap().get_metric()[0].get_counter().get_value() as u64
    };
    world.run(&io, async {
        let mut producer = Client::new(io.clone());
        for partition in 0..PARTITIONS {
            producer.produce(TOPIC, partition, b"first").await;
        }
        let before = messages();
        let taken = produce_many(&io, &mut producer, BATCHES).await;
        assert_eq!((taken, messages() - before), (Some(BATCHES), 1));
    });
}
