//! The responses of a controller, its metadata stream, and the types in its calls ([`crate::calls`]).
//!
//! One request frame gets one answer frame, in order, except `WatchMetadata`, after which the connection carries
//! `MetadataUpdate` frames until it closes.

mod error;

pub use self::error::ControlError;
use crate::balancing::BalancerStatus;
pub use crate::calls::Request;
use crate::clock::{ClockBounds, ClockStatus};
use crate::codec::{self, CodecError, Format, Kind, Tag};
use crate::compat::mirror_report::MirrorsV1;
use crate::frame::{META_GROUP, OFFSETS_GROUP};
use crate::groups::parts::GroupPage;
use crate::groups::{GroupSummaries, GroupsWithoutMembers};
pub use crate::heartbeat::BrokerHeartbeat;
use crate::heartbeat::{HeartbeatResponse, ResponseWithoutClock};
use crate::ids::{BrokerEpoch, BrokerId, PartitionEpoch, Position, TopicId};
use crate::image::{MetadataEvent, MetadataImage, TopicRecord};
use crate::latency::RoundTrip;
use crate::level::{Level, Levels};
use crate::mirror::MirrorStatus;
use crate::offsets_export::ExportPage;
use crate::offsets_topic::ChangedOffsets;
use crate::partitions::{ElectionRefusal, InSyncRefusal, OngoingReassignment, ReassignmentRefusal};
use crate::quorum_backup::StatePart;
use crate::recovery::{EpochOutcome, PartitionRecovery};
pub use crate::registration::{BrokerDisk, BrokerRegistration};
use crate::replica_health::PartitionHealth;
use crate::security::SecuritySummary;
use crate::security::acl::Acl;
use crate::server_security::ServerSecurity;
use crate::share::{ShareOutcome, ShareSummary};
use crate::storage_health::StorageHealth;
use crate::stored_image::{ImageV1, ImageV2};
use crate::stored_status::{AsSections, OldStatus};
use crate::tiering::OffsetPage;
use crate::transactions::{
    Resolution, ResolutionsWithOwners, StableOffsets, TransactionPage, TransactionSummary,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often a broker sends a heartbeat: several fit into a session, so that one lost heartbeat does not end it.
pub const BROKER_HEARTBEAT: Duration = Duration::from_millis(150);

/// The reply to any call, as it is sent, and the result of a Raft command. A new kind takes any number that no response has had.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Error(ControlError),
    Registered {
        epoch: BrokerEpoch,
        cluster_id: String,
    },
    Heartbeat(HeartbeatResponse),
    Topics(Vec<Result<TopicRecord, ControlError>>),
    Done(Vec<Result<(), ControlError>>),
    ProducerIds {
        first: i64,
        count: i32,
    },
    Offsets(Vec<CommittedOffset>),
    Status(Box<NodeStatus>),
    Settings(BTreeMap<String, String>),
    MetadataIndex(u64),
    Groups(GroupSummaries),
    Quorum(QuorumStatus),
    /// What there is to wait for.
    Pending(String),
    /// The partition epochs after the changes.
    PartitionsAltered(Vec<Result<PartitionEpoch, InSyncRefusal>>),
    /// In the order asked for. Where all were, those are left out that are led as they should be.
    LeadersElected(Vec<(TopicId, u32, Result<(), ElectionRefusal>)>),
    PartitionsReassigned(Vec<Result<(), ReassignmentRefusal>>),
    Reassignments(Vec<OngoingReassignment>),
    Clock(Option<ClockBounds>),
    Clocks(ClockStatus),
    RoundTrips(Vec<RoundTrip>),
    BrokerSecurity(Vec<(BrokerId, ServerSecurity)>),
    DiskChecked {
        /// The data directory is an older copy of the one that the broker last ran on.
        is_older: bool,
    },
    ReplicaHealth(Vec<PartitionHealth>),
    GroupPage(GroupPage),
    /// For each filter in order, the ACLs that it matched.
    AclsDeleted(Vec<Result<Vec<Acl>, ControlError>>),
    Security(SecuritySummary),
    Transactions(TransactionPage),
    Resolutions(Vec<Resolution>),
    StableOffsets(StableOffsets),
    TransactionSummary(TransactionSummary),
    StorageHealth(StorageHealth),
    /// In place of `Resolutions`, if some are due to reservations.
    ResolutionsWithOwners(ResolutionsWithOwners),
    EpochsBegun(Vec<EpochOutcome>),
    Recovery(Vec<PartitionRecovery>),
    Balancer(BalancerStatus),
    OffsetPage(OffsetPage),
    ExportBegun,
    ExportPage(ExportPage),
    StatePart(StatePart),
    SharesChanged(Vec<ShareOutcome>),
    Shares(Vec<ShareSummary>),
    ChangedOffsets(ChangedOffsets),
    Mirrors(Vec<MirrorStatus>),
}

