//! The requests that a producer needs from the floor. Topics exist only in memory, and this server leads all their partitions.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use wire::messages::api_versions::{ApiVersion, ApiVersionsResponse};
use wire::messages::create_topics::{
    CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use wire::messages::init_producer_id::InitProducerIdResponse;
use wire::messages::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use wire::{ApiKey, Array, ErrorCode, Reader, RequestHeader, ResponseHeader, Writer};

use super::journal::{Journal, Partition};

/// One version of each API, which Kafka 4 and its clients also support.
const VERSIONS: [(ApiKey, i16); 6] = [
    (ApiKey::Produce, 3),
    (ApiKey::Metadata, 4),
    (ApiKey::ApiVersions, 0),
    (ApiKey::CreateTopics, 2),
    (ApiKey::DeleteTopics, 1),
    (ApiKey::InitProducerId, 0),
];
const NODE_ID: i32 = 1;
/// Over all topics.
const PARTITIONS_MAX: usize = 100_000;
/// Array elements in a request other than Produce.
const ELEMENTS_MAX: usize = 100;

pub(super) struct Handler {
    pub(super) journal: Journal,
    port: u16,
    topics: BTreeMap<String, Vec<Partition>>,
    next_producer_id: i64,
}

impl Handler {
    pub(super) fn new(port: u16, journal: Journal) -> Self {
        Self {
            journal,
            port,
            topics: BTreeMap::new(),
            next_producer_id: 0,
        }
    }

    /// Appends the response to `responses`. After an error the connection must be closed.
    pub(super) fn handle(&mut self, request: &[u8], responses: &mut Vec<u8>) -> Result<()> {
        let reader = &mut Reader::new(request).with_elements_max(ELEMENTS_MAX);
        let header = RequestHeader::decode(reader)?;
        let (key, version) = (header.api_key, header.api_version);
        let is_served = |(api, served): &(ApiKey, i16)| {
            *api as i16 == key && (*served == version || *api == ApiKey::ApiVersions)
        };
        let Some((api, served)) = VERSIONS.into_iter().find(is_served) else {
            bail!("version {version} of API {key} is not supported");
        };
        let bytes_before = responses.len();
        let writer = &mut Writer::new(responses);
        let start = writer.start_frame();
        let correlation_id = header.correlation_id;
        ResponseHeader { correlation_id }.encode(writer, api, served);
        let mut has_response = true;
        match api {
            ApiKey::Produce => has_response = self.produce(reader, writer)?,
            ApiKey::Metadata => self.metadata(reader, writer, version)?,
            ApiKey::CreateTopics => self.create_topics(reader, writer, version)?,
            ApiKey::DeleteTopics => self.delete_topics(reader, writer, version)?,
            ApiKey::InitProducerId => self.init_producer_id(writer, version)?,
            _ => api_versions(writer, version)?,
        }
        writer.end_frame(start)?;
        if !has_response {
            responses.truncate(bytes_before);
        }
        Ok(())
    }

    /// Version 3, in a single pass that writes the response while it reads the request. Returns false for `acks=0`.
    fn produce(&mut self, reader: &mut Reader<'_>, writer: &mut Writer<'_>) -> Result<bool> {
        let _transactional_id = read_string(reader)?;
        let acks = reader.read_i16()?;
        let _timeout_ms = reader.read_i32()?;
        for _ in 0..copy_count(reader, writer)? {
            let name = read_string(reader)?;
            writer.write_i16(name.len() as i16);
            writer.write(name.as_bytes());
            let topic = self.topics.get_mut(name);
            let partitions = topic.map(Vec::as_mut_slice).unwrap_or_default();
            for _ in 0..copy_count(reader, writer)? {
                let index = reader.read_i32()?;
                let bytes = reader.read_i32()?.max(0) as usize;
                let batch = reader.read_bytes(bytes)?;
                let appended = match partitions.get_mut(index as usize) {
                    Some(partition) => self.journal.append(partition, batch),
                    None => Err(ErrorCode::UnknownTopicOrPartition),
                };
                let log_append_time_ms = -1_i64;
                writer.write_i32(index);
                writer.write_i16(appended.err().unwrap_or(ErrorCode::None) as i16);
                writer.write(&appended.unwrap_or(-1).to_be_bytes());
                writer.write(&log_append_time_ms.to_be_bytes());
            }
        }
        let throttle_time_ms = 0;
        writer.write_i32(throttle_time_ms);
        Ok(acks != 0)
    }

    fn metadata(
        &self,
        reader: &mut Reader<'_>,
        writer: &mut Writer<'_>,
        version: i16,
    ) -> Result<()> {
        let mut names: Vec<&str> = match MetadataRequest::decode(reader, version)?.topics {
            Some(topics) => topics.iter().filter_map(|topic| topic.name).collect(),
            None => self.topics.keys().map(String::as_str).collect(),
        };
        names.sort_unstable();
        names.dedup();
        let replicas = [NODE_ID];
        let partition = |index| MetadataResponsePartition {
            partition_index: index as i32,
            leader_id: NODE_ID,
            replica_nodes: Array::from(&replicas),
            isr_nodes: Array::from(&replicas),
            ..MetadataResponsePartition::default()
        };
        let count = |name: &&str| self.topics.get(*name).map_or(0, Vec::len);
        let count_max = names.iter().map(count).max().unwrap_or(0);
        let partitions: Vec<_> = (0..count_max).map(partition).collect();
        let topic = |name| MetadataResponseTopic {
            error_code: unknown_unless(count(&name) > 0),
            name: Some(name),
            partitions: Array::from(&partitions[..count(&name)]),
            ..MetadataResponseTopic::default()
        };
        let topics: Vec<_> = names.into_iter().map(topic).collect();
        let brokers = [MetadataResponseBroker {
            node_id: NODE_ID,
            host: "127.0.0.1",
            port: self.port.into(),
            rack: None,
        }];
        let response = MetadataResponse {
            brokers: Array::from(&brokers),
            controller_id: NODE_ID,
            topics: Array::from(&topics),
            ..MetadataResponse::default()
        };
        Ok(response.encode(writer, version)?)
    }

    fn create_topics(
        &mut self,
        reader: &mut Reader<'_>,
        writer: &mut Writer<'_>,
        version: i16,
    ) -> Result<()> {
        let mut results = Vec::new();
        for topic in CreateTopicsRequest::decode(reader, version)?.topics.iter() {
            results.push(CreatableTopicResult {
                name: topic.name,
                error_code: self.create_topic(topic.name, topic.num_partitions) as i16,
                ..CreatableTopicResult::default()
            });
        }
        let response = CreateTopicsResponse {
            topics: Array::from(&results),
            ..CreateTopicsResponse::default()
        };
        Ok(response.encode(writer, version)?)
    }

    fn create_topic(&mut self, name: &str, partitions: i32) -> ErrorCode {
        if self.topics.contains_key(name) {
            return ErrorCode::TopicAlreadyExists;
        }
        let existing: usize = self.topics.values().map(Vec::len).sum();
        let count = usize::try_from(partitions).unwrap_or(0);
        if !(1..=PARTITIONS_MAX - existing).contains(&count) {
            return ErrorCode::InvalidPartitions;
        }
        let partitions = vec![Partition::default(); count];
        self.topics.insert(name.to_owned(), partitions);
        ErrorCode::None
    }

    fn delete_topics(
        &mut self,
        reader: &mut Reader<'_>,
        writer: &mut Writer<'_>,
        version: i16,
    ) -> Result<()> {
        let names = DeleteTopicsRequest::decode(reader, version)?.topic_names;
        let delete = |name| DeletableTopicResult {
            name: Some(name),
            error_code: unknown_unless(self.topics.remove(name).is_some()),
            ..DeletableTopicResult::default()
        };
        let results: Vec<_> = names.iter().map(delete).collect();
        let response = DeleteTopicsResponse {
            responses: Array::from(&results),
            ..DeleteTopicsResponse::default()
        };
        Ok(response.encode(writer, version)?)
    }

    fn init_producer_id(&mut self, writer: &mut Writer<'_>, version: i16) -> Result<()> {
        let response = InitProducerIdResponse {
            producer_id: self.next_producer_id,
            ..InitProducerIdResponse::default()
        };
        self.next_producer_id += 1;
        Ok(response.encode(writer, version)?)
    }
}

/// A client that asks in a newer version gets an error with the list, and asks again in version 0 (KIP-511).
fn api_versions(writer: &mut Writer<'_>, version: i16) -> Result<()> {
    let keys = VERSIONS.map(|(api, version)| ApiVersion {
        api_key: api as i16,
        min_version: version,
        max_version: version,
    });
    let error = match version {
        0 => ErrorCode::None,
        _ => ErrorCode::UnsupportedVersion,
    };
    let response = ApiVersionsResponse {
        error_code: error as i16,
        api_keys: Array::from(&keys),
        ..ApiVersionsResponse::default()
    };
    Ok(response.encode(writer, 0)?)
}

fn unknown_unless(exists: bool) -> i16 {
    match exists {
        true => ErrorCode::None as i16,
        false => ErrorCode::UnknownTopicOrPartition as i16,
    }
}

/// Null is read as the empty string.
fn read_string<'a>(reader: &mut Reader<'a>) -> Result<&'a str> {
    let bytes = reader.read_i16()?.max(0) as usize;
    Ok(str::from_utf8(reader.read_bytes(bytes)?)?)
}

/// Reads the length of a request's array, which is also that of the response's array.
fn copy_count(reader: &mut Reader<'_>, writer: &mut Writer<'_>) -> Result<i32> {
    let count = reader.read_i32()?.max(0);
    writer.write_i32(count);
    Ok(count)
}
