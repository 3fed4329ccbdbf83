//! Every message, one file per API. Types and fields are named as in Kafka's JSON schemas.

use crate::{ApiKey, DecodeError, EncodeError, Reader, Writer};

macro_rules! requests {
    ($($module:ident: $api:ident, $request:ident $(<$life:lifetime>)?, $response:ident;)*) => {
        $(
            pub mod $module;
            pub use $module::{$request, $response};
        )*

        /// A request of any API, as dispatch takes it apart.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(clippy::large_enum_variant, reason = "the broker decodes each request into its own type")]
        pub enum AnyRequest<'a> {
            $($api($request $(<$life>)?),)*
        }

        impl<'a> AnyRequest<'a> {
            /// Decodes the request that follows a header. Bytes that follow the request stay in the reader and are no error: librdkafka
            /// sends three too many when it asks for the metadata of all topics, and Kafka lets that pass.
            pub fn decode(api: ApiKey, version: i16, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$api => $request::decode(reader, version).map(Self::$api),)*
                }
            }

            /// Appends the request; see the messages' own `encode`.
            pub fn encode(&self, writer: &mut Writer<'_>, version: i16) -> Result<(), EncodeError> {
                match self {
                    $(Self::$api(request) => request.encode(writer, version),)*
                }
            }

            pub fn api(&self) -> ApiKey {
                match self {
                    $(Self::$api(_) => ApiKey::$api,)*
                }
            }
        }
    };
}

