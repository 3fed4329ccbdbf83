//! What goes into the control link's state machine (`machine.rs`), and what comes out.

use super::door::Failure;
use crate::io::Instant;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::calls::message::Reached;
use control_api::ids::{BrokerEpoch, Position, RegisteredBroker, TopicId};
use control_api::image::MetadataImage;
use control_api::message::{BrokerHeartbeat, MetadataUpdate};
use std::sync::Arc;

/// What the machine is told.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "events are never queued")]
pub enum Event {
    /// Time passes.
    Turn,
    Registered(Result<BrokerEpoch, Failure>),
    /// The fate of the heartbeat that was sent at `sent`.
    Beat {
        sent: Instant,
        goodbye: bool,
        answer: Result<Beaten, Failure>,
    },
    Update(MetadataUpdate),
    /// The metadata stream ended or could not be opened.
    StreamEnded,
    /// How far a shard has come with the metadata that it was sent.
    Reached(ShardId, Reached),
    /// A shard runs.
    Pulse(ShardId),
    /// A partition's log has failed, or could not be opened.
    Failed(PartitionKey),
    /// That log was removed with its replica.
    FailedLogRemoved(PartitionKey),
    /// Whether the controllers have heard of failures that were told under this registration.
    ToldFailures {
        epoch: BrokerEpoch,
        partitions: Vec<(TopicId, u32)>,
        heard: bool,
    },
    /// Storing has ended, well if an index is given.
    Stored(Option<u64>),
    WantsShutdown,
    ShardStopped,
}

pub use control_api::calls::HeartbeatResponse as Beaten;

/// What is to be done. The answer to each comes back as an event.
#[derive(Clone, Debug)]
pub enum Effect {
    Register,
    TellFailures {
        broker: RegisteredBroker,
        partitions: Vec<(TopicId, u32)>,
    },
    Beat(BrokerHeartbeat),
    /// Follow the metadata after this place, on another stream than before.
    Watch(Position),
    /// Give the shards the machine's publications, once they have what was published before.
    Publish,
    Store(Arc<MetadataImage>),
    LeaseUntil(Instant),
    Confirmed(Instant),
    StopShards,
    /// The process ends; for a reason that is an error, or in order.
    End(Result<(), String>),
}
