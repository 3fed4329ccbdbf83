//! Memory stays pinned and charged until a zero-copy notification: in a simulated broker whose notifications come late, and on a real
//! ring. The simulator checks the content of each pinned buffer at its notification.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::cell::RefCell;
use std::net::TcpListener;
use std::rc::Rc;

use dataplane::io::ring::RingIo;
use dataplane::io::{Gather, GatherPart, Io, MemoryBudget};
use dataplane::limits::TAIL_BUFFER_BYTES;
use millrace_tests::cluster::broker::{
    self, BROKER, BrokerOptions, OLD_BUFFERS, PORT, RunningShards, TAIL_BUFFERS,
};
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::sim::{SimIo, SimOptions, Simulation};
use ring::{Ring, RingConfig, ZeroCopyConfig};

const TOPIC: &str = "events";
const RECORD_BYTES: usize = 200_000;
const BUFFERS: usize = TAIL_BUFFERS + OLD_BUFFERS;

struct World {
    simulation: Simulation,
    shards: RunningShards,
    clients: SimIo,
}

impl World {
    /// A broker of one shard with an empty topic.
    fn new(seed: u64) -> World {
        let simulation = Simulation::new(SimOptions {
            buffers: BUFFERS,
            ..SimOptions::seeded(seed)
        });
        let options = BrokerOptions {
            id: BROKER,
            port: PORT,
            shards: 1,
            spares: 0,
            tail_buffers: TAIL_BUFFERS,
            journal: None,
            is_busy: true,
        };
        let control = Rc::new(RefCell::new(ControlPlane::new()));
        let shards = broker::start(&simulation.boot("broker"), options, &control).shards;
        let world = World {
            clients: simulation.boot("clients"),
            simulation,
            shards,
        };
        world.run(async |client| client.create_topic(TOPIC, 1).await);
        world
    }

    /// Runs `work` on a connection that is closed afterwards.
    fn run(&self, work: impl AsyncFnOnce(&mut Client)) {
        let mut client = Client::new(self.clients.clone());
        self.clients.run(work(&mut client)).unwrap();
        drop(client);
        // The broker sees the end of its last send, and of the connection.
        let later = self.clients.now().after_ms(100);
        self.clients.run(self.clients.sleep_until(later)).unwrap();
    }

    fn charged_bytes(&self) -> usize {
        let shard = &self.shards.borrow()[0].shard;
        shard.partitions.answer_memory.pinned_bytes()
    }
}

fn value(offset: usize) -> Vec<u8> {
    vec![offset as u8; RECORD_BYTES]
}

async fn produce_and_fetch(client: &mut Client, offset: usize) {
    assert_eq!(
        client.produce(TOPIC, 0, &value(offset)).await,
        offset as i64
    );
    let (records, _) = client.try_fetch(TOPIC, 0, offset as i64).await.unwrap();
    assert!(records[0].value == value(offset));
}

#[test]
fn a_response_stays_pinned_and_charged_until_its_notification_while_the_tail_is_recycled() {
    const FETCHES: usize = 3;
    let world = World::new(1);
    world.simulation.withhold_notifications(true);
    world.run(async |client| {
        for offset in 0..FETCHES {
            produce_and_fetch(client, offset).await;
        }
    });
    // Enough to reuse every buffer that is not pinned.
    world.run(async |client| {
        for offset in FETCHES..FETCHES + BUFFERS * TAIL_BUFFER_BYTES / RECORD_BYTES {
            client.produce(TOPIC, 0, &value(offset)).await;
        }
    });
    assert_eq!(world.simulation.pinned_sends(), FETCHES);
    assert!(world.charged_bytes() >= FETCHES * TAIL_BUFFER_BYTES);
    world.simulation.withhold_notifications(false);
    assert_eq!(world.simulation.pinned_sends(), 0);
    assert_eq!(world.charged_bytes(), 0);
}

#[test]
fn late_notifications_pin_at_most_half_of_the_tail_and_block_neither_producers_nor_consumers() {
    let world = World::new(2);
    let bytes_max = TAIL_BUFFERS / 2 * TAIL_BUFFER_BYTES;
    world.simulation.withhold_notifications(true);
    world.run(async |client| {
        for offset in 0..2 * BUFFERS {
            produce_and_fetch(client, offset).await;
            assert!(world.charged_bytes() <= bytes_max);
        }
    });
    assert!(world.charged_bytes() > bytes_max / 2);
    world.simulation.withhold_notifications(false);
    assert_eq!(world.charged_bytes(), 0);
}

#[test]
fn a_real_ring_keeps_the_charges_of_a_peer_that_does_not_read_until_their_budget_is_short() {
    const CHECK_MS: u64 = 10;
    let ring = Ring::new(RingConfig {
        register_memory: false,
        zero_copy: ZeroCopyConfig {
            local_peers: true,
            check_nanos: CHECK_MS * 1_000_000,
            ..ZeroCopyConfig::default()
        },
        ..RingConfig::default()
    })
    .unwrap();
    let (io, budget) = (RingIo::new(ring.clone()), MemoryBudget::new(1));
    // It accepts nothing, so the kernel acknowledges only a receive window of the message.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut buffer = io.take_buffer().unwrap();
    buffer.extend_from_slice(&value(1));
    let message = Gather {
        parts: vec![GatherPart::Shared(buffer.slice(0..RECORD_BYTES)); 4],
        charges: Vec::from_iter(budget.try_charge(1)),
        ..Gather::default()
    };
    ring.block_on(async {
        let socket = io.connect(listener.local_addr().unwrap()).await.unwrap();
        let (result, mut message) = io.send(&socket, message).await;
        result.unwrap();
        io.release_after_sends(&socket, &mut message.charges);
        drop(message);
        for _ in 0..4 {
            io.sleep_until(io.now().after_ms(CHECK_MS)).await;
        }
        assert_eq!((budget.charged(), buffer.is_alone()), (1, false));
        let deadline = io.now().after_ms(60_000);
        while budget.charged() > 0 {
            assert!(io.now() < deadline, "the connection was not reset");
            budget.note_shortage();
            io.sleep_until(io.now().after_ms(1)).await;
        }
    });
    assert!(buffer.is_alone());
    assert_eq!(ring.counters().sends.resets, 1);
}
