//! The requests of a `read_committed` consumer. It filters aborted records as Kafka's clients do, and reports what is left to the checks.

use std::collections::BTreeSet;

use control_api::ids::BrokerId;
use dataplane::partition::OffsetQuery;
use wire::messages::AnyRequest;
use wire::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use wire::{ApiKey, Array, ErrorCode, Uuid};

use super::calls::{CoordinatorType, GROUP, is_retriable};
use super::{RecordId, decode_marker};
use crate::batches;
use crate::cluster::by_id::Place;
use crate::cluster::client::{Client, answer_reader};
use crate::cluster::coverage::Effect;
use crate::cluster::customer::Customer;
use crate::cluster::workload::Work;

const FETCH_VERSION: i16 = 13;
const LIST_VERSION: i16 = 7;
const OFFSET_FETCH_VERSION: i16 = 7;
const READ_COMMITTED: i8 = 1;
const FETCH_BYTES_MAX: i32 = 20_000;

/// What one fetch returned.
#[derive(Debug, Default)]
pub struct CommittedRead {
    /// The transactional records that the application gets, with their offsets.
    pub delivered: Vec<(i64, RecordId)>,
    /// Those that the client drops, because the broker listed their transaction as aborted.
    pub skipped: Vec<(i64, RecordId)>,
    pub next_offset: i64,
    pub log_start: i64,
    pub last_stable_offset: i64,
}

/// Fetches from any replica, and has the result checked. `None` if the broker does not serve that offset now.
pub async fn fetch(
    work: &Work,
    customer: &mut Customer,
    broker: BrokerId,
    place: &Place,
    from: i64,
) -> Option<CommittedRead> {
    let read = customer.ask(broker, async |client| {
        client.fetch_committed(place, from).await
    });
    let read = read.await?;
    tracing::debug!(%place, %broker, from, ?read, "read committed");
    if work.is_intact(place) {
        let is_compacted = work.records.may_be_compacted(place);
        (work.transactions).note_read(place, broker, from, &read, is_compacted);
    }
    let coverage = &work.records.coverage;
    coverage.add(Effect::CommittedRecordRead, read.delivered.len() as u64);
    coverage.add(Effect::AbortedRecordSkipped, read.skipped.len() as u64);
    Some(read)
}

/// Asks the leader with ListOffsets, and has the result checked.
pub async fn last_stable_offset(
    work: &Work,
    customer: &mut Customer,
    place: &Place,
) -> Option<i64> {
    let offset = customer.ask_leader(place, async |client, leader| {
        let end = client.list_stable_offset(place, leader.epoch).await?;
        Some(client.start_of(place, leader.epoch).await?..end)
    });
    let Some(stable) = offset.await else {
        customer.forget(place);
        return None;
    };
    if work.is_intact(place) {
        work.transactions.note_stable(place, stable.clone());
    }
    Some(stable.end)
}

/// The group's position in its input, fetched with `require_stable` and checked. An error is retriable.
pub async fn stable_position(
    work: &Work,
    customer: &mut Customer,
    input: &Place,
) -> Result<i64, ErrorCode> {
    let at_least = work.transactions.position();
    let coordinator = customer.find_coordinator(CoordinatorType::Group, GROUP);
    let broker = coordinator.await.ok_or(ErrorCode::NotCoordinator)?;
    let fetched = customer.ask(broker, async |client| client.fetch_position(input).await);
    let (error, offset, transaction) = fetched.await.ok_or(ErrorCode::RequestTimedOut)?;
    tracing::debug!(%broker, ?error, offset, transaction, "fetched the position");
    match error {
        ErrorCode::None => {
            (work.transactions).note_position(offset.max(0), transaction, at_least);
            return Ok(offset.max(0));
        }
        ErrorCode::UnstableOffsetCommit => work.records.coverage.count(Effect::OffsetUnstable),
        _ => assert!(is_retriable(error), "OffsetFetch failed with {error}"),
    }
    Err(error)
}

impl Client {
    async fn fetch_committed(&mut self, place: &Place, from: i64) -> Option<CommittedRead> {
        let partitions = [FetchPartition {
            partition: place.partition,
            fetch_offset: from,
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
            isolation_level: READ_COMMITTED,
            topics: Array::from(&topics),
            ..Default::default()
        });
        let response = self.exchange(request, FETCH_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::Fetch, FETCH_VERSION);
        let response = FetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
        let data = response.responses.iter().next()?.partitions.iter().next()?;
        (data.error_code == i16::from(ErrorCode::None)).then(|| filter(place, &data, from))
    }

