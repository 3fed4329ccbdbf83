//! The catalog of a backup: which objects have each partition's records (`docs/internals/backup.md`).
//!
//! ```text
//! CLUSTER/backup/SEQUENCE-RANDOM.records       pieces of many partitions, back to back
//! CLUSTER/backup/GENERATION-TOPIC-PARTITION/   one partition's objects, as in a remote tier
//! CLUSTER/backup/SEQUENCE.restore              the catalog from which a restored cluster loads
//! CLUSTER/backup/SEQUENCE-RANDOM.plan          the catalog from which a new topic loads
//! ```
//! The types here are stored, so a change needs a new version and a new feature level.

use std::collections::BTreeMap;

use anyhow::Context;
use control_api::backup::EarlierTopic;
use control_api::codec;
use control_api::ids::TopicId;
use control_api::level::Level;
use control_api::share::PartitionId;
use control_api::tiering::{ObjectId, RemoteLog};
use rkyv::{Archive, Deserialize, Serialize};

use super::history::{self, Point};
use crate::log::remote::format::Directory;
use crate::log::remote::snapshot::SnapshotId;

/// A generation is a claim's sequence number, followed by this many random bits.
pub(crate) const GENERATION_RANDOM_BITS: u32 = 20;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Catalog {
    /// The last one. The snapshots of a paused backup repeat it.
    pub(crate) cut: CutId,
    pub(crate) partitions: BTreeMap<PartitionId, Entry>,
    /// The oldest first. They may share objects with the current copies.
    pub(crate) lost: Vec<LostCopy>,
    /// By the topic that is being loaded.
    pub(crate) loads: BTreeMap<TopicId, Load>,
    /// It reflects the requests and the damage that the metadata shows up to this index.
    pub(crate) metadata_index: u64,
    /// The last cut has nothing that happened after this time. 0 if it is to be no point.
    pub(crate) cut_end_ms: i64,
    /// Earlier snapshots that can be restored, the oldest first.
    pub(crate) history: Vec<Point>,
}

control_api::formats! { struct Catalog: 127 was [1 below 12: CatalogV1] }

#[derive(Archive, Serialize, Deserialize)]
struct CatalogV1 {
    cut: CutId,
    partitions: BTreeMap<PartitionId, Entry>,
}

impl From<&Catalog> for CatalogV1 {
    fn from(catalog: &Catalog) -> Self {
        CatalogV1 {
            cut: catalog.cut,
            partitions: catalog.partitions.clone(),
        }
    }
}

impl From<CatalogV1> for Catalog {
    fn from(stored: CatalogV1) -> Self {
        Catalog {
            cut: stored.cut,
            partitions: stored.partitions,
            ..Catalog::default()
        }
    }
}

/// A partition's copy as it was before its leader lost records.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct LostCopy {
    pub(crate) partition: PartitionId,
    pub(crate) entry: Entry,
    /// The metadata index at which it was kept.
    pub(crate) index: u64,
    /// The topic that it was last loaded into.
    pub(crate) restored_as: Option<TopicId>,
}

/// The copies that a new topic gets. Their objects stay until it is loaded.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Load {
    pub(crate) source: TopicId,
    pub(crate) plan: ObjectId,
    /// The last one when the copies were chosen.
    pub(crate) cut: CutId,
    /// By the partition's number.
    pub(crate) entries: BTreeMap<u32, Entry>,
    /// For a load with a time: the remote tiers that preceded those copies.
    pub(crate) tiers: BTreeMap<u32, RemoteLog>,
    pub(crate) earlier: Option<EarlierTopic>,
}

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
    pub(crate) fn encode(&self, level: Level) -> Vec<u8> {
        let mut bytes = codec::encode_at(level, self);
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

    /// Adds the snapshot that has this catalog to its history, if the cut is that snapshot's own.
    /// The history begins once the first copy is complete.
    pub(crate) fn add_own_point(&mut self, snapshot: SnapshotId) {
        let has_begun = !self.history.is_empty() || self.recovery_point_ms() > 0;
        if snapshot.id.sequence == self.cut.sequence && self.cut_end_ms > 0 && has_begun {
            self.history.push(Point {
                snapshot: snapshot.id,
                offset_pages: snapshot.offset_pages,
                taken_ms: snapshot.taken_ms,
                end_ms: self.cut_end_ms,
            });
            history::thin(&mut self.history);
        }
    }

    /// Each with the number of its partition.
    pub(crate) fn current_copies(&self) -> impl Iterator<Item = (u32, &LogCopy)> {
        let entries = self.partitions.iter();
        entries.flat_map(|(key, entry)| entry.copies().map(|it| (key.1, it)))
    }

    /// The lost copies and those of loads, as [`Catalog::current_copies`].
    pub(crate) fn retained_copies(&self) -> impl Iterator<Item = (u32, &LogCopy)> {
        let lost = self.lost.iter().map(|it| (it.partition.1, &it.entry.copy));
        let loaded = self.loads.values().flat_map(|it| &it.entries);
        lost.chain(loaded.map(|(number, entry)| (*number, &entry.copy)))
    }
}

