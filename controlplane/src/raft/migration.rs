//! Converts the files of one Raft group from the format of release 475ee4b. `data/migration.rs` calls it and swaps the directories.
//!
//! ```text
//! before   | snapshot | committed entries | entries not known to be committed |
//! after    | snapshot                     | the same entries, byte for byte   |
//! ```
//! Terms, indexes and the vote are preserved, so controllers migrate independently and Raft reconciles their logs as after any restart.

use super::digest::Digests;
use super::log::LogStore;
use super::machine::Machine;
use super::repair;
use super::snapshot::SnapshotStore;
use super::types::{
    Entry, EntryPayload, LogId, Membership, Proposal, SnapshotMeta, StoredMembership, Vote,
};
use super::wire::{WireLogId, WireVote};
use crate::compat::{NO_OP, Replay, format};
use crate::raft::member::{NODE_MAX, disk_text, member};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use control_api::compat::unversioned::decode;
use control_api::ids::Position;
use openraft::BasicNode;
use raft_log::RaftLog;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// The disk id of every migrated controller. It is fixed because each controller derives the member ids of the others.
pub(crate) const MIGRATED_DISK: u64 = 1;

/// Writes the converted group to `to`, which must not exist, and flushes it.
pub(crate) fn convert<S: Replay, M: Machine>(
    from: &Path,
    to: &Path,
    into_machine: fn(S) -> M,
) -> anyhow::Result<()> {
    let (mut state, mut meta) = read_snapshot::<S>(&from.join("snapshot"))?;
    let log = open_log(&from.join("log"))?;
    let committed = log.log_state().committed().copied();
    let mut next = meta.last_log_id.map_or(0, |id| id.index + 1);
    let mut uncommitted = Vec::new();
    for read in log.read(next, u64::MAX) {
        let ((term, index), entry) = read?;
        ensure!(index == next, "the Raft log is missing entry {next}");
        next += 1;
        let log_id = LogId::from(WireLogId { term, index });
        if Some(log_id) < meta.last_log_id {
            // The controller stopped between installing a snapshot and truncating the entries that conflict with it.
            break;
        }
        let payload = payload(entry).with_context(|| format!("cannot read log entry {index}"))?;
        // Entry 0 alone, the first membership, is not worth a snapshot.
        if Some((term, index)) > committed || committed == Some((0, 0)) {
            uncommitted.push(Entry { log_id, payload });
            continue;
        }
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                meta.last_membership = StoredMembership::new(Some(log_id), members);
            }
            EntryPayload::Normal(command) => {
                let replayed = state.replay(Position { term, index }, &command.0);
                replayed.with_context(|| format!("cannot read log entry {index}"))?;
            }
        }
        meta.last_log_id = Some(log_id);
    }
    let purged = log.log_state().purged().map(|&(_, index)| index);
    ensure!(purged < Some(next), "the Raft log is missing entry {next}");

    let vote = log.log_state().vote().copied().map(vote).transpose()?;
    let disk = disk_text(MIGRATED_DISK);
    LogStore::create(&to.join("log"), &disk, vote, meta.last_log_id, uncommitted)?;
    if let Some(last) = &meta.last_log_id {
        let WireLogId { term, index } = last.into();
        let machine = into_machine(state);
        let digests = Digests::restarted(Position { term, index }, machine.digest());
        let bytes = digests.seal(machine.to_bytes());
        SnapshotStore::open(to)?.save(machine.feature_level(), &meta, &bytes)?;
    }
    Ok(fs::File::open(to)?.sync_all()?)
}

fn read_snapshot<S: Replay>(path: &Path) -> anyhow::Result<(S, SnapshotMeta)> {
    let file = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
        read => read?,
    };
    let archive = format::snapshot_archive(&file).context("the snapshot is corrupt")?;
    let snapshot: format::Snapshot = decode(archive)?;
    let log_id = |format::LogId { term, index }| LogId::from(WireLogId { term, index });
    let at = snapshot.last.as_ref().map(|last| Position {
        term: last.term,
        index: last.index,
    });
    let state = S::from_snapshot(at.unwrap_or_default(), &snapshot.state)?;
    let members = membership(snapshot.membership)?;
    let meta = SnapshotMeta {
        last_log_id: snapshot.last.map(log_id),
        last_membership: StoredMembership::new(snapshot.membership_at.map(log_id), members),
    };
    Ok((state, meta))
}

/// Truncates a torn last record, as that release did at its start. It changes nothing else.
fn open_log(directory: &Path) -> io::Result<RaftLog<format::LogTypes>> {
    fs::create_dir_all(directory)?;
    let mut config = raft_log::Config::new(directory.display());
    repair::mend::<format::LogTypes>(&config.wal)?;
    config.wal.truncate_incomplete_record = Some(false);
    RaftLog::open(Arc::new(config))
}

fn payload(entry: format::Entry) -> anyhow::Result<EntryPayload> {
    Ok(match entry.kind {
        format::ENTRY_BLANK => EntryPayload::Normal(Proposal(Bytes::from_static(NO_OP))),
        format::ENTRY_COMMAND => EntryPayload::Normal(Proposal(entry.bytes.into())),
        format::ENTRY_MEMBERSHIP => EntryPayload::Membership(membership(decode(&entry.bytes)?)?),
        kind => bail!("unknown entry kind {kind}"),
    })
}

fn membership(old: format::Membership) -> anyhow::Result<Membership> {
    let voters = |nodes: BTreeSet<u64>| nodes.into_iter().map(member_of).collect();
    let node = |(id, address): (u64, String)| Ok((member_of(id)?, BasicNode::new(address)));
    let configs: anyhow::Result<Vec<BTreeSet<_>>> = old.configs.into_iter().map(voters).collect();
    let nodes: anyhow::Result<BTreeMap<_, _>> = old.nodes.into_iter().map(node).collect();
    Ok(Membership::new(configs?, nodes?)?)
}

fn vote((term, node): (u64, u64)) -> anyhow::Result<Vote> {
    Ok(Vote::from(WireVote {
        term,
        node: member_of(node & !format::VOTE_COMMITTED)?,
        committed: node & format::VOTE_COMMITTED != 0,
    }))
}

fn member_of(node: u64) -> anyhow::Result<u64> {
    ensure!(node <= NODE_MAX, "controller id {node} is above {NODE_MAX}");
    Ok(member(node, MIGRATED_DISK))
}
