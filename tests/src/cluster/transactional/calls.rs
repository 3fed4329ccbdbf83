//! The requests of a transactional producer. Each is a value, so that a copy can be sent late or again.

use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::transactions::Producer;
use wire::messages::AnyRequest;
use wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};
use wire::{ApiKey, Array, ErrorCode, Records};

use crate::cluster::by_id::Place;
use crate::cluster::client::{ALL, Client, TIMEOUT_MS, answer_reader};

/// The consumer group whose offsets transactions commit.
pub const GROUP: &str = "processors";
/// What InitProducerId carries for a new instance.
pub const NO_PRODUCER: Producer = Producer { id: -1, epoch: -1 };

const FIND_VERSION: i16 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// As librdkafka: explicit adds, and one epoch for many transactions.
    V1,
    /// KIP-890: implicit adds, and a new epoch for each transaction.
    V2,
}

/// Kafka's `CoordinatorType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CoordinatorType {
    Group = 0,
    Transaction = 1,
}

#[derive(Clone, Debug)]
pub struct Call {
    pub id: Rc<str>,
    pub protocol: Protocol,
    pub producer: Producer,
    pub body: Body,
}

#[derive(Clone, Debug)]
pub enum Body {
    Init {
        timeout_ms: i32,
    },
    AddPartition(Place),
    AddOffsets,
    /// The offset's metadata names the transaction.
    CommitOffset {
        place: Place,
        offset: i64,
        transaction: usize,
    },
    End {
        commit: bool,
    },
    /// One batch for each partition, sorted by partition.
    Produce(Vec<(Place, Rc<[u8]>)>),
}

#[derive(Clone, Copy, Debug)]
pub struct Reply {
    pub error: ErrorCode,
    /// From InitProducerId and EndTxn v5.
    pub producer: Producer,
    /// From Produce.
    pub offset: i64,
}

impl Reply {
    fn new(code: i16) -> Reply {
        Reply {
            error: ErrorCode::from_i16(code).unwrap(),
            producer: NO_PRODUCER,
            offset: -1,
        }
    }

    fn with_producer(code: i16, id: i64, epoch: i16) -> Reply {
        Reply {
            producer: Producer { id, epoch },
            ..Reply::new(code)
        }
    }
}

impl Body {
    /// For the log of a history.
    pub(super) fn name(&self) -> String {
        match self {
            Body::Produce(batches) => {
                let places: Vec<String> = batches.iter().map(|it| it.0.to_string()).collect();
                format!("Produce({})", places.join(", "))
            }
            Body::AddPartition(place) => format!("AddPartition({place})"),
            Body::CommitOffset { offset, .. } => format!("CommitOffset({offset})"),
            other => format!("{other:?}"),
        }
    }
}

impl Call {
    fn api(&self) -> (ApiKey, i16) {
        let (api, v1, v2) = match self.body {
            Body::Init { .. } => (ApiKey::InitProducerId, 4, 5),
            Body::AddPartition(_) => (ApiKey::AddPartitionsToTxn, 0, 3),
            Body::AddOffsets => (ApiKey::AddOffsetsToTxn, 0, 4),
            Body::CommitOffset { .. } => (ApiKey::TxnOffsetCommit, 3, 5),
            Body::End { .. } => (ApiKey::EndTxn, 1, 5),
            Body::Produce(_) => (ApiKey::Produce, 10, 12),
        };
        match self.protocol {
            Protocol::V1 => (api, v1),
            Protocol::V2 => (api, v2),
        }
    }

