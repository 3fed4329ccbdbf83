//! StreamsGroupHeartbeat (API 88): a Kafka Streams thread joins, stays or leaves, and learns its tasks (KIP-1071).

use crate::schema::messages;
use crate::Array;

messages! {
    StreamsGroupHeartbeat: StreamsGroupHeartbeatRequest<'a> => StreamsGroupHeartbeatResponse<'a>;

    struct StreamsGroupHeartbeatRequest<'a> {
        group_id: &'a str,
        member_id: &'a str,
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<&'a str>,
        rack_id: Option<&'a str>,
        rebalance_timeout_ms: i32 = -1,
        topology: Option<Topology<'a>>,
        active_tasks: Option<Array<'a, TaskIds<'a>>>,
        standby_tasks: Option<Array<'a, TaskIds<'a>>>,
        warmup_tasks: Option<Array<'a, TaskIds<'a>>>,
        process_id: Option<&'a str>,
        user_endpoint: Option<Endpoint<'a>>,
        client_tags: Option<Array<'a, KeyValue<'a>>>,
        task_offsets: Option<Array<'a, TaskOffset<'a>>>,
        task_end_offsets: Option<Array<'a, TaskOffset<'a>>>,
        shutdown_application: bool,
    }

    struct Topology<'a> {
        epoch: i32,
        subtopologies: Array<'a, Subtopology<'a>>,
    }

    struct Subtopology<'a> {
        subtopology_id: &'a str,
        source_topics: Array<'a, &'a str>,
        source_topic_regex: Array<'a, &'a str>,
        state_changelog_topics: Array<'a, TopicInfo<'a>>,
        repartition_sink_topics: Array<'a, &'a str>,
        repartition_source_topics: Array<'a, TopicInfo<'a>>,
        copartition_groups: Array<'a, CopartitionGroup<'a>>,
    }

    struct TopicInfo<'a> {
        name: &'a str,
        partitions: i32,
        replication_factor: i16,
        topic_configs: Array<'a, KeyValue<'a>>,
    }

    struct KeyValue<'a> {
        key: &'a str,
        value: &'a str,
    }

    struct CopartitionGroup<'a> {
        source_topics: Array<'a, i16>,
        source_topic_regex: Array<'a, i16>,
        repartition_source_topics: Array<'a, i16>,
    }

    struct TaskIds<'a> {
        subtopology_id: &'a str,
        partitions: Array<'a, i32>,
    }

    struct Endpoint<'a> {
        host: &'a str,
        port: u16,
    }

    struct TaskOffset<'a> {
        subtopology_id: &'a str,
        partition: i32,
        offset: i64,
    }

    struct StreamsGroupHeartbeatResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        member_id: &'a str,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag_legacy: i32 [0],
        task_offset_interval_ms: i32,
        acceptable_recovery_lag: i64 [1..] ignorable = -1,
        status: Option<Array<'a, Status<'a>>> = Some(Default::default()),
        active_tasks: Option<Array<'a, TaskIds<'a>>>,
        standby_tasks: Option<Array<'a, TaskIds<'a>>>,
        warmup_tasks: Option<Array<'a, TaskIds<'a>>>,
        topology_description_required: bool [1..],
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Array<'a, EndpointToPartitions<'a>>>,
    }

    struct Status<'a> {
        status_code: i8,
        status_detail: &'a str,
    }

    struct EndpointToPartitions<'a> {
        user_endpoint: Endpoint<'a>,
        active_partitions: Array<'a, TopicPartition<'a>>,
        standby_partitions: Array<'a, TopicPartition<'a>>,
    }

    struct TopicPartition<'a> {
        topic: &'a str,
        partitions: Array<'a, i32>,
    }
}
