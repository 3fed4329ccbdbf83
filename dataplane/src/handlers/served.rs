//! The table of the APIs that this broker serves, each with its permission, its handler and that handler's versions.
//!
//! An API without a row, or a row without a permission, does not compile. A handler checks the row's permission for each resource of
//! its request, through [`RequestContext::access`], because Kafka's responses report denials for each resource.

use super::*;
use crate::io::{Charge, Gather, Instant, Io};
use crate::limits::{FETCH_WAIT_UNDER_PRESSURE_MS_MAX, REQUEST_ELEMENT_BYTES};
use crate::request::access::Rule;
use crate::request::context::{self, RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::later::Handled;
use crate::request::memory::{RequestMemory, element_bytes};
use crate::shard::Shard;
use control_api::security::acl::{Operation, ResourceType};
use wire::{APIS, ApiKey, Reader, messages};

/// What a request may use on its way to its handler.
pub(crate) struct Call<'a, I: Io> {
    pub(crate) shard: &'a Rc<Shard<I>>,
    pub(crate) state: &'a HandlerState,
    pub(crate) request_memory: &'a RequestMemory,
    pub(crate) listing_memory: &'a RequestMemory,
    pub(crate) version: i16,
    /// For the copy of its frame.
    pub(crate) copied: Option<&'a Charge>,
    /// When its turn came.
    pub(crate) at: Instant,
}

impl<I: Io> Call<'_, I> {
    fn topics(&self) -> usize {
        self.shard.with_image(|image| image.topics.len())
    }

    /// The elements to reserve for a listing whose size only its handler finds out. A shard builds
    /// at most four of those at a time.
    fn unknown(&self) -> usize {
        self.shard.budgets.listings / 4 / REQUEST_ELEMENT_BYTES
    }

    /// Waits for the memory that a request and its response may take.
    async fn reserve(&self, api: ApiKey, elements: usize, listed: usize) -> Option<Charge> {
        let memory = if listed > 0 {
            self.listing_memory
        } else {
            self.request_memory
        };
        let bytes = elements
            .saturating_add(listed)
            .saturating_mul(element_bytes(api));
        memory.charge(&self.shard.io, bytes).await
    }
}

/// A handler gets the shard's `Services`, or the whole shard if its row says `on shard`.
///
/// The options of a row:
/// - `with`: state that the handler takes;
/// - `timeout`: the field that sets the request's deadline;
/// - `unnamed`: how many elements the request means without naming them, which count against the request memory;
/// - `lists`: how many elements its response may add to those; with any, the request counts against the listing memory instead;
/// - `limit`: a function that lowers what the request asks for.
macro_rules! apis {
    (@context $shard:ident) => { &$shard.services };
    (@context $shard:ident shard) => { $shard };
    (@rule nothing) => { Rule::Open };
    (@rule $operation:ident on $resource:ident) => { Rule::Needs(Operation::$operation, ResourceType::$resource) };
    (
        |$call:ident|
        Produce needs [$($produce_rule:tt)+];
        $($api:ident needs [$($rule:tt)+]: $module:ident :: $request:ident $(on $scope:ident)? $({
            $(with: $state:expr,)? $(timeout: $timeout_ms:ident,)? $(unnamed: $unnamed:expr,)? $(lists: $lists:expr,)? $(limit: $limit:ident,)?
        })?;)*
    ) => {
        /// The versions of an API that are answered.
        #[inline]
        pub fn versions(api: ApiKey) -> Versions {
            match api {
                ApiKey::Produce => produce::VERSIONS,
                $(ApiKey::$api => $module::VERSIONS,)*
            }
        }

        /// The main permission that an API needs.
        #[inline]
        pub fn rule(api: ApiKey) -> Rule {
            match api {
                ApiKey::Produce => apis!(@rule $($produce_rule)+),
                $(ApiKey::$api => apis!(@rule $($rule)+),)*
            }
        }

        /// Decodes a request, waits for the memory that it may come to, and awaits its handler. Produce takes another way.
        /// It also returns that reservation, for the response.
        pub(crate) async fn handle<I: Io>(
            $call: Call<'_, I>,
            mut context: RequestContext<'_>,
            reader: &mut Reader<'_>,
            answer: &mut Gather,
        ) -> Result<(Handled, Option<Charge>), RequestError> {
            let (api, shard) = (context.to.api, $call.shard);
            match api {
                ApiKey::Produce => Err(RequestError::UnknownApi(api as i16)),
                $(ApiKey::$api => {
                    let request = messages::$request::decode_in_turns(reader, context.version()).await?;
                    $($(context.deadline = context::deadline($call.at, request.$timeout_ms);)?)?
                    let unnamed = 0 $($(+ elements(&request, $unnamed))?)?;
                    let listed = 0 $($(+ elements(&request, $lists))?)?;
                    let elements = shard.budgets.request_elements() - reader.elements_left() + unnamed;
                    let reserved = $call.reserve(api, elements, listed).await;
                    $($(let request = $limit(request, shard, &context, [$call.copied, reserved.as_ref()]);)?)?
                    let handled = $module::handle(apis!(@context shard $($scope)?), $($($state,)?)? &context, &request, answer).await?;
                    Ok((Handled::from(handled), reserved))
                })*
            }
        }
    };
}

