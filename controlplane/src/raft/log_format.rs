//! The records in a Raft log's files, in the format of the crate `raft-log`.
//!
//! A file's name is its position in the log. It begins with a checkpoint of the state up to there.

use super::types::{EntryPayload, Proposal, Vote};
use super::wire::{WireMembership, WireVote};
use crate::command::COMMAND_BYTES_MAX;
use bytes::Bytes;
use codeq::{Decode, Encode};
use control_api::codec;
use raft_log::{RaftLogAction, WALRecord, WalTypes};
use std::error::Error;
use std::io;
use std::sync::mpsc::SyncSender;

/// A membership is far smaller than this, a command no longer.
const PAYLOAD_BYTES_MAX: usize = COMMAND_BYTES_MAX + 1024;
const CHECKPOINT_VERSION: u8 = 1;

pub(super) type LogRecord = WALRecord<LogTypes>;
pub(super) type Action = RaftLogAction<LogTypes>;

/// What the records up to some position add up to, without the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) vote: Option<StoredVote>,
    pub(super) last: Option<StoredId>,
    pub(super) committed: Option<StoredId>,
    pub(super) purged: Option<StoredId>,
    /// The disk that the log was begun with.
    pub(super) disk: Option<String>,
}

impl Checkpoint {
    /// Refuses a record that Raft does not allow after this state, and then changes nothing.
    pub(super) fn apply(&mut self, record: &LogRecord) -> io::Result<()> {
        let action = match record {
            WALRecord::Action(action) => action,
            WALRecord::Checkpoint(checkpoint) => {
                self.clone_from(checkpoint);
                return Ok(());
            }
        };
        match *action {
            Action::SaveVote(vote) if Some(vote) >= self.vote => self.vote = Some(vote),
            Action::Append(id, _) if self.last.is_none_or(|it| id > it && id.1 == it.1 + 1) => {
                self.last = Some(id);
            }
            Action::Commit(id) if (self.committed..=self.last).contains(&Some(id)) => {
                self.committed = Some(id);
            }
            Action::TruncateAfter(id) if id >= self.committed => self.last = self.last.min(id),
            Action::PurgeUpto(id) => {
                self.purged = self.purged.max(Some(id));
                self.last = self.last.max(Some(id));
            }
            Action::Append(id, _) => return Err(self.refusal(&format!("Append({id:?})"))),
            _ => return Err(self.refusal(&format!("{action:?}"))),
        }
        Ok(())
    }

    fn refusal(&self, record: &str) -> io::Error {
        damaged(format!("{record} cannot follow {self:?} in a Raft log"))
    }
}

impl Encode for Checkpoint {
    fn encode<W: io::Write>(&self, mut writer: W) -> io::Result<usize> {
        Ok(CHECKPOINT_VERSION.encode(&mut writer)?
            + self.vote.encode(&mut writer)?
            + self.last.encode(&mut writer)?
            + self.committed.encode(&mut writer)?
            + self.purged.encode(&mut writer)?
            + self.disk.encode(&mut writer)?)
    }
}

impl Decode for Checkpoint {
    fn decode<R: io::Read>(mut reader: R) -> io::Result<Self> {
        let version = u8::decode(&mut reader)?;
        if version != CHECKPOINT_VERSION {
            return Err(damaged(format!("invalid checkpoint version {version}")));
        }
        Ok(Checkpoint {
            vote: Decode::decode(&mut reader)?,
            last: Decode::decode(&mut reader)?,
            committed: Decode::decode(&mut reader)?,
            purged: Decode::decode(&mut reader)?,
            disk: Decode::decode(&mut reader)?,
        })
    }
}

/// The index that follows `id`.
pub(super) fn index_after(id: Option<StoredId>) -> u64 {
    id.map_or(0, |(_, index)| index + 1)
}

/// How `raft-log` sees our log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogTypes;

/// (term, index)
pub(super) type StoredId = (u64, u64);
/// (term, node with [`COMMITTED`] or not)
pub(super) type StoredVote = (u64, u64);

/// The bit beside the node id that marks a vote which a majority has granted.
const COMMITTED: u64 = 1 << 63;

impl raft_log::Types for LogTypes {
    type LogId = StoredId;
    type LogPayload = Payload;
    type Vote = StoredVote;
    type Callback = SyncSender<io::Result<()>>;
    type UserData = String;

    fn log_index(id: &StoredId) -> u64 {
        id.1
    }

    fn payload_size(payload: &Payload) -> u64 {
        payload.parts().1.len() as u64
    }
}

impl WalTypes for LogTypes {
    type Action = Action;
    type Checkpoint = Checkpoint;
    type Callback = SyncSender<io::Result<()>>;
}

/// What an entry says, as openraft has it.
#[derive(Clone, Debug)]
pub(super) struct Payload(pub(super) EntryPayload);

