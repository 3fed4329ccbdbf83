//! What the two Raft logs hold. Each command is a kind with versions of its own (`control_api::codec`).
//!
//! A leader change leaves some proposals of unknown fate, so every command may be proposed again: the second time changes
//! nothing more. A new command comes with a higher feature level and is proposed only once the cluster is at that level.

mod compat;
mod pruning;

pub use self::pruning::IdPruning;
pub(crate) use self::pruning::IdRank;
use control_api::backup::{BackupChange, RestoredOffsets};
use control_api::balancing::AutomaticMove;
use control_api::codec::{self, Format};
use control_api::compat::imports::ImportsV1;
use control_api::compat::share::ShareChangesV1;
use control_api::formats;
use control_api::frame::REQUEST_BYTES_MAX;
use control_api::groups::{Authority, CoordinatorClaim, GroupChange};
use control_api::handover::Reversal;
pub use control_api::ids::RegisteredBroker;
use control_api::ids::{BrokerId, TopicId};
use control_api::level::Level;
use control_api::message::{
    BrokerRegistration, ConfigChange, ConfigResource, ControlError, NewPartitions, NewTopic,
};
use control_api::mirror::{ImportedOffsets, MirrorChange, NewMirroredTopic};
use control_api::owners::Ownership;
use control_api::partitions::{InSyncChange, Reassignment};
use control_api::recovery::{NewEpoch, NewLogStart};
use control_api::registration::RegistrationWithoutDisk;
use control_api::replica_health::{DiskGeneration, ReplicaReports};
use control_api::retained::{Deleter, Purge};
use control_api::security::Endpoint;
use control_api::security::acl::{Acl, AclFilter};
use control_api::security::quota::QuotaChange;
use control_api::security::scram::UserChange;
use control_api::share::ShareChange;
use control_api::storage_health::StorageChange;
use control_api::succession::{NameAssignment, SuccessionReport};
use control_api::tiering::{ClaimRenewal, TierChange, TopicRestore};
use control_api::transactions::packing;
use control_api::transactions::record::TransactionChange;
use control_api::transactions::{Marker, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The longest command of any kind: one member of a consumer group with all its topic names and partitions, or the filters of one DeleteAcls.
pub const COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// The longest command of every other kind, and of all kinds below feature level 9.
pub const PLAIN_COMMAND_BYTES_MAX: usize = 1 << 20;

/// What may be proposed to a group.
pub trait Command: Format {
    /// The feature level from which on every program reads it.
    fn level(&self) -> Level;

    /// How long it may be in the log of a group at this level.
    fn bytes_max(&self, _level: Level) -> usize {
        PLAIN_COMMAND_BYTES_MAX
    }
}

/// A command as it stands in the log of a group at this level, unless it does not belong there.
pub fn proposed<C: Command>(command: &C, level: Level) -> Result<Vec<u8>, ControlError> {
    // A follower that does not read it could not go on.
    if command.level() > level {
        return Err(ControlError::UnsupportedVersion);
    }
    let bytes = codec::encode_at(level, command);
    let bytes_max = command.bytes_max(level);
    if bytes.len() > bytes_max {
        let text = format!(
            "the request is too large: {} bytes, more than {bytes_max}; split it into smaller requests",
            bytes.len()
        );
        return Err(ControlError::InvalidRequest(text));
    }
    Ok(bytes)
}

#[derive(Clone, Debug, PartialEq)]
pub enum MetaCommand {
    /// Proposed by the first leader; later ones change nothing.
    Bootstrap {
        cluster_id: String,
        feature_level: Level,
    },
    RegisterBroker(BrokerRegistration),
    /// Its session ended, or it said goodbye.
    FenceBroker(RegisteredBroker),
    /// Its metadata has reached its registration.
    UnfenceBroker(RegisteredBroker),
    /// It wants to stop: nothing new for it, and what others can take over moves.
    ShutDownBroker(RegisteredBroker),
    CreateTopics(Vec<NewTopic>),
    DeleteTopics(Vec<TopicId>),
    DeleteAndRetainTopics {
        topics: Vec<TopicId>,
        /// Those of them that can be undeleted.
        retained: BTreeSet<TopicId>,
        deleted_ms: i64,
    },
    /// As [`MetaCommand::DeleteAndRetainTopics`], but a protected topic is refused.
    DeleteUnprotectedTopics {
        topics: Vec<TopicId>,
        retained: BTreeSet<TopicId>,
        deleted_ms: i64,
        by: Deleter,
    },
    AssignName {
        assignment: NameAssignment,
        now_ms: i64,
    },
    AdvanceSuccession(SuccessionReport),
    /// As [`MetaCommand::AlterConfigs`], unless the configs that protection depends on have changed
    /// since the leader checked them. It then fails with `Unavailable`.
    AlterCheckedConfigs {
        changes: Vec<ConfigChange>,
        list_defaults: BTreeMap<String, String>,
        fingerprint: u32,
    },
    PurgeTopics(Purge),
    RecordMarkers(Vec<(PartitionId, Marker)>),
    ClearMarkers {
        partition: PartitionId,
        markers: Vec<Marker>,
    },
    CreatePartitions(Vec<NewPartitions>),
    AlterConfigs {
        changes: Vec<ConfigChange>,
        /// What list-valued keys hold that were never set, for those that are appended to or subtracted from.
        list_defaults: BTreeMap<String, String>,
    },
    AllocateProducerIds(RegisteredBroker),
    /// Every broker must support it; that every controller does was seen before.
    RaiseFeatureLevel(Level),
    /// It is gone for good. Refused while it is in service.
    UnregisterBroker(RegisteredBroker),
    AdmitBroker(BrokerId),
    /// A broker has the in-sync sets of partitions changed that it leads.
    AlterPartitions {
        broker: RegisteredBroker,
        changes: Vec<InSyncChange>,
    },
    ElectLeaders {
        /// By topic and number; `None` for all.
        partitions: Option<Vec<(TopicId, u32)>>,
        unclean: bool,
    },
    ReassignPartitions(Vec<Reassignment>),
    /// The logs of these have failed in this process.
    PartitionsFailed {
        broker: RegisteredBroker,
        partitions: Vec<(TopicId, u32)>,
    },
    ReportDiskGeneration {
        broker: RegisteredBroker,
        generation: DiskGeneration,
    },
    ReportReplicas(ReplicaReports),
    /// The broker's previous process lost the unflushed records of these topics.
    RecordUnflushed {
        broker: RegisteredBroker,
        topics: Vec<TopicId>,
        /// The brokers that have been running since before that.
        survivors: Vec<BrokerId>,
    },
    CreateAcls(Vec<Acl>),
    DeleteAcls(Vec<AclFilter>),
    AlterUsers(Vec<UserChange>),
    AlterQuotas(Vec<QuotaChange>),
    SetEndpoints {
        broker: RegisteredBroker,
        endpoints: Vec<Endpoint>,
    },
    ChangeStorage(StorageChange),
    BeginEpochs {
        broker: RegisteredBroker,
        epochs: Vec<NewEpoch>,
    },
    CommitLogStarts(Vec<NewLogStart>),
    SetStalledMarkers(Vec<(PartitionId, Marker)>),
    RecordUnknownTransactions {
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    },
    MoveReplicas(Vec<AutomaticMove>),
    SetManualTopic {
        topic: TopicId,
        is_manual: bool,
    },
    ChangeTiers {
        broker: RegisteredBroker,
        changes: Vec<TierChange>,
    },
    RenewStoreClaim(ClaimRenewal),
    RestoreTopic(TopicRestore),
    ChangeBackup(BackupChange),
    ChangeMirror {
        name: String,
        change: MirrorChange,
    },
    AddMirroredTopics {
        name: String,
        topics: Vec<NewMirroredTopic>,
    },
    ReverseTopic {
        name: String,
        reversal: Reversal,
    },
    /// Nothing can be committed between these fences, so no replica stops being a holder.
    FenceBrokers(Vec<RegisteredBroker>),
    /// Replaces the lists of brokers that new partitions avoid.
    AvoidBrokers(AvoidedBrokers),
}

formats! {
    enum MetaCommand {
        128 Bootstrap { cluster_id: String, feature_level: Level },
        129 RegisterBroker(BrokerRegistration) was [1 below 4: RegistrationWithoutDisk],
        130 FenceBroker(RegisteredBroker),
        131 UnfenceBroker(RegisteredBroker),
        132 ShutDownBroker(RegisteredBroker),
        133 CreateTopics(Vec<NewTopic>),
        134 DeleteTopics(Vec<TopicId>),
        229 DeleteAndRetainTopics { topics: Vec<TopicId>, retained: BTreeSet<TopicId>, deleted_ms: i64 },
        239 DeleteUnprotectedTopics { topics: Vec<TopicId>, retained: BTreeSet<TopicId>, deleted_ms: i64, by: Deleter },
        240 AssignName { assignment: NameAssignment, now_ms: i64 },
        241 AdvanceSuccession(SuccessionReport),
        242 AlterCheckedConfigs { changes: Vec<ConfigChange>, list_defaults: BTreeMap<String, String>, fingerprint: u32 },
        230 PurgeTopics(Purge),
        231 RecordMarkers(Vec<(PartitionId, Marker)>),
        233 ClearMarkers { partition: PartitionId, markers: Vec<Marker> },
        135 CreatePartitions(Vec<NewPartitions>),
        136 AlterConfigs { changes: Vec<ConfigChange>, list_defaults: BTreeMap<String, String> },
        137 AllocateProducerIds(RegisteredBroker),
        138 RaiseFeatureLevel(Level),
        139 UnregisterBroker(RegisteredBroker),
        228 AdmitBroker(BrokerId),
        140 AlterPartitions { broker: RegisteredBroker, changes: Vec<InSyncChange> },
        141 ElectLeaders { partitions: Option<Vec<(TopicId, u32)>>, unclean: bool },
        142 ReassignPartitions(Vec<Reassignment>),
        143 PartitionsFailed { broker: RegisteredBroker, partitions: Vec<(TopicId, u32)> },
        144 ReportDiskGeneration { broker: RegisteredBroker, generation: DiskGeneration },
        145 ReportReplicas(ReplicaReports),
        234 RecordUnflushed { broker: RegisteredBroker, topics: Vec<TopicId>, survivors: Vec<BrokerId> },
        146 CreateAcls(Vec<Acl>),
        147 DeleteAcls(Vec<AclFilter>),
        148 AlterUsers(Vec<UserChange>),
        149 AlterQuotas(Vec<QuotaChange>),
        150 SetEndpoints { broker: RegisteredBroker, endpoints: Vec<Endpoint> },
        151 ChangeStorage(StorageChange),
        152 BeginEpochs { broker: RegisteredBroker, epochs: Vec<NewEpoch> },
        236 CommitLogStarts(Vec<NewLogStart>),
        244 SetStalledMarkers(Vec<(PartitionId, Marker)>),
        245 RecordUnknownTransactions { broker: BrokerId, partitions: Vec<PartitionId> },
        153 MoveReplicas(Vec<AutomaticMove>),
        154 SetManualTopic { topic: TopicId, is_manual: bool },
        155 ChangeTiers { broker: RegisteredBroker, changes: Vec<TierChange> },
        156 RenewStoreClaim(ClaimRenewal),
        157 RestoreTopic(TopicRestore),
        232 ChangeBackup(BackupChange),
        158 ChangeMirror { name: String, change: MirrorChange },
        159 AddMirroredTopics { name: String, topics: Vec<NewMirroredTopic> },
        237 ReverseTopic { name: String, reversal: Reversal },
        174 FenceBrokers(Vec<RegisteredBroker>),
        175 AvoidBrokers(AvoidedBrokers),
    }
    below 12 write compat::downgrade_meta_command;
}

impl Command for MetaCommand {
    fn level(&self) -> Level {
        let is_of_group =
            |change: &ConfigChange| matches!(change.resource, ConfigResource::Group(_));
        match self {
            MetaCommand::AlterConfigs { changes, .. } if changes.iter().any(is_of_group) => {
                Level::GROUP_CONFIGS
            }
            MetaCommand::Bootstrap { .. }
            | MetaCommand::RegisterBroker(_)
            | MetaCommand::FenceBroker(_)
            | MetaCommand::UnfenceBroker(_)
            | MetaCommand::ShutDownBroker(_)
            | MetaCommand::CreateTopics(_)
            | MetaCommand::DeleteTopics(_)
            | MetaCommand::CreatePartitions(_)
            | MetaCommand::AlterConfigs { .. }
            | MetaCommand::AllocateProducerIds(_)
            | MetaCommand::RaiseFeatureLevel(_) => Level(1),
            MetaCommand::UnregisterBroker(_) => Level(2),
            MetaCommand::AdmitBroker(_) => Level::SAFE_DEFAULTS,
            MetaCommand::DeleteUnprotectedTopics { .. }
            | MetaCommand::AssignName { .. }
            | MetaCommand::AdvanceSuccession(_)
            | MetaCommand::AlterCheckedConfigs { .. } => Level::GUARDED_RESTORES,
            MetaCommand::DeleteAndRetainTopics { .. }
            | MetaCommand::PurgeTopics(_)
            | MetaCommand::RecordMarkers(_)
            | MetaCommand::ClearMarkers { .. } => Level::RETAINED_TOPICS,
            MetaCommand::AlterPartitions { .. }
            | MetaCommand::ElectLeaders { .. }
            | MetaCommand::ReassignPartitions(_) => Level(3),
            MetaCommand::PartitionsFailed { .. } => Level::DISKS,
            MetaCommand::ReportDiskGeneration { .. } | MetaCommand::ReportReplicas(_) => {
                Level::REPLICA_REPORTS
            }
            MetaCommand::RecordUnflushed { .. } => Level::SAFE_DEFAULTS,
            MetaCommand::CreateAcls(_)
            | MetaCommand::DeleteAcls(_)
            | MetaCommand::AlterUsers(_)
            | MetaCommand::AlterQuotas(_)
            | MetaCommand::SetEndpoints { .. } => Level::SECURITY,
            MetaCommand::ChangeStorage(_) => Level::RESOURCE_LIMITS,
            MetaCommand::BeginEpochs { .. } => Level::RECOVERY,
            MetaCommand::CommitLogStarts(_) => Level::SAFE_DEFAULTS,
            MetaCommand::SetStalledMarkers(_) | MetaCommand::RecordUnknownTransactions { .. } => {
                Level::GUARDED_RESTORES
            }
            MetaCommand::MoveReplicas(_) | MetaCommand::SetManualTopic { .. } => Level::BALANCING,
            MetaCommand::ChangeTiers { .. }
            | MetaCommand::RenewStoreClaim(_)
            | MetaCommand::RestoreTopic(_) => Level::TIERING,
            MetaCommand::ChangeBackup(BackupChange::CancelReplacement(_)) => {
                Level::GUARDED_RESTORES
            }
            MetaCommand::ChangeBackup(BackupChange::FinishPurges(_)) => Level::GUARDED_RESTORES,
            MetaCommand::ChangeBackup(_) => Level::SAFE_DEFAULTS,
            MetaCommand::ChangeMirror { .. } | MetaCommand::AddMirroredTopics { .. } => {
                Level::MIRRORS
            }
            MetaCommand::ReverseTopic { .. } => Level::HANDOVERS,
            MetaCommand::FenceBrokers(_) | MetaCommand::AvoidBrokers(_) => Level::PARTIAL_FAILURES,
        }
    }

    fn bytes_max(&self, _level: Level) -> usize {
        match matches!(self, MetaCommand::DeleteAcls(_)) {
            true => COMMAND_BYTES_MAX,
            false => PLAIN_COMMAND_BYTES_MAX,
        }
    }
}

/// What the balancer knows that matters for the placement of new partitions.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct AvoidedBrokers {
    /// Their disks are full or bad.
    pub(crate) unfit: Vec<BrokerId>,
    /// They have much more than their share of the bytes or the traffic.
    pub(crate) loaded: Vec<BrokerId>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum OffsetsCommand {
    Commit {
        groups: Vec<GroupClaim>,
        commits: Vec<Commit>,
    },
    DeleteOffsets {
        group: String,
        coordinator_epoch: i32,
        partitions: Vec<(TopicId, u32)>,
    },
    /// The topics are gone, so whatever was committed for them goes too.
    ForgetTopics(Vec<TopicId>),
    /// Groups with all their offsets, each under its coordinator's authority.
    DeleteGroups(Vec<GroupDeletion>),
    /// What was kept for long enough goes, and groups that have nothing left.
    ExpireOffsets {
        expiry: Expiry,
        groups: Vec<ExpiredGroup>,
    },
    /// To where `meta` is.
    RaiseFeatureLevel(Level),
    ClaimCoordinators(Vec<CoordinatorClaim>),
    ChangeGroups(Vec<GroupChange>),
    /// The owners are stored after the changes, which may create their subjects. The response has a
    /// result for each change, and then for each owner.
    ChangeGroupsAndOwners {
        changes: Vec<GroupChange>,
        owners: Vec<Ownership>,
    },
    ExpireUnsubscribed(UnsubscribedOffsets),
    ChangeTransactions(Vec<TransactionChange>),
    ChangeShares(Vec<ShareChange>),
    ImportOffsets(Vec<ImportedOffsets>),
    /// The response is the number of removed ids, as a `u64`.
    PruneIds(IdPruning),
    RestoreOffsets(RestoredOffsets),
}

formats! {
    enum OffsetsCommand {
        160 Commit { groups: Vec<GroupClaim>, commits: Vec<Commit> },
        161 DeleteOffsets {
            group: String,
            coordinator_epoch: i32,
            partitions: Vec<(TopicId, u32)>,
        },
        162 ForgetTopics(Vec<TopicId>),
        163 DeleteGroups(Vec<GroupDeletion>),
        164 ExpireOffsets { expiry: Expiry, groups: Vec<ExpiredGroup> },
        165 RaiseFeatureLevel(Level),
        166 ClaimCoordinators(Vec<CoordinatorClaim>),
        167 ChangeGroups(Vec<GroupChange>),
        168 ExpireUnsubscribed(UnsubscribedOffsets),
        169 ChangeTransactions(Vec<TransactionChange>),
        170 ChangeShares(Vec<ShareChange>) was [1 below 12: ShareChangesV1],
        171 ImportOffsets(Vec<ImportedOffsets>) was [1 below 12: ImportsV1],
        172 PruneIds(IdPruning),
        238 RestoreOffsets(RestoredOffsets),
        173 ChangeGroupsAndOwners { changes: Vec<GroupChange>, owners: Vec<Ownership> },
    }
    below 12 write compat::downgrade_offsets_command;
}

impl OffsetsCommand {
    /// Without owners it is a command that levels below [`Level::OWNERS`] have too.
    pub fn change_groups(changes: Vec<GroupChange>, owners: Vec<Ownership>) -> OffsetsCommand {
        if owners.is_empty() {
            OffsetsCommand::ChangeGroups(changes)
        } else {
            OffsetsCommand::ChangeGroupsAndOwners { changes, owners }
        }
    }
}

impl Command for OffsetsCommand {
    fn level(&self) -> Level {
        match self {
            OffsetsCommand::Commit { .. }
            | OffsetsCommand::DeleteOffsets { .. }
            | OffsetsCommand::ForgetTopics(_)
            | OffsetsCommand::DeleteGroups(_)
            | OffsetsCommand::ExpireOffsets { .. }
            | OffsetsCommand::RaiseFeatureLevel(_) => Level(1),
            OffsetsCommand::ClaimCoordinators(_) => Level::GROUPS,
            OffsetsCommand::ChangeGroups(changes) => {
                let levels = changes.iter().map(|change| change.action.level());
                levels.fold(Level::GROUPS, Level::max)
            }
            OffsetsCommand::ChangeGroupsAndOwners { changes, .. } => {
                let levels = changes.iter().map(|change| change.action.level());
                levels.fold(Level::OWNERS, Level::max)
            }
            OffsetsCommand::ExpireUnsubscribed(_) => Level::SECTIONS,
            OffsetsCommand::ChangeShares(_) => Level::SHARE_GROUPS,
            OffsetsCommand::ImportOffsets(_) => Level::MIRRORS,
            OffsetsCommand::PruneIds(_) => Level::PACKED_IDS,
            OffsetsCommand::RestoreOffsets(_) => Level::SAFE_DEFAULTS,
            OffsetsCommand::ChangeTransactions(changes) => {
                let levels = changes.iter().map(|change| match packing::packs(change) {
                    true => Level::PACKED_IDS,
                    false => change.action.level(),
                });
                levels.fold(Level::TRANSACTIONS, Level::max)
            }
        }
    }

    fn bytes_max(&self, level: Level) -> usize {
        let is_batch = matches!(
            self,
            OffsetsCommand::ChangeGroups(_)
                | OffsetsCommand::ChangeGroupsAndOwners { .. }
                | OffsetsCommand::ChangeTransactions(_)
                | OffsetsCommand::ChangeShares(_)
                | OffsetsCommand::RestoreOffsets(_)
        );
        match is_batch && level >= Level::SECTIONS {
            true => COMMAND_BYTES_MAX,
            false => PLAIN_COMMAND_BYTES_MAX,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GroupDeletion {
    pub group: String,
    pub coordinator_epoch: i32,
}

/// By what an offset is judged to be old. The time is in the command because applying has no clock.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The proposing leader's wall clock, milliseconds since 1970.
    pub now_ms: i64,
    pub retention_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ExpiredGroup {
    pub group: String,
    /// In order; none for a group that has no offsets.
    pub partitions: Vec<(TopicId, u32)>,
}

/// Old offsets of topics to which no member of a group subscribes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UnsubscribedOffsets {
    pub expiry: Expiry,
    pub group: String,
    /// The decision that stored the members whose subscriptions were read. Nothing expires if they have changed since.
    pub members_by: Authority,
    pub partitions: Vec<(TopicId, u32)>,
}

/// Under whose authority a command's commits for one group are made.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupClaim {
    pub group: String,
    pub coordinator_epoch: i32,
    pub generation: i32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Commit {
    /// Position in the command's `groups`, so that a name is written once.
    pub claim: u32,
    pub topic: TopicId,
    pub partition: u32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
    pub timestamp_ms: i64,
    /// How long it is kept from then on, if its client said so; -1 otherwise.
    pub retention_ms: i64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::codec::{CodecError, Kind, Tag};

    /// A command of a later version of the program.
    #[derive(Debug)]
    struct Later;

    impl Format for Later {
        const KINDS: &'static [Kind] = &[];

        fn write(&self, _level: Level, bytes: Vec<u8>) -> Vec<u8> {
            bytes
        }

        fn read(tag: Tag, _archive: &[u8]) -> Result<Self, CodecError> {
            let (found, wanted) = (tag.kind, 0);
            Err(CodecError::Foreign { found, wanted })
        }
    }

    impl Command for Later {
        fn level(&self) -> Level {
            Level::TRIAL
        }
    }

    #[test]
    fn a_command_above_the_level_is_not_proposed() {
        let refused = Err(ControlError::UnsupportedVersion);
        assert_eq!(proposed(&Later, Level::NEWEST), refused);
        assert_eq!(proposed(&Later, Level::TRIAL), Ok(Vec::new()));
    }
}
