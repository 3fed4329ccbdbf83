//! What clients ask of partitions whose topics they know by id (KIP-516): one that was deleted and made again under its name is another.

use std::fmt;
use std::rc::Rc;

use control_api::ids::TopicId;
use dataplane::partition::OffsetQuery;
use wire::messages::AnyRequest;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use wire::messages::list_offsets::ListOffsetsPartition;
use wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{ApiKey, Array, ErrorCode, Records, Uuid};

use super::client::{Client, Produced, TIMEOUT_MS, answer_reader, records_of};

const PRODUCE_VERSION: i16 = 13;
const FETCH_VERSION: i16 = 13;
const DELETE_VERSION: i16 = 6;
const DELETE_RECORDS_VERSION: i16 = 2;
const DELETE_RECORDS_TIMEOUT_MS: i32 = 1_000;
const EPOCH_VERSION: i16 = 4;
const FETCH_BYTES_MAX: i32 = 20_000;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub id: TopicId,
    pub topic: Rc<str>,
    pub partition: i32,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// What a partition answers to a fetch.
pub struct Fetched {
    pub error: ErrorCode,
    pub log_start: i64,
    pub records: Vec<Produced>,
    /// Where the consumer goes on: behind the last whole batch, which may be empty.
    pub next_offset: i64,
}

impl Client {
    /// Produces with the client's `acks`.
    pub async fn produce_to(&mut self, place: &Place, batch: &[u8]) -> Option<(ErrorCode, i64)> {
        let outcome = match self.send_produce(place, batch).await {
            Some(()) => self.produce_response(0).await,
            None => None,
        };
        if outcome.is_none() {
            self.leave();
        }
        outcome
    }

    /// The first half of [`Client::produce_to`]; `None` when the connection was lost.
    pub async fn send_produce(&mut self, place: &Place, batch: &[u8]) -> Option<()> {
        let partitions = [PartitionProduceData {
            index: place.partition,
            records: Some(Records::from_slice(batch)),
        }];
        let topics = [TopicProduceData {
            topic_id: Uuid(place.id.0),
            partition_data: Array::from(&partitions),
            ..Default::default()
        }];
        let request = AnyRequest::Produce(ProduceRequest {
            acks: self.acks,
            timeout_ms: TIMEOUT_MS,
            topic_data: Array::from(&topics),
            ..Default::default()
        });
        self.send_only(request, PRODUCE_VERSION).await
    }

    /// The second half, for the request that was followed by `later` others.
    pub async fn produce_response(&mut self, later: i32) -> Option<(ErrorCode, i64)> {
        let answer = self.earlier_answer(later, 0).await?;
        let mut reader = answer_reader(&answer, ApiKey::Produce, PRODUCE_VERSION);
        let response = ProduceResponse::decode(&mut reader, PRODUCE_VERSION).unwrap();
        let topic = response.responses.iter().next()?;
        let outcome = topic.partition_responses.iter().next()?;
        let error = ErrorCode::from_i16(outcome.error_code).unwrap();
        self.leader_hint = outcome.current_leader.leader_id;
        Some((error, outcome.base_offset))
    }

    /// Fetches what there is from an offset on, of a leader in this epoch.
    pub async fn fetch_from(
        &mut self,
        place: &Place,
        current_leader_epoch: i32,
        offset: i64,
    ) -> Option<Fetched> {
        let partitions = [FetchPartition {
            partition: place.partition,
            current_leader_epoch,
            fetch_offset: offset,
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        }];
        let topics = [FetchTopic {
            topic_id: Uuid(place.id.0),
            partitions: Array::from(&partitions),
            ..Default::default()
        }];
        let request = AnyRequest::Fetch(FetchRequest {
            max_wait_ms: 50,
            min_bytes: 1,
            topics: Array::from(&topics),
            ..Default::default()
        });
        let answer = self.exchange(request, FETCH_VERSION).await?;
        let mut reader = answer_reader(&answer, ApiKey::Fetch, FETCH_VERSION);
        let response = FetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
        let topic = response.responses.iter().next()?;
        let data = topic.partitions.iter().next()?;
        let records = data.records.unwrap_or_default();
        let last = records.batches().map_while(Result::ok).last();
        Some(Fetched {
            error: ErrorCode::from_i16(data.error_code).unwrap(),
            log_start: data.log_start_offset,
            records: records_of(records, offset),
            next_offset: last.map_or(offset, |batch| batch.header.last_offset() + 1),
        })
    }

