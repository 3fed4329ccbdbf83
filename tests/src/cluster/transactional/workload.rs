//! What transactional clients do in a random history, each until it is told to stop.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use config_tables::topic_config::RACK_AWARE_SELECTOR;
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, NewTopic};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use wire::{BatchBuilder, ErrorCode};

use super::calls::{Body, Call, Protocol};
use super::consumer;
use super::producer::{Failure, Instance};
use crate::cluster::Cluster;
use crate::cluster::by_id::Place;
use crate::cluster::coverage::Effect;
use crate::cluster::customer::Customer;
use crate::cluster::workload::Work;

const PRODUCERS: usize = 2;
const RETRY_MS_MAX: u64 = 60;
const READ_PAUSE_MS_MAX: u64 = 100;
/// How late a repeated request or a zombie comes.
const DELAY_MS_MAX: u64 = 200;
/// Faults make the shortest expire under a healthy producer. The longest outlasts a leader's patience with an open transaction.
const TIMEOUTS_MS: [i32; 4] = [1_000, 2_000, 5_000, 15_000];
const INPUT_RECORDS_PER_BATCH: usize = 100;

/// What a client does with an instance after a transaction.
enum Next {
    Continue,
    /// It stops in the middle of the transaction.
    Crash,
    /// It is replaced, but goes on and tries to commit.
    Linger,
}

/// Starts producers, one consume-transform-produce loop and a `read_committed` consumer.
pub fn start(cluster: &Cluster, work: &Rc<Work>) {
    allow_follower_reads(cluster);
    for number in 0..=PRODUCERS {
        let is_processor = number == PRODUCERS;
        work.start(cluster.customer(), async move |work, customer| {
            run_instances(&work, customer, number, is_processor).await;
        });
    }
    work.start(cluster.customer(), consume);
}

pub fn allow_follower_reads(cluster: &Cluster) {
    let configs = [("replica.selector.class", RACK_AWARE_SELECTOR)];
    cluster.set_configs(ConfigResource::Broker(None), &configs);
}

/// The partition that the consume-transform-produce loop reads.
pub fn input() -> Place {
    Place {
        id: TopicId([0x1f; 16]),
        topic: "input".into(),
        partition: 0,
    }
}

/// Creates the input topic at the controllers, as soon as there are enough brokers.
pub async fn create_input(work: &Work, customer: &Customer) {
    let (place, habits) = (input(), &work.habits);
    let configs = (habits.in_sync_min == 2).then(|| ("min.insync.replicas".into(), "2".into()));
    let creation = MetaCommand::CreateTopics(vec![NewTopic {
        name: place.topic.to_string(),
        id: place.id,
        partitions: 1,
        replication_factor: habits.factor,
        assignment: Vec::new(),
        configs: configs.into_iter().collect(),
    }]);
    while !work.control.borrow().image().topics.contains_key(&place.id) {
        work.pause(customer, RETRY_MS_MAX).await;
        work.control.borrow_mut().propose(&creation);
    }
}

/// Sends a request on a new connection, and returns its error if there is a response.
pub async fn deliver(customer: &Customer, broker: BrokerId, call: &Call) -> Option<ErrorCode> {
    let mut customer = customer.another();
    let calls = std::slice::from_ref(call);
    let replies = customer.ask(broker, async |client| client.pipeline(calls).await);
    let error = replies.await.map(|replies| replies[0].error);
    let (id, producer, request) = (&call.id, call.producer, call.body.name());
    tracing::debug!(%id, ?producer, %broker, request, ?error, "delivered late");
    error
}

/// One application, as one instance after the other. Half of them take the transactional id of the one before.
async fn run_instances(work: &Rc<Work>, customer: Customer, client: usize, is_processor: bool) {
    if is_processor {
        create_input(work, &customer).await;
    }
    let protocol = || [Protocol::V1, Protocol::V2][customer.draw(2) as usize];
    let mut successor = None;
    for number in 0.. {
        let mut instance = successor.take().unwrap_or_else(|| {
            let timeout_ms = TIMEOUTS_MS[customer.draw(4) as usize];
            let id = format!("client-{client}-{number}");
            Instance::new(work, customer.another(), &id, protocol(), timeout_ms)
        });
        let mut next = instance.init().await.map(|()| Next::Continue);
        while matches!(next, Ok(Next::Continue)) && !work.stop.get() {
            next = transact(work, &mut instance, is_processor).await;
            let pause_ms_max = 2 * work.habits.records_pause_ms_max.min(100);
            work.pause(&customer, pause_ms_max >> customer.draw(4))
                .await;
        }
        if work.stop.get() {
            return;
        }
        // An abandoned transaction holds up consumers until it times out, so that is the rarer case.
        if customer.draw(3) > 0 {
            successor = Some(instance.successor(protocol()));
        } else if matches!(next, Ok(Next::Crash)) {
            work.records.coverage.count(Effect::TransactionAbandoned);
        }
        if matches!(next, Ok(Next::Linger)) {
            work.start(customer.another(), |work, _| linger(work, instance));
        }
    }
}

