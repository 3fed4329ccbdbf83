//! What the shards of a broker share in order to move partitions, and the messages of a move.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::SinkExt;
use futures::channel::{mpsc, oneshot};

use crate::io::Instant;
use crate::partition::placement::move_gate::MoveGroup;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::partition::placement::shard_move::SavedState;

const UNKNOWN_LOAD: u64 = u64::MAX;

/// From the shard that gives partitions away.
pub(in crate::shard) struct MoveRequest {
    pub(in crate::shard) from: ShardId,
    pub(in crate::shard) step: Step,
    pub(in crate::shard) reply: oneshot::Sender<MoveReply>,
}

pub(in crate::shard) enum Step {
    /// Hold new batches back. The reply follows all earlier ones.
    Pause(MoveGroup),
    /// Become the owner, and begin to open the log.
    Adopt(Adoption),
    /// List the adopted replicas for the checkpoint, and wait for the logs that are being opened.
    AwaitLogs(MoveGroup),
    /// Route to the current owners, and let requests through.
    Resume(MoveGroup),
}

pub(in crate::shard) struct Adoption {
    pub(in crate::shard) key: PartitionKey,
    pub(in crate::shard) state: Box<SavedState>,
    /// The number of active shards that the move was planned for.
    pub(in crate::shard) active: usize,
    /// A target beyond its budget still adopts from a source with more partitions than it has.
    pub(in crate::shard) source_count: usize,
    /// The target waits for the source's metadata until then.
    pub(in crate::shard) deadline: Instant,
}

pub(in crate::shard) enum MoveReply {
    Done,
    Refused(Option<Box<SavedState>>),
}

pub(in crate::shard) struct MoveState {
    shards: Vec<Member>,
    /// One shard at a time moves partitions, which also bounds the inboxes.
    is_locked: AtomicBool,
    group: Mutex<MoveGroup>,
}

struct Member {
    sender: mpsc::Sender<MoveRequest>,
    inbox: Mutex<Option<mpsc::Receiver<MoveRequest>>>,
    load: AtomicU64,
}

pub(in crate::shard) struct MoveLock<'a>(&'a MoveState);

impl MoveState {
    pub(in crate::shard) fn new(shards: usize) -> Self {
        let member = |_| {
            let (sender, inbox) = mpsc::channel(1);
            Member {
                sender,
                inbox: Mutex::new(Some(inbox)),
                load: AtomicU64::new(UNKNOWN_LOAD),
            }
        };
        MoveState {
            shards: (0..shards).map(member).collect(),
            is_locked: AtomicBool::new(false),
            group: Mutex::default(),
        }
    }

    pub(in crate::shard) fn take_inbox(&self, shard: ShardId) -> mpsc::Receiver<MoveRequest> {
        let inbox = self.shards[shard.0].inbox.lock();
        let inbox = inbox.unwrap_or_else(PoisonError::into_inner).take();
        inbox.expect("a shard starts once")
    }

    /// The partitions that are moving, also after their gates have opened on a timeout.
    pub(in crate::shard) fn group(&self) -> MutexGuard<'_, MoveGroup> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::shard) fn try_lock(&self) -> Option<MoveLock<'_>> {
        (!self.is_locked.swap(true, Ordering::Acquire)).then(|| MoveLock(self))
    }

    pub(in crate::shard) fn publish_load(&self, shard: ShardId, load: Option<u64>) {
        let load = load.unwrap_or(UNKNOWN_LOAD);
        self.shards[shard.0].load.store(load, Ordering::Relaxed);
    }

    /// `None` unless every active shard has measured its load since the last move.
    pub(in crate::shard) fn loads(&self, active: usize) -> Option<Vec<u64>> {
        let loads = self.shards[..active]
            .iter()
            .map(|it| it.load.load(Ordering::Relaxed));
        loads.map(|it| (it != UNKNOWN_LOAD).then_some(it)).collect()
    }
}

impl MoveLock<'_> {
    /// A shard whose thread has ended refuses.
    pub(in crate::shard) async fn ask(&self, from: ShardId, to: ShardId, step: Step) -> MoveReply {
        let (reply, response) = oneshot::channel();
        let request = MoveRequest { from, step, reply };
        let _has_ended = self.0.shards[to.0].sender.clone().feed(request).await;
        response.await.unwrap_or(MoveReply::Refused(None))
    }
}

impl Drop for MoveLock<'_> {
    fn drop(&mut self) {
        self.0.is_locked.store(false, Ordering::Release);
    }
}
