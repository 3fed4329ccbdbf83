//! A broker's copy of the metadata is the controllers', whatever happened to either.

use std::cell::Cell;

use dataplane::io::Io;
use millrace_tests::sim::{CrashKind, SimIo};
use millrace_tests::sweep::for_each_seed;
use wire::messages::AnyRequest;
use wire::messages::metadata::{MetadataRequest, MetadataResponse};
use wire::{ApiKey, ErrorCode};

use super::broker::Process;
use super::client::{Client, answer_reader};
use super::{PORT, World, control};

const METADATA_VERSION: i16 = 9;

fn create(world: &World, clients: &SimIo, prefix: &str, count: usize) {
    let mut client = Client::new(clients.clone());
    world.run(clients, async {
        for number in 0..count {
            client.create_topic(&format!("{prefix}-{number}"), 2).await;
        }
    });
}

fn is_up_to_date(world: &World, process: &Process) -> bool {
    let (control, shards) = (world.control.borrow(), process.shards.borrow());
    let mut images = shards.iter().map(|running| running.shard.image());
    images.all(|image| {
        image.topics == control.image().topics && image.digest() == control.image().digest()
    })
}

#[test]
fn a_change_that_was_lost_on_the_way_is_noticed_and_made_good() {
    let differed = Cell::new(false);
    for_each_seed(12, |seed| {
        let world = World::new(seed, 2);
        let clients = world.simulation.boot("clients");
        let (_broker, process) = world.boot_process("broker", PORT);
        create(&world, &clients, "whole", 2);
        world.control.borrow_mut().garbles_one_in = 4;
        // Not through the broker, which would wait for what may be lost.
        for number in 0..8 {
            let name = format!("{number}-garbled");
            control::add_topic(&mut world.control.borrow_mut(), &name);
            world.pass(&clients, 120);
        }
        world.control.borrow_mut().garbles_one_in = 0;
        differed.set(differed.get() || !is_up_to_date(&world, &process));
        world.pass(&clients, 15_000);
        assert!(is_up_to_date(&world, &process));
        create(&world, &clients, "after", 1);
    });
    assert!(differed.get(), "something was lost that mattered");
}

/// All shards set partitions of one topic aside at once, and take them back.
#[test]
fn a_topic_that_was_lost_and_found_again_has_its_records() {
    const PARTITIONS: i32 = 6;
    for_each_seed(24, |seed| {
        let world = World::new(seed, 3);
        let clients = world.simulation.boot("clients");
        let _broker = world.boot();
        create(&world, &clients, "kept", 1);
        let without = world.control.borrow().save();
        let mut client = Client::new(clients.clone());
        world.run(&clients, async {
            client.create_topic("found", PARTITIONS).await;
            for partition in 0..PARTITIONS {
                client.produce("found", partition, b"value").await;
            }
        });
        for _ in 0..3 {
            let with = world.control.borrow().save();
            world.control.borrow_mut().restore(without.clone());
            world.pass(&clients, 200 + clients.random_u64() % 1_000);
            world.control.borrow_mut().restore(with);
            world.run(&clients, async {
                for partition in 0..PARTITIONS {
                    assert_eq!(client.fetch_all("found", partition).await.len(), 1);
                }
            });
        }
    });
}

/// Told of none, librdkafka asks again only after minutes.
#[test]
fn the_only_broker_is_named_from_its_first_answer_on() {
    for_each_seed(12, |seed| {
        let world = World::new(seed, 2);
        let clients = world.simulation.boot("clients");
        let _broker = world.boot();
        let named = world.run(&clients, async {
            let mut client = Client::new(clients.clone());
            loop {
                let request = AnyRequest::Metadata(MetadataRequest::default());
                if let Some(answer) = client.exchange(request, METADATA_VERSION).await {
                    let mut reader = answer_reader(&answer, ApiKey::Metadata, METADATA_VERSION);
                    let answer = MetadataResponse::decode(&mut reader, METADATA_VERSION).unwrap();
                    break answer.brokers.len();
                }
            }
        });
        assert_eq!(named, 1);
    });
}

/// Refused then, whoever creates topics would notice that a single broker is started again.
#[test]
fn the_only_broker_creates_topics_from_its_first_answer_on() {
    for_each_seed(12, |seed| {
        let world = World::new(seed, 2);
        let clients = world.simulation.boot("clients");
        for name in ["first", "after-a-start"] {
            let broker = world.boot();
            let answer = world.run(&clients, async {
                let mut client = Client::new(clients.clone());
                loop {
                    if let Some(answer) = client.try_create_topic(name, 2).await {
                        break answer;
                    }
                }
            });
            assert_eq!(answer, ErrorCode::None, "{name}");
            // So that the next life begins with an image in which the broker is in service.
            world.pass(&clients, 1_000);
            broker.crash(CrashKind::ProcessKilled);
        }
    });
}
