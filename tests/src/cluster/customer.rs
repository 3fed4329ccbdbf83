//! A client of a whole cluster: it asks any broker who leads a partition, and goes there.

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::RangeInclusive;

use control_api::ids::{BrokerId, TopicId};
use dataplane::io::Io;
use dataplane::task::select;
use wire::messages::AnyRequest;
use wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use wire::{ApiKey, Array, ErrorCode, Uuid};

use super::by_id::Place;
use super::client::{Client, answer_reader};
use super::port;
use super::transactional::calls::CoordinatorType;
use crate::sim::SimIo;

const METADATA_VERSION: i16 = 12;
const PRODUCER_ID_VERSION: i16 = 4;
/// After so long a broker that does not answer is left.
const SILENCE_MS_MAX: u64 = 3_000;

/// Who leads a partition, and in which leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub broker: BrokerId,
    pub epoch: i32,
}

pub struct Customer {
    pub io: SimIo,
    brokers: RangeInclusive<i32>,
    clients: BTreeMap<BrokerId, Client>,
    /// As far as it was told; forgotten when that turns out to be wrong.
    leaders: BTreeMap<TopicId, Vec<Leader>>,
    /// The newest leader epoch that it has heard of, by partition: it believes nobody who is behind (KIP-320).
    epochs: BTreeMap<(TopicId, i32), i32>,
}

impl Customer {
    pub fn new(io: SimIo, brokers: i32) -> Customer {
        Customer::of(io, 1..=brokers)
    }

    pub(super) fn of(io: SimIo, brokers: RangeInclusive<i32>) -> Customer {
        Customer {
            io,
            brokers,
            clients: BTreeMap::new(),
            leaders: BTreeMap::new(),
            epochs: BTreeMap::new(),
        }
    }

    /// A client on the same host, with connections of its own.
    pub fn another(&self) -> Customer {
        Customer::of(self.io.clone(), self.brokers.clone())
    }

    pub fn draw(&self, below: u64) -> u64 {
        self.io.random_u64() % below
    }

    pub async fn pause(&self, ms: u64) {
        self.io.sleep_until(self.io.now().after_ms(ms)).await;
    }

    /// Asks one broker; `None` if it did not answer, whatever became of the request.
    pub async fn ask<T>(
        &mut self,
        broker: BrokerId,
        request: impl AsyncFnOnce(&mut Client) -> Option<T>,
    ) -> Option<T> {
        let io = self.io.clone();
        let new = || Client::of(io.clone(), port(broker));
        let client = self.clients.entry(broker).or_insert_with(new);
        let deadline = io.now().after_ms(SILENCE_MS_MAX);
        let answer = within(&io, deadline, request(client)).await;
        if answer.is_none() {
            client.leave();
        }
        answer
    }

    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> + use<> {
        self.brokers.clone().map(BrokerId)
    }

    pub fn any_broker(&self) -> BrokerId {
        BrokerId(self.brokers.start() + self.draw(self.brokers.clone().count() as u64) as i32)
    }

    /// Asks whoever leads the partition; whom it asked wrongly it does not ask again before it was told anew.
    pub async fn ask_leader<T>(
        &mut self,
        place: &Place,
        request: impl AsyncFnOnce(&mut Client, Leader) -> Option<T>,
    ) -> Option<T> {
        if !self.leaders.contains_key(&place.id) {
            let broker = self.any_broker();
            let leaders = self.ask(broker, async |client| leaders(client, place.id).await);
            let leaders = leaders.await?;
            self.leaders.insert(place.id, leaders);
        }
        match self.leader(place) {
            Some(leader) => {
                self.epochs
                    .insert((place.id, place.partition), leader.epoch);
                let asked = self.ask(leader.broker, async |client| request(client, leader).await);
                asked.await
            }
            None => {
                self.forget(place);
                None
            }
        }
    }

    /// Who leads the partition. Asks any broker if it does not know.
    pub async fn find_leader(&mut self, place: &Place) -> Option<Leader> {
        self.ask_leader(place, async |_, leader| Some(leader)).await
    }

    /// Asks any broker.
    pub async fn find_coordinator(&mut self, of: CoordinatorType, key: &str) -> Option<BrokerId> {
        let broker = self.any_broker();
        let found = self.ask(broker, async |client| {
            client.find_coordinator(of, key).await
        });
        found.await
    }

    /// Who leads the partition, as far as it was told.
    pub fn leader(&self, place: &Place) -> Option<Leader> {
        let leaders = self.leaders.get(&place.id)?;
        let leader = leaders.get(place.partition as usize).copied();
        let known = self.epochs.get(&(place.id, place.partition));
        let is_news = |leader: &Leader| known.is_none_or(|known| leader.epoch >= *known);
        leader.filter(|leader| leader.broker.0 > 0 && is_news(leader))
    }

    /// The newest leader epoch of the partition that it has heard of.
    pub fn newest_epoch(&self, place: &Place) -> Option<i32> {
        self.epochs.get(&(place.id, place.partition)).copied()
    }

    pub fn forget(&mut self, place: &Place) {
        self.leaders.remove(&place.id);
    }

    /// An id for an idempotent producer.
    pub async fn producer_id(&mut self) -> i64 {
        loop {
            let broker = self.any_broker();
            if let Some(id) = self.ask(broker, producer_id).await {
                return id;
            }
            self.pause(50).await;
        }
    }
}

async fn within<T>(
    io: &SimIo,
    deadline: dataplane::io::Instant,
    answer: impl Future<Output = Option<T>>,
) -> Option<T> {
    select::until(io, deadline, answer).await.flatten()
}

/// Who leads each partition; an id below 0 where nobody does.
pub async fn leaders(client: &mut Client, topic: TopicId) -> Option<Vec<Leader>> {
    let topics = [MetadataRequestTopic {
        topic_id: Uuid(topic.0),
        name: None,
    }];
    let request = AnyRequest::Metadata(MetadataRequest {
        topics: Some(Array::from(&topics[..])),
        allow_auto_topic_creation: false,
        ..Default::default()
    });
    let answer = client.exchange(request, METADATA_VERSION).await?;
    let mut reader = answer_reader(&answer, ApiKey::Metadata, METADATA_VERSION);
    let response = MetadataResponse::decode(&mut reader, METADATA_VERSION).unwrap();
    let topic = response.topics.iter().next()?;
    if topic.error_code != i16::from(ErrorCode::None) {
        return None;
    }
    let nobody = Leader {
        broker: BrokerId(-1),
        epoch: -1,
    };
    let mut leaders = vec![nobody; topic.partitions.iter().count()];
    for partition in topic.partitions.iter() {
        leaders[partition.partition_index as usize] = Leader {
            broker: BrokerId(partition.leader_id),
            epoch: partition.leader_epoch,
        };
    }
    Some(leaders)
}

async fn producer_id(client: &mut Client) -> Option<i64> {
    let request = AnyRequest::InitProducerId(InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: 60_000,
        ..Default::default()
    });
    let answer = client.exchange(request, PRODUCER_ID_VERSION).await?;
    let mut reader = answer_reader(&answer, ApiKey::InitProducerId, PRODUCER_ID_VERSION);
    let response = InitProducerIdResponse::decode(&mut reader, PRODUCER_ID_VERSION).unwrap();
    (response.error_code == i16::from(ErrorCode::None)).then_some(response.producer_id)
}