async fn transact(
    work: &Rc<Work>,
    instance: &mut Instance,
    is_processor: bool,
) -> Result<Next, Failure> {
    let Some(place) = work.any_partition(&instance.customer) else {
        instance.customer.pause(RETRY_MS_MAX).await;
        return Ok(Next::Continue);
    };
    let mut consumed = None;
    if is_processor {
        consumed = poll_input(work, &mut instance.customer).await;
        if consumed.is_none() {
            instance.customer.pause(RETRY_MS_MAX).await;
            return Ok(Next::Continue);
        }
    }
    instance.begin().await?;
    match write(work, instance, &place, consumed).await {
        Err(Failure::Abortable) => {
            instance.has_strays = true;
            return instance.abort().await.map(|()| Next::Continue);
        }
        written => written?,
    }
    match instance.customer.draw(20) {
        0 => return Ok(Next::Crash),
        1..=2 => return Ok(Next::Linger),
        3..=4 => {
            if let Ok(call) = instance.withhold_batch(&place).await
                && let Some(leader) = instance.customer.leader(&place)
            {
                send_later(instance, leader.broker, call);
            }
            instance.abort().await?;
        }
        5 => match instance.give_up_batch(&place).await {
            Ok(()) | Err(Failure::Abortable) => instance.abort().await?,
            Err(failure) => return Err(failure),
        },
        6..=7 => instance.abort().await?,
        _ => instance.commit().await?,
    }
    if instance.customer.draw(4) == 0 {
        repeat_requests(work, instance);
    }
    Ok(Next::Continue)
}

async fn write(
    work: &Work,
    instance: &mut Instance,
    first: &Place,
    consumed: Option<Range<i64>>,
) -> Result<(), Failure> {
    for _ in 0..1 + instance.customer.draw(3) / 2 {
        let customer = &instance.customer;
        let others = (0..customer.draw(3)).filter_map(|_| work.any_partition(customer));
        let places: Vec<Place> = others.chain([first.clone()]).collect();
        let batches = 1 + customer.draw(3) as usize / 2;
        instance.produce(&places, batches).await?;
    }
    match consumed {
        Some(consumed) => instance.send_offsets(&input(), consumed).await,
        None => Ok(()),
    }
}

/// The offsets of the next few input records after the group's position. It refills the input when that has run out.
async fn poll_input(work: &Work, customer: &mut Customer) -> Option<Range<i64>> {
    let place = input();
    let from = consumer::stable_position(work, customer, &place).await;
    let (from, count) = (from.ok()?, 1 + customer.draw(3) as i64);
    let now_ms = customer.io.wall_clock_ms();
    let end = customer.ask_leader(&place, async |client, leader| {
        let fetched = client.fetch_from(&place, leader.epoch, from).await?;
        if fetched.error == ErrorCode::None && fetched.records.is_empty() {
            let mut batch = BatchBuilder::new(now_ms);
            for _ in 0..INPUT_RECORDS_PER_BATCH {
                batch.record(now_ms, None, Some(b"input"), &[]);
            }
            client.produce_to(&place, &batch.build()).await;
        }
        Some(fetched.records.last()?.offset + 1)
    });
    let end = end.await;
    if end.is_none() {
        customer.forget(&place);
    }
    Some(from..end?.min(from + count))
}

/// A replaced instance writes some more, and commits if it can.
async fn linger(work: Rc<Work>, mut instance: Instance) {
    let delay_ms_max = DELAY_MS_MAX >> instance.customer.draw(5);
    work.pause(&instance.customer, delay_ms_max).await;
    let place = work.any_partition(&instance.customer);
    let places = Vec::from_iter(place.filter(|_| instance.customer.draw(2) == 0));
    if instance.produce(&places, 1).await.is_ok() && instance.commit().await.is_err() {
        // The instance checks that a fenced producer gets no new epoch.
        let _ = instance.init().await;
    }
}

/// Some requests of the transaction that has just ended arrive once more.
fn repeat_requests(work: &Work, instance: &mut Instance) {
    instance.has_strays |= instance.protocol == Protocol::V1;
    for _ in 0..2 {
        let index = instance.customer.draw(instance.sent.len() as u64) as usize;
        let (broker, call) = instance.sent[index].clone();
        if !matches!(call.body, Body::Init { .. }) {
            send_later(instance, broker, call);
            work.records.coverage.count(Effect::RequestRepeated);
        }
    }
}

fn send_later(instance: &Instance, broker: BrokerId, call: Call) {
    let customer = instance.customer.another();
    let delay_ms = customer.draw(DELAY_MS_MAX) >> customer.draw(6);
    instance.customer.io.spawn(async move {
        customer.pause(delay_ms).await;
        deliver(&customer, broker, &call).await;
    });
}

/// Reads from leaders and followers: mostly on from where it was, sometimes from any earlier offset.
async fn consume(work: Rc<Work>, mut customer: Customer) {
    let mut positions: BTreeMap<Place, i64> = BTreeMap::new();
    while !work.stop.get() {
        work.pause(&customer, READ_PAUSE_MS_MAX).await;
        let Some(place) = work.any_partition(&customer) else {
            continue;
        };
        if customer.draw(5) == 0 {
            consumer::last_stable_offset(&work, &mut customer, &place).await;
            continue;
        }
        let position = positions.entry(place.clone()).or_default();
        let from = match customer.draw(3) {
            0 => customer.draw(work.records.end(&place) as u64 + 1) as i64,
            _ => *position,
        };
        let record = {
            let control = work.control.borrow();
            // It may be deleted for a while.
            let Some(topic) = control.image().topics.get(&place.id) else {
                continue;
            };
            topic.partitions[place.partition as usize].clone()
        };
        let broker = record.replicas[customer.draw(record.replicas.len() as u64) as usize];
        match consumer::fetch(&work, &mut customer, broker, &place, from).await {
            Some(read) => {
                *position = read.next_offset;
                if record.leader != Some(broker) && !read.delivered.is_empty() {
                    (work.records.coverage).count(Effect::CommittedReadFromFollower);
                }
            }
            None => *position = customer.draw(work.records.end(&place) as u64 + 1) as i64,
        }
    }
}