impl Load {
    /// The log end that it gives a partition, without the markers that end open transactions.
    pub(crate) fn end(&self, number: u32) -> i64 {
        let of_copy = self.entries.get(&number).map(|it| it.copy.end);
        let of_tier = self.tiers.get(&number).map(RemoteLog::end);
        of_copy.max(of_tier).unwrap_or(0)
    }
}

impl Entry {
    pub(crate) fn has_records(&self) -> bool {
        self.copy.end > self.start
    }

    pub(crate) fn copies(&self) -> impl Iterator<Item = &LogCopy> {
        std::iter::once(&self.copy).chain(&self.rewrite)
    }
}

impl Piece {
    /// Whether the bytes of its shared object have it.
    pub(crate) fn is_intact_in(&self, object: &[u8]) -> bool {
        let bytes = object.get(self.position as usize..);
        let bytes = bytes.and_then(|it| it.get(..self.bytes as usize));
        bytes.is_some_and(|it| crc32c::crc32c(it) == self.crc)
    }
}

impl LogCopy {
    /// What a listing of the backup's directory must show for this copy of partition `number`.
    pub(crate) fn objects(&self, number: u32) -> impl Iterator<Item = Listed> {
        let pieces = self.pieces.iter().map(|it| Listed::Shared(it.object));
        pieces.chain(self.base.map(|it| Listed::of_base(&it, number)))
    }

    pub(crate) fn bytes(&self) -> u64 {
        let pieces: u64 = self.pieces.iter().map(|it| u64::from(it.bytes)).sum();
        pieces + self.base.map_or(0, |it| it.manifest.all.bytes)
    }
}

/// The names of a cluster's backup objects.
#[derive(Clone)]
pub(crate) struct BackupNames(String);

/// What a name in the backup's directory stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Listed {
    Shared(ObjectId),
    Plan(ObjectId),
    Base {
        generation: u64,
        partition: PartitionId,
    },
    Restore {
        sequence: u64,
    },
}

impl Listed {
    pub(crate) fn of_base(base: &RemoteLog, number: u32) -> Listed {
        Listed::Base {
            generation: base.generation,
            partition: (base.origin, number),
        }
    }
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

    pub(crate) fn plan(&self, id: ObjectId) -> String {
        format!("{}/{:016x}-{:016x}.plan", self.0, id.sequence, id.random)
    }

    /// The directory is named after the topic that uploaded it, whichever topic loads it.
    pub(crate) fn base(&self, base: &RemoteLog, number: u32) -> Directory {
        self.base_directory(base.generation, (base.origin, number))
    }

    pub(crate) fn base_directory(
        &self,
        generation: u64,
        (topic, number): PartitionId,
    ) -> Directory {
        Directory::new(&self.0, generation, topic, number)
    }

    pub(crate) fn restore(&self, sequence: u64) -> String {
        format!("{}/{sequence:016x}.restore", self.0)
    }

    /// Reads the last part of a name. `None` if no broker gave that name.
    pub(crate) fn parse(name: &str) -> Option<Listed> {
        let hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let object = |id: &str| {
            let (sequence, random) = id.split_once('-')?;
            Some(ObjectId {
                sequence: hex(sequence)?,
                random: hex(random)?,
            })
        };
        if let Some(id) = name.strip_suffix(".records") {
            return object(id).map(Listed::Shared);
        }
        if let Some(id) = name.strip_suffix(".plan") {
            return object(id).map(Listed::Plan);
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
        let partitions = [((TopicId([3; 16]), 2), entry.clone())].into();
        let mut catalog = Catalog {
            cut,
            partitions,
            ..Catalog::default()
        };
        check_golden(1, Level::SERVING_MIN, &catalog);
        let (source, loaded) = (TopicId([3; 16]), TopicId([4; 16]));
        catalog.lost.push(LostCopy {
            partition: (source, 2),
            entry: entry.clone(),
            index: 80,
            restored_as: Some(loaded),
        });
        let load = Load {
            source,
            plan: OBJECT,
            cut,
            entries: [(2, entry)].into(),
            tiers: [(2, RemoteLog::default())].into(),
            earlier: Some(EarlierTopic::default()),
        };
        catalog.cut_end_ms = cut.taken_ms + 9;
        catalog.history.push(Point {
            snapshot: OBJECT,
            offset_pages: 2,
            taken_ms: cut.taken_ms - 20_000,
            end_ms: cut.taken_ms - 19_990,
        });
        catalog.loads.insert(loaded, load);
        catalog.metadata_index = 90;
        check_golden(2, Level::SAFE_DEFAULTS, &catalog);
    }

    fn check_golden(version: u8, level: Level, catalog: &Catalog) {
        let root = env!("CARGO_MANIFEST_DIR");
        let path = format!("{root}/../tests/golden/backup-catalog.{version}");
        if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() && std::fs::read(&path).is_err() {
            std::fs::write(&path, catalog.encode(level)).unwrap();
        }
        let mut stored = std::fs::read(path).unwrap();
        assert_eq!(stored, catalog.encode(level));
        assert_eq!(Catalog::decode(&stored).unwrap(), *catalog);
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
