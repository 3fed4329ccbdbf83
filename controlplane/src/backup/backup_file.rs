//! The states of both Raft groups as one file, which `millrace backup` writes and a restore uploads.
//!
//! ```text
//! | "MRCB" | version: u8 | length of meta: u64 | meta | offsets | CRC-32C of all before |
//! ```
//! Numbers are little-endian. The states are encoded as in snapshots, with versions of their own.

use crate::meta::MetaState;
use crate::offsets::OffsetsState;
use crate::raft::machine::Machine;
use anyhow::{Context, ensure};

const MAGIC: &[u8] = b"MRCB";
const VERSION: u8 = 1;

pub struct QuorumStates {
    pub meta: MetaState,
    pub offsets: OffsetsState,
}

impl QuorumStates {
    pub fn encode(&self) -> Vec<u8> {
        join(&self.meta.to_bytes(), &self.offsets.to_bytes())
    }

    pub fn decode(bytes: &[u8]) -> anyhow::Result<QuorumStates> {
        ensure!(has_magic(bytes), "it is not a file of `millrace backup`");
        let parts = bytes.split_last_chunk::<4>();
        let parts = parts.filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
        let corrupt = "the file is truncated or corrupt";
        let body = parts.and_then(|(body, _)| body.strip_prefix(MAGIC));
        let (version, body) = body.and_then(<[u8]>::split_first).context(corrupt)?;
        ensure!(
            *version == VERSION,
            "a newer version of Millrace wrote it (format {version})"
        );
        let (length, states) = body.split_first_chunk::<8>().context(corrupt)?;
        let length = usize::try_from(u64::from_le_bytes(*length))?;
        let (meta, offsets) = states.split_at_checked(length).context(corrupt)?;
        Ok(QuorumStates {
            meta: MetaState::from_bytes(meta)?,
            offsets: OffsetsState::from_bytes(offsets)?,
        })
    }
}

pub(crate) fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

/// The file with these encoded states.
pub fn join(meta: &[u8], offsets: &[u8]) -> Vec<u8> {
    let length = (meta.len() as u64).to_le_bytes();
    let mut bytes = [MAGIC, &[VERSION], &length, meta, offsets].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}
