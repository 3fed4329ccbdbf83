//! The requests of a share consumer, for one partition at a time.

use control_api::ids::BrokerId;
use dataplane::messages::share::AckKind;
use wire::messages::{
    AnyRequest, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, share_acknowledge,
    share_fetch,
};
use wire::{ApiKey, Array, ErrorCode, Uuid};

use crate::cluster::by_id::Place;
use crate::cluster::client::{Produced, answer_reader, records_of};
use crate::cluster::customer::Customer;
use crate::cluster::transactional::calls::CoordinatorType;

pub const GROUP: &str = "queue";
pub const CLOSING: i32 = -1;

const VERSION: i16 = 2;
const HEARTBEAT_VERSION: i16 = 1;
const WAIT_MS: i32 = 100;

pub struct Session {
    pub member: String,
    pub broker: BrokerId,
    pub place: Place,
    pub epoch: i32,
}

/// A response without a session error.
#[derive(Debug, Default)]
pub struct Reply {
    pub fetch_error: i16,
    pub ack_error: i16,
    /// Each acquired offset with its delivery count.
    pub acquired: Vec<(i64, i16)>,
    pub records: Vec<Produced>,
}

impl Session {
    pub async fn fetch(
        &mut self,
        customer: &mut Customer,
        acks: &[(i64, AckKind)],
        records_max: i32,
        is_strict: bool,
    ) -> Option<Reply> {
        let types = Vec::from_iter(acks.iter().map(|(_, kind)| [*kind as i8]));
        let batches =
            acks.iter()
                .zip(&types)
                .map(|((offset, _), types)| share_fetch::AcknowledgementBatch {
                    first_offset: *offset,
                    last_offset: *offset,
                    acknowledge_types: Array::from(types),
                });
        let batches = Vec::from_iter(batches);
        let partitions = [share_fetch::FetchPartition {
            partition_index: self.place.partition,
            acknowledgement_batches: Array::from(&batches),
        }];
        let topics = [share_fetch::FetchTopic {
            topic_id: Uuid(self.place.id.0),
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::ShareFetch(ShareFetchRequest {
            group_id: Some(GROUP),
            member_id: Some(&self.member),
            share_session_epoch: self.epoch,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_records: records_max,
            batch_size: records_max,
            share_acquire_mode: is_strict.into(),
            topics: Array::from(&topics),
            ..Default::default()
        });
        self.epoch += 1;
        let bytes = customer
            .ask(self.broker, async |client| {
                client.exchange(request, VERSION).await
            })
            .await?;
        let response = ShareFetchResponse::decode(
            &mut answer_reader(&bytes, ApiKey::ShareFetch, VERSION),
            VERSION,
        )
        .unwrap();
        let data = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter())
            .next()
            .unwrap_or_default();
        let acquired = data.acquired_records.iter().flat_map(|it| {
            (it.first_offset..=it.last_offset).map(move |offset| (offset, it.delivery_count))
        });
        (response.error_code == 0).then(|| Reply {
            fetch_error: data.error_code,
            ack_error: data.acknowledge_error_code,
            acquired: acquired.collect(),
            records: records_of(data.records.unwrap_or_default(), 0),
        })
    }

    pub async fn acknowledge(
        &mut self,
        customer: &mut Customer,
        acks: &[(i64, AckKind)],
    ) -> Option<Reply> {
        let types = Vec::from_iter(acks.iter().map(|(_, kind)| [*kind as i8]));
        let batches = acks.iter().zip(&types).map(|((offset, _), types)| {
            share_acknowledge::AcknowledgementBatch {
                first_offset: *offset,
                last_offset: *offset,
                acknowledge_types: Array::from(types),
            }
        });
        let batches = Vec::from_iter(batches);
        let partitions = [share_acknowledge::AcknowledgePartition {
            partition_index: self.place.partition,
            acknowledgement_batches: Array::from(&batches),
        }];
        let topics = [share_acknowledge::AcknowledgeTopic {
            topic_id: Uuid(self.place.id.0),
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::ShareAcknowledge(ShareAcknowledgeRequest {
            group_id: Some(GROUP),
            member_id: Some(&self.member),
            share_session_epoch: self.epoch,
            is_renew_ack: false,
            topics: Array::from(&topics),
        });
        self.epoch += 1;
        let bytes = customer
            .ask(self.broker, async |client| {
                client.exchange(request, VERSION).await
            })
            .await?;
        let response = ShareAcknowledgeResponse::decode(
            &mut answer_reader(&bytes, ApiKey::ShareAcknowledge, VERSION),
            VERSION,
        )
        .unwrap();
        let data = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter())
            .next()
            .unwrap_or_default();
        (response.error_code == 0).then(|| Reply {
            ack_error: data.error_code,
            ..Reply::default()
        })
    }
}

/// Sends one heartbeat, and returns the epoch for the next one.
pub async fn heartbeat(customer: &mut Customer, epoch: i32, topics: &[&str]) -> i32 {
    let Some(coordinator) = customer
        .find_coordinator(CoordinatorType::Group, GROUP)
        .await
    else {
        return epoch;
    };
    let request = AnyRequest::ShareGroupHeartbeat(ShareGroupHeartbeatRequest {
        group_id: GROUP,
        member_id: "subscriber",
        member_epoch: epoch,
        rack_id: None,
        subscribed_topic_names: Some(Array::from(topics)),
    });
    let Some(bytes) = customer
        .ask(coordinator, async |client| {
            client.exchange(request, HEARTBEAT_VERSION).await
        })
        .await
    else {
        return epoch;
    };
    let mut reader = answer_reader(&bytes, ApiKey::ShareGroupHeartbeat, HEARTBEAT_VERSION);
    let response = ShareGroupHeartbeatResponse::decode(&mut reader, HEARTBEAT_VERSION).unwrap();
    match ErrorCode::from_i16(response.error_code).unwrap() {
        ErrorCode::None => response.member_epoch,
        ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::GroupIdNotFound => 0,
        _ => epoch,
    }
}