/// One member of a Raft group: a disk of a node, and where the node is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct QuorumMember {
    pub node: u64,
    pub disk: u64,
    /// HOST:PORT.
    pub address: String,
    pub votes: bool,
    /// On the leader: the last entry of the log that the member is known to have.
    pub last_index: Option<u64>,
    /// On the leader: how long ago it was heard.
    pub silent_ms: Option<u64>,
}

/// Who is in a Raft group.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The node that leads, as far as the one that answers knows.
    pub leader: Option<u64>,
    pub term: u64,
    /// Where in the log the members were last changed: term and index. Of two answers the higher is the newer.
    pub changed_at: (u64, u64),
    pub committed_index: u64,
    pub last_index: u64,
    pub members: Vec<QuorumMember>,
}

/// The Raft groups, in the order in which their members are changed: a node is not gone before `meta` says so.
pub const QUORUM_GROUPS: [u8; 2] = [OFFSETS_GROUP, META_GROUP];

/// Every one may be repeated.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum QuorumChange {
    /// Has the node at the address vote, once it has caught up. A node that votes already and is found at another address than
    /// before is spoken to there; where its disk is another one, that takes the place of the one that is gone.
    Add {
        node: u64,
        /// `None`: whichever is found there.
        disk: Option<u64>,
        address: String,
    },
    /// Takes the node out, or only one disk of it.
    Remove { node: u64, disk: Option<u64> },
    /// A member says where it is now.
    Move {
        node: u64,
        disk: u64,
        address: String,
    },
    /// Has the node lead.
    Transfer { node: u64 },
}

crate::formats! {
    enum Response {
        48 Error(ControlError),
        49 Registered { epoch: BrokerEpoch, cluster_id: String },
        50 Heartbeat(HeartbeatResponse) was [1 below 12: ResponseWithoutClock],
        51 Topics(Vec<Result<TopicRecord, ControlError>>),
        52 Done(Vec<Result<(), ControlError>>),
        53 ProducerIds { first: i64, count: i32 },
        54 Offsets(Vec<CommittedOffset>),
        55 Status(Box<NodeStatus>) was [1 below 6: Box<OldStatus<ImageV1>>, 2 below 9: Box<OldStatus<ImageV2>>],
        78 Settings(BTreeMap<String, String>),
        56 MetadataIndex(u64),
        57 Groups(GroupSummaries) was [1 below 5: GroupsWithoutMembers],
        58 Quorum(QuorumStatus),
        59 Pending(String),
        60 PartitionsAltered(Vec<Result<PartitionEpoch, InSyncRefusal>>),
        61 LeadersElected(Vec<(TopicId, u32, Result<(), ElectionRefusal>)>),
        62 PartitionsReassigned(Vec<Result<(), ReassignmentRefusal>>),
        63 Reassignments(Vec<OngoingReassignment>),
        115 Clock(Option<ClockBounds>),
        116 Clocks(ClockStatus),
        119 RoundTrips(Vec<RoundTrip>),
        141 BrokerSecurity(Vec<(BrokerId, ServerSecurity)>),
        66 DiskChecked { is_older: bool },
        67 ReplicaHealth(Vec<PartitionHealth>),
        68 GroupPage(GroupPage),
        69 AclsDeleted(Vec<Result<Vec<Acl>, ControlError>>),
        70 Security(SecuritySummary),
        71 Transactions(TransactionPage),
        72 Resolutions(Vec<Resolution>),
        73 StableOffsets(StableOffsets),
        74 TransactionSummary(TransactionSummary),
        75 StorageHealth(StorageHealth),
        76 ResolutionsWithOwners(ResolutionsWithOwners),
        77 EpochsBegun(Vec<EpochOutcome>),
        176 Recovery(Vec<PartitionRecovery>),
        177 Balancer(BalancerStatus),
        178 OffsetPage(OffsetPage),
        130 ExportBegun,
        131 ExportPage(ExportPage),
        132 StatePart(StatePart),
        179 SharesChanged(Vec<ShareOutcome>),
        180 Shares(Vec<ShareSummary>),
        181 ChangedOffsets(ChangedOffsets),
        182 Mirrors(Vec<MirrorStatus>) was [1 below 12: MirrorsV1],
    }
    below 12 write crate::compat::downgrade_response;
}

