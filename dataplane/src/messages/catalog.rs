//! The catalog of a backup: which objects have each partition's records (`docs/internals/backup.md`).
//!
//! ```text
//! CLUSTER/backup/SEQUENCE-RANDOM.records       pieces of many partitions, back to back
//! CLUSTER/backup/GENERATION-TOPIC-PARTITION/   one partition's objects, as in a remote tier
//! CLUSTER/backup/SEQUENCE.restore              the catalog from which a restored cluster loads
//! ```
//! The types here are stored, so a change needs a new version and a new feature level.

use std::collections::BTreeMap;

use anyhow::Context;
use control_api::codec;
use control_api::level::Level;
use control_api::share::PartitionId;
use control_api::tiering::{ObjectId, RemoteLog};
use rkyv::{Archive, Deserialize, Serialize};

use crate::log::remote::format::Directory;

/// A generation is a claim's sequence number, followed by this many random bits.
pub(crate) const GENERATION_RANDOM_BITS: u32 = 20;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Catalog {
    pub(crate) cut: CutId,
    pub(crate) partitions: BTreeMap<PartitionId, Entry>,
}

control_api::formats! { struct Catalog: 127 }

/// The default is before all cuts.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CutId {
    /// That of the claim whose snapshot has the catalog.
    pub(crate) sequence: u64,
    pub(crate) taken_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Entry {
    /// The log start, or the end of the partition's remote tier.
    pub(crate) start: i64,
    pub(crate) copy: LogCopy,
    /// A newer copy of a compacted log. It replaces `copy` once it is complete.
    pub(crate) rewrite: Option<LogCopy>,
    /// The producers whose transactions are open at the end of the copy, and were committed.
    pub(crate) commits: Vec<i64>,
    /// The last cut that the copy has reached.
    pub(crate) as_of: CutId,
}

/// The batches of a log, in `base` and then in `pieces`. These may overlap.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct LogCopy {
    pub(crate) end: i64,
    /// The leader epoch of the last batch. `None` before the first one.
    pub(crate) last_epoch: Option<i32>,
    pub(crate) base: Option<RemoteLog>,
    pub(crate) pieces: Vec<Piece>,
    /// How far the log was cleaned when the copy began.
    pub(crate) cleaned: i64,
    /// Compaction may have removed records from the copy in favour of any below this offset.
    pub(crate) superseding_end: i64,
    pub(crate) begun_ms: i64,
    /// The leader epoch in which it was begun.
    pub(crate) begun_epoch: i32,
    /// The end of the last gap that the copy shares with an uncompacted log.
    pub(crate) gaps_end: i64,
    /// The log has lost records below this offset that the copy has, so they are not read again.
    pub(crate) only_copy_end: i64,
}

/// Batches of one partition in an object that it shares with others.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub(crate) struct Piece {
    pub(crate) object: ObjectId,
    pub(crate) position: u32,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
    pub(crate) end: i64,
    /// How often its batches were merged with others.
    pub(crate) level: u8,
}

impl Catalog {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = codec::encode_at(Level::BACKUP, self);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> anyhow::Result<Catalog> {
        let parts = bytes.split_last_chunk::<4>();
        let parts = parts.filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
        Ok(codec::decode(parts.context("checksum mismatch")?.0)?)
    }

    /// Every record that was committed before this time can be restored. 0 until the first copy of
    /// every partition is complete.
    pub(crate) fn recovery_point_ms(&self) -> i64 {
        let times = self.partitions.values().map(|it| it.as_of.taken_ms);
        times.fold(self.cut.taken_ms, i64::min)
    }

    /// The partitions that have not reached the catalog's cut.
    pub(crate) fn behind(&self) -> impl Iterator<Item = (&PartitionId, &Entry)> {
        self.partitions
            .iter()
            .filter(|(_, it)| it.as_of != self.cut)
    }
}

impl Entry {
    pub(crate) fn copies(&self) -> impl Iterator<Item = &LogCopy> {
        std::iter::once(&self.copy).chain(&self.rewrite)
    }
}

