//! ShareGroupHeartbeat (API 76): a member of a share group joins, stays or leaves, and learns its assignment (KIP-932).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    ShareGroupHeartbeat: ShareGroupHeartbeatRequest<'a> => ShareGroupHeartbeatResponse<'a>;

    struct ShareGroupHeartbeatRequest<'a> {
        group_id: &'a str,
        member_id: &'a str,
        member_epoch: i32,
        rack_id: Option<&'a str>,
        subscribed_topic_names: Option<Array<'a, &'a str>>,
    }

    struct ShareGroupHeartbeatResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        member_id: Option<&'a str>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment<'a>>,
    }

    struct Assignment<'a> {
        topic_partitions: Array<'a, TopicPartitions<'a>>,
    }

    struct TopicPartitions<'a> {
        topic_id: Uuid,
        partitions: Array<'a, i32>,
    }
}
