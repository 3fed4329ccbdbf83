//! What replication and tiered storage keep on a shard.

use super::backup_port::BackupPort;
use super::services::Services;
use crate::connection::frame_memory::FrameMemory;
use crate::io::Io;
use crate::partition::Partition;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::PartitionKey;
use control_api::ids::BrokerId;
use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::{Rc, Weak};

pub struct ReplicationState<I: Io> {
    /// A budget of its own, because clients may hold theirs while they wait for replication.
    pub frame_memory: Rc<FrameMemory>,
    /// Whether consumers are sent to followers in their rack (`replica.selector.class`).
    pub(crate) selects_replicas: Cell<bool>,
    /// Partitions with followers that this shard has begun to lead, or whose replicas have changed.
    pub(crate) newly_led: RefCell<Vec<(PartitionKey, Rc<Partition<I>>)>>,
    /// Brokers that have left this shard a partition while they run, since the last ISR review.
    pub(crate) resigned_leaders: RefCell<Vec<BrokerId>>,
}

/// All that the tasks need which work on the object store, and open no log themselves.
pub(crate) struct TieringContext<I: Io> {
    pub(crate) services: Rc<Services<I>>,
    pub(crate) partitions: Rc<Partitions<I>>,
    pub(crate) backup: BackupPort,
    /// Partitions whose local retention should not wait for its turn, because more was uploaded.
    pub(crate) retention_due: RefCell<Vec<Weak<Partition<I>>>>,
}

impl<I: Io> Deref for TieringContext<I> {
    type Target = Services<I>;

    fn deref(&self) -> &Services<I> {
        &self.services
    }
}
