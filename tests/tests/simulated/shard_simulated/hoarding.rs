//! Clients that hold a shard's memory for as long as they like must not keep other clients waiting.

use dataplane::io::{Gather, Io};
use dataplane::limits::{PLAIN_REQUEST_BYTES_MAX, RECEIVE_BUFFERS};
use dataplane::task::select;
use millrace_tests::sim::{SimIo, SimSocket};

use super::broker::{PORT, address};
use super::client::Client;
use super::{TOPIC, World};

/// A request frame with correlation id 1 and no client id.
fn request(api: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let length = (10 + body.len() as u32).to_be_bytes();
    [
        &length[..],
        &api.to_be_bytes(),
        &version.to_be_bytes(),
        &[0, 0, 0, 1, 255, 255],
        body,
    ]
    .concat()
}

/// Sends the bytes in the background on a new connection.
async fn send(io: &SimIo, bytes: Vec<u8>) -> SimSocket {
    let socket = io.connect(address(PORT)).await.unwrap();
    let (sender, sending) = (io.clone(), socket.clone());
    io.spawn(async move { drop(sender.send(&sending, Gather::of(bytes)).await) });
    socket
}

#[test]
fn clients_that_read_no_responses_hold_no_receive_buffers() {
    let world = World::new(1, 1);
    let (_broker, io) = (world.boot(), world.simulation.boot("clients"));
    world.run(&io, async {
        let mut producer = Client::new(io.clone());
        producer.produce(TOPIC, 0, b"first").await;
        let mut deaf = Vec::new();
        for _ in 0..RECEIVE_BUFFERS + 4 {
            deaf.push(send(&io, request(18, 0, &[]).repeat(1_200)).await);
        }
        io.sleep_until(io.now().after_ms(3_000)).await;
        let producing = producer.produce(TOPIC, 0, b"second");
        assert!(
            select::until(&io, io.now().after_ms(2_000), producing)
                .await
                .is_some()
        );
    });
}

#[test]
fn long_polls_hold_at_most_half_of_the_request_memory() {
    // Fetch version 4 that waits a minute for a gigabyte, padded to the largest size.
    let numbers =
        |numbers: &[i32]| -> Vec<u8> { numbers.iter().flat_map(|it| it.to_be_bytes()).collect() };
    let topic = [&[0, TOPIC.len() as u8], TOPIC.as_bytes()].concat();
    let mut body = [
        numbers(&[-1, 60_000, 1 << 30, 1 << 30]),
        vec![0],
        numbers(&[1]),
        topic,
        numbers(&[1, 0, 0, 1, 1 << 20]),
    ]
    .concat();
    body.resize(PLAIN_REQUEST_BYTES_MAX - 10, 0);
    let world = World::new(1, 1);
    let (_broker, io) = (world.boot(), world.simulation.boot("clients"));
    world.run(&io, async {
        Client::new(io.clone()).produce(TOPIC, 0, b"first").await;
        let mut polling = Vec::new();
        for _ in 0..4 {
            polling.push(send(&io, request(1, 4, &body)).await);
        }
        io.sleep_until(io.now().after_ms(2_000)).await;
        let other = send(&io, request(18, 0, &[0; 10_000])).await;
        let response = select::until(&io, io.now().after_ms(2_000), io.receive(&other)).await;
        assert!(!response.unwrap().unwrap().is_empty());
    });
}
