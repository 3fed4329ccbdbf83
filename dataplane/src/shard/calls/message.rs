//! What travels through the mesh.

use crate::connection::peer::Peer;
use crate::connection::stream::StreamHandoff;
use crate::io::Io;
use crate::messages::group::GroupQuestion;
use crate::messages::share::{ShareReply, ShareRequest};
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::calls::question::{ControlAnswer, Question, Reply};
use crate::task::calls::CallId;
use control_api::ids::{BrokerEpoch, TopicId};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::message::Request;
use control_api::replica_health::StoredWatermark;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

/// What a shard finds in its inbox.
pub enum Message<I: Io> {
    /// The cluster's metadata changed; from the control link.
    Metadata(Arc<Metadata>),
    /// The high watermarks that the previous process stored; from the control link, before any metadata.
    Watermarks(Vec<StoredWatermark>),
    /// A client's socket, from the shard that accepts or the one that has served it so far.
    Connection {
        handoff: ClientHandoff<I>,
        peer: Box<Peer>,
        /// It leaves a saturated shard, and must not move again soon.
        is_relief: bool,
    },
    /// A stream from a leader's shard to this one, and what it said first.
    Stream {
        handoff: StreamHandoff<I>,
        address: SocketAddr,
        hello: Vec<u8>,
    },
    /// From the shard that has the client.
    Question { from: ShardId, question: Question },
    /// The same, for a group that this shard coordinates.
    GroupQuestion {
        from: ShardId,
        question: GroupQuestion,
    },
    /// For a transactional id that this shard coordinates. Request and answer are boxed, so that other messages do not grow.
    TransactionQuestion {
        from: ShardId,
        call: CallId<Box<CoordinatorAnswer>>,
        request: Box<CoordinatorRequest>,
    },
    /// For partitions that this shard leads.
    ShareQuestion {
        from: ShardId,
        call: CallId<ShareReply>,
        request: Box<ShareRequest>,
    },
    /// The answer to a call of this shard.
    Reply(Reply),
    /// Flush everything, write the clean-shutdown marks, say so on the call, and stop.
    Stop,
}

/// A client's connection between two shards.
pub enum ClientHandoff<I: Io> {
    /// Nothing was read from it yet.
    Accepted(I::Handoff),
    Used(StreamHandoff<I>),
}

/// The cluster's metadata, and what the control link knows about it.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub image: Arc<MetadataImage>,
    pub changed: Changed,
    /// Topics whose deletion, or the end of their retention after it, was seen committed since the
    /// last of these messages. One that is absent for any other reason may come back.
    pub deleted: Vec<TopicId>,
    /// Whether the image knows every topic that this broker ever had a part of, unless it was deleted.
    pub complete: bool,
    /// Whether the image shows this very process in service; if not, it is an earlier process that leads.
    pub registered: bool,
    /// The broker epoch of this process, once the image has it.
    pub registration: Option<BrokerEpoch>,
}

/// Where an image may differ from the one in the message before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Changed {
    /// It may be another one altogether, or something changed that counts for every topic.
    #[default]
    Everything,
    /// These topics were created, changed or deleted.
    Topics(BTreeSet<TopicId>),
}

impl Changed {
    pub(crate) fn note(&mut self, event: &MetadataEvent) {
        let topic = match event {
            MetadataEvent::TopicCreated(topic) => topic.id,
            MetadataEvent::TopicDeleted(topic)
            | MetadataEvent::PartitionChanged { topic, .. }
            | MetadataEvent::PartitionsAdded { topic, .. }
            | MetadataEvent::MirroredTopicChanged { topic, .. }
            | MetadataEvent::DefaultMinIsrSet { topic, .. }
            | MetadataEvent::TopicConfigsChanged { topic, .. } => *topic,
            MetadataEvent::ReplicaStateChanged { topic, state, .. } if state.remote.is_some() => {
                *topic
            }
            // They are the defaults of topics.
            MetadataEvent::BrokerConfigsChanged { .. } => {
                *self = Changed::Everything;
                return;
            }
            MetadataEvent::ClusterIdSet(_)
            | MetadataEvent::BrokerChanged(_)
            | MetadataEvent::BrokerRemoved(_)
            | MetadataEvent::CoordinatorChanged { .. }
            | MetadataEvent::NextProducerId(_)
            | MetadataEvent::WantedFactorSet { .. }
            | MetadataEvent::RestoreChanged(_)
            | MetadataEvent::FeatureLevelSet(_)
            | MetadataEvent::AclsChanged { .. }
            | MetadataEvent::UserChanged { .. }
            | MetadataEvent::QuotasChanged { .. }
            | MetadataEvent::EndpointsChanged { .. }
            | MetadataEvent::ReplicaStateChanged { .. }
            | MetadataEvent::StoreClaimsChanged(_)
            | MetadataEvent::BackupChanged(_)
            | MetadataEvent::DeletedTopicChanged { .. }
            | MetadataEvent::RetainedTopicChanged { .. }
            | MetadataEvent::DeletionChanged { .. }
            | MetadataEvent::SuccessionChanged { .. }
            | MetadataEvent::UndeletionChanged { .. }
            | MetadataEvent::ManualTopicSet { .. }
            | MetadataEvent::ErasedTopicChanged { .. }
            | MetadataEvent::MirrorChanged { .. }
            | MetadataEvent::GroupConfigsChanged { .. } => return,
        };
        if let Changed::Topics(topics) = self {
            topics.insert(topic);
        }
    }
}

/// How far a shard has come with the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// It acts by the image of this index.
    pub applied: u64,
    /// And every log is open that the image of this index wants open.
    pub served: u64,
}

/// What the control link finds in its inbox.
pub enum ControlMessage {
    Call {
        from: ShardId,
        call: CallId<ControlAnswer>,
        request: Request,
    },
    /// A shard has closed its partitions; `clean`: with everything flushed.
    Stopped {
        clean: bool,
    },
    Reached(ShardId, Reached),
    /// The high watermarks of all replicas of a shard.
    Watermarks(ShardId, Vec<StoredWatermark>),
    /// Store the watermarks now. The call is also answered if that fails, so that a full disk does not hold up a truncation.
    StoreWatermarks(ShardId, CallId<ControlAnswer>),
    /// The shard runs.
    Pulse(ShardId),
    /// The log of a partition has failed, or could not be opened.
    Failed(PartitionKey),
    /// That log was removed with its replica.
    FailedLogRemoved(PartitionKey),
    /// The process was told to end.
    ShutDown,
}
