//! A broker's answer, whole and in pieces, of every API and version: what our own clients decode.
#![no_main]

use libfuzzer_sys::fuzz_target;
use wire::messages::*;
use wire::{ApiKey, DecodeError, Reader, ResponseHeader, Scratch};

fuzz_target!(|input: (u8, u8, u8, &[u8])| {
    let (api, version, cut, bytes) = input;
    let Some(api) = ApiKey::from_i16(api.into()) else {
        return;
    };
    let version = version.into();
    if !api.supports(version) {
        return;
    }
    let mut reader = Reader::new(bytes);
    let whole = decode(api, version, &mut reader);

    let middle = usize::from(cut).min(bytes.len());
    let parts = [&bytes[..middle], &bytes[middle..]];
    let scratch = Scratch::new();
    let mut reader = Reader::fragments(&parts, &scratch);
    assert_eq!(whole, decode(api, version, &mut reader));
});

/// Decodes an answer, and gives it in words, which say all that it has.
fn decode(api: ApiKey, version: i16, reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    ResponseHeader::decode(reader, api, version)?;
    macro_rules! decoded {
        ($($api:ident: $response:ident,)*) => {
            match api {
                $(ApiKey::$api => $response::decode(reader, version).map(|message| format!("{message:?}")),)*
            }
        };
    }
    decoded! {
        AddOffsetsToTxn: AddOffsetsToTxnResponse,
        AddPartitionsToTxn: AddPartitionsToTxnResponse,
        AddRaftVoter: AddRaftVoterResponse,
        AlterClientQuotas: AlterClientQuotasResponse,
        AlterConfigs: AlterConfigsResponse,
        AlterPartitionReassignments: AlterPartitionReassignmentsResponse,
        AlterShareGroupOffsets: AlterShareGroupOffsetsResponse,
        AlterUserScramCredentials: AlterUserScramCredentialsResponse,
        ApiVersions: ApiVersionsResponse,
        ConsumerGroupDescribe: ConsumerGroupDescribeResponse,
        ConsumerGroupHeartbeat: ConsumerGroupHeartbeatResponse,
        CreateAcls: CreateAclsResponse,
        CreatePartitions: CreatePartitionsResponse,
        CreateTopics: CreateTopicsResponse,
        DeleteAcls: DeleteAclsResponse,
        DeleteGroups: DeleteGroupsResponse,
        DeleteRecords: DeleteRecordsResponse,
        DeleteShareGroupOffsets: DeleteShareGroupOffsetsResponse,
        DeleteTopics: DeleteTopicsResponse,
        DescribeAcls: DescribeAclsResponse,
        DescribeClientQuotas: DescribeClientQuotasResponse,
        DescribeCluster: DescribeClusterResponse,
        DescribeConfigs: DescribeConfigsResponse,
        DescribeGroups: DescribeGroupsResponse,
        DescribeLogDirs: DescribeLogDirsResponse,
        DescribeProducers: DescribeProducersResponse,
        DescribeQuorum: DescribeQuorumResponse,
        DescribeShareGroupOffsets: DescribeShareGroupOffsetsResponse,
        DescribeTopicPartitions: DescribeTopicPartitionsResponse,
        DescribeTransactions: DescribeTransactionsResponse,
        DescribeUserScramCredentials: DescribeUserScramCredentialsResponse,
        ElectLeaders: ElectLeadersResponse,
        EndTxn: EndTxnResponse,
        Fetch: FetchResponse,
        FindCoordinator: FindCoordinatorResponse,
        Heartbeat: HeartbeatResponse,
        IncrementalAlterConfigs: IncrementalAlterConfigsResponse,
        InitProducerId: InitProducerIdResponse,
        JoinGroup: JoinGroupResponse,
        LeaveGroup: LeaveGroupResponse,
        ListConfigResources: ListConfigResourcesResponse,
        ListGroups: ListGroupsResponse,
        ListOffsets: ListOffsetsResponse,
        ListPartitionReassignments: ListPartitionReassignmentsResponse,
        ListTransactions: ListTransactionsResponse,
        Metadata: MetadataResponse,
        OffsetCommit: OffsetCommitResponse,
        OffsetDelete: OffsetDeleteResponse,
        OffsetFetch: OffsetFetchResponse,
        OffsetForLeaderEpoch: OffsetForLeaderEpochResponse,
        Produce: ProduceResponse,
        RemoveRaftVoter: RemoveRaftVoterResponse,
        SaslAuthenticate: SaslAuthenticateResponse,
        SaslHandshake: SaslHandshakeResponse,
        ShareAcknowledge: ShareAcknowledgeResponse,
        ShareFetch: ShareFetchResponse,
        ShareGroupDescribe: ShareGroupDescribeResponse,
        ShareGroupHeartbeat: ShareGroupHeartbeatResponse,
        StreamsGroupDescribe: StreamsGroupDescribeResponse,
        StreamsGroupHeartbeat: StreamsGroupHeartbeatResponse,
        SyncGroup: SyncGroupResponse,
        TxnOffsetCommit: TxnOffsetCommitResponse,
        UnregisterBroker: UnregisterBrokerResponse,
        UpdateFeatures: UpdateFeaturesResponse,
        WriteTxnMarkers: WriteTxnMarkersResponse,
    }
}