apis! {
    |call|
    Produce needs [Write on Topic];
    Fetch needs [Read on Topic]: fetch::FetchRequest on shard {
        with: &call.state.fetch_sessions,
        unnamed: |request| call.state.fetch_sessions.borrow().partitions_of(request.session_id),
        limit: limit_fetch,
    };
    ListOffsets needs [Describe on Topic]: list_offsets::ListOffsetsRequest on shard;
    Metadata needs [Describe on Topic]: metadata::MetadataRequest {
        with: metadata::State {
            new_topics: &call.state.new_topics,
            responses: &call.state.metadata_responses,
        },
        unnamed: |request| if metadata::asks_for_all(request, call.version) { call.topics() } else { 0 },
    };
    OffsetCommit needs [Read on Group]: offset_commit::OffsetCommitRequest { with: &call.state.commits, };
    OffsetFetch needs [Describe on Group]: offset_fetch::OffsetFetchRequest {
        with: &call.state.commits,
        lists: |request| if offset_fetch::asks_for_all(request) { call.unknown() } else { 0 },
    };
    FindCoordinator needs [Describe on Group]: find_coordinator::FindCoordinatorRequest;
    JoinGroup needs [Read on Group]: join_group::JoinGroupRequest;
    Heartbeat needs [Read on Group]: heartbeat::HeartbeatRequest;
    LeaveGroup needs [Read on Group]: leave_group::LeaveGroupRequest;
    SyncGroup needs [Read on Group]: sync_group::SyncGroupRequest;
    DescribeGroups needs [Describe on Group]: describe_groups::DescribeGroupsRequest { lists: |_| call.unknown(), };
    ListGroups needs [Describe on Group]: list_groups::ListGroupsRequest { lists: |_| 2 * call.unknown(), };
    SaslHandshake needs [nothing]: sasl_handshake::SaslHandshakeRequest on shard;
    ApiVersions needs [nothing]: api_versions::ApiVersionsRequest { with: &told(), };
    CreateTopics needs [Create on Topic]: create_topics::CreateTopicsRequest on shard { timeout: timeout_ms, };
    DeleteTopics needs [Delete on Topic]: delete_topics::DeleteTopicsRequest { timeout: timeout_ms, };
    DeleteRecords needs [Delete on Topic]: delete_records::DeleteRecordsRequest on shard { with: &call.state.commits, timeout: timeout_ms, };
    InitProducerId needs [IdempotentWrite on Cluster]: init_producer_id::InitProducerIdRequest { with: &call.state.producer_ids, };
    OffsetForLeaderEpoch needs [Describe on Topic]: offset_for_leader_epoch::OffsetForLeaderEpochRequest on shard;
    AddPartitionsToTxn needs [Write on TransactionalId]: add_partitions_to_txn::AddPartitionsToTxnRequest;
    AddOffsetsToTxn needs [Write on TransactionalId]: add_offsets_to_txn::AddOffsetsToTxnRequest;
    EndTxn needs [Write on TransactionalId]: end_txn::EndTxnRequest;
    WriteTxnMarkers needs [ClusterAction on Cluster]: write_txn_markers::WriteTxnMarkersRequest;
    TxnOffsetCommit needs [Write on TransactionalId]: txn_offset_commit::TxnOffsetCommitRequest;
    DescribeAcls needs [Describe on Cluster]: describe_acls::DescribeAclsRequest { lists: |_| describe_acls::response_elements(&call.shard.services), };
    CreateAcls needs [Alter on Cluster]: create_acls::CreateAclsRequest;
    DeleteAcls needs [Alter on Cluster]: delete_acls::DeleteAclsRequest { lists: |_| describe_acls::response_elements(&call.shard.services), };
    DescribeConfigs needs [DescribeConfigs on Topic]: describe_configs::DescribeConfigsRequest on shard;
    AlterConfigs needs [AlterConfigs on Topic]: alter_configs::AlterConfigsRequest on shard;
    DescribeLogDirs needs [Describe on Cluster]: describe_log_dirs::DescribeLogDirsRequest on shard { lists: |_| call.unknown(), };
    SaslAuthenticate needs [nothing]: sasl_authenticate::SaslAuthenticateRequest on shard;
    CreatePartitions needs [Alter on Topic]: create_partitions::CreatePartitionsRequest { timeout: timeout_ms, };
    DeleteGroups needs [Delete on Group]: delete_groups::DeleteGroupsRequest { with: &call.state.commits, };
    ElectLeaders needs [Alter on Cluster]: elect_leaders::ElectLeadersRequest {
        timeout: timeout_ms,
        lists: |request| if request.topic_partitions.is_none() { call.unknown() } else { 0 },
    };
    IncrementalAlterConfigs needs [AlterConfigs on Topic]: incremental_alter_configs::IncrementalAlterConfigsRequest on shard;
    AlterPartitionReassignments needs [Alter on Cluster]: alter_partition_reassignments::AlterPartitionReassignmentsRequest { timeout: timeout_ms, };
    ListPartitionReassignments needs [Describe on Cluster]: list_partition_reassignments::ListPartitionReassignmentsRequest { lists: |_| call.unknown(), };
    OffsetDelete needs [Delete on Group]: offset_delete::OffsetDeleteRequest;
    DescribeClientQuotas needs [DescribeConfigs on Cluster]: describe_client_quotas::DescribeClientQuotasRequest {
        lists: |_| call.shard.image().security.quotas.len(),
    };
    AlterClientQuotas needs [AlterConfigs on Cluster]: alter_client_quotas::AlterClientQuotasRequest;
    DescribeUserScramCredentials needs [Describe on Cluster]: describe_user_scram_credentials::DescribeUserScramCredentialsRequest {
        lists: |_| call.shard.image().security.users.len(),
    };
    AlterUserScramCredentials needs [Alter on Cluster]: alter_user_scram_credentials::AlterUserScramCredentialsRequest;
    DescribeQuorum needs [Describe on Cluster]: describe_quorum::DescribeQuorumRequest;
    UpdateFeatures needs [Alter on Cluster]: update_features::UpdateFeaturesRequest { timeout: timeout_ms, };
    DescribeCluster needs [nothing]: describe_cluster::DescribeClusterRequest;
    DescribeProducers needs [Read on Topic]: describe_producers::DescribeProducersRequest on shard { lists: |_| call.unknown(), };
    UnregisterBroker needs [Alter on Cluster]: unregister_broker::UnregisterBrokerRequest;
    DescribeTransactions needs [Describe on TransactionalId]: describe_transactions::DescribeTransactionsRequest {
        lists: |_| describe_transactions::RESPONSE_PARTITIONS_MAX,
    };
    ListTransactions needs [Describe on TransactionalId]: list_transactions::ListTransactionsRequest {
        lists: |_| list_transactions::LISTING_BYTES_MAX / element_bytes(ApiKey::ListTransactions),
    };
    ConsumerGroupHeartbeat needs [Read on Group]: consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
    ConsumerGroupDescribe needs [Describe on Group]: consumer_group_describe::ConsumerGroupDescribeRequest { lists: |_| call.unknown(), };
    ListConfigResources needs [DescribeConfigs on Cluster]: list_config_resources::ListConfigResourcesRequest {
        lists: |_| call.topics() + call.shard.with_image(|image| image.group_configs.len()),
    };
    DescribeTopicPartitions needs [Describe on Topic]: describe_topic_partitions::DescribeTopicPartitionsRequest {
        lists: |_| describe_topic_partitions::PARTITIONS_MAX,
    };
    ShareGroupHeartbeat needs [Read on Group]: share_group_heartbeat::ShareGroupHeartbeatRequest;
    ShareGroupDescribe needs [Describe on Group]: share_group_describe::ShareGroupDescribeRequest { lists: |_| call.unknown(), };
    ShareFetch needs [Read on Group]: share_fetch::ShareFetchRequest on shard { with: &call.state.share_sessions, limit: limit_share_fetch, };
    ShareAcknowledge needs [Read on Group]: share_acknowledge::ShareAcknowledgeRequest on shard { with: &call.state.share_sessions, };
    AddRaftVoter needs [Alter on Cluster]: add_raft_voter::AddRaftVoterRequest;
    RemoveRaftVoter needs [Alter on Cluster]: remove_raft_voter::RemoveRaftVoterRequest;
    StreamsGroupHeartbeat needs [Read on Group]: streams_group_heartbeat::StreamsGroupHeartbeatRequest on shard { with: &call.state.new_topics, };
    StreamsGroupDescribe needs [Describe on Group]: streams_group_describe::StreamsGroupDescribeRequest { lists: |_| call.unknown(), };
    DescribeShareGroupOffsets needs [Describe on Group]: describe_share_group_offsets::DescribeShareGroupOffsetsRequest on shard { lists: |_| call.unknown(), };
    AlterShareGroupOffsets needs [Read on Group]: alter_share_group_offsets::AlterShareGroupOffsetsRequest;
    DeleteShareGroupOffsets needs [Delete on Group]: delete_share_group_offsets::DeleteShareGroupOffsetsRequest;
}

