//! Reads and replaces the state of a Raft group whose controller is stopped. Only `restore` uses it.

use super::digest::Digests;
use super::log::LogStore;
use super::machine::{Machine, read_state};
use super::snapshot::SnapshotStore;
use super::types::{EntryPayload, LogId, SnapshotMeta, StoredMembership};
use super::wire::{WireLogId, WireVote};
use control_api::ids::Position;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use std::io;
use std::path::Path;

/// A group's files, and the result of applying its whole log, committed or not.
pub(crate) struct StoppedGroup<M> {
    log: LogStore,
    snapshots: SnapshotStore,
    state: M,
    last: Position,
    membership: StoredMembership,
}

impl<M: Machine> StoppedGroup<M> {
    pub(crate) fn is_of(&self, disk: &str) -> bool {
        self.log.is_of(disk)
    }

    /// Fails for a group without members.
    pub(crate) async fn open(directory: &Path) -> io::Result<Self> {
        let mut group = StoppedGroup {
            log: LogStore::open(&directory.join("log"))?,
            snapshots: SnapshotStore::open(directory)?,
            state: M::default(),
            last: Position::default(),
            membership: StoredMembership::default(),
        };
        let mut next = 0;
        if let Some((meta, bytes)) = group.snapshots.load()? {
            group.state = read_state(&bytes)?;
            group.last = meta.last_log_id.as_ref().map(position).unwrap_or_default();
            group.membership = meta.last_membership;
            next = group.last.index + 1;
        }
        for entry in group.log.try_get_log_entries(next..).await? {
            group.last = position(&entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(members) => {
                    group.membership = StoredMembership::new(Some(entry.log_id), members);
                }
                EntryPayload::Normal(command) => {
                    let applied = group.state.apply_entry(group.last, &command.0);
                    applied.map_err(io::Error::other)?;
                }
            }
        }
        match group.membership.log_id() {
            Some(_) => Ok(group),
            None => Err(io::Error::other(
                "this controller has never joined a quorum",
            )),
        }
    }

    pub(crate) fn state(&self) -> &M {
        &self.state
    }

    pub(crate) fn into_state(self) -> M {
        self.state
    }

    pub(crate) fn voters(&self) -> usize {
        self.membership.voter_ids().count()
    }

    /// The position of the last entry.
    pub(crate) fn last(&self) -> Position {
        self.last
    }

    /// Replaces the log by a snapshot of `state` at `at`, which must not be before [`Self::last`]. Each step may be repeated.
    pub(crate) async fn install(mut self, at: Position, state: M) -> io::Result<()> {
        let Position { term, index } = at;
        let id = LogId::from(WireLogId { term, index });
        let meta = SnapshotMeta {
            last_log_id: Some(id),
            last_membership: self.membership,
        };
        let bytes = Digests::default().seal(state.to_bytes());
        self.snapshots.save(state.feature_level(), &meta, &bytes)?;
        // The next election must be in a term above that of the snapshot. A vote for no member grants nothing.
        let vote = self.log.read_vote().await?;
        if vote.is_none_or(|vote| WireVote::from(&vote).term < term) {
            let vote = WireVote {
                term,
                node: 0,
                committed: false,
            };
            self.log.save_vote(&vote.into()).await?;
        }
        self.log.purge(id).await
    }
}

fn position(id: &LogId) -> Position {
    let WireLogId { term, index } = id.into();
    Position { term, index }
}
