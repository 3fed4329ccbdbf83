//! ShareGroupDescribe (API 77): the state and the members of share groups (KIP-932).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    ShareGroupDescribe: ShareGroupDescribeRequest<'a> => ShareGroupDescribeResponse<'a>;

    struct ShareGroupDescribeRequest<'a> {
        group_ids: Array<'a, &'a str>,
        include_authorized_operations: bool,
    }

    struct ShareGroupDescribeResponse<'a> {
        throttle_time_ms: i32,
        groups: Array<'a, DescribedGroup<'a>>,
    }

    struct DescribedGroup<'a> {
        error_code: i16,
        error_message: Option<&'a str>,
        group_id: &'a str,
        group_state: &'a str,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: &'a str,
        members: Array<'a, Member<'a>>,
        authorized_operations: i32 = -2147483648,
    }

    struct Member<'a> {
        member_id: &'a str,
        rack_id: Option<&'a str>,
        member_epoch: i32,
        client_id: &'a str,
        client_host: &'a str,
        subscribed_topic_names: Array<'a, &'a str>,
        assignment: Assignment<'a>,
    }

    struct Assignment<'a> {
        topic_partitions: Array<'a, TopicPartitions<'a>>,
    }

    struct TopicPartitions<'a> {
        topic_id: Uuid,
        topic_name: &'a str,
        partitions: Array<'a, i32>,
    }
}
