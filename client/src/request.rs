//! Requests that name their response, and the frames of both.

use anyhow::{Result, ensure};
use wire::messages as m;
use wire::{
    ApiKey, DecodeError, EncodeError, Reader, RequestHeader, ResponseHeader, Splice, Writer,
};

pub trait Request {
    /// It borrows from the received frame.
    type Response<'a>;
    const API: ApiKey;
    /// Later versions name topics by id, or replace fields that this client fills in.
    const VERSION_MAX: i16;

    fn write(&self, writer: &mut Writer<'_>, version: i16) -> Result<(), EncodeError>;

    fn read_response<'a>(
        reader: &mut Reader<'a>,
        version: i16,
    ) -> Result<Self::Response<'a>, DecodeError>;
}

macro_rules! requests {
    ($($api:ident $version:literal: $request:ty => $response:ty;)*) => {$(
        impl Request for $request {
            type Response<'a> = $response;
            const API: ApiKey = ApiKey::$api;
            const VERSION_MAX: i16 = $version;

            fn write(&self, writer: &mut Writer<'_>, version: i16) -> Result<(), EncodeError> {
                self.encode(writer, version)
            }

            fn read_response<'a>(
                reader: &mut Reader<'a>,
                version: i16,
            ) -> Result<Self::Response<'a>, DecodeError> {
                <$response>::decode(reader, version)
            }
        }
    )*};
}

/// OffsetFetch in the form that names several groups.
pub(crate) struct BatchedOffsetFetch<'a>(pub(crate) m::OffsetFetchRequest<'a>);

impl BatchedOffsetFetch<'_> {
    fn encode(&self, writer: &mut Writer<'_>, version: i16) -> Result<(), EncodeError> {
        self.0.encode(writer, version)
    }
}

