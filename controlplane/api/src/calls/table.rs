//! Every call to the controllers.
//!
//! ```text
//! KIND Name { fields } -> Reply [items], RAFT GROUP, FEATURE LEVEL;
//! ```
//! - The kind is any number that no other request has ever had. The frame header distinguishes requests from everything else.
//! - With `[items]`, the reply has one result for each of these items, in order.
//! - A broker sends a call only from its feature level on, because an older controller closes the connection on an unknown kind.
//!
//! A client repeats a call that got no response, so every call must be idempotent. A linearizable read first confirms the leader.

use super::expand::calls;
use super::{
    Call, DiskCheck, Handler, HeartbeatResponse, ProducerIdBlock, QuorumProgress, Registration,
    Reply, Results, TopicResults,
};
use crate::backup::{BackupChange, RestoredOffsets};
use crate::balancing::{BalancerStatus, ShardReport};
use crate::clock::{ClockBounds, ClockStatus};
use crate::compat::failures::FailureV1;
use crate::compat::imports::ImportsV1;
use crate::compat::log_ends::LogEndsV1;
use crate::compat::mirror_report::NamedReportV1;
use crate::compat::share::ShareChangesV1;
use crate::failures::FailureKind;
use crate::frame::{META_GROUP as META, OFFSETS_GROUP as OFFSETS};
use crate::groups::parts::{GroupPage, PageStart};
use crate::groups::{CoordinatorClaim, GroupChange, GroupSummaries, LogEnd};
use crate::handover::Reversal;
use crate::heartbeat::HeartbeatWithoutClock;
use crate::ids::{BrokerEpoch, BrokerId, PartitionEpoch, Position, RegisteredBroker, TopicId};
use crate::latency::RoundTrip;
use crate::level::Level;
use crate::message::{
    BrokerHeartbeat, CommittedOffset, ConfigChange, ControlError, NewPartitions, NewTopic,
    NodeStatus, OffsetSelection, QuorumChange, QuorumStatus, Response,
};
use crate::mirror::{ImportedOffsets, MirrorChange, MirrorReport, MirrorStatus, NewMirroredTopic};
use crate::offsets_export::{ExportBegun, ExportPage};
use crate::offsets_topic::ChangedOffsets;
use crate::owners::Ownership;
use crate::partitions::{
    ElectionRefusal, InSyncChange, InSyncRefusal, OngoingReassignment, Reassignment,
    ReassignmentRefusal,
};
use crate::quorum_backup::{RestoreStep, StatePart};
use crate::recovery::{EpochOutcome, NewEpoch, NewLogStart, PartitionRecovery};
use crate::registration::{BrokerRegistration, RegistrationWithoutDisk};
use crate::replica_health::{DiskGeneration, PartitionHealth, ReplicaReports, UnflushedReport};
use crate::retained::{Deleter, Purge};
use crate::security::acl::{Acl, AclFilter};
use crate::security::quota::QuotaChange;
use crate::security::scram::UserChange;
use crate::security::{Endpoint, SecuritySummary};
use crate::server_security::ServerSecurity;
use crate::share::{ShareChange, ShareOutcome, ShareSummary};
use crate::storage_health::{StorageChange, StorageHealth};
use crate::succession::{NameAssignment, SuccessionReport};
use crate::tiering::{ClaimRenewal, OffsetKey, OffsetPage, TierChange, TopicRestore};
use crate::transactions::record::TransactionChange;
use crate::transactions::{
    Marker, PartitionId, ResolutionsWithOwners, StableOffsets, TransactionPage, TransactionSummary,
};
use std::collections::BTreeMap;