const KIND_BLANK: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

impl Payload {
    /// Its kind and its bytes.
    pub(super) fn parts(&self) -> (u8, Bytes) {
        match &self.0 {
            EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
            EntryPayload::Normal(command) => (KIND_COMMAND, command.0.clone()),
            EntryPayload::Membership(membership) => (
                KIND_MEMBERSHIP,
                codec::encode(&WireMembership::from(membership)).into(),
            ),
        }
    }
}

impl Encode for Payload {
    /// `kind u8 | length u32 LE | bytes`; the crate adds a checksum around it.
    fn encode<W: io::Write>(&self, mut writer: W) -> io::Result<usize> {
        let (kind, bytes) = self.parts();
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        writer.write_all(&[kind])?;
        writer.write_all(&length.to_le_bytes())?;
        writer.write_all(&bytes)?;
        Ok(5 + bytes.len())
    }
}

impl Decode for Payload {
    fn decode<R: io::Read>(reader: R) -> io::Result<Self> {
        read_payload(reader).map(Payload)
    }
}

/// Reads what an entry in a log file says. Bytes that end too soon are `UnexpectedEof`, which is how the log knows a torn
/// tail; any other damage is another error. The log checks the checksum only afterwards, so anything may come in.
pub fn read_payload(mut reader: impl io::Read) -> io::Result<EntryPayload> {
    let mut header = [0; 5];
    reader.read_exact(&mut header)?;
    let [kind, length @ ..] = header;
    let length = u32::from_le_bytes(length) as usize;
    if length > PAYLOAD_BYTES_MAX {
        return Err(damaged(format!("invalid log entry length: {length} bytes")));
    }
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes)?;
    match kind {
        KIND_BLANK if bytes.is_empty() => Ok(EntryPayload::Blank),
        KIND_COMMAND => Ok(EntryPayload::Normal(Proposal(bytes.into()))),
        KIND_MEMBERSHIP => {
            let membership: WireMembership = codec::decode(&bytes).map_err(damaged)?;
            membership.into_payload().map_err(damaged)
        }
        kind => Err(damaged(format!("invalid log entry kind {kind}"))),
    }
}

pub(super) fn damaged(why: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(super) fn store_vote(vote: &Vote) -> io::Result<StoredVote> {
    let wire = WireVote::from(vote);
    if wire.node >= COMMITTED {
        return Err(io::Error::other("the vote has an invalid node id"));
    }
    let committed = if wire.committed { COMMITTED } else { 0 };
    Ok((wire.term, wire.node | committed))
}

pub(super) fn load_vote((term, node): StoredVote) -> Vote {
    let wire = WireVote {
        term,
        node: node & !COMMITTED,
        committed: node & COMMITTED != 0,
    };
    wire.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::BasicNode;
    use std::collections::{BTreeMap, BTreeSet};

    fn written(payload: EntryPayload) -> Vec<u8> {
        let mut bytes = Vec::new();
        Payload(payload).encode(&mut bytes).unwrap();
        bytes
    }

    fn each_kind() -> [EntryPayload; 3] {
        let members = vec![BTreeSet::from([1, 2])];
        let nodes = [(1, BasicNode::new("a:1")), (2, BasicNode::new("b:2"))];
        let membership = openraft::Membership::new(members, BTreeMap::from(nodes)).unwrap();
        [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal(Bytes::from_static(b"command"))),
            EntryPayload::Membership(membership),
        ]
    }

    #[test]
    fn what_is_written_is_read_again() {
        for payload in each_kind() {
            let bytes = written(payload);
            let again = Payload::decode(&*bytes).unwrap();
            assert_eq!(written(again.0), bytes);
        }
    }

    /// The log cuts its tail at the one and refuses to open at the other.
    #[test]
    fn an_entry_that_is_cut_is_told_from_one_that_is_damaged() {
        let kind = |bytes: &[u8]| read_payload(bytes).unwrap_err().kind();
        for payload in each_kind() {
            let bytes = written(payload);
            for end in 0..bytes.len() {
                assert_eq!(kind(&bytes[..end]), io::ErrorKind::UnexpectedEof);
            }
            let unknown = [&[77], &bytes[1..]].concat();
            assert_eq!(kind(&unknown), io::ErrorKind::InvalidData);
        }
        for damaged in [
            [KIND_BLANK, 1, 0, 0, 0, 1].as_slice(),
            &[KIND_COMMAND, 0, 0, 0, 0xff],
            &[KIND_MEMBERSHIP, 1, 0, 0, 0, 1],
        ] {
            assert_eq!(kind(damaged), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn a_membership_without_voters_is_refused() {
        let nobody = EntryPayload::Membership(Default::default());
        let error = read_payload(&*written(nobody)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