    async fn list_stable_offset(&mut self, place: &Place, leader_epoch: i32) -> Option<i64> {
        let partitions = [ListOffsetsPartition {
            partition_index: place.partition,
            current_leader_epoch: leader_epoch,
            timestamp: OffsetQuery::LATEST,
        }];
        let topics = [ListOffsetsTopic {
            name: &place.topic,
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::ListOffsets(ListOffsetsRequest {
            replica_id: -1,
            isolation_level: READ_COMMITTED,
            topics: Array::from(&topics),
            ..Default::default()
        });
        let response = self.exchange(request, LIST_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::ListOffsets, LIST_VERSION);
        let response = ListOffsetsResponse::decode(&mut reader, LIST_VERSION).unwrap();
        let found = response.topics.iter().next()?.partitions.iter().next()?;
        (found.error_code == i16::from(ErrorCode::None)).then_some(found.offset)
    }

    /// The committed offset, and the transaction that its metadata names.
    async fn fetch_position(&mut self, input: &Place) -> Option<(ErrorCode, i64, Option<usize>)> {
        let partitions = [input.partition];
        let topics = [OffsetFetchRequestTopic {
            name: &input.topic,
            partition_indexes: Array::from(&partitions[..]),
        }];
        let request = AnyRequest::OffsetFetch(OffsetFetchRequest {
            group_id: GROUP,
            topics: Some(Array::from(&topics[..])),
            require_stable: true,
            ..Default::default()
        });
        let response = self.exchange(request, OFFSET_FETCH_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::OffsetFetch, OFFSET_FETCH_VERSION);
        let response = OffsetFetchResponse::decode(&mut reader, OFFSET_FETCH_VERSION).unwrap();
        if response.error_code != i16::from(ErrorCode::None) {
            return Some((ErrorCode::from_i16(response.error_code).unwrap(), -1, None));
        }
        let found = response.topics.iter().next()?.partitions.iter().next()?;
        Some((
            ErrorCode::from_i16(found.error_code).unwrap(),
            found.committed_offset,
            found.metadata.and_then(|text| text.parse().ok()),
        ))
    }
}

/// A producer's batches are dropped from the first offset of a listed transaction up to its next abort marker.
fn filter(place: &Place, data: &PartitionData<'_>, from: i64) -> CommittedRead {
    let listed = data.aborted_transactions.iter().flat_map(|it| it.iter());
    let mut listed: Vec<(i64, i64)> = listed.map(|it| (it.first_offset, it.producer_id)).collect();
    let mut aborting = BTreeSet::new();
    let mut read = CommittedRead {
        next_offset: from,
        log_start: data.log_start_offset,
        last_stable_offset: data.last_stable_offset,
        ..CommittedRead::default()
    };
    let records = data.records.unwrap_or_default();
    for batch in records.batches().map_while(Result::ok) {
        let header = &batch.header;
        read.next_offset = header.last_offset() + 1;
        assert!(
            header.base_offset < data.last_stable_offset || header.records_count == 0,
            "{place}@{} is served beyond the last stable offset {}",
            header.base_offset,
            data.last_stable_offset
        );
        let begun = listed.extract_if(.., |(first, _)| *first <= header.last_offset());
        aborting.extend(begun.map(|(_, producer)| producer));
        if header.attributes.is_control() {
            if header.records_count > 0 && !decode_marker(&batch).commit {
                aborting.remove(&header.producer_id);
            }
        } else if header.attributes.is_transactional() {
            let list = match aborting.contains(&header.producer_id) {
                true => &mut read.skipped,
                false => &mut read.delivered,
            };
            for record in batches::decode(&batch)
                .iter()
                .filter(|it| it.offset >= from)
            {
                let id = RecordId::parse(record.value.as_ref().unwrap()).unwrap();
                list.push((record.offset, id));
            }
        }
    }
    assert!(
        data.last_stable_offset <= data.high_watermark,
        "{place} is stable up to {}, beyond its high watermark {}",
        data.last_stable_offset,
        data.high_watermark
    );
    read
}
