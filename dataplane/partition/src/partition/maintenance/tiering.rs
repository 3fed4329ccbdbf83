//! A replica's view of its partition's remote tier: where the log starts, which tier has an offset, and whether the two agree.
//!
//! ```text
//!  log start          local start        remote end     high watermark
//!      |---- objects ------|-----------------|
//!                          |---------- local log -----------|
//! ```
//! `dataplane/src/tiering/mod.rs` does the uploads and commits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::tiering::RemoteLog;

use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::missing_producers::decode_producers;
use crate::log::producers::Producers;
use crate::log::remote::cache::Waiter;
use crate::log::remote::format::{Directory, Kind};
use crate::log::remote::reader::RemoteReader;
use crate::log::remote::tier::RemoteTier;
use crate::log::{Log, LogError, Offset};
use crate::partition::follower::role::FollowerRole;
use crate::partition::key::PartitionKey;
use crate::partition::leadership::Leadership;
use crate::task::event::Event;
use crate::task::select;
use wire::ErrorCode;

/// The value of [`Tiering::remote_start`] without a remote tier.
pub(crate) const NO_REMOTE_START: Offset = Offset(-1);

/// The tiered partitions of a shard that its tiering task should visit at once.
#[derive(Default)]
pub struct TierInbox {
    keys: RefCell<BTreeSet<PartitionKey>>,
    pub changed: Event,
}

impl TierInbox {
    pub fn push(&self, key: PartitionKey) {
        self.keys.borrow_mut().insert(key);
        self.changed.notify();
    }

    pub fn take(&self) -> BTreeSet<PartitionKey> {
        self.keys.take()
    }
}

#[derive(Default)]
pub(crate) struct TierState {
    remote: RefCell<Option<Box<(RemoteLog, Directory)>>>,
    /// The log start that DeleteRecords waits for, and the leader epoch of that request.
    requested_start: Cell<(LeaderEpoch, Offset)>,
    /// The leader epoch in which this replica was elected with a log that disagrees.
    misaligned_in: Cell<Option<LeaderEpoch>>,
    changed: Event,
}

pub struct Tiering<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a TierState,
    /// A copy of the remote tier's log start, among the fields that an append uses.
    pub(crate) remote_start: &'a Cell<Offset>,
    pub(crate) follower: FollowerRole<'a, I>,
}

/// A fetch reads the partition again when its block has arrived.
impl Waiter for Leadership {
    fn wake(&self) {
        self.watches.notify();
    }
}

impl<I: Io> Tiering<'_, I> {
    pub fn remote(&self) -> Option<RemoteLog> {
        self.state.remote.borrow().as_ref().map(|it| it.0)
    }

    pub fn directory(&self) -> Option<Directory> {
        self.state.remote.borrow().as_ref().map(|it| it.1.clone())
    }

    /// Takes the remote tier from the metadata. Returns whether it has changed.
    pub fn set_remote(
        &self,
        remote: Option<RemoteLog>,
        directory: impl FnOnce(&RemoteLog) -> Directory,
    ) -> bool {
        self.state.changed.notify();
        let before = self.remote();
        if before == remote {
            return false;
        }
        if before.map(|it| it.generation) != remote.map(|it| it.generation) {
            self.log.retention().set_uploaded_end(Offset(0));
        }
        let located = remote.map(|it| Box::new((it, directory(&it))));
        self.state.remote.replace(located);
        (self.remote_start).set(remote.map_or(NO_REMOTE_START, |it| Offset(it.start)));
        self.leadership.worklists.join_all();
        self.leadership.watches.notify();
        true
    }

    pub fn reader<'t>(&self, tier: &'t RemoteTier<I>) -> Option<RemoteReader<'t, I>> {
        Some(RemoteReader {
            tier,
            directory: self.directory()?,
            manifest: self.remote()?.manifest.id,
        })
    }

    /// Whether the local log continues this remote tier. An unclean election may choose a replica whose log does not.
    pub fn continues(&self, remote: &RemoteLog) -> bool {
        let (log, end) = (self.log, Offset(remote.end()));
        let has_last_record =
            || log.epoch_at(Offset(end.0 - 1)) == Some(remote.manifest.last_epoch);
        log.log_end() >= end && (remote.is_empty() || log.log_start() >= end || has_last_record())
    }

    /// Whether a replica that was elected in this epoch may serve. If not, it needs [`Tiering::align`] or [`Tiering::load_producers`].
    pub fn may_lead(&self, epoch: LeaderEpoch) -> bool {
        let may_lead = self
            .remote()
            .is_none_or(|it| self.continues(&it) && !self.log.tiered_producers().lacks_producers());
        (self.state.misaligned_in).set((!may_lead).then_some(epoch));
        may_lead
    }

    pub fn needs_alignment(&self) -> bool {
        !self.leadership.leads() && self.state.misaligned_in.get() == Some(self.leadership.epoch())
    }

    /// Makes the local log start where the remote tier ends. It removes only records whose offsets the remote tier has.
    pub async fn align(&self) -> Result<(), LogError> {
        self.log.truncation().cut_has_ended().await;
        self.log.flush().await?;
        self.log.tiered_producers().mark_lacking_producers().await?;
        let Some(remote) = self
            .remote()
            .filter(|it| self.needs_alignment() && !self.continues(it))
        else {
            return Ok(());
        };
        let end = Offset(remote.end());
        if self.log.log_end() < end {
            return self.follower.begin_at(end).await.map(drop);
        }
        self.log.raise_high_watermark(end);
        self.log.retention().delete_before(end).await
    }

    /// Whether the log lacks producer state that the remote tier can supply. A follower's metadata may not show the last upload yet.
    pub fn can_load_producers(&self) -> bool {
        let reaches_log = |remote: RemoteLog| remote.end() >= self.log.log_start().0;
        self.log.tiered_producers().lacks_producers()
            && (self.remote()).is_some_and(|it| self.needs_alignment() || reaches_log(it))
    }

    /// The producer state at the end of the remote tier.
    pub async fn load_producers(&self, tier: &RemoteTier<I>) -> Result<Producers, StoreError> {
        let remote = self.remote().filter(|it| !it.is_empty());
        let Some((id, directory)) = remote
            .and_then(|it| it.manifest.producers)
            .zip(self.directory())
        else {
            return Ok(Producers::default());
        };
        let name = directory.object(id, Kind::Producers);
        (tier.store.get(name, None, |bytes| decode_producers(&bytes))).await
    }

    /// The log start that this leader should commit for DeleteRecords.
    pub fn requested_start(&self) -> Offset {
        match self.state.requested_start.get() {
            (epoch, start) if epoch == self.leadership.epoch() => start,
            _ => Offset(0),
        }
    }

    /// The first step of DeleteRecords in a tiered partition: waits until the controllers have committed the new log start.
    pub(crate) async fn advance_start(
        &self,
        to: Offset,
        wake_task: impl FnOnce(),
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let epoch = self.leadership.epoch();
        (self.state.requested_start).set((epoch, self.requested_start().max(to)));
        wake_task();
        loop {
            let seen = self.state.changed.generation();
            if !self.leadership.is_serving() || self.leadership.epoch() != epoch {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if self.remote_start.get() >= to || !self.log.config().is_tiered {
                return Ok(());
            }
            let changed = select::until(self.io, deadline, self.state.changed.changed_since(seen));
            changed.await.ok_or(ErrorCode::RequestTimedOut)?;
        }
    }
}
