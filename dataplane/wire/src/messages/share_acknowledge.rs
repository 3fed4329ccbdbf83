//! ShareAcknowledge (API 79): accepts, releases, rejects or renews acquired records (KIP-932).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    ShareAcknowledge: ShareAcknowledgeRequest<'a> => ShareAcknowledgeResponse<'a>;

    struct ShareAcknowledgeRequest<'a> {
        group_id: Option<&'a str>,
        member_id: Option<&'a str> = Some(Default::default()),
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Array<'a, AcknowledgeTopic<'a>>,
    }

    struct AcknowledgeTopic<'a> {
        topic_id: Uuid,
        partitions: Array<'a, AcknowledgePartition<'a>>,
    }

    struct AcknowledgePartition<'a> {
        partition_index: i32,
        acknowledgement_batches: Array<'a, AcknowledgementBatch<'a>>,
    }

    struct AcknowledgementBatch<'a> {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Array<'a, i8>,
    }

    struct ShareAcknowledgeResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        acquisition_lock_timeout_ms: i32 [2..] ignorable,
        responses: Array<'a, ShareAcknowledgeTopicResponse<'a>>,
        node_endpoints: Array<'a, NodeEndpoint<'a>>,
    }

    struct ShareAcknowledgeTopicResponse<'a> {
        topic_id: Uuid,
        partitions: Array<'a, PartitionData<'a>>,
    }

    struct PartitionData<'a> {
        partition_index: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        current_leader: LeaderIdAndEpoch,
    }

    struct LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    struct NodeEndpoint<'a> {
        node_id: i32,
        host: &'a str,
        port: i32,
        rack: Option<&'a str>,
    }
}
