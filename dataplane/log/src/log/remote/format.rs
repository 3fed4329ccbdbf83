//! The names and the stored forms of a partition's objects.
//!
//! ```text
//! CLUSTER/GENERATION-TOPIC-PARTITION/SEQUENCE-RANDOM.data       | blocks of whole batches | index |
//! CLUSTER/GENERATION-TOPIC-PARTITION/SEQUENCE-RANDOM.manifest   | leader epochs | pages | objects |
//! CLUSTER/GENERATION-TOPIC-PARTITION/SEQUENCE-RANDOM.producers  a checkpoint that has only producer state
//! ```
//! A page is a manifest that has only objects. The index and the manifest have the frame of `format/codec.rs`, and the index has the
//! checksum of each block.

use std::rc::Rc;

use control_api::ids::{LeaderEpoch, TopicId};
use control_api::tiering::{Extent, ObjectId, RemoteLog};

use crate::log::epochs::{EpochStart, Epochs};
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::transactions::state::AbortedTransaction;
use crate::log::types::Offset;

const MANIFEST_MAGIC: u32 = u32::from_be_bytes(*b"MRTM");
const INDEX_MAGIC: u32 = u32::from_be_bytes(*b"MRTI");
const VERSION: u16 = 1;

const ENTRY_BYTES: usize = 60;
const BLOCK_BYTES: usize = 24;
const ABORT_BYTES: usize = 24;
const EPOCH_BYTES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Data,
    Manifest,
    Producers,
}

/// The directory of one generation of a partition's objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Directory(Rc<str>);

impl Directory {
    pub fn new(cluster: &str, generation: u64, topic: TopicId, partition: u32) -> Self {
        Directory(format!("{cluster}/{generation:016x}-{topic}-{partition}").into())
    }

    pub fn of(cluster: &str, remote: &RemoteLog, partition: u32) -> Self {
        Directory::new(cluster, remote.generation, remote.origin, partition)
    }

    /// The generation, topic and partition in the last part of a directory's name. `None` if no broker gave that name.
    pub fn parse(name: &str) -> Option<(u64, TopicId, u32)> {
        let (generation, rest) = name.split_once('-')?;
        let (topic, partition) = rest.split_once('-')?;
        Some((
            u64::from_str_radix(generation, 16).ok()?,
            TopicId(u128::from_str_radix(topic, 16).ok()?.to_be_bytes()),
            partition.parse().ok()?,
        ))
    }

    pub fn name(&self) -> String {
        self.0.to_string()
    }

    pub fn object(&self, id: ObjectId, kind: Kind) -> String {
        let suffix = match kind {
            Kind::Data => "data",
            Kind::Manifest => "manifest",
            Kind::Producers => "producers",
        };
        format!(
            "{}/{:016x}-{:016x}.{suffix}",
            self.0, id.sequence, id.random
        )
    }
}

/// Reads the last part of an object's name. `None` if no broker gave that name.
pub fn parse_object(name: &str) -> Option<(ObjectId, Kind)> {
    let (id, kind) = match name.split_once('.')? {
        (id, "data") => (id, Kind::Data),
        (id, "manifest") => (id, Kind::Manifest),
        (id, "producers") => (id, Kind::Producers),
        _ => return None,
    };
    let (sequence, random) = id.split_once('-')?;
    let id = ObjectId {
        sequence: u64::from_str_radix(sequence, 16).ok()?,
        random: u64::from_str_radix(random, 16).ok()?,
    };
    Some((id, kind))
}

/// Describes a data object, or all objects of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: ObjectId,
    pub start: Offset,
    /// Its bytes are those of the batches, and so the position of an object's index.
    pub(crate) extent: Extent,
    /// 0 for a page.
    pub(crate) index_bytes: u32,
    pub(crate) max_timestamp: i64,
}

impl Entry {
    /// One entry for all of these, unless there are none.
    pub(crate) fn sum<'a>(
        id: ObjectId,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Option<Entry> {
        let sum = entries.into_iter().copied().reduce(|sum, next| Entry {
            extent: Extent {
                end: next.extent.end,
                bytes: sum.extent.bytes + next.extent.bytes,
                newest_ms: sum.extent.newest_ms.max(next.extent.newest_ms),
            },
            max_timestamp: sum.max_timestamp.max(next.max_timestamp),
            ..sum
        })?;
        Some(Entry {
            id,
            index_bytes: 0,
            ..sum
        })
    }

    pub fn end(&self) -> Offset {
        Offset(self.extent.end)
    }

    /// Whether these bytes are the data object, as far as the records from `start` on need it.
    pub fn is_intact(&self, object: &[u8], start: Offset) -> bool {
        let footer = object.get(self.extent.bytes as usize..);
        let footer = footer.and_then(|it| it.get(..self.index_bytes as usize));
        let Some(Ok(index)) = footer.map(ObjectIndex::decode) else {
            return false;
        };
        let mut needed = index.positions().filter(|(_, block)| block.end > start);
        needed.all(|(position, block)| {
            let bytes = object.get(position as usize..position as usize + block.bytes as usize);
            bytes.is_some_and(|it| crc32c::crc32c(it) == block.crc)
        })
    }
}

