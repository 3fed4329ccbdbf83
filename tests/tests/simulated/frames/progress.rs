//! Progress as a property: whatever the sizes and the interleaving, every frame of a client that keeps sending is delivered.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use dataplane::connection::frame::{FrameError, FrameMemory};
use dataplane::io::{Gather, Io};
use dataplane::limits::{FRAME_BYTES_HELD_MAX, LARGE_FRAME_BUFFER_BYTES};
use millrace_tests::sim::SimIo;
use millrace_tests::sweep::for_each_seed;

use super::World;

const RESERVE_BYTES: usize = LARGE_FRAME_BUFFER_BYTES * 3 / 2;
const HONEST_CLIENTS: usize = 10;
const FRAMES_EACH: usize = 2;

fn below(io: &SimIo, bound: usize) -> usize {
    io.random_u64() as usize % bound
}

async fn pause(io: &SimIo, ms: usize) {
    io.sleep_until(io.now().after_ms(ms as u64)).await;
}

fn encoded(bytes: usize) -> Vec<u8> {
    let mut frame = vec![0; 4 + bytes];
    frame[..4].copy_from_slice(&(bytes as u32).to_be_bytes());
    frame
}

/// Starts a client that sends frames of random sizes in random pieces, and a reader that keeps each frame for a while.
async fn start_honest(world: &World, delivered: &Rc<Cell<usize>>) {
    let (client, mut reader) = world.connect().await;
    let bounds = [
        FRAME_BYTES_HELD_MAX,
        LARGE_FRAME_BUFFER_BYTES,
        RESERVE_BYTES,
        RESERVE_BYTES,
    ];
    let sizes =
        [(); FRAMES_EACH].map(|()| 1 + below(&world.io, bounds[below(&world.io, bounds.len())]));
    let io = world.io.clone();
    world.io.spawn(async move {
        for frame in sizes.map(encoded) {
            for piece in frame.chunks(100_000 + below(&io, 500_000)) {
                io.send(&client, Gather::of(piece.to_vec()))
                    .await
                    .0
                    .unwrap();
                pause(&io, below(&io, 10)).await;
            }
        }
    });
    let (io, memory, delivered) = (world.io.clone(), world.memory.clone(), delivered.clone());
    world.io.spawn(async move {
        for bytes in sizes {
            let mut frame = reader.next().await.unwrap().unwrap();
            assert_eq!(frame.bytes(), bytes);
            frame.settle(&memory);
            reader.release_buffers();
            pause(&io, below(&io, 50)).await;
            delivered.set(delivered.get() + 1);
        }
    });
}

/// Starts a client that sends a part of a large frame and then stops, or goes on a few bytes at a time.
async fn start_slow(world: &World) {
    let (client, mut reader) = world.connect().await;
    let io = world.io.clone();
    world.io.spawn(async move {
        let mut start = encoded(RESERVE_BYTES - below(&io, LARGE_FRAME_BUFFER_BYTES));
        start.truncate(4 + below(&io, start.len() - 100_000));
        let mut sent = io.send(&client, Gather::of(start)).await.0;
        if below(&io, 2) == 0 {
            pending::<()>().await;
        }
        while sent.is_ok() {
            pause(&io, 200).await;
            sent = io.send(&client, Gather::of(vec![0; 10])).await.0;
        }
    });
    world.io.spawn(async move {
        assert!(matches!(reader.next().await, Err(FrameError::Stalled)));
    });
}

/// The simulated time that is allowed grows with the number of slow clients: each may hold the reserve until it is found out.
fn run(seed: u64, slow_clients: usize) {
    let mut world = World::seeded(seed);
    let budget_bytes = below(&world.io, 2 * RESERVE_BYTES);
    world.memory = Rc::new(FrameMemory::new(budget_bytes, RESERVE_BYTES));
    let delivered = Rc::default();
    let run = world.simulation.run(async {
        let deadline = world.io.now().after_ms(5_000 + 3_000 * slow_clients as u64);
        for _ in 0..slow_clients {
            start_slow(&world).await;
        }
        for _ in 0..HONEST_CLIENTS {
            start_honest(&world, &delivered).await;
        }
        while delivered.get() < HONEST_CLIENTS * FRAMES_EACH {
            assert!(
                world.io.now() < deadline,
                "{} frames were delivered",
                delivered.get()
            );
            assert!(world.memory.large_bytes() <= budget_bytes + RESERVE_BYTES);
            pause(&world.io, 10).await;
        }
    });
    run.unwrap();
    if slow_clients == 0 {
        world.assert_nothing_is_held();
    }
}

#[test]
fn frames_of_any_size_are_all_delivered() {
    for_each_seed(12, |seed| run(seed, 0));
}

#[test]
fn slow_clients_delay_the_others_only_briefly() {
    for_each_seed(12, |seed| run(seed, 4));
}

/// A replication stream is dropped in the middle of a frame when it goes silent.
#[test]
fn a_cancelled_read_holds_nothing() {
    let world = World::new();
    let run = world.simulation.run(async {
        let (client, mut reader) = world.connect().await;
        world.send(&client, &encoded(100_000)[..20_000], &[20_000]);
        let deadline = world.io.now().after_ms(100);
        assert!(
            dataplane::task::select::until(&world.io, deadline, reader.next())
                .await
                .is_none()
        );
    });
    run.unwrap();
    world.assert_nothing_is_held();
}
