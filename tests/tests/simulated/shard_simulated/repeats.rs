//! What a producer is told of a batch that it sends again.

use millrace_tests::cluster::client::TIMEOUT_MS;
use millrace_tests::sim::CrashKind;
use wire::{BatchBuilder, ErrorCode};

use super::client::Client;
use super::{TOPIC, World};

const BATCHES: i32 = 12;
/// Of so many the offsets are remembered.
const REMEMBERED: i32 = 5;

fn batch(sequence: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(1);
    builder.record(1, None, Some(b"value"), &[]);
    builder.producer(5, 0, sequence).build()
}

/// Older sarama gives used sequences to new records, and takes any other answer for a success.
#[test]
fn only_the_last_five_batches_count_as_duplicates() {
    let world = World::new(5, 1);
    let clients = world.simulation.boot("clients");
    let mut broker = world.boot();
    world.run(&clients, async {
        let mut client = Client::new(clients.clone());
        client.produce(TOPIC, 0, b"first").await;
        for sequence in 0..BATCHES {
            let new = batch(sequence);
            let answer = client.try_produce_batch(TOPIC, 0, &new, TIMEOUT_MS);
            let offset = i64::from(sequence) + 1;
            assert_eq!(answer.await, Some((ErrorCode::None, offset)));
        }
    });
    for restarted in [false, true] {
        if restarted {
            broker.crash(CrashKind::ProcessKilled);
            broker = world.boot();
        }
        world.run(&clients, async {
            let mut client = Client::new(clients.clone());
            client.fetch_kept(TOPIC, 0).await;
            for sequence in 0..BATCHES {
                let expected = match sequence < BATCHES - REMEMBERED {
                    true => (ErrorCode::OutOfOrderSequenceNumber, -1),
                    false => (ErrorCode::None, i64::from(sequence) + 1),
                };
                let mut answer = None;
                while answer.is_none_or(|(code, _)| code == ErrorCode::NotLeaderOrFollower) {
                    let repeated = batch(sequence);
                    let again = client.try_produce_batch(TOPIC, 0, &repeated, TIMEOUT_MS);
                    answer = again.await;
                }
                assert_eq!(answer, Some(expected), "{sequence}, restarted: {restarted}");
            }
            let stored = client.fetch_all(TOPIC, 0).await.len();
            assert_eq!(stored, 1 + BATCHES as usize);
        });
    }
}

/// Other brokers may name the leader of a new topic before that one knows of it. Taken then, the second batch of a producer would make
/// its first one come out of order.
#[test]
fn what_follows_a_batch_that_came_too_early_waits_for_it() {
    let world = World::new(6, 2);
    let clients = world.simulation.boot("clients");
    let _broker = world.boot();
    // What was refused before the broker was registered is forgotten by then.
    world.pass(&clients, 12_000);
    world.run(&clients, async {
        let mut client = Client::new(clients.clone());
        client.produce(TOPIC, 0, b"first").await;
        let mut send = async |partition, sequence| {
            let batch = batch(sequence);
            let answer = client.try_produce_batch("new", partition, &batch, TIMEOUT_MS);
            answer.await.unwrap()
        };
        for partition in 0..4 {
            let refused = (ErrorCode::UnknownTopicOrPartition, -1);
            assert_eq!(send(partition, 0).await, refused);
        }
        Client::new(clients.clone()).create_topic("new", 4).await;
        for partition in 0..4 {
            let refused = (ErrorCode::NotLeaderOrFollower, -1);
            assert_eq!(send(partition, 1).await, refused);
            assert_eq!(send(partition, 0).await, (ErrorCode::None, 0));
            assert_eq!(send(partition, 1).await, (ErrorCode::None, 1));
        }
    });
}