/// What follows a `WatchMetadata`.
#[derive(Clone, Debug, PartialEq)]
pub enum MetadataUpdate {
    Snapshot(MetadataImage),
    /// The events of one committed entry.
    Delta {
        at: Position,
        events: Vec<MetadataEvent>,
    },
    /// A snapshot in place of an image that is none of this log, even if that came further.
    Replacement(MetadataImage),
    /// Everything up to this place was sent, and comes to an image of this digest. Sent several times a second, whether there
    /// were changes or not.
    KeepAlive {
        at: Position,
        digest: u64,
    },
}

const SNAPSHOT: Kind = Kind {
    kind: 80,
    name: "Snapshot",
    newest: 1,
};
const DELTA: Kind = Kind {
    kind: 81,
    name: "Delta",
    newest: 1,
};
const REPLACEMENT: Kind = Kind {
    kind: 82,
    name: "Replacement",
    newest: 1,
};
const KEEP_ALIVE: Kind = Kind {
    kind: 83,
    name: "KeepAlive",
    newest: 1,
};

/// The image, and each event, keeps its own kind and version inside, so that a new event moves no other.
impl Format for MetadataUpdate {
    const KINDS: &'static [Kind] = &[SNAPSHOT, DELTA, REPLACEMENT, KEEP_ALIVE];

    fn write(&self, level: Level, mut bytes: Vec<u8>) -> Vec<u8> {
        match self {
            MetadataUpdate::Snapshot(image) => {
                bytes.extend([SNAPSHOT.kind, SNAPSHOT.newest]);
                image.write(level, bytes)
            }
            MetadataUpdate::Replacement(image) => {
                bytes.extend([REPLACEMENT.kind, REPLACEMENT.newest]);
                image.write(level, bytes)
            }
            MetadataUpdate::Delta { at, events } => {
                let events = events.iter().map(|event| codec::encode_at(level, event));
                let body = (*at, events.collect::<Vec<_>>());
                let (kind, version) = (DELTA.kind, DELTA.newest);
                codec::write_archive(Tag { kind, version }, level, bytes, &body)
            }
            MetadataUpdate::KeepAlive { at, digest } => {
                let (kind, version) = (KEEP_ALIVE.kind, KEEP_ALIVE.newest);
                codec::write_archive(Tag { kind, version }, level, bytes, &(*at, *digest))
            }
        }
    }

