//! DescribeShareGroupOffsets (API 90): the start offsets and the lag of share groups (KIP-932, KIP-1226).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest<'a> => DescribeShareGroupOffsetsResponse<'a>;

    struct DescribeShareGroupOffsetsRequest<'a> {
        groups: Array<'a, DescribeShareGroupOffsetsRequestGroup<'a>>,
    }

    struct DescribeShareGroupOffsetsRequestGroup<'a> {
        group_id: &'a str,
        topics: Option<Array<'a, DescribeShareGroupOffsetsRequestTopic<'a>>> = Some(Default::default()),
    }

    struct DescribeShareGroupOffsetsRequestTopic<'a> {
        topic_name: &'a str,
        partitions: Array<'a, i32>,
    }

    struct DescribeShareGroupOffsetsResponse<'a> {
        throttle_time_ms: i32,
        groups: Array<'a, DescribeShareGroupOffsetsResponseGroup<'a>>,
    }

    struct DescribeShareGroupOffsetsResponseGroup<'a> {
        group_id: &'a str,
        topics: Array<'a, DescribeShareGroupOffsetsResponseTopic<'a>>,
        error_code: i16,
        error_message: Option<&'a str>,
    }

    struct DescribeShareGroupOffsetsResponseTopic<'a> {
        topic_name: &'a str,
        topic_id: Uuid,
        partitions: Array<'a, DescribeShareGroupOffsetsResponsePartition<'a>>,
    }

    struct DescribeShareGroupOffsetsResponsePartition<'a> {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [1..] ignorable = -1,
        error_code: i16,
        error_message: Option<&'a str>,
    }
}
