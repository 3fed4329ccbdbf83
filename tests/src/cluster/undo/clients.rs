//! The producers of the name, and a client that its ACLs deny.

use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::transactions::Producer;
use dataplane::io::Io;
use wire::{BatchAttributes, BatchBuilder, ErrorCode};

use super::model::Model;
use super::{NAME, PARTITIONS, member};
use crate::cluster::Cluster;
use crate::cluster::by_id::Place;
use crate::cluster::client::Client;
use crate::cluster::customer::Customer;
use crate::cluster::transactional::calls::{
    Body, Call, CoordinatorType, NO_PRODUCER, Protocol, Reply, is_retriable,
};

const TRANSACTIONAL_ID: &str = "bookkeeper";
const TRANSACTIONAL: BatchAttributes = BatchAttributes(1 << 4);
const TRANSACTION_TIMEOUT_MS: i32 = 5_000;
const ATTEMPTS_MAX: usize = 20;

pub(super) fn start(cluster: &Cluster, model: &Rc<Model>, denied: Customer) {
    let io = &cluster.clients;
    for partition in 0..PARTITIONS {
        io.spawn(produce(model.clone(), cluster.customer(), partition));
    }
    io.spawn(transact(model.clone(), cluster.customer()));
    io.spawn(member::consume(model.clone(), cluster.customer()));
    io.spawn(try_every_topic(model.clone(), denied));
}

fn batch(customer: &Customer, producer: Producer, sequence: i32, value: &[u8]) -> BatchBuilder {
    let now_ms = customer.io.wall_clock_ms();
    let mut batch = BatchBuilder::new(now_ms);
    batch.producer(producer.id, producer.epoch, sequence);
    batch.record(now_ms, None, Some(value), &[]);
    batch
}

/// An idempotent producer that never starts again, so any error of its sequence would be fatal.
async fn produce(model: Rc<Model>, mut customer: Customer, partition: i32) {
    let producer = Producer {
        id: customer.producer_id().await,
        epoch: 0,
    };
    for sequence in 0.. {
        let floor = model.floor(partition);
        let first_holder = model.holder();
        let offset = loop {
            customer.pause(20 + customer.draw(200)).await;
            if !model.is_writing.get() {
                return;
            }
            let Some((_, leader)) = model.leader(partition) else {
                continue;
            };
            let value = model.value(&format!("{partition}-{sequence}"));
            let batch = batch(&customer, producer, sequence, &value).build();
            let send =
                async |it: &mut Client| it.try_produce_batch(NAME, partition, &batch, 2_000).await;
            let response = customer.ask(leader.broker, send).await;
            tracing::debug!(partition, sequence, ?response, "produced");
            match response {
                Some((ErrorCode::None, offset)) => break offset,
                Some((error, _)) => assert!(is_retriable(error), "the producer got {error}"),
                None => {}
            }
        };
        if model.holder() == first_holder {
            assert!(
                offset > floor,
                "offset {offset} of partition {partition} is used again"
            );
        }
        model.note_acknowledged(partition, offset);
    }
}

/// Starts again after any error, as applications do.
async fn transact(model: Rc<Model>, mut customer: Customer) {
    let mut producer = NO_PRODUCER;
    for number in 0.. {
        customer.pause(50 + customer.draw(300)).await;
        if !model.is_writing.get() {
            break;
        }
        let next = run_transaction(&model, &mut customer, producer, number).await;
        producer = next.unwrap_or(NO_PRODUCER);
    }
}

/// Returns the producer of the next transaction.
async fn run_transaction(
    model: &Model,
    customer: &mut Customer,
    mut producer: Producer,
    number: u64,
) -> Option<Producer> {
    if producer == NO_PRODUCER {
        let timeout_ms = TRANSACTION_TIMEOUT_MS;
        let reply = call(customer, None, producer, Body::Init { timeout_ms }).await?;
        producer = reply.producer;
    }
    let mut values = Vec::new();
    for partition in 0..PARTITIONS {
        let (place, leader) = model.leader(partition)?;
        let value = model.value(&format!("transaction-{number}-{partition}"));
        let mut batch = batch(customer, producer, 0, &value);
        let body = Body::Produce(vec![(
            place,
            batch.attributes(TRANSACTIONAL).build().into(),
        )]);
        values.push(value);
        call(customer, Some(leader.broker), producer, body).await?;
        customer.pause(customer.draw(300)).await;
    }
    let commit = customer.draw(3) > 0;
    if !commit {
        model.note_aborted(values);
    }
    Some(
        call(customer, None, producer, Body::End { commit })
            .await?
            .producer,
    )
}

/// Without a broker, it asks the coordinator. `None` unless it has succeeded.
async fn call(
    customer: &mut Customer,
    broker: Option<BrokerId>,
    producer: Producer,
    body: Body,
) -> Option<Reply> {
    let calls = [Call {
        id: TRANSACTIONAL_ID.into(),
        protocol: Protocol::V2,
        producer,
        body,
    }];
    for _ in 0..ATTEMPTS_MAX {
        let broker = match broker {
            Some(broker) => broker,
            None => {
                (customer.find_coordinator(CoordinatorType::Transaction, TRANSACTIONAL_ID)).await?
            }
        };
        let replies = customer
            .ask(broker, async |it| it.pipeline(&calls).await)
            .await?;
        match replies[0].error {
            ErrorCode::None => return Some(replies[0]),
            ErrorCode::ConcurrentTransactions => customer.pause(50).await,
            _ => return None,
        }
    }
    None
}

/// It knows the ids and the leaders of all topics. Every record belongs to the name that it is denied.
async fn try_every_topic(model: Rc<Model>, mut customer: Customer) {
    loop {
        customer.pause(100 + customer.draw(200)).await;
        let topics = model.control.borrow().image().topics.clone();
        for topic in topics.values() {
            let place = Place {
                id: topic.id,
                topic: topic.name.as_str().into(),
                partition: customer.draw(PARTITIONS as u64) as i32,
            };
            let leader = topic.partitions[place.partition as usize].leader;
            let broker = leader.unwrap_or(customer.any_broker());
            let fetch = async |it: &mut Client| it.fetch_from(&place, -1, 0).await;
            let fetched = customer.ask(broker, fetch).await;
            let error = fetched.map(|it| it.error);
            assert_ne!(
                error,
                Some(ErrorCode::None),
                "a denied client reads {place}"
            );
        }
    }
}