requests! {
    AddPartitionsToTxn 3: m::AddPartitionsToTxnRequest<'_> => m::AddPartitionsToTxnResponse<'a>;
    AlterClientQuotas 1: m::AlterClientQuotasRequest<'_> => m::AlterClientQuotasResponse<'a>;
    AlterPartitionReassignments 0: m::AlterPartitionReassignmentsRequest<'_> => m::AlterPartitionReassignmentsResponse<'a>;
    AlterShareGroupOffsets 0: m::AlterShareGroupOffsetsRequest<'_> => m::AlterShareGroupOffsetsResponse<'a>;
    AlterUserScramCredentials 0: m::AlterUserScramCredentialsRequest<'_> => m::AlterUserScramCredentialsResponse<'a>;
    ConsumerGroupDescribe 0: m::ConsumerGroupDescribeRequest<'_> => m::ConsumerGroupDescribeResponse<'a>;
    ConsumerGroupHeartbeat 1: m::ConsumerGroupHeartbeatRequest<'_> => m::ConsumerGroupHeartbeatResponse<'a>;
    CreateAcls 3: m::CreateAclsRequest<'_> => m::CreateAclsResponse<'a>;
    CreatePartitions 3: m::CreatePartitionsRequest<'_> => m::CreatePartitionsResponse<'a>;
    CreateTopics 5: m::CreateTopicsRequest<'_> => m::CreateTopicsResponse<'a>;
    DeleteAcls 3: m::DeleteAclsRequest<'_> => m::DeleteAclsResponse<'a>;
    DeleteGroups 2: m::DeleteGroupsRequest<'_> => m::DeleteGroupsResponse<'a>;
    DeleteRecords 2: m::DeleteRecordsRequest<'_> => m::DeleteRecordsResponse<'a>;
    DeleteShareGroupOffsets 0: m::DeleteShareGroupOffsetsRequest<'_> => m::DeleteShareGroupOffsetsResponse<'a>;
    DeleteTopics 5: m::DeleteTopicsRequest<'_> => m::DeleteTopicsResponse<'a>;
    DescribeAcls 3: m::DescribeAclsRequest<'_> => m::DescribeAclsResponse<'a>;
    DescribeClientQuotas 1: m::DescribeClientQuotasRequest<'_> => m::DescribeClientQuotasResponse<'a>;
    DescribeCluster 2: m::DescribeClusterRequest => m::DescribeClusterResponse<'a>;
    DescribeConfigs 4: m::DescribeConfigsRequest<'_> => m::DescribeConfigsResponse<'a>;
    DescribeGroups 5: m::DescribeGroupsRequest<'_> => m::DescribeGroupsResponse<'a>;
    DescribeLogDirs 4: m::DescribeLogDirsRequest<'_> => m::DescribeLogDirsResponse<'a>;
    DescribeProducers 0: m::DescribeProducersRequest<'_> => m::DescribeProducersResponse<'a>;
    DescribeQuorum 2: m::DescribeQuorumRequest<'_> => m::DescribeQuorumResponse<'a>;
    DescribeShareGroupOffsets 1: m::DescribeShareGroupOffsetsRequest<'_> => m::DescribeShareGroupOffsetsResponse<'a>;
    DescribeTransactions 0: m::DescribeTransactionsRequest<'_> => m::DescribeTransactionsResponse<'a>;
    DescribeUserScramCredentials 0: m::DescribeUserScramCredentialsRequest<'_> => m::DescribeUserScramCredentialsResponse<'a>;
    ElectLeaders 2: m::ElectLeadersRequest<'_> => m::ElectLeadersResponse<'a>;
    EndTxn 3: m::EndTxnRequest<'_> => m::EndTxnResponse;
    Fetch 12: m::FetchRequest<'_> => m::FetchResponse<'a>;
    FindCoordinator 3: m::FindCoordinatorRequest<'_> => m::FindCoordinatorResponse<'a>;
    IncrementalAlterConfigs 1: m::IncrementalAlterConfigsRequest<'_> => m::IncrementalAlterConfigsResponse<'a>;
    InitProducerId 4: m::InitProducerIdRequest<'_> => m::InitProducerIdResponse;
    ListGroups 5: m::ListGroupsRequest<'_> => m::ListGroupsResponse<'a>;
    ListOffsets 9: m::ListOffsetsRequest<'_> => m::ListOffsetsResponse<'a>;
    ListPartitionReassignments 0: m::ListPartitionReassignmentsRequest<'_> => m::ListPartitionReassignmentsResponse<'a>;
    ListTransactions 0: m::ListTransactionsRequest<'_> => m::ListTransactionsResponse<'a>;
    Metadata 10: m::MetadataRequest<'_> => m::MetadataResponse<'a>;
    OffsetCommit 9: m::OffsetCommitRequest<'_> => m::OffsetCommitResponse<'a>;
    OffsetDelete 0: m::OffsetDeleteRequest<'_> => m::OffsetDeleteResponse<'a>;
    OffsetFetch 7: m::OffsetFetchRequest<'_> => m::OffsetFetchResponse<'a>;
    OffsetFetch 8: BatchedOffsetFetch<'_> => m::OffsetFetchResponse<'a>;
    OffsetForLeaderEpoch 4: m::OffsetForLeaderEpochRequest<'_> => m::OffsetForLeaderEpochResponse<'a>;
    Produce 9: m::ProduceRequest<'_> => m::ProduceResponse<'a>;
    SaslAuthenticate 2: m::SaslAuthenticateRequest<'_> => m::SaslAuthenticateResponse<'a>;
    SaslHandshake 1: m::SaslHandshakeRequest<'_> => m::SaslHandshakeResponse<'a>;
    ShareAcknowledge 2: m::ShareAcknowledgeRequest<'_> => m::ShareAcknowledgeResponse<'a>;
    ShareFetch 2: m::ShareFetchRequest<'_> => m::ShareFetchResponse<'a>;
    ShareGroupDescribe 1: m::ShareGroupDescribeRequest<'_> => m::ShareGroupDescribeResponse<'a>;
    ShareGroupHeartbeat 1: m::ShareGroupHeartbeatRequest<'_> => m::ShareGroupHeartbeatResponse<'a>;
    StreamsGroupDescribe 1: m::StreamsGroupDescribeRequest<'_> => m::StreamsGroupDescribeResponse<'a>;
    WriteTxnMarkers 1: m::WriteTxnMarkersRequest<'_> => m::WriteTxnMarkersResponse<'a>;
}

/// Appends a whole request frame and returns where in it spliced record bytes belong.
pub fn encode_request(
    request: &mut Vec<u8>,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    encode: impl FnOnce(&mut Writer<'_>) -> Result<(), EncodeError>,
) -> Result<Vec<Splice>, EncodeError> {
    let header = RequestHeader {
        api_key: api as i16,
        api_version: version,
        correlation_id,
        client_id: Some(crate::client_id::get()),
    };
    let mut writer = Writer::new(request);
    let start = writer.start_frame();
    header.encode(&mut writer)?;
    encode(&mut writer)?;
    writer.end_frame(start)?;
    Ok(writer.into_splices())
}

/// Checks the header of a response frame, which has no length prefix, and returns a reader of the message.
pub fn response_body(
    frame: &[u8],
    api: ApiKey,
    version: i16,
    correlation_id: i32,
) -> Result<Reader<'_>> {
    let mut reader = Reader::new(frame);
    ensure!(
        ResponseHeader::decode(&mut reader, api, version)?.correlation_id == correlation_id,
        "the response has the wrong correlation id"
    );
    Ok(reader)
}
