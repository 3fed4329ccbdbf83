//! What operators do to a simulated cluster while clients are at work: they move replicas, take that back, and have leaders elected.
//!
//! They ask any broker and look at no answer: what counts is that clients notice nothing.

use std::rc::Rc;

use control_api::ids::BrokerId;
use wire::Array;
use wire::messages::AnyRequest;
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};

use super::by_id::Place;
use super::client::Client;
use super::customer::Customer;
use super::workload::Work;

const REASSIGN_VERSION: i16 = 0;
const ELECT_VERSION: i16 = 2;
const TIMEOUT_MS: i32 = 2_000;
const PAUSE_MS_MAX: u64 = 1_500;

/// Kafka's `ElectionType`.
pub const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Does one thing after the other to any partition.
pub async fn operate(work: Rc<Work>, mut customer: Customer) {
    while !work.stop.get() {
        work.pause(&customer, PAUSE_MS_MAX).await;
        let Some(place) = work.any_partition(&customer) else {
            continue;
        };
        let brokers = draw_brokers(&customer, work.habits.factor);
        let broker = customer.any_broker();
        let what = customer.draw(8);
        // A name may mean another topic by the time that it is asked for.
        let may_lose = work.records.may_lose(&place) && work.records.is_first(&place);
        let asked = customer.ask(broker, async |client| match what {
            0..4 => client.reassign(&place, Some(&brokers)).await,
            4..6 => client.reassign(&place, None).await,
            6 if may_lose => client.elect(&place, UNCLEAN).await,
            _ => client.elect(&place, PREFERRED).await,
        });
        asked.await;
    }
}

fn draw_brokers(customer: &Customer, factor: i16) -> Vec<i32> {
    let mut left: Vec<BrokerId> = customer.brokers().collect();
    let draw = |_| {
        let place = customer.draw(left.len() as u64) as usize;
        left.swap_remove(place).0
    };
    (0..factor).map(draw).collect()
}

impl Client {
    /// Moves the replicas of a partition to these brokers, or back to where they were.
    async fn reassign(&mut self, place: &Place, replicas: Option<&[i32]>) -> Option<()> {
        let partitions = [ReassignablePartition {
            partition_index: place.partition,
            replicas: replicas.map(Array::from),
        }];
        let topics = [ReassignableTopic {
            name: &place.topic,
            partitions: Array::from(&partitions),
        }];
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            topics: Array::from(&topics),
            ..Default::default()
        };
        let request = AnyRequest::AlterPartitionReassignments(request);
        self.exchange(request, REASSIGN_VERSION).await.map(drop)
    }

    /// Has the first replica lead, if it is in sync, or any if that is what it takes.
    pub async fn elect(&mut self, place: &Place, election_type: i8) -> Option<()> {
        let partitions = [place.partition];
        let topics = [TopicPartitions {
            topic: &place.topic,
            partitions: Array::from(&partitions[..]),
        }];
        let request = AnyRequest::ElectLeaders(ElectLeadersRequest {
            election_type,
            topic_partitions: Some(Array::from(&topics[..])),
            timeout_ms: TIMEOUT_MS,
        });
        self.exchange(request, ELECT_VERSION).await.map(drop)
    }
}