calls! {
    // Brokers.

    16 RegisterBroker(registration: BrokerRegistration) was [1 below 4: RegistrationWithoutDisk]
        -> Registration, META, Level::FIRST;
    /// Renews the broker's session, which only the leader keeps.
    17 Heartbeat(heartbeat: BrokerHeartbeat) was [1 below 12: HeartbeatWithoutClock]
        -> HeartbeatResponse, META, Level::FIRST;
    /// Removes a broker that is gone for good. It is refused while the broker has a session.
    36 UnregisterBroker { broker: BrokerId } -> (), META, Level(2);
    /// Lets a removed broker register again.
    100 AdmitBroker { broker: BrokerId } -> (), META, Level::SAFE_DEFAULTS;
    /// Replaces the listeners of a broker.
    11 SetEndpoints { broker: RegisteredBroker, endpoints: Vec<Endpoint> } -> (), META, Level::SECURITY;
    23 AllocateProducerIds { broker: BrokerId, epoch: BrokerEpoch } -> ProducerIdBlock, META, Level::FIRST;

    // The cluster.

    /// Turns the connection into a stream of `MetadataUpdate` frames, starting after `from`. The stream begins with a snapshot if
    /// `from` has index 0 or is not in the log. Any controller responds.
    18 WatchMetadata { from: Position } -> (), META, Level::FIRST;
    /// Linearizable. An image at the returned index or later has every change that has been acknowledged.
    28 MetadataIndex -> u64, META, Level::FIRST;
    /// Any controller responds, from its own state.
    27 Status -> Box<NodeStatus>, META, Level::FIRST;
    /// The leader's settings, under Kafka's names.
    15 DescribeSettings -> BTreeMap<String, String>, META, Level::SECTIONS;
    /// Succeeds once a majority of the group has confirmed its leader.
    29 Barrier { group: u8 } -> (), *group, Level::FIRST;
    /// The members of a Raft group. Any controller responds, unless `by_leader` is set.
    33 DescribeQuorum { group: u8, by_leader: bool } -> QuorumStatus, *group, Level::FIRST;
    /// Changes the members of a Raft group. The caller repeats it until it is done.
    34 ChangeQuorum { group: u8, change: QuorumChange } -> QuorumProgress, *group, Level::FIRST;
    /// Forms a new cluster if no controller has one. The caller repeats it until it is done.
    101 InitQuorum -> QuorumProgress, META, Level::SAFE_DEFAULTS;
    /// A step in forming a new cluster from a backup. The caller repeats it until it is done.
    137 RestoreQuorum(step: RestoreStep) -> QuorumProgress, META, Level::SAFE_DEFAULTS;
    /// Linearizable at position 0, where the leader encodes its state and keeps it for this token.
    138 ReadState { group: u8, token: u64, position: u64 } -> StatePart, *group, Level::SAFE_DEFAULTS;
    /// A controller's part of what heartbeats do for the clocks of brokers. It is not stored.
    102 ReportClock { controller: u64, clock_ms: i64 } -> Option<ClockBounds>, META, Level::SAFE_DEFAULTS;
    103 DescribeClocks -> ClockStatus, META, Level::SAFE_DEFAULTS;
    /// The round trips between the active controller and the other servers.
    104 DescribeRoundTrips -> Vec<RoundTrip>, META, Level::SAFE_DEFAULTS;
    /// It is not stored, and a broker repeats it every few seconds.
    140 ReportSecurity { broker: BrokerId, security: ServerSecurity } -> (), META, Level::SAFE_DEFAULTS;
    141 DescribeBrokerSecurity -> Vec<(BrokerId, ServerSecurity)>, META, Level::SAFE_DEFAULTS;
    /// It is refused unless every controller and broker supports the level.
    35 RaiseFeatureLevel { level: Level, validate_only: bool } -> (), META, Level::FIRST;

    // Topics and configs.

    19 CreateTopics { topics: Vec<NewTopic>, validate_only: bool } -> TopicResults [topics], META, Level::FIRST;
    /// Returns the deleted records.
    20 DeleteTopics { topics: Vec<TopicId> } -> TopicResults [topics], META, Level::FIRST;
    /// As `DeleteTopics`, for a client of a broker.
    142 DeleteTopicsAs { topics: Vec<TopicId>, by: Deleter } -> TopicResults [topics], META, Level::GUARDED_RESTORES;
    /// Undeletes a topic, or replaces one. Returns one result.
    143 AssignName(assignment: NameAssignment) -> TopicResults, META, Level::GUARDED_RESTORES;
    144 ReportSuccession(report: SuccessionReport) -> (), META, Level::GUARDED_RESTORES;
    134 PurgeTopics(purge: Purge) -> (), META, Level::RETAINED_TOPICS;
    /// Stores the markers of deleted partitions. That of a live topic gets `TopicExists`.
    135 RecordMarkers(markers: Vec<(PartitionId, Marker)>) -> Results [markers], META, Level::RETAINED_TOPICS;
    /// The leader of an undeleted partition has flushed these of its missed markers.
    136 ClearMarkers { partition: PartitionId, markers: Vec<Marker> } -> (), META, Level::RETAINED_TOPICS;
    21 CreatePartitions { topics: Vec<NewPartitions>, validate_only: bool } -> TopicResults [topics], META, Level::FIRST;
    /// Each change is atomic.
    22 AlterConfigs { changes: Vec<ConfigChange>, validate_only: bool } -> Results [changes], META, Level::FIRST;

    // Partitions and their replicas.

    /// A leader changes the ISRs of its partitions. Returns the new partition epochs.
    37 AlterPartitions { broker: RegisteredBroker, changes: Vec<InSyncChange> }
        -> Vec<Result<PartitionEpoch, InSyncRefusal>> [changes], META, Level(3);
    /// Runs preferred or unclean elections. `None` selects all partitions, and the reply then omits those that need no election.
    38 ElectLeaders { partitions: Option<Vec<(TopicId, u32)>>, unclean: bool }
        -> Vec<(TopicId, u32, Result<(), ElectionRefusal>)> [partitions.as_ref()?], META, Level(3);
    /// Returns once the reassignments have started.
    39 ReassignPartitions { partitions: Vec<Reassignment> }
        -> Vec<Result<(), ReassignmentRefusal>> [partitions], META, Level(3);
    /// Linearizable.
    40 ListReassignments -> Vec<OngoingReassignment>, META, Level::FIRST;
    /// The logs of these partitions have failed in this process, which no longer serves them.
    41 PartitionsFailed { broker: RegisteredBroker, partitions: Vec<(TopicId, u32)> } -> (), META, Level::DISKS;
    /// Sent during a registration, and whenever the broker has stored a higher generation.
    3 ReportDiskGeneration { broker: RegisteredBroker, generation: DiskGeneration } -> DiskCheck, META, Level::REPLICA_REPORTS;
    /// Sent during a registration, after a power loss or the loss of shared memory.
    80 ReportUnflushed(report: UnflushedReport) -> (), META, Level::SAFE_DEFAULTS;
    /// An image at the returned index shows the effects of the reports.
    4 ReportReplicas(reports: ReplicaReports) -> u64, META, Level::REPLICA_REPORTS;
    /// Linearizable. `None` selects all partitions that have a problem.
    5 DescribeReplicaHealth(partitions: Option<Vec<(TopicId, u32)>>)
        -> Vec<PartitionHealth> [partitions.as_ref()?], META, Level::REPLICA_REPORTS;
    /// An elected leader serves a replicated partition only once this has succeeded. At most `REPORTS_MAX` partitions.
    48 BeginEpochs { broker: RegisteredBroker, epochs: Vec<NewEpoch> } -> Vec<EpochOutcome> [epochs], META, Level::RECOVERY;
    /// A leader acknowledges DeleteRecords only once this has succeeded. At most `REPORTS_MAX` partitions.
    124 CommitLogStarts(starts: Vec<NewLogStart>) -> Results [starts], META, Level::SAFE_DEFAULTS;
    /// Commits manifests and log starts of tiered partitions that the broker leads.
    53 ChangeTiers { broker: RegisteredBroker, changes: Vec<TierChange> } -> Results [changes], META, Level::TIERING;
    /// It is not stored.
    54 ReportFailure { broker: BrokerId, kind: FailureKind, text: String } was [1 below 12: FailureV1]
        -> (), META, Level::TIERING;
    /// The recent ones, by a phrase that names the kind and the broker.
    55 DescribeFailures -> BTreeMap<String, String>, META, Level::TIERING;
    /// Withdraws the report that `ReportFailure` would make of the same fields.
    70 ResolveFailure { broker: BrokerId, kind: FailureKind } -> (), META, Level::SAFE_DEFAULTS;
    71 ChangeBackup(change: BackupChange) -> (), META, Level::SAFE_DEFAULTS;
    56 RenewStoreClaim(renewal: ClaimRenewal) -> (), META, Level::TIERING;
    /// Undeletes a topic, or restores what tiered storage has of it. Returns one result.
    57 RestoreTopic(restore: TopicRestore) -> TopicResults, META, Level::TIERING;
    /// Linearizable.
    49 DescribeRecovery -> Vec<PartitionRecovery>, META, Level::RECOVERY;
    /// Linearizable.
    13 DescribeStorage -> StorageHealth, META, Level::RESOURCE_LIMITS;
    14 ChangeStorage(change: StorageChange) -> (), META, Level::RESOURCE_LIMITS;
    /// Their leader is about to abort transactions from before a restore. At most `RESOLUTIONS_MAX` partitions.
    150 ReportUnknownTransactions { broker: BrokerId, partitions: Vec<PartitionId> } -> (), META, Level::GUARDED_RESTORES;

    // The balancer.

    /// It is not stored.
    50 ReportLoad(report: ShardReport) -> (), META, Level::BALANCING;
    /// The leader's view as of its latest plan.
    51 DescribeBalancer -> BalancerStatus, META, Level::BALANCING;
    /// The replicas of a manual topic move only when their broker leaves.
    52 SetManualTopic { topic: TopicId, is_manual: bool } -> (), META, Level::BALANCING;

    // Mirrors.

    62 ChangeMirror { name: String, change: MirrorChange } -> (), META, Level::MIRRORS;
    63 AddMirroredTopics { name: String, topics: Vec<NewMirroredTopic> } -> Results [topics], META, Level::MIRRORS;
    /// Returns one result.
    133 ReverseTopic { name: String, reversal: Reversal } -> Results, META, Level::HANDOVERS;
    /// It is not stored.
    64 ReportMirror { name: String, report: MirrorReport } was [1 below 12: NamedReportV1]
        -> (), META, Level::MIRRORS;
    /// Linearizable.
    65 DescribeMirrors -> Vec<MirrorStatus>, META, Level::MIRRORS;
    /// A group that is in use here gets `FencedCommit`, and keeps what it has committed.
    66 ImportOffsets(groups: Vec<ImportedOffsets>) was [1 below 12: ImportsV1]
        -> Results [groups], OFFSETS, Level::MIRRORS;

    // Security.

    7 CreateAcls(acls: Vec<Acl>) -> Results [acls], META, Level::SECURITY;
    /// Returns the ACLs that each filter matched.
    8 DeleteAcls(filters: Vec<AclFilter>) -> Vec<Result<Vec<Acl>, ControlError>> [filters], META, Level::SECURITY;
    9 AlterUsers(changes: Vec<UserChange>) -> Results [changes], META, Level::SECURITY;
    10 AlterQuotas { changes: Vec<QuotaChange>, validate_only: bool } -> Results [changes], META, Level::SECURITY;
    /// Any controller responds, unless `linearizable` is set.
    12 DescribeSecurity { linearizable: bool } -> SecuritySummary, META, Level::SECURITY;

    // Committed offsets. Coordinators change them with `ChangeGroups`.

    /// Linearizable.
    25 FetchOffsets { group: String, which: OffsetSelection } -> Vec<CommittedOffset>, OFFSETS, Level::FIRST;
    /// Linearizable. Also lists the partitions that have offsets in an open transaction.
    179 FetchStableOffsets { group: String, which: OffsetSelection } -> StableOffsets, OFFSETS, Level::TRANSACTIONS;
    /// Linearizable. One page of the offsets of all groups.
    58 ExportOffsets { after: Option<OffsetKey> } -> OffsetPage, OFFSETS, Level::TIERING;
    /// Linearizable. The leader keeps its current state under this random token, until another
    /// export begins.
    130 BeginExport { token: u64 } -> ExportBegun, OFFSETS, Level::BACKUP;
    /// Pages are numbered from 0, and an empty one follows the last.
    131 ReadExport { token: u64, number: u32 } -> ExportPage, OFFSETS, Level::BACKUP;
    139 RestoreOffsets(offsets: RestoredOffsets) -> (), OFFSETS, Level::SAFE_DEFAULTS;
    /// Linearizable. The groups that have changed since the call that returned this cursor. The leader remembers one cursor.
    59 ListChangedOffsets { cursor: Option<u64> } -> ChangedOffsets, OFFSETS, Level::SHARE_GROUPS;
    /// For the leader's lag metrics. It is not stored.
    45 ReportLogEnds(ends: Vec<LogEnd>) was [1 below 12: LogEndsV1] -> (), OFFSETS, Level::FIRST;

    // Groups.

    42 ClaimCoordinators(claims: Vec<CoordinatorClaim>) -> Results [claims], OFFSETS, Level::GROUPS;
    44 ChangeGroups(changes: Vec<GroupChange>) -> Results [changes], OFFSETS, Level::GROUPS;
    /// The first owner of a subject stays. A subject that does not exist yet gets `UnknownGroup`.
    132 ReportOwners(reports: Vec<Ownership>) -> Results [reports], OFFSETS, Level::OWNERS;
    /// Linearizable. One page of groups in name order. The caller continues after the last name until a page is empty.
    31 ListGroups { after: Option<String> } -> GroupSummaries, OFFSETS, Level::FIRST;
    /// Linearizable. The groups that exist, in the order of the request.
    47 SummarizeGroups { groups: Vec<String> } -> GroupSummaries, OFFSETS, Level::FIRST;
    /// Linearizable. The groups with members in these coordinator shards. A group may span pages.
    6 LoadGroupPage { shards: Vec<u32>, start: PageStart } -> GroupPage, OFFSETS, Level::SECTIONS;

    // Share groups.

    /// A call that has only checks is a linearizable read.
    60 ChangeShares(changes: Vec<ShareChange>) was [1 below 12: ShareChangesV1]
        -> Vec<ShareOutcome> [changes], OFFSETS, Level::SHARE_GROUPS;
    /// Linearizable. One page of a group's partitions. The caller continues after the last one until a page is empty.
    61 DescribeShares { group: String, after: Option<PartitionId> } -> Vec<ShareSummary>, OFFSETS, Level::SHARE_GROUPS;

    // Transactions.

    176 ChangeTransactions(changes: Vec<TransactionChange>) -> Results [changes], OFFSETS, Level::TRANSACTIONS;
    /// Linearizable. One page of the records of these coordinator shards.
    177 LoadTransactions { shards: Vec<u32>, after: Option<String> } -> TransactionPage, OFFSETS, Level::TRANSACTIONS;
    /// Linearizable. Each entry is a producer id and a partition in which it has an open transaction.
    178 ResolveTransactions(entries: Vec<(i64, PartitionId)>) -> ResolutionsWithOwners [entries], OFFSETS, Level::TRANSACTIONS;
    /// Any controller responds, from its own state.
    180 SummarizeTransactions -> TransactionSummary, OFFSETS, Level::TRANSACTIONS;
}
