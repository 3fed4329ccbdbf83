//! TxnOffsetCommit (API 28): commit offsets of a group as part of a transaction. Version 6 names topics by id (KIP-1319).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    TxnOffsetCommit: TxnOffsetCommitRequest<'a> => TxnOffsetCommitResponse<'a>;

    struct TxnOffsetCommitRequest<'a> {
        transactional_id: &'a str,
        group_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 [3..] = -1,
        member_id: &'a str [3..],
        group_instance_id: Option<&'a str> [3..],
        topics: Array<'a, TxnOffsetCommitRequestTopic<'a>>,
    }

    struct TxnOffsetCommitRequestTopic<'a> {
        name: &'a str [0..=5] ignorable,
        topic_id: Uuid [6..] ignorable,
        partitions: Array<'a, TxnOffsetCommitRequestPartition<'a>>,
    }

    struct TxnOffsetCommitRequestPartition<'a> {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2..] ignorable = -1,
        committed_metadata: Option<&'a str> = Some(""),
    }

    struct TxnOffsetCommitResponse<'a> {
        throttle_time_ms: i32,
        topics: Array<'a, TxnOffsetCommitResponseTopic<'a>>,
    }

    struct TxnOffsetCommitResponseTopic<'a> {
        name: &'a str [0..=5] ignorable,
        topic_id: Uuid [6..] ignorable,
        partitions: Array<'a, TxnOffsetCommitResponsePartition>,
    }

    struct TxnOffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}
