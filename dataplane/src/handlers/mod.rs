//! One file per API. A handler takes a decoded request, does the work, and encodes the answer.

pub(crate) mod add_offsets_to_txn;
pub(crate) mod add_partitions_to_txn;
pub(crate) mod add_raft_voter;
pub(crate) mod alter_client_quotas;
pub(crate) mod alter_configs;
pub(crate) mod alter_partition_reassignments;
pub(crate) mod alter_share_group_offsets;
pub(crate) mod alter_user_scram_credentials;
pub(crate) mod api_versions;
pub(crate) mod consumer_group_describe;
pub(crate) mod consumer_group_heartbeat;
pub(crate) mod create_acls;
pub(crate) mod create_partitions;
pub(crate) mod create_topics;
pub(crate) mod delete_acls;
pub(crate) mod delete_groups;
pub(crate) mod delete_records;
pub(crate) mod delete_share_group_offsets;
pub(crate) mod delete_topics;
mod deleted_topics;
pub(crate) mod describe_acls;
pub(crate) mod describe_client_quotas;
pub(crate) mod describe_cluster;
pub(crate) mod describe_configs;
mod describe_connections;
pub(crate) mod describe_groups;
pub(crate) mod describe_log_dirs;
mod describe_permissions;
pub(crate) mod describe_producers;
pub(crate) mod describe_quorum;
pub(crate) mod describe_share_group_offsets;
pub(crate) mod describe_topic_partitions;
pub(crate) mod describe_transactions;
pub(crate) mod describe_usage;
mod describe_user_scram_credentials;
pub(crate) mod elect_leaders;
pub(crate) mod end_txn;
pub(crate) mod fetch;
pub(crate) mod find_coordinator;
pub(crate) mod heartbeat;
pub(crate) mod incremental_alter_configs;
pub(crate) mod init_producer_id;
pub(crate) mod join_group;
pub(crate) mod leave_group;
pub(crate) mod list_config_resources;
pub(crate) mod list_groups;
pub(crate) mod list_offsets;
pub(crate) mod list_partition_reassignments;
pub(crate) mod list_transactions;
pub(crate) mod metadata;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
pub(crate) mod offset_for_leader_epoch;
mod private_resources;
pub mod produce;
mod purges;
pub(crate) mod remove_raft_voter;
pub(crate) mod sasl_authenticate;
pub(crate) mod sasl_handshake;
pub mod settings_in_force;
pub(crate) mod share_acknowledge;
pub(crate) mod share_fetch;
pub(crate) mod share_group_describe;
pub(crate) mod share_group_heartbeat;
pub(crate) mod staleness;
pub(crate) mod streams_group_describe;
pub(crate) mod streams_group_heartbeat;
pub(crate) mod sync_group;
pub(crate) mod txn_offset_commit;
pub(crate) mod unregister_broker;
pub(crate) mod update_features;
mod used_schema_id;
pub(crate) mod write_txn_markers;

mod acl_fields;
mod admin;
mod arena;
mod audit;
mod authorized_operations;
mod auto_create;
mod broker_loggers;
mod commit_pipeline;
mod config_changes;
mod config_entries;
mod config_resources;
mod connection_key;
mod cordoned_log_dirs;
mod groups;
mod leader_hints;
mod mutation_quota;
mod new_topics;
mod partitions;
mod quorum;
mod rosters;
mod sasl_login;
mod security_admin;
pub mod served;
mod share;
mod streams;
mod transactions;

use self::fetch::sessions::FetchSessions;
use self::metadata::shared::SharedResponses;
use self::share::sessions::ShareSessions;
use crate::limits::Budgets;
use crate::transactions::producer_ids::ProducerIds;
use std::cell::RefCell;
use std::rc::Rc;

/// What handlers keep from one request to the next, on one shard. Each is given its own part.
pub(crate) struct HandlerState {
    pub(crate) fetch_sessions: RefCell<FetchSessions>,
    pub(crate) share_sessions: ShareSessions,
    pub(crate) commits: Rc<commit_pipeline::CommitPipeline>,
    pub(crate) producer_ids: Rc<RefCell<ProducerIds>>,
    pub(crate) new_topics: auto_create::UnderWay,
    pub(crate) metadata_responses: SharedResponses,
}

impl HandlerState {
    pub(crate) fn new(seed: u64, budgets: &Budgets) -> Self {
        HandlerState {
            fetch_sessions: RefCell::new(FetchSessions::new(seed)),
            share_sessions: ShareSessions::new(budgets.shares),
            commits: Rc::default(),
            producer_ids: Rc::default(),
            new_topics: Rc::default(),
            metadata_responses: SharedResponses::new(budgets.shared_responses),
        }
    }
}
