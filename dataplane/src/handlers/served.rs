//! What this broker serves: every API in the versions that its handler says.

use super::*;
use crate::request::context::Versions;
use wire::{APIS, ApiKey};

/// The versions of an API that are answered.
#[inline]
pub fn versions(api: ApiKey) -> Versions {
    match api {
        ApiKey::Produce => produce::VERSIONS,
        ApiKey::Fetch => fetch::VERSIONS,
        ApiKey::ListOffsets => list_offsets::VERSIONS,
        ApiKey::Metadata => metadata::VERSIONS,
        ApiKey::OffsetCommit => offset_commit::VERSIONS,
        ApiKey::OffsetFetch => offset_fetch::VERSIONS,
        ApiKey::FindCoordinator => find_coordinator::VERSIONS,
        ApiKey::JoinGroup => join_group::VERSIONS,
        ApiKey::Heartbeat => heartbeat::VERSIONS,
        ApiKey::LeaveGroup => leave_group::VERSIONS,
        ApiKey::SyncGroup => sync_group::VERSIONS,
        ApiKey::ConsumerGroupHeartbeat => consumer_group_heartbeat::VERSIONS,
        ApiKey::ConsumerGroupDescribe => consumer_group_describe::VERSIONS,
        ApiKey::DescribeGroups => describe_groups::VERSIONS,
        ApiKey::ListGroups => list_groups::VERSIONS,
        ApiKey::ApiVersions => api_versions::VERSIONS,
        ApiKey::CreateTopics => create_topics::VERSIONS,
        ApiKey::DeleteTopics => delete_topics::VERSIONS,
        ApiKey::InitProducerId => init_producer_id::VERSIONS,
        ApiKey::OffsetForLeaderEpoch => offset_for_leader_epoch::VERSIONS,
        ApiKey::DescribeConfigs => describe_configs::VERSIONS,
        ApiKey::AlterConfigs => alter_configs::VERSIONS,
        ApiKey::DescribeLogDirs => describe_log_dirs::VERSIONS,
        ApiKey::CreatePartitions => create_partitions::VERSIONS,
        ApiKey::DeleteGroups => delete_groups::VERSIONS,
        ApiKey::ElectLeaders => elect_leaders::VERSIONS,
        ApiKey::IncrementalAlterConfigs => incremental_alter_configs::VERSIONS,
        ApiKey::AlterPartitionReassignments => alter_partition_reassignments::VERSIONS,
        ApiKey::ListPartitionReassignments => list_partition_reassignments::VERSIONS,
        ApiKey::OffsetDelete => offset_delete::VERSIONS,
        ApiKey::DescribeQuorum => describe_quorum::VERSIONS,
        ApiKey::UpdateFeatures => update_features::VERSIONS,
        ApiKey::DescribeCluster => describe_cluster::VERSIONS,
        ApiKey::DescribeProducers => describe_producers::VERSIONS,
        ApiKey::ListConfigResources => list_config_resources::VERSIONS,
        ApiKey::UnregisterBroker => unregister_broker::VERSIONS,
        ApiKey::DescribeTopicPartitions => describe_topic_partitions::VERSIONS,
        ApiKey::AddRaftVoter => add_raft_voter::VERSIONS,
        ApiKey::RemoveRaftVoter => remove_raft_voter::VERSIONS,
        ApiKey::DeleteRecords => delete_records::VERSIONS,
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_served_can_be_decoded() {
        for api in APIS {
            for version in versions(api.key) {
                assert!(api.key.supports(version), "{:?} {version}", api.key);
            }
        }
    }
}