    fn read(tag: Tag, archive: &[u8]) -> Result<Self, CodecError> {
        match tag.kind {
            kind if kind == SNAPSHOT.kind => {
                codec::check_newest(SNAPSHOT, tag.version)?;
                return codec::decode(archive).map(MetadataUpdate::Snapshot);
            }
            kind if kind == REPLACEMENT.kind => {
                codec::check_newest(REPLACEMENT, tag.version)?;
                return codec::decode(archive).map(MetadataUpdate::Replacement);
            }
            kind if kind == KEEP_ALIVE.kind => {
                let body = codec::read_newest(KEEP_ALIVE, tag.version, archive);
                return body.map(|(at, digest)| MetadataUpdate::KeepAlive { at, digest });
            }
            kind if kind == DELTA.kind => {}
            found => {
                let wanted = DELTA.kind;
                return Err(CodecError::Foreign { found, wanted });
            }
        }
        let (at, events): (Position, Vec<Vec<u8>>) =
            codec::read_newest(DELTA, tag.version, archive)?;
        let events = events.iter().map(|event| codec::decode(event));
        let events = events.collect::<Result<_, _>>()?;
        Ok(MetadataUpdate::Delta { at, events })
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct NewTopic {
    pub name: String,
    /// Drawn at random by the broker that proposes, so that a repeated proposal is recognised.
    pub id: TopicId,
    /// Ignored when `assignment` is not empty. At least 1 otherwise.
    pub partitions: i32,
    /// -1: the cluster's default (`default.replication.factor`).
    pub replication_factor: i16,
    /// Explicit replicas per partition number; empty to let the controller place them.
    pub assignment: Vec<Vec<BrokerId>>,
    pub configs: BTreeMap<String, String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct NewPartitions {
    pub topic: TopicId,
    /// The total after the change.
    pub count: i32,
    /// Replicas for the added partitions only; empty to let the controller place them.
    pub assignment: Vec<Vec<BrokerId>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum ConfigResource {
    Topic(TopicId),
    /// `None`: the defaults of all brokers.
    Broker(Option<BrokerId>),
    /// By its name, be there such a group or not. From feature level 6 on; no longer in an archive than a topic, so that what was written
    /// before has the same form.
    Group(String),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ConfigChange {
    pub resource: ConfigResource,
    pub operations: Vec<ConfigOperation>,
    /// AlterConfigs (the old API): everything not set here goes back to its default.
    pub replace_all: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum ConfigOperation {
    Set(String, String),
    /// Back to the default.
    Delete(String),
    /// For list-valued keys.
    Append(String, String),
    Subtract(String, String),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum OffsetSelection {
    All,
    Partitions(Vec<(TopicId, u32)>),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct CommittedOffset {
    pub topic: TopicId,
    pub partition: u32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
    pub timestamp_ms: i64,
}

/// One controller's own view.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct NodeStatus {
    pub node: u64,
    /// Of the controller's program.
    pub version: String,
    pub groups: Vec<RaftGroupStatus>,
    /// Without its security state and replica states.
    #[rkyv(with = AsSections)]
    pub image: MetadataImage,
    /// Which commands may be in the log.
    pub feature_level: Level,
    /// What the controller's program supports.
    pub levels: Levels,
    /// On the leader of `meta`: how long ago each broker's last heartbeat came, or its session was granted.
    pub last_beats_ms: Vec<(BrokerId, u64)>,
    /// How many groups have anything committed, and how many offsets that is.
    pub offset_groups: u64,
    pub committed_offsets: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct RaftGroupStatus {
    pub name: String,
    pub role: String,
    pub leader: Option<u64>,
    pub term: u64,
    pub last_log_index: u64,
    pub applied_index: u64,
    /// On the leader: how many entries each follower is behind.
    pub follower_lag: Vec<(u64, u64)>,
    /// On the leader: a majority has answered it of late.
    pub has_majority: bool,
    /// The nodes of which a majority decides, and their addresses.
    pub voters: Vec<(u64, String)>,
    pub snapshot_index: u64,
    /// How long ago the last snapshot was taken; `None` before the first.
    pub snapshot_age_ms: Option<u64>,
    /// Checksums over everything applied up to an index, for the last few: nodes that differ at an index have drifted apart.
    pub digests: Vec<(u64, u32)>,
}