/// What clients are told, in order of the keys.
pub(crate) fn told() -> Vec<(ApiKey, Versions)> {
    let served = |api: &wire::Api| (api.key, versions(api.key));
    let told = |(api, versions)| match api {
        ApiKey::Produce => (api, produce::VERSIONS_TOLD),
        api => (api, versions),
    };
    APIS.iter().map(served).map(told).collect()
}

fn limit_fetch<'a, I: Io>(
    mut request: messages::FetchRequest<'a>,
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    charges: [Option<&Charge>; 2],
) -> messages::FetchRequest<'a> {
    let bytes = [&mut request.min_bytes, &mut request.max_bytes];
    limit_read(&mut request.max_wait_ms, bytes, shard, context, charges);
    request
}

fn limit_share_fetch<'a, I: Io>(
    mut request: messages::ShareFetchRequest<'a>,
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    charges: [Option<&Charge>; 2],
) -> messages::ShareFetchRequest<'a> {
    let client = context.peer.quota_client(context.client_id);
    if shard.with_image(|image| {
        shard
            .security
            .quotas
            .share_pause_end(image, client)
            .is_some()
    }) {
        request.max_records = 0;
    }
    let bytes = [&mut request.min_bytes, &mut request.max_bytes];
    limit_read(&mut request.max_wait_ms, bytes, shard, context, charges);
    request
}

/// Long waits get half of a memory budget at most, and the other half fits any request. A response is no larger than the longest
/// throttle time can make up for.
fn limit_read<I: Io>(
    wait_ms: &mut i32,
    bytes: [&mut i32; 2],
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    charges: [Option<&Charge>; 2],
) {
    if charges.into_iter().flatten().any(Charge::is_under_pressure) {
        *wait_ms = FETCH_WAIT_UNDER_PRESSURE_MS_MAX.min(*wait_ms);
    }
    let client = context.peer.quota_client(context.client_id);
    let quotas = &shard.security.quotas;
    if let Some(bytes_max) = shard.with_image(|image| quotas.fetch_bytes_max(image, client)) {
        bytes.into_iter().for_each(|it| *it = bytes_max.min(*it));
    }
}

/// What a request means without naming it.
fn elements<R>(request: &R, count: impl FnOnce(&R) -> usize) -> usize {
    count(request)
}