    /// Where a leader in this epoch says that a partition ends. ListOffsets names topics by name alone.
    pub async fn end_of(&mut self, place: &Place, current_leader_epoch: i32) -> Option<i64> {
        let question = ListOffsetsPartition {
            partition_index: place.partition,
            current_leader_epoch,
            timestamp: OffsetQuery::LATEST,
        };
        self.try_list_offset(&place.topic, question).await
    }

    /// Where a leader in this epoch says that a partition starts.
    pub async fn start_of(&mut self, place: &Place, current_leader_epoch: i32) -> Option<i64> {
        let question = ListOffsetsPartition {
            partition_index: place.partition,
            current_leader_epoch,
            timestamp: OffsetQuery::EARLIEST,
        };
        self.try_list_offset(&place.topic, question).await
    }

    /// Deletes the records before an offset. DeleteRecords names topics by name alone.
    pub async fn delete_records(&mut self, place: &Place, before: i64) -> Option<ErrorCode> {
        let partitions = [DeleteRecordsPartition {
            partition_index: place.partition,
            offset: before,
        }];
        let topics = [DeleteRecordsTopic {
            name: &place.topic,
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::DeleteRecords(DeleteRecordsRequest {
            topics: Array::from(&topics),
            timeout_ms: DELETE_RECORDS_TIMEOUT_MS,
        });
        let answer = self.exchange(request, DELETE_RECORDS_VERSION).await?;
        let mut reader = answer_reader(&answer, ApiKey::DeleteRecords, DELETE_RECORDS_VERSION);
        let response = DeleteRecordsResponse::decode(&mut reader, DELETE_RECORDS_VERSION).unwrap();
        let topic = response.topics.iter().next()?;
        ErrorCode::from_i16(topic.partitions.iter().next()?.error_code)
    }

    /// Where a partition's leader epoch ended, or why nobody says; `newest` is the newest one that the client has heard of.
    pub async fn epoch_end(
        &mut self,
        place: &Place,
        newest: i32,
        epoch: i32,
    ) -> Option<(ErrorCode, i64)> {
        let partitions = [OffsetForLeaderPartition {
            partition: place.partition,
            current_leader_epoch: newest,
            leader_epoch: epoch,
        }];
        let topics = [OffsetForLeaderTopic {
            topic: &place.topic,
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::OffsetForLeaderEpoch(OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: Array::from(&topics),
        });
        let answer = self.exchange(request, EPOCH_VERSION).await?;
        let mut reader = answer_reader(&answer, ApiKey::OffsetForLeaderEpoch, EPOCH_VERSION);
        let response = OffsetForLeaderEpochResponse::decode(&mut reader, EPOCH_VERSION).unwrap();
        let topic = response.topics.iter().next()?;
        let end = topic.partitions.iter().next()?;
        let error = ErrorCode::from_i16(end.error_code).unwrap();
        Some((error, end.end_offset))
    }

    /// Has a topic deleted, if this broker knows it.
    pub async fn delete_topic_with(&mut self, id: TopicId) -> Option<()> {
        let topics = [DeleteTopicState {
            name: None,
            topic_id: Uuid(id.0),
        }];
        let request = AnyRequest::DeleteTopics(DeleteTopicsRequest {
            topics: Array::from(&topics),
            timeout_ms: 5_000,
            ..Default::default()
        });
        self.exchange(request, DELETE_VERSION).await.map(drop)
    }
}
