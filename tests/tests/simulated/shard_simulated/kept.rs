//! Where memory survives the process, a record is answered before the disk has it: who asks finds it all the same, and so does everybody after
//! a kill.

use dataplane::io::Io;
use millrace_tests::sim::{CrashKind, SimOptions};
use wire::ErrorCode;
use wire::messages::list_offsets::ListOffsetsPartition;

use super::client::Client;
use super::{PARTITIONS, PORT, TOPIC, World, control};

/// A write takes some hundredths of a second then and the slowest less than a whole one, or longer than anybody waits.
const SLOW: u64 = 75;
const STUCK: u64 = 300_000;
/// A topic's first record waits for its flush, and the later ones do not once its marker is stored.
const MARKER_MS: u64 = 200;

#[test]
fn who_was_answered_from_memory_finds_the_record_before_a_kill_and_after() {
    for seed in 0..8 {
        let world = World::with_options(
            control::with_topic(TOPIC, PARTITIONS),
            SimOptions {
                keeps_memory: true,
                ..SimOptions::seeded(seed)
            },
            1 + seed as usize % 2,
        );
        let clients = world.simulation.boot("clients");
        let broker = world.boot();
        let latest = || ListOffsetsPartition {
            timestamp: -1,
            ..Default::default()
        };
        world.run(&clients, async {
            let mut client = Client::new(clients.clone());
            client.acks = 1;
            client.produce(TOPIC, 0, b"flushed").await;
            clients.sleep_until(clients.now().after_ms(MARKER_MS)).await;
            for (slowness, offset) in [(SLOW, 1), (STUCK, 2)] {
                world.simulation.slow_disk("broker", slowness);
                let begun = clients.now();
                let answer = client.try_produce(TOPIC, 0, b"kept").await;
                assert_eq!(answer, Some((ErrorCode::None, offset)), "seed {seed}");
                let took_ms = clients.now().nanos_since(begun) / 1_000_000;
                assert!(took_ms < 50, "it waited for the disk, seed {seed}");
                let end = client.try_list_offset(TOPIC, latest()).await;
                let shown = if slowness == SLOW { offset + 1 } else { offset };
                assert_eq!(end, Some(shown), "seed {seed}");
            }
        });
        broker.crash(CrashKind::ProcessKilled);
        world.simulation.slow_disk("broker", 1);
        let _broker = world.boot();
        let found = world.run(&clients, async {
            let mut client = Client::new(clients.clone());
            client.fetch_all(TOPIC, 0).await
        });
        let values: Vec<&[u8]> = found.iter().map(|record| &record.value[..]).collect();
        assert_eq!(values, [&b"flushed"[..], b"kept", b"kept"], "seed {seed}");
    }
}

/// One task published metrics and wrote checkpoints, so they stood still just when the disk did.
#[test]
fn what_waits_for_a_stuck_disk_is_shown_all_the_while() {
    static VALUE: [u8; 100_000] = [7; _];
    let options = SimOptions {
        keeps_memory: true,
        ..SimOptions::seeded(1)
    };
    let world = World::with_options(control::with_topic(TOPIC, PARTITIONS), options, 1);
    let clients = world.simulation.boot("clients");
    let (_broker, process) = world.boot_process("broker", PORT);
    world.run(&clients, async {
        let mut client = Client::new(clients.clone());
        client.acks = 1;
        client.produce(TOPIC, 0, &VALUE).await;
        clients.sleep_until(clients.now().after_ms(MARKER_MS)).await;
        world.simulation.slow_disk("broker", 100 * STUCK);
        // A checkpoint is due within a minute.
        for records in 1..=4 {
            client.produce(TOPIC, 0, &VALUE).await;
            clients.sleep_until(clients.now().after_ms(25_000)).await;
            let shards = process.shards.borrow();
            let shown = shards[0]
                .shard
                .metrics
                .families
                .kept_bytes
                .with_label_values(&["0"])
                .get();
            assert_eq!(shown as usize / VALUE.len(), records);
        }
    });
}