requests! {
    add_offsets_to_txn: AddOffsetsToTxn, AddOffsetsToTxnRequest<'a>, AddOffsetsToTxnResponse;
    add_partitions_to_txn: AddPartitionsToTxn, AddPartitionsToTxnRequest<'a>, AddPartitionsToTxnResponse;
    add_raft_voter: AddRaftVoter, AddRaftVoterRequest<'a>, AddRaftVoterResponse;
    alter_client_quotas: AlterClientQuotas, AlterClientQuotasRequest<'a>, AlterClientQuotasResponse;
    alter_configs: AlterConfigs, AlterConfigsRequest<'a>, AlterConfigsResponse;
    alter_partition_reassignments: AlterPartitionReassignments, AlterPartitionReassignmentsRequest<'a>, AlterPartitionReassignmentsResponse;
    alter_share_group_offsets: AlterShareGroupOffsets, AlterShareGroupOffsetsRequest<'a>, AlterShareGroupOffsetsResponse;
    alter_user_scram_credentials: AlterUserScramCredentials, AlterUserScramCredentialsRequest<'a>, AlterUserScramCredentialsResponse;
    api_versions: ApiVersions, ApiVersionsRequest<'a>, ApiVersionsResponse;
    consumer_group_describe: ConsumerGroupDescribe, ConsumerGroupDescribeRequest<'a>, ConsumerGroupDescribeResponse;
    consumer_group_heartbeat: ConsumerGroupHeartbeat, ConsumerGroupHeartbeatRequest<'a>, ConsumerGroupHeartbeatResponse;
    create_acls: CreateAcls, CreateAclsRequest<'a>, CreateAclsResponse;
    create_partitions: CreatePartitions, CreatePartitionsRequest<'a>, CreatePartitionsResponse;
    create_topics: CreateTopics, CreateTopicsRequest<'a>, CreateTopicsResponse;
    delete_acls: DeleteAcls, DeleteAclsRequest<'a>, DeleteAclsResponse;
    delete_groups: DeleteGroups, DeleteGroupsRequest<'a>, DeleteGroupsResponse;
    delete_records: DeleteRecords, DeleteRecordsRequest<'a>, DeleteRecordsResponse;
    delete_share_group_offsets: DeleteShareGroupOffsets, DeleteShareGroupOffsetsRequest<'a>, DeleteShareGroupOffsetsResponse;
    delete_topics: DeleteTopics, DeleteTopicsRequest<'a>, DeleteTopicsResponse;
    describe_acls: DescribeAcls, DescribeAclsRequest<'a>, DescribeAclsResponse;
    describe_client_quotas: DescribeClientQuotas, DescribeClientQuotasRequest<'a>, DescribeClientQuotasResponse;
    describe_cluster: DescribeCluster, DescribeClusterRequest, DescribeClusterResponse;
    describe_configs: DescribeConfigs, DescribeConfigsRequest<'a>, DescribeConfigsResponse;
    describe_groups: DescribeGroups, DescribeGroupsRequest<'a>, DescribeGroupsResponse;
    describe_log_dirs: DescribeLogDirs, DescribeLogDirsRequest<'a>, DescribeLogDirsResponse;
    describe_producers: DescribeProducers, DescribeProducersRequest<'a>, DescribeProducersResponse;
    describe_quorum: DescribeQuorum, DescribeQuorumRequest<'a>, DescribeQuorumResponse;
    describe_share_group_offsets: DescribeShareGroupOffsets, DescribeShareGroupOffsetsRequest<'a>, DescribeShareGroupOffsetsResponse;
    describe_topic_partitions: DescribeTopicPartitions, DescribeTopicPartitionsRequest<'a>, DescribeTopicPartitionsResponse;
    describe_transactions: DescribeTransactions, DescribeTransactionsRequest<'a>, DescribeTransactionsResponse;
    describe_user_scram_credentials: DescribeUserScramCredentials, DescribeUserScramCredentialsRequest<'a>, DescribeUserScramCredentialsResponse;
    elect_leaders: ElectLeaders, ElectLeadersRequest<'a>, ElectLeadersResponse;
    end_txn: EndTxn, EndTxnRequest<'a>, EndTxnResponse;
    fetch: Fetch, FetchRequest<'a>, FetchResponse;
    find_coordinator: FindCoordinator, FindCoordinatorRequest<'a>, FindCoordinatorResponse;
    heartbeat: Heartbeat, HeartbeatRequest<'a>, HeartbeatResponse;
    incremental_alter_configs: IncrementalAlterConfigs, IncrementalAlterConfigsRequest<'a>, IncrementalAlterConfigsResponse;
    init_producer_id: InitProducerId, InitProducerIdRequest<'a>, InitProducerIdResponse;
    join_group: JoinGroup, JoinGroupRequest<'a>, JoinGroupResponse;
    leave_group: LeaveGroup, LeaveGroupRequest<'a>, LeaveGroupResponse;
    list_config_resources: ListConfigResources, ListConfigResourcesRequest<'a>, ListConfigResourcesResponse;
    list_groups: ListGroups, ListGroupsRequest<'a>, ListGroupsResponse;
    list_offsets: ListOffsets, ListOffsetsRequest<'a>, ListOffsetsResponse;
    list_partition_reassignments: ListPartitionReassignments, ListPartitionReassignmentsRequest<'a>, ListPartitionReassignmentsResponse;
    list_transactions: ListTransactions, ListTransactionsRequest<'a>, ListTransactionsResponse;
    metadata: Metadata, MetadataRequest<'a>, MetadataResponse;
    offset_commit: OffsetCommit, OffsetCommitRequest<'a>, OffsetCommitResponse;
    offset_delete: OffsetDelete, OffsetDeleteRequest<'a>, OffsetDeleteResponse;
    offset_fetch: OffsetFetch, OffsetFetchRequest<'a>, OffsetFetchResponse;
    offset_for_leader_epoch: OffsetForLeaderEpoch, OffsetForLeaderEpochRequest<'a>, OffsetForLeaderEpochResponse;
    produce: Produce, ProduceRequest<'a>, ProduceResponse;
    remove_raft_voter: RemoveRaftVoter, RemoveRaftVoterRequest<'a>, RemoveRaftVoterResponse;
    sasl_authenticate: SaslAuthenticate, SaslAuthenticateRequest<'a>, SaslAuthenticateResponse;
    sasl_handshake: SaslHandshake, SaslHandshakeRequest<'a>, SaslHandshakeResponse;
    share_acknowledge: ShareAcknowledge, ShareAcknowledgeRequest<'a>, ShareAcknowledgeResponse;
    share_fetch: ShareFetch, ShareFetchRequest<'a>, ShareFetchResponse;
    share_group_describe: ShareGroupDescribe, ShareGroupDescribeRequest<'a>, ShareGroupDescribeResponse;
    share_group_heartbeat: ShareGroupHeartbeat, ShareGroupHeartbeatRequest<'a>, ShareGroupHeartbeatResponse;
    streams_group_describe: StreamsGroupDescribe, StreamsGroupDescribeRequest<'a>, StreamsGroupDescribeResponse;
    streams_group_heartbeat: StreamsGroupHeartbeat, StreamsGroupHeartbeatRequest<'a>, StreamsGroupHeartbeatResponse;
    sync_group: SyncGroup, SyncGroupRequest<'a>, SyncGroupResponse;
    txn_offset_commit: TxnOffsetCommit, TxnOffsetCommitRequest<'a>, TxnOffsetCommitResponse;
    unregister_broker: UnregisterBroker, UnregisterBrokerRequest, UnregisterBrokerResponse;
    update_features: UpdateFeatures, UpdateFeaturesRequest<'a>, UpdateFeaturesResponse;
    write_txn_markers: WriteTxnMarkers, WriteTxnMarkersRequest<'a>, WriteTxnMarkersResponse;
}
