//! Partitions that another broker leads: clients hear which, and where it is.

use millrace_tests::sweep::for_each_seed;
use wire::messages::AnyRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{ApiKey, Array, BatchBuilder, ErrorCode, Records, Uuid};

use super::client::{Client, answer_reader};
use super::moves::{Brokers, TOPIC, port};

#[test]
fn who_asks_a_broker_that_does_not_lead_hears_who_does() {
    for_each_seed(6, |seed| {
        let brokers = Brokers::new(seed, 2, &[2]);
        let epoch = brokers.partition().leader_epoch.0;
        // The other one has heard of the topic by then.
        brokers.world.pass(&brokers.clients, 500);
        let mut client = Client::of(brokers.clients.clone(), port(1));
        for version in [9, 10, 13] {
            let answer = produce(&mut client, version);
            let expected = match version {
                9 => ((-1, -1), vec![]),
                _ => (
                    (2, epoch),
                    vec![(2, "127.0.0.1".to_owned(), port(2).into())],
                ),
            };
            let answer = brokers.world.run(&brokers.clients, answer);
            assert_eq!(answer, expected, "version {version}");
        }
        let leader = brokers.world.run(&brokers.clients, fetch(&mut client));
        assert_eq!(leader, (2, epoch, port(2).into()));
    });
}

/// The leader that the answer to a produce request names, its epoch, and where it says brokers are.
async fn produce(client: &mut Client, version: i16) -> ((i32, i32), Vec<(i32, String, i32)>) {
    let mut builder = BatchBuilder::new(0);
    builder.record(0, None, Some(b"value"), &[]);
    let batch = builder.build();
    let partitions = [PartitionProduceData {
        index: 0,
        records: Some(Records::from_slice(&batch)),
    }];
    let topics = [TopicProduceData {
        name: "moved",
        topic_id: Uuid(TOPIC.0),
        partition_data: Array::from(&partitions),
    }];
    let request = AnyRequest::Produce(ProduceRequest {
        acks: -1,
        topic_data: Array::from(&topics),
        ..Default::default()
    });
    let answer = client.exchange(request, version).await.unwrap();
    let mut reader = answer_reader(&answer, ApiKey::Produce, version);
    let response = ProduceResponse::decode(&mut reader, version).unwrap();
    let topic = response.responses.iter().next().unwrap();
    let partition = topic.partition_responses.iter().next().unwrap();
    assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower.code());
    let leader = &partition.current_leader;
    let endpoints = response.node_endpoints.iter();
    let endpoints = endpoints.map(|node| (node.node_id, node.host.to_owned(), node.port));
    ((leader.leader_id, leader.leader_epoch), endpoints.collect())
}

/// The same of a fetch, with the leader's port.
async fn fetch(client: &mut Client) -> (i32, i32, i32) {
    const VERSION: i16 = 16;
    let partitions = [FetchPartition {
        partition_max_bytes: 1_000,
        ..Default::default()
    }];
    let topics = [FetchTopic {
        topic_id: Uuid(TOPIC.0),
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = AnyRequest::Fetch(FetchRequest {
        topics: Array::from(&topics),
        ..Default::default()
    });
    let answer = client.exchange(request, VERSION).await.unwrap();
    let mut reader = answer_reader(&answer, ApiKey::Fetch, VERSION);
    let response = FetchResponse::decode(&mut reader, VERSION).unwrap();
    let topic = response.responses.iter().next().unwrap();
    let partition = topic.partitions.iter().next().unwrap();
    assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower.code());
    let leader = &partition.current_leader;
    let node = response.node_endpoints.iter().next().unwrap();
    assert_eq!(node.node_id, leader.leader_id);
    (leader.leader_id, leader.leader_epoch, node.port)
}
