//! StreamsGroupDescribe (API 89): the topology and the members of Streams groups (KIP-1071).

use crate::schema::messages;
use crate::Array;

messages! {
    StreamsGroupDescribe: StreamsGroupDescribeRequest<'a> => StreamsGroupDescribeResponse<'a>;

    struct StreamsGroupDescribeRequest<'a> {
        group_ids: Array<'a, &'a str>,
        include_authorized_operations: bool,
        include_topology_description: bool [1..],
    }

    struct StreamsGroupDescribeResponse<'a> {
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
        topology: Option<Topology<'a>>,
        members: Array<'a, Member<'a>>,
        authorized_operations: i32 = -2147483648,
        topology_description: Option<TopologyDescription<'a>> [1..],
        topology_description_status: i8 [1..],
        assignor_name: Option<&'a str> [1..] ignorable,
    }

    struct Topology<'a> {
        epoch: i32,
        subtopologies: Option<Array<'a, Subtopology<'a>>>,
    }

    struct Subtopology<'a> {
        subtopology_id: &'a str,
        source_topics: Array<'a, &'a str>,
        repartition_sink_topics: Array<'a, &'a str>,
        state_changelog_topics: Array<'a, TopicInfo<'a>>,
        repartition_source_topics: Array<'a, TopicInfo<'a>>,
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

    struct Member<'a> {
        member_id: &'a str,
        member_epoch: i32,
        instance_id: Option<&'a str>,
        rack_id: Option<&'a str>,
        client_id: &'a str,
        client_host: &'a str,
        topology_epoch: i32,
        process_id: &'a str,
        user_endpoint: Option<Endpoint<'a>>,
        client_tags: Array<'a, KeyValue<'a>>,
        task_offsets: Array<'a, TaskOffset<'a>>,
        task_end_offsets: Array<'a, TaskOffset<'a>>,
        assignment: Assignment<'a>,
        target_assignment: Assignment<'a>,
        is_classic: bool,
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

    struct Assignment<'a> {
        active_tasks: Array<'a, TaskIds<'a>>,
        standby_tasks: Array<'a, TaskIds<'a>>,
        warmup_tasks: Array<'a, TaskIds<'a>>,
    }

    struct TaskIds<'a> {
        subtopology_id: &'a str,
        partitions: Array<'a, i32>,
    }

    struct TopologyDescription<'a> {
        subtopologies: Array<'a, TopologyDescriptionSubtopology<'a>>,
        global_stores: Array<'a, TopologyDescriptionGlobalStore<'a>>,
    }

    struct TopologyDescriptionSubtopology<'a> {
        subtopology_id: &'a str,
        nodes: Array<'a, TopologyDescriptionNode<'a>>,
    }

    struct TopologyDescriptionNode<'a> {
        name: &'a str,
        node_type: i8,
        source_topics: Array<'a, &'a str>,
        sink_topic: Option<&'a str>,
        stores: Array<'a, &'a str>,
        successors: Array<'a, &'a str>,
    }

    struct TopologyDescriptionGlobalStore<'a> {
        source: TopologyDescriptionNode<'a>,
        processor: TopologyDescriptionNode<'a>,
    }
}
