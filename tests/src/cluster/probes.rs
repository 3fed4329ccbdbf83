//! Producers that show whether a partition takes records, and how fast. Each writes to one partition.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::{BrokerId, TopicId};
use control_api::message::NewTopic;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use wire::{BatchBuilder, ErrorCode};

use super::Cluster;
use super::by_id::Place;
use super::customer::Customer;

pub(super) const RECOVERY_MS_MAX: u64 = 30_000;

pub(super) struct Producer {
    pub(super) place: Place,
    /// It produces until so many records are acknowledged.
    pub(super) wanted: Cell<usize>,
    pub(super) acknowledged: RefCell<Vec<(i64, Vec<u8>)>>,
    pub(super) latencies_ms: RefCell<Vec<u64>>,
    value_bytes: Range<u64>,
}

/// Creates a topic on brokers 1 to 3, with `min.insync.replicas=2`.
pub(super) fn create_topic(cluster: &Cluster, partitions: i32) -> Vec<Place> {
    create_topic_on(cluster, partitions, 3)
}

/// The same on brokers 1 to `brokers`, with three replicas.
pub(super) fn create_topic_on(cluster: &Cluster, partitions: i32, brokers: i32) -> Vec<Place> {
    let id = TopicId([0xfd; 16]);
    let broker = |place: i32| BrokerId(1 + place % brokers);
    let replicas = |first: i32| (first..first + 3).map(broker).collect();
    let topic = NewTopic {
        name: "probes".into(),
        id,
        partitions,
        replication_factor: 3,
        assignment: (0..partitions).map(replicas).collect(),
        configs: [("min.insync.replicas".into(), "2".into())].into(),
    };
    let creation = MetaCommand::CreateTopics(vec![topic]);
    cluster.control.borrow_mut().propose(&creation);
    let mut places = cluster.places();
    places.retain(|place| place.id == id);
    places
}

/// The producer runs until it is dropped.
pub(super) fn start(cluster: &Cluster, place: Place, value_bytes: Range<u64>) -> Rc<Producer> {
    let producer = Rc::new(Producer {
        place,
        wanted: Cell::new(0),
        acknowledged: RefCell::default(),
        latencies_ms: RefCell::default(),
        value_bytes,
    });
    (cluster.clients).spawn(produce(Rc::clone(&producer), cluster.customer()));
    producer
}

async fn produce(producer: Rc<Producer>, mut customer: Customer) {
    let place = &producer.place;
    while Rc::strong_count(&producer) > 1 {
        customer.pause(50 + customer.draw(200)).await;
        if producer.acknowledged.borrow().len() >= producer.wanted.get() {
            continue;
        }
        let Range { start, end } = producer.value_bytes;
        let value = vec![customer.draw(256) as u8; (start + customer.draw(end - start)) as usize];
        let now_ms = customer.io.wall_clock_ms();
        let mut batch = BatchBuilder::new(now_ms);
        batch.record(now_ms, Some(b"probe"), Some(&value), &[]);
        let batch = batch.build();
        let sent = customer.io.now();
        let response = customer.ask_leader(place, async |client, _| {
            client.produce_to(place, &batch).await
        });
        match response.await {
            Some((ErrorCode::None, offset)) => {
                let ms = customer.io.now().nanos_since(sent) / 1_000_000;
                producer.latencies_ms.borrow_mut().push(ms);
                producer.acknowledged.borrow_mut().push((offset, value));
            }
            _ => customer.forget(place),
        }
    }
}

/// Stops the producer, and reads every record that was acknowledged to it.
pub(super) async fn verify(producer: &Producer, mut customer: Customer) {
    let (place, deadline) = (&producer.place, customer.io.now().after_ms(RECOVERY_MS_MAX));
    producer.wanted.set(0);
    let mut found = Vec::new();
    for record in producer.acknowledged.take() {
        let offset = record.0;
        while !found.contains(&record) {
            assert!(
                customer.io.now() < deadline,
                "{place} has lost offset {offset}"
            );
            let fetched = customer.ask_leader(place, async |client, leader| {
                client.fetch_from(place, leader.epoch, offset).await
            });
            let records = fetched.await.into_iter().flat_map(|it| it.records);
            found = records.map(|it| (it.offset, it.value)).collect();
            customer.forget(place);
            customer.pause(10).await;
        }
    }
}
