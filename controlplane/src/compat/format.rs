//! The Raft logs, commands and snapshots as release 475ee4b stored them. Frozen: these types never change, and embed only each other
//! and the frozen image.
//!
//! ```text
//! log entry  | kind u8 | length u32 | bytes                              inside a record of `raft-log`
//! snapshot   | MILLSNAP | crc32c u32 | length u64 | archive of Snapshot
//! archive    | 1 | rkyv ...
//! ```
//! Integers are little-endian.

use control_api::compat::unversioned::format::{Configs, Image, Uuid};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::SyncSender;

/// The first line of the identity file. `node ID` and `peers ID=ADDRESS,...` follow.
pub(crate) const IDENTITY: &str = "millrace-controller 1";
/// Set in the node id of a vote that a majority has granted.
pub(crate) const VOTE_COMMITTED: u64 = 1 << 63;
pub(crate) const ENTRY_BLANK: u8 = 0;
pub(crate) const ENTRY_COMMAND: u8 = 1;
pub(crate) const ENTRY_MEMBERSHIP: u8 = 2;
const ENTRY_BYTES_MAX: u32 = (1 << 20) + 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogTypes;

impl raft_log::Types for LogTypes {
    /// (term, index)
    type LogId = (u64, u64);
    type LogPayload = Entry;
    /// (term, node)
    type Vote = (u64, u64);
    type Callback = SyncSender<io::Result<()>>;
    type UserData = String;

    fn log_index(&(_, index): &(u64, u64)) -> u64 {
        index
    }

    fn payload_size(entry: &Entry) -> u64 {
        entry.bytes.len() as u64
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) kind: u8,
    pub(crate) bytes: Vec<u8>,
}

impl codeq::Encode for Entry {
    fn encode<W: io::Write>(&self, mut writer: W) -> io::Result<usize> {
        let length = u32::try_from(self.bytes.len()).map_err(io::Error::other)?;
        let encoded = [&[self.kind][..], &length.to_le_bytes(), &self.bytes].concat();
        writer.write_all(&encoded).map(|()| encoded.len())
    }
}

impl codeq::Decode for Entry {
    fn decode<R: io::Read>(mut reader: R) -> io::Result<Self> {
        let mut header = [0; 5];
        reader.read_exact(&mut header)?;
        let [kind, length @ ..] = header;
        let length = u32::from_le_bytes(length);
        if length > ENTRY_BYTES_MAX {
            return Err(io::Error::other(format!(
                "invalid log entry length: {length} bytes"
            )));
        }
        let mut bytes = vec![0; length as usize];
        reader.read_exact(&mut bytes)?;
        Ok(Entry { kind, bytes })
    }
}

/// The archive in a snapshot file, or `None` if the file is corrupt.
pub(crate) fn snapshot_archive(file: &[u8]) -> Option<&[u8]> {
    let (crc, rest) = file.strip_prefix(b"MILLSNAP")?.split_first_chunk::<4>()?;
    let (length, archive) = rest.split_first_chunk::<8>()?;
    let is_complete = u64::from_le_bytes(*length) == archive.len() as u64;
    (is_complete && u32::from_le_bytes(*crc) == crc32c::crc32c(archive)).then_some(archive)
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) last: Option<LogId>,
    pub(crate) membership_at: Option<LogId>,
    pub(crate) membership: Membership,
    /// An archive of [`MetaState`] or [`OffsetsState`].
    pub(crate) state: Vec<u8>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) configs: Vec<BTreeSet<u64>>,
    pub(crate) nodes: BTreeMap<u64, String>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct MetaState {
    pub(crate) image: Image,
    pub(crate) feature_level: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum MetaCommand {
    Bootstrap {
        cluster_id: String,
        feature_level: u32,
    },
    RegisterBroker(Registration),
    FenceBroker(RegisteredBroker),
    UnfenceBroker(RegisteredBroker),
    ShutDownBroker(RegisteredBroker),
    CreateTopics(Vec<NewTopic>),
    DeleteTopics(Vec<Uuid>),
    CreatePartitions(Vec<NewPartitions>),
    AlterConfigs(Vec<ConfigChange>),
    AllocateProducerIds(RegisteredBroker),
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) id: i32,
    pub(crate) incarnation: Uuid,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) rack: Option<String>,
    pub(crate) cluster_id: String,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) struct RegisteredBroker {
    pub(crate) id: i32,
    pub(crate) epoch: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) id: Uuid,
    pub(crate) partitions: i32,
    pub(crate) replication_factor: i16,
    pub(crate) assignment: Vec<Vec<i32>>,
    pub(crate) configs: Configs,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct NewPartitions {
    pub(crate) topic: Uuid,
    pub(crate) count: i32,
    pub(crate) assignment: Vec<Vec<i32>>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct ConfigChange {
    pub(crate) resource: ConfigResource,
    pub(crate) operations: Vec<ConfigOperation>,
    pub(crate) replace_all: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) enum ConfigResource {
    Topic(Uuid),
    Broker(Option<i32>),
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum ConfigOperation {
    Set(String, String),
    Delete(String),
    Append(String, String),
    Subtract(String, String),
}

pub(crate) type OffsetsState = Vec<(String, Group)>;

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) coordinator_epoch: i32,
    pub(crate) generation: i32,
    pub(crate) offsets: BTreeMap<(Uuid, u32), Offset>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Offset {
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: String,
    pub(crate) timestamp_ms: i64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum OffsetsCommand {
    Commit {
        groups: Vec<GroupClaim>,
        commits: Vec<Commit>,
    },
    DeleteOffsets {
        group: String,
        partitions: Option<Vec<(Uuid, u32)>>,
    },
    ForgetTopics(Vec<Uuid>),
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct GroupClaim {
    pub(crate) group: String,
    pub(crate) coordinator_epoch: i32,
    pub(crate) generation: i32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Commit {
    /// An index into the command's `groups`.
    pub(crate) claim: u32,
    pub(crate) topic: Uuid,
    pub(crate) partition: u32,
    pub(crate) offset: Offset,
}