/// Entries are in the order of their offsets, and the objects follow those of the pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub epochs: Epochs,
    pub pages: Vec<Entry>,
    pub objects: Vec<Entry>,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::new(MANIFEST_MAGIC, VERSION, 0);
        out.u32(self.epochs.entries().len() as u32);
        for it in self.epochs.entries() {
            out.i32(it.epoch.0);
            out.i64(it.start.0);
        }
        for entries in [&self.pages, &self.objects] {
            out.u32(entries.len() as u32);
            for it in entries {
                out.u64(it.id.sequence);
                out.u64(it.id.random);
                out.i64(it.start.0);
                out.i64(it.extent.end);
                out.u64(it.extent.bytes);
                out.i64(it.extent.newest_ms);
                out.u32(it.index_bytes);
                out.i64(it.max_timestamp);
            }
        }
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, CodecError> {
        let (mut input, _) = Decoder::new(bytes, MANIFEST_MAGIC, VERSION)?;
        let epochs = list(&mut input, EPOCH_BYTES, |input| {
            Ok(EpochStart {
                epoch: LeaderEpoch(input.i32()?),
                start: Offset(input.i64()?),
            })
        })?;
        let manifest = Manifest {
            epochs: Epochs::from_entries(&epochs),
            pages: list(&mut input, ENTRY_BYTES, decode_entry)?,
            objects: list(&mut input, ENTRY_BYTES, decode_entry)?,
        };
        input.end().map(|()| manifest)
    }
}

fn decode_entry(input: &mut Decoder<'_>) -> Result<Entry, CodecError> {
    Ok(Entry {
        id: ObjectId {
            sequence: input.u64()?,
            random: input.u64()?,
        },
        start: Offset(input.i64()?),
        extent: Extent {
            end: input.i64()?,
            bytes: input.u64()?,
            newest_ms: input.i64()?,
        },
        index_bytes: input.u32()?,
        max_timestamp: input.i64()?,
    })
}

/// The unit of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) end: Offset,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
    pub(crate) max_timestamp: i64,
}

/// The footer of a data object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectIndex {
    pub(crate) blocks: Vec<Block>,
    /// The aborted transactions that overlap the object, wherever their markers are.
    pub(crate) aborts: Vec<AbortedTransaction>,
}

impl ObjectIndex {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::new(INDEX_MAGIC, VERSION, 0);
        out.u32(self.blocks.len() as u32);
        for it in &self.blocks {
            out.i64(it.end.0);
            out.u32(it.bytes);
            out.u32(it.crc);
            out.i64(it.max_timestamp);
        }
        out.u32(self.aborts.len() as u32);
        for it in &self.aborts {
            out.i64(it.producer_id);
            out.i64(it.first_offset.0);
            out.i64(it.marker_offset.0);
        }
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<ObjectIndex, CodecError> {
        let (mut input, _) = Decoder::new(bytes, INDEX_MAGIC, VERSION)?;
        let blocks = list(&mut input, BLOCK_BYTES, |input| {
            Ok(Block {
                end: Offset(input.i64()?),
                bytes: input.u32()?,
                crc: input.u32()?,
                max_timestamp: input.i64()?,
            })
        })?;
        let aborts = list(&mut input, ABORT_BYTES, |input| {
            Ok(AbortedTransaction {
                producer_id: input.i64()?,
                first_offset: Offset(input.i64()?),
                marker_offset: Offset(input.i64()?),
            })
        })?;
        input.end().map(|()| ObjectIndex { blocks, aborts })
    }

    /// Each block with its position in the object.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (u64, Block)> {
        self.blocks.iter().scan(0, |next, block| {
            let position = *next;
            *next += u64::from(block.bytes);
            Some((position, *block))
        })
    }
}

fn list<T>(
    input: &mut Decoder<'_>,
    item_bytes: usize,
    item: impl Fn(&mut Decoder<'_>) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    (0..input.count(item_bytes)?).map(|_| item(input)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;

    const ID: ObjectId = ObjectId {
        sequence: 26,
        random: 0xfedc_ba98_7654_3210,
    };

    #[test]
    fn every_version_is_still_read() {
        let entry = |start, index_bytes| Entry {
            id: ID,
            start: Offset(start),
            extent: Extent {
                end: start + 50,
                bytes: 9_000,
                newest_ms: 1_700_000_000_000,
            },
            index_bytes,
            max_timestamp: -1,
        };
        let epoch = EpochStart {
            epoch: LeaderEpoch(3),
            start: Offset(10),
        };
        let manifest = Manifest {
            epochs: Epochs::from_entries(&[epoch]),
            pages: vec![entry(10, 0)],
            objects: vec![entry(60, 66)],
        };
        let stored = golden("tiered-manifest.1", || manifest.encode());
        assert_eq!(manifest.encode(), stored);
        assert_eq!(Manifest::decode(&stored), Ok(manifest));
        assert_eq!(ObjectIndex::decode(&stored), Err(CodecError::WrongMagic));

        let index = ObjectIndex {
            blocks: vec![Block {
                end: Offset(110),
                bytes: 9_000,
                crc: 0x0102_0304,
                max_timestamp: 7,
            }],
            aborts: vec![AbortedTransaction {
                producer_id: 5,
                first_offset: Offset(40),
                marker_offset: Offset(200),
            }],
        };
        let stored = golden("tiered-index.1", || index.encode());
        assert_eq!(index.encode(), stored);
        assert_eq!(ObjectIndex::decode(&stored), Ok(index));
    }

    #[test]
    fn names_are_stable_and_foreign_ones_are_not_recognized() {
        let topic = TopicId([0x0a; 16]);
        let name = Directory::new("cluster", 255, topic, 12).object(ID, Kind::Data);
        let directory = "00000000000000ff-0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a-12";
        let object = "000000000000001a-fedcba9876543210.data";
        assert_eq!(name, format!("cluster/{directory}/{object}"));
        assert_eq!(Directory::parse(directory), Some((255, topic, 12)));
        assert_eq!(parse_object(object), Some((ID, Kind::Data)));
        assert_eq!(Directory::parse("my-old-backup"), None);
        assert_eq!(parse_object("1a-2b.data.copy"), None);
    }
}
