//! AlterShareGroupOffsets (API 91): resets the start offsets of an empty share group (KIP-932).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    AlterShareGroupOffsets: AlterShareGroupOffsetsRequest<'a> => AlterShareGroupOffsetsResponse<'a>;

    struct AlterShareGroupOffsetsRequest<'a> {
        group_id: &'a str,
        topics: Array<'a, AlterShareGroupOffsetsRequestTopic<'a>>,
    }

    struct AlterShareGroupOffsetsRequestTopic<'a> {
        topic_name: &'a str,
        partitions: Array<'a, AlterShareGroupOffsetsRequestPartition>,
    }

    struct AlterShareGroupOffsetsRequestPartition {
        partition_index: i32,
        start_offset: i64,
    }

    struct AlterShareGroupOffsetsResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        responses: Array<'a, AlterShareGroupOffsetsResponseTopic<'a>>,
    }

    struct AlterShareGroupOffsetsResponseTopic<'a> {
        topic_name: &'a str,
        topic_id: Uuid,
        partitions: Array<'a, AlterShareGroupOffsetsResponsePartition<'a>>,
    }

    struct AlterShareGroupOffsetsResponsePartition<'a> {
        partition_index: i32,
        error_code: i16,
        error_message: Option<&'a str>,
    }
}
