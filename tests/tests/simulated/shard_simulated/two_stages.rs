//! Requests whose answers wait for something: what a client sent behind them is begun meanwhile, and the answers keep their order.

use dataplane::io::Io;
use wire::messages::AnyRequest;
use wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::{ApiKey, ErrorCode};

use super::client::{Client, answer_reader};
use super::slow_disk::frame;
use super::{TOPIC, World};

const VERSION: i16 = 4;
const CONTROL_MS: u64 = 5_000;

#[test]
fn batches_behind_a_producer_that_waits_for_its_id_are_stored_meanwhile() {
    let world = World::new(5, 1);
    let io = world.simulation.boot("clients");
    let _broker = world.boot();
    world.run(&io, async {
        let (mut producer, mut consumer) = (Client::new(io.clone()), Client::new(io.clone()));
        producer.produce(TOPIC, 0, b"first").await;
        world.control.borrow_mut().answers_after_ms = CONTROL_MS;
        let begun = io.now();
        let request = AnyRequest::InitProducerId(InitProducerIdRequest {
            transactional_id: None,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        });
        producer.send_only(request, VERSION).await.unwrap();
        let socket = producer.connected().await.unwrap();
        let behind = frame(&io, 0, b"behind", -1);
        producer.send_bytes(&socket, behind).await.unwrap();
        while consumer.fetch_all(TOPIC, 0).await.len() < 2 {
            io.sleep_until(io.now().after_ms(5)).await;
        }
        assert!(io.now() < begun.after_ms(CONTROL_MS), "it waited");
        let answer = producer.answer(0).await.unwrap();
        let mut reader = answer_reader(&answer, ApiKey::InitProducerId, VERSION);
        let response = InitProducerIdResponse::decode(&mut reader, VERSION).unwrap();
        assert_eq!(response.error_code, i16::from(ErrorCode::None));
        assert!(response.producer_id >= 0);
        assert!(io.now() >= begun.after_ms(CONTROL_MS));
    });
}
