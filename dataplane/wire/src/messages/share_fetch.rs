//! ShareFetch (API 78): acquires records for a member of a share group, and may acknowledge earlier ones (KIP-932).

use crate::schema::messages;
use crate::{Array, Records, Uuid};

messages! {
    ShareFetch: ShareFetchRequest<'a> => ShareFetchResponse<'a>;

    struct ShareFetchRequest<'a> {
        group_id: Option<&'a str>,
        member_id: Option<&'a str> = Some(Default::default()),
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        share_acquire_mode: i8 [2..] ignorable,
        is_renew_ack: bool [2..],
        topics: Array<'a, FetchTopic<'a>>,
        forgotten_topics_data: Array<'a, ForgottenTopic<'a>>,
    }

    struct FetchTopic<'a> {
        topic_id: Uuid,
        partitions: Array<'a, FetchPartition<'a>>,
    }

    struct FetchPartition<'a> {
        partition_index: i32,
        acknowledgement_batches: Array<'a, AcknowledgementBatch<'a>>,
    }

    struct AcknowledgementBatch<'a> {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Array<'a, i8>,
    }

    struct ForgottenTopic<'a> {
        topic_id: Uuid,
        partitions: Array<'a, i32>,
    }

    struct ShareFetchResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        acquisition_lock_timeout_ms: i32,
        responses: Array<'a, ShareFetchableTopicResponse<'a>>,
        node_endpoints: Array<'a, NodeEndpoint<'a>>,
    }

    struct ShareFetchableTopicResponse<'a> {
        topic_id: Uuid,
        partitions: Array<'a, PartitionData<'a>>,
    }

    struct PartitionData<'a> {
        partition_index: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        acknowledge_error_code: i16,
        acknowledge_error_message: Option<&'a str>,
        current_leader: LeaderIdAndEpoch,
        records: Option<Records<'a>> [1.., null 0] = Some(Default::default()),
        acquired_records: Array<'a, AcquiredRecords>,
    }

    struct LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    struct AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    struct NodeEndpoint<'a> {
        node_id: i32,
        host: &'a str,
        port: i32,
        rack: Option<&'a str>,
    }
}