    async fn send(&self, client: &mut Client) -> Option<()> {
        let (transactional_id, version) = (&*self.id, self.api().1);
        let (producer_id, producer_epoch) = (self.producer.id, self.producer.epoch);
        let request = match &self.body {
            &Body::Init { timeout_ms } => AnyRequest::InitProducerId(InitProducerIdRequest {
                transactional_id: Some(transactional_id),
                transaction_timeout_ms: timeout_ms,
                producer_id,
                producer_epoch,
            }),
            Body::AddPartition(place) => {
                let partitions = [place.partition];
                let topics = [AddPartitionsToTxnTopic {
                    name: &place.topic,
                    partitions: Array::from(&partitions[..]),
                }];
                let request = AnyRequest::AddPartitionsToTxn(AddPartitionsToTxnRequest {
                    v3_and_below_transactional_id: transactional_id,
                    v3_and_below_producer_id: producer_id,
                    v3_and_below_producer_epoch: producer_epoch,
                    v3_and_below_topics: Array::from(&topics[..]),
                    ..Default::default()
                });
                return client.send_only(request, version).await;
            }
            Body::AddOffsets => AnyRequest::AddOffsetsToTxn(AddOffsetsToTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                group_id: GROUP,
            }),
            Body::CommitOffset {
                place,
                offset,
                transaction,
            } => {
                let metadata = transaction.to_string();
                let partitions = [TxnOffsetCommitRequestPartition {
                    partition_index: place.partition,
                    committed_offset: *offset,
                    committed_metadata: Some(&metadata),
                    ..Default::default()
                }];
                let topics = [TxnOffsetCommitRequestTopic {
                    name: &place.topic,
                    partitions: Array::from(&partitions[..]),
                    ..Default::default()
                }];
                let request = AnyRequest::TxnOffsetCommit(TxnOffsetCommitRequest {
                    transactional_id,
                    group_id: GROUP,
                    producer_id,
                    producer_epoch,
                    topics: Array::from(&topics[..]),
                    ..Default::default()
                });
                return client.send_only(request, version).await;
            }
            &Body::End { commit } => AnyRequest::EndTxn(EndTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                committed: commit,
            }),
            Body::Produce(batches) => return self.send_batches(client, batches).await,
        };
        client.send_only(request, version).await
    }

    async fn send_batches(&self, client: &mut Client, batches: &[(Place, Rc<[u8]>)]) -> Option<()> {
        let by_topic = || batches.chunk_by(|one, next| one.0.id == next.0.id);
        let partitions = by_topic().map(|batches| {
            let partitions = batches.iter().map(|(place, batch)| PartitionProduceData {
                index: place.partition,
                records: Some(Records::from_slice(batch)),
            });
            partitions.collect()
        });
        let partitions: Vec<Vec<PartitionProduceData<'_>>> = partitions.collect();
        let topics = by_topic().zip(&partitions);
        let topics = topics.map(|(batches, partitions)| TopicProduceData {
            name: &batches[0].0.topic,
            partition_data: Array::from(&partitions[..]),
            ..Default::default()
        });
        let topics: Vec<TopicProduceData<'_>> = topics.collect();
        let request = AnyRequest::Produce(ProduceRequest {
            transactional_id: Some(&self.id),
            acks: ALL,
            timeout_ms: TIMEOUT_MS,
            topic_data: Array::from(&topics[..]),
        });
        client.send_only(request, self.api().1).await
    }

    /// One reply, or one for each batch.
    fn decode(&self, response: &[u8]) -> Vec<Reply> {
        let (api, version) = self.api();
        let reader = &mut answer_reader(response, api, version);
        let reply = match &self.body {
            Body::Init { .. } => {
                let it = InitProducerIdResponse::decode(reader, version).unwrap();
                Reply::with_producer(it.error_code, it.producer_id, it.producer_epoch)
            }
            Body::AddPartition(_) => {
                let it = AddPartitionsToTxnResponse::decode(reader, version).unwrap();
                let topic = it.results_by_topic_v3_and_below.iter().next().unwrap();
                let partition = topic.results_by_partition.iter().next().unwrap();
                Reply::new(partition.partition_error_code)
            }
            Body::AddOffsets => {
                let it = AddOffsetsToTxnResponse::decode(reader, version).unwrap();
                Reply::new(it.error_code)
            }
            Body::CommitOffset { .. } => {
                let it = TxnOffsetCommitResponse::decode(reader, version).unwrap();
                let topic = it.topics.iter().next().unwrap();
                Reply::new(topic.partitions.iter().next().unwrap().error_code)
            }
            Body::End { .. } => {
                let it = EndTxnResponse::decode(reader, version).unwrap();
                Reply::with_producer(it.error_code, it.producer_id, it.producer_epoch)
            }
            Body::Produce(batches) => {
                let it = ProduceResponse::decode(reader, version).unwrap();
                let reply = |(place, _): &(Place, _)| {
                    let topic = it.responses.iter().find(|it| *it.name == *place.topic);
                    let mut partitions = topic.unwrap().partition_responses.iter();
                    let found = partitions.find(|it| it.index == place.partition).unwrap();
                    Reply {
                        offset: found.base_offset,
                        ..Reply::new(found.error_code)
                    }
                };
                return batches.iter().map(reply).collect();
            }
        };
        vec![reply]
    }
}

impl Client {
    /// Sends all calls before it reads the first response. Returns their replies in order.
    pub async fn pipeline(&mut self, calls: &[Call]) -> Option<Vec<Reply>> {
        for call in calls {
            call.send(self).await?;
        }
        let mut replies = Vec::new();
        for (call, later) in calls.iter().zip((0..calls.len() as i32).rev()) {
            replies.extend(call.decode(&self.earlier_answer(later, 0).await?));
        }
        Some(replies)
    }

    pub async fn find_coordinator(&mut self, of: CoordinatorType, key: &str) -> Option<BrokerId> {
        let request = AnyRequest::FindCoordinator(FindCoordinatorRequest {
            key,
            key_type: of as i8,
            ..Default::default()
        });
        let response = self.exchange(request, FIND_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::FindCoordinator, FIND_VERSION);
        let found = FindCoordinatorResponse::decode(&mut reader, FIND_VERSION).unwrap();
        let error = ErrorCode::from_i16(found.error_code).unwrap();
        assert!(
            error == ErrorCode::None || is_retriable(error),
            "FindCoordinator for {key} failed with {error}"
        );
        (error == ErrorCode::None).then_some(BrokerId(found.node_id))
    }
}

/// Whether Kafka's clients send the request again.
pub fn is_retriable(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::KafkaStorageError
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::RequestTimedOut
            | ErrorCode::UnknownTopicOrPartition
    )
}