impl LogCopy {
    pub(crate) fn bytes(&self) -> u64 {
        let pieces: u64 = self.pieces.iter().map(|it| u64::from(it.bytes)).sum();
        pieces + self.base.map_or(0, |it| it.manifest.all.bytes)
    }
}

/// The names of a cluster's backup objects.
#[derive(Clone)]
pub(crate) struct BackupNames(String);

/// What a name in the backup's directory stands for.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Listed {
    Shared(ObjectId),
    Base {
        generation: u64,
        partition: PartitionId,
    },
    Restore {
        sequence: u64,
    },
}

impl BackupNames {
    pub(crate) fn new(cluster: &str) -> Self {
        BackupNames(format!("{cluster}/backup"))
    }

    pub(crate) fn directory(&self) -> String {
        self.0.clone()
    }

    pub(crate) fn shared(&self, id: ObjectId) -> String {
        format!("{}/{:016x}-{:016x}.records", self.0, id.sequence, id.random)
    }

    pub(crate) fn base(&self, generation: u64, (topic, number): PartitionId) -> Directory {
        Directory::new(&self.0, generation, topic, number)
    }

    pub(crate) fn restore(&self, sequence: u64) -> String {
        format!("{}/{sequence:016x}.restore", self.0)
    }

    /// Reads the last part of a name. `None` if no broker gave that name.
    pub(crate) fn parse(name: &str) -> Option<Listed> {
        let hex = |digits| u64::from_str_radix(digits, 16).ok();
        if let Some(id) = name.strip_suffix(".records") {
            let (sequence, random) = id.split_once('-')?;
            return Some(Listed::Shared(ObjectId {
                sequence: hex(sequence)?,
                random: hex(random)?,
            }));
        }
        if let Some(sequence) = name.strip_suffix(".restore") {
            return hex(sequence).map(|sequence| Listed::Restore { sequence });
        }
        let (generation, topic, number) = Directory::parse(name)?;
        Some(Listed::Base {
            generation,
            partition: (topic, number),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    const OBJECT: ObjectId = ObjectId {
        sequence: 26,
        random: 0xfedc_ba98_7654_3210,
    };

    #[test]
    fn the_stored_catalog_is_still_read() {
        let cut = CutId {
            sequence: 27,
            taken_ms: 1_700_000_000_000,
        };
        let copy = LogCopy {
            end: 90,
            last_epoch: Some(3),
            base: Some(RemoteLog::default()),
            pieces: vec![Piece {
                object: OBJECT,
                position: 10,
                bytes: 200,
                crc: 7,
                end: 90,
                level: 1,
            }],
            cleaned: 20,
            superseding_end: 30,
            begun_ms: 5,
            begun_epoch: 2,
            gaps_end: 5,
            only_copy_end: 3,
        };
        let entry = Entry {
            start: 4,
            rewrite: Some(LogCopy::default()),
            copy,
            commits: vec![1_000],
            as_of: cut,
        };
        let partitions = [((TopicId([3; 16]), 2), entry)].into();
        let catalog = Catalog { cut, partitions };
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/golden/backup-catalog.1"
        );
        if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() && std::fs::read(path).is_err() {
            std::fs::write(path, catalog.encode()).unwrap();
        }
        let mut stored = std::fs::read(path).unwrap();
        assert_eq!(Catalog::decode(&stored).unwrap(), catalog);
        stored[20] ^= 1;
        assert!(Catalog::decode(&stored).is_err());
    }

    #[test]
    fn names_are_stable_and_foreign_ones_are_not_recognized() {
        let name = "000000000000001a-fedcba9876543210.records";
        assert_eq!(
            BackupNames::new("c").shared(OBJECT),
            format!("c/backup/{name}")
        );
        assert_eq!(BackupNames::parse(name), Some(Listed::Shared(OBJECT)));
        assert_eq!(BackupNames::parse("notes.records"), None);
    }
}
