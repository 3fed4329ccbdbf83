//! The frames between a leader's shard and a follower's, and how they lie in bytes.
//!
//! ```text
//! | length u32 | kind u8 | slot u32 | fields of that kind, big-endian ... | records, as they lie in the leader's log |
//!
//!  leader                                           follower
//!    | Open: topic id, partition, leader epoch ------->|      a slot stands for one partition in one leader epoch
//!    |<-------- Opened: where its log is, its epochs --|
//!    | Cut: where the logs depart -------------------->|      or Begin, where the leader has less of its past
//!    |<------------------------- Ready: where it ends -|
//!    | Arrivals: of back-dated records --------------->|      from feature level 12 on
//!    | Append, Append, Progress, ... ----------------->|      many partitions beside each other, none waits for an answer
//!    |<-------------- Stored: of many slots at a time -|
//!    | Delete: where the log starts now -------------->|
//!    |<-------------------------------------- Deleted -|
//!    |<------------- Resend: a corrupt batch's offset -|
//!    | Repair: the batches from there on ------------->|
//!    | Resend, and Repair in return: for the leader -->|
//!    |<------------ Redirect: open it on that shard ---|      in place of Opened
//!    | Cleaning: tombstone floor, cleaned offset ----->|      once a log was compacted
//!    |<------------------- Cleaned: its cleaned offset |
//!    |<-------- NewLeader: who leads a newer epoch ---|
//!    |<---- Refused: the slot is over, the leader may open another
//! ```
//! Consecutive `Append` and `Progress` frames may be sent as one bundle, which has no slot:
//!
//! ```text
//! | length u32 | kind u8 | frame | frame | ...
//! ```
//!
//! Frames are decoded where they lie, and every length is bounded by what is left of the frame.

use control_api::ids::{BrokerId, LeaderEpoch, TopicId};
use wire::{DecodeError, Reader, Records};

use crate::log::limits::EPOCHS_MAX;
use crate::log::{EpochStart, Offset};
use crate::partition::CleaningProgress;
use crate::partition::leader::successors::Successor;
use crate::partition::leader::watermark::Stored;

/// Told in the handshake; another one is refused.
pub const VERSION: u8 = 1;

/// Slots of which one `Stored` tells.
pub const STORED_MAX: usize = 4096;

/// A leader ends a bundle before its records would take it past this size.
pub(super) const BUNDLE_BYTES_MAX: usize = 64 * 1024;

/// A partition on a stream, in one leader epoch. Never used again on the same stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(pub u32);

#[derive(Clone, Debug, PartialEq)]
pub enum ToFollower<'a> {
    Open {
        slot: Slot,
        topic: TopicId,
        partition: u32,
        leader_epoch: LeaderEpoch,
    },
    /// Remove what ends behind this.
    Cut { slot: Slot, to: Offset },
    /// Remove everything, and begin here, at the leader's log start. `producers` is the producer state there.
    Begin {
        slot: Slot,
        at: Offset,
        producers: &'a [u8],
    },
    /// When the leader's back-dated records arrived, as the log encodes it. It precedes the batches.
    Arrivals { slot: Slot, arrivals: &'a [u8] },
    /// Whole batches that follow those sent before.
    Append {
        slot: Slot,
        high_watermark: Offset,
        records: Records<'a>,
    },
    /// There is nothing to send it along with.
    Progress { slot: Slot, high_watermark: Offset },
    /// The leader has deleted what lies before this.
    Delete { slot: Slot, before: Offset },
    /// Whole batches that the follower asked for, to replace its corrupt ones.
    Repair { slot: Slot, records: Records<'a> },
    /// The leader's batches from this offset on are corrupt.
    Resend { slot: Slot, from: Offset },
    /// How far compaction has come. It precedes the batches that were read after it.
    Cleaning {
        slot: Slot,
        progress: CleaningProgress,
    },
    /// Nothing more comes for this slot.
    Close { slot: Slot },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToLeader {
    Opened {
        slot: Slot,
        log_start: Offset,
        log_end: Offset,
        epochs: Vec<EpochStart>,
        /// The log has lost its first records.
        lacks_prefix: bool,
    },
    Ready {
        slot: Slot,
        /// Some of what is before this may be on its way to the disk.
        log_end: Offset,
        stored: Stored,
    },
    Stored(Vec<(Slot, Stored)>),
    /// What lies before this is gone for good here too.
    Deleted {
        slot: Slot,
        log_start: Offset,
    },
    /// The follower's batches from this offset on are corrupt.
    Resend {
        slot: Slot,
        from: Offset,
    },
    /// Whole batches that the leader asked for, to replace its corrupt ones.
    Repair {
        slot: Slot,
        batches: Vec<u8>,
    },
    /// The follower has durably compacted its log up to this offset.
    Cleaned {
        slot: Slot,
        cleaned: Offset,
    },
    /// Another shard of the follower holds the partition, and the slot is over.
    Redirect {
        slot: Slot,
        shard: u32,
    },
    /// Precedes the refusal of a superseded leader epoch.
    NewLeader {
        slot: Slot,
        successor: Successor,
    },
    Refused {
        slot: Slot,
        refusal: Refusal,
    },
}

/// Why a follower takes nothing for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its metadata does not know this leader epoch yet, or its log is being opened.
    NotYet = 1,
    /// It knows a newer leader epoch.
    Superseded = 2,
    /// Its log has failed, or what came does not fit it.
    Failed = 3,
    /// It holds committed records that the leader lacks.
    Committed = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("unknown frame type {0}")]
    Kind(u8),
    #[error("invalid field value")]
    Value,
}

const OPEN: u8 = 1;
const CUT: u8 = 2;
const APPEND: u8 = 3;
const PROGRESS: u8 = 4;
const CLOSE: u8 = 5;
const BEGIN: u8 = 6;
const DELETE: u8 = 7;
const REPAIR: u8 = 8;
const CLEANING: u8 = 9;
const BEGIN_WITH_PRODUCERS: u8 = 10;
const BUNDLE: u8 = 11;
const RESEND_TO_LEADER: u8 = 13;
const ARRIVALS: u8 = 14;
/// From feature level 13 on.
const CLEANING_AFTER_LOSS: u8 = 15;
const OPENED: u8 = 65;
const READY: u8 = 66;
const STORED: u8 = 67;
const REFUSED: u8 = 68;
const DELETED: u8 = 69;
const RESEND: u8 = 70;
const OPENED_WITHOUT_PREFIX: u8 = 71;
const REDIRECT: u8 = 72;
const CLEANED: u8 = 73;
const REPAIR_LEADER: u8 = 74;
const NEW_LEADER: u8 = 75;

/// Writes one frame behind what is there; `spliced` bytes of it follow from elsewhere.
struct FrameWriter<'b> {
    bytes: &'b mut Vec<u8>,
    start: usize,
    spliced: usize,
}

impl<'b> FrameWriter<'b> {
    fn new(bytes: &'b mut Vec<u8>, kind: u8, spliced: usize) -> FrameWriter<'b> {
        let start = bytes.len();
        bytes.extend_from_slice(&[0, 0, 0, 0, kind]);
        FrameWriter {
            bytes,
            start,
            spliced,
        }
    }

    fn u32(self, value: u32) -> Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    fn offset(self, value: Offset) -> Self {
        self.bytes.extend_from_slice(&value.0.to_be_bytes());
        self
    }

    fn stored(self, stored: Stored) -> Self {
        self.offset(stored.written).offset(stored.flushed)
    }

    fn end(self) {
        let content = self.bytes.len() - self.start - 4 + self.spliced;
        let length = u32::try_from(content).expect("the frame length should fit in a u32");
        self.bytes[self.start..self.start + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Writes the header of a bundle, and returns its position for [`end_bundle`].
pub(super) fn begin_bundle(bytes: &mut Vec<u8>) -> usize {
    FrameWriter::new(bytes, BUNDLE, 0).start
}

/// `spliced`: the bytes of the records of the bundle's frames.
pub(super) fn end_bundle(bytes: &mut Vec<u8>, start: usize, spliced: usize) {
    FrameWriter {
        bytes,
        start,
        spliced,
    }
    .end();
}

/// Reads an `Append` from after its length to its records, and returns its slot.
pub(super) fn read_append_header(reader: &mut Reader<'_>) -> Option<Slot> {
    reader.read_u8().ok().filter(|kind| *kind == APPEND)?;
    let slot = slot(reader).ok()?;
    let _high_watermark = offset(reader).ok()?;
    Some(slot)
}

/// The frames of a bundle, or any other frame alone. It ends after an error.
pub(super) struct Frames<'a> {
    reader: Reader<'a>,
    is_bundle: bool,
    has_ended: bool,
}

impl<'a> Frames<'a> {
    /// Takes what follows the length.
    pub(super) fn new(reader: Reader<'a>) -> Frames<'a> {
        let mut content = reader.clone();
        let kind = content.read_u8();
        let is_bundle = matches!(kind, Ok(BUNDLE));
        Frames {
            reader: if is_bundle { content } else { reader },
            is_bundle,
            has_ended: false,
        }
    }

    fn read_bundled(&mut self) -> Result<ToFollower<'a>, ProtocolError> {
        let length = unsigned(self.reader.read_i32()?)? as usize;
        let after = self.reader.remaining().checked_sub(length);
        let frame = ToFollower::read_before(&mut self.reader, after.ok_or(ProtocolError::Value)?)?;
        frame
            .may_be_bundled()
            .then_some(frame)
            .ok_or(ProtocolError::Value)
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<ToFollower<'a>, ProtocolError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let frame = match self.is_bundle {
            true => self.read_bundled(),
            false => ToFollower::read(&mut self.reader),
        };
        self.has_ended = frame.is_err() || self.reader.remaining() == 0;
        Some(frame)
    }
}

impl ToFollower<'_> {
    pub(super) fn may_be_bundled(&self) -> bool {
        matches!(
            self,
            ToFollower::Append { .. } | ToFollower::Progress { .. }
        )
    }

    /// Writes the frame, without its records: these follow from where they lie.
    pub fn write(&self, bytes: &mut Vec<u8>) {
        match self {
            ToFollower::Open {
                slot,
                topic,
                partition,
                leader_epoch,
            } => {
                let frame = FrameWriter::new(bytes, OPEN, 0).u32(slot.0);
                frame.bytes.extend_from_slice(&topic.0);
                frame.u32(*partition).u32(leader_epoch.0 as u32).end();
            }
            ToFollower::Cut { slot, to } => {
                let frame = FrameWriter::new(bytes, CUT, 0);
                frame.u32(slot.0).offset(*to).end();
            }
            ToFollower::Begin {
                slot,
                at,
                producers,
            } => {
                let kind = match producers.is_empty() {
                    true => BEGIN,
                    false => BEGIN_WITH_PRODUCERS,
                };
                let frame = FrameWriter::new(bytes, kind, 0).u32(slot.0).offset(*at);
                frame.bytes.extend_from_slice(producers);
                frame.end();
            }
            ToFollower::Append {
                slot,
                high_watermark,
                records,
            } => {
                let frame = FrameWriter::new(bytes, APPEND, records.len());
                frame.u32(slot.0).offset(*high_watermark).end();
            }
            ToFollower::Progress {
                slot,
                high_watermark,
            } => {
                let frame = FrameWriter::new(bytes, PROGRESS, 0);
                frame.u32(slot.0).offset(*high_watermark).end();
            }
            ToFollower::Delete { slot, before } => {
                let frame = FrameWriter::new(bytes, DELETE, 0);
                frame.u32(slot.0).offset(*before).end();
            }
            ToFollower::Repair { slot, records } => {
                FrameWriter::new(bytes, REPAIR, records.len())
                    .u32(slot.0)
                    .end();
            }
            ToFollower::Resend { slot, from } => {
                let frame = FrameWriter::new(bytes, RESEND_TO_LEADER, 0);
                frame.u32(slot.0).offset(*from).end();
            }
            ToFollower::Cleaning { slot, progress } if progress.forgotten_end > Offset(0) => {
                let frame = FrameWriter::new(bytes, CLEANING_AFTER_LOSS, 0).u32(slot.0);
                let frame = frame.offset(progress.floor).offset(progress.cleaned);
                frame.offset(progress.forgotten_end).end();
            }
            ToFollower::Cleaning { slot, progress } => {
                let frame = FrameWriter::new(bytes, CLEANING, 0).u32(slot.0);
                frame.offset(progress.floor).offset(progress.cleaned).end();
            }
            ToFollower::Arrivals { slot, arrivals } => {
                let frame = FrameWriter::new(bytes, ARRIVALS, 0).u32(slot.0);
                frame.bytes.extend_from_slice(arrivals);
                frame.end();
            }
            ToFollower::Close { slot } => FrameWriter::new(bytes, CLOSE, 0).u32(slot.0).end(),
        }
    }
}

impl<'a> ToFollower<'a> {
    pub fn slot(&self) -> Slot {
        match self {
            ToFollower::Open { slot, .. }
            | ToFollower::Cut { slot, .. }
            | ToFollower::Begin { slot, .. }
            | ToFollower::Arrivals { slot, .. }
            | ToFollower::Append { slot, .. }
            | ToFollower::Progress { slot, .. }
            | ToFollower::Delete { slot, .. }
            | ToFollower::Repair { slot, .. }
            | ToFollower::Resend { slot, .. }
            | ToFollower::Cleaning { slot, .. }
            | ToFollower::Close { slot } => *slot,
        }
    }

    /// Reads what follows the length.
    pub fn read(reader: &mut Reader<'a>) -> Result<ToFollower<'a>, ProtocolError> {
        ToFollower::read_before(reader, 0)
    }

    /// Reads a frame that is followed by `after` more bytes.
    fn read_before(reader: &mut Reader<'a>, after: usize) -> Result<ToFollower<'a>, ProtocolError> {
        let rest = |reader: &Reader<'_>| reader.remaining().saturating_sub(after);
        let kind = reader.read_u8()?;
        let slot = slot(reader)?;
        let frame = match kind {
            OPEN => ToFollower::Open {
                slot,
                topic: TopicId(reader.read_array()?),
                partition: unsigned(reader.read_i32()?)?,
                leader_epoch: LeaderEpoch(reader.read_i32()?),
            },
            CUT => ToFollower::Cut {
                slot,
                to: offset(reader)?,
            },
            BEGIN | BEGIN_WITH_PRODUCERS => ToFollower::Begin {
                slot,
                at: offset(reader)?,
                producers: match kind {
                    BEGIN => &[],
                    _ => reader.read_bytes(rest(reader))?,
                },
            },
            APPEND => ToFollower::Append {
                slot,
                high_watermark: offset(reader)?,
                records: reader.read_records(rest(reader))?,
            },
            PROGRESS => ToFollower::Progress {
                slot,
                high_watermark: offset(reader)?,
            },
            DELETE => ToFollower::Delete {
                slot,
                before: offset(reader)?,
            },
            REPAIR => ToFollower::Repair {
                slot,
                records: reader.read_records(rest(reader))?,
            },
            RESEND_TO_LEADER => ToFollower::Resend {
                slot,
                from: offset(reader)?,
            },
            CLEANING | CLEANING_AFTER_LOSS => ToFollower::Cleaning {
                slot,
                progress: CleaningProgress {
                    floor: offset(reader)?,
                    cleaned: offset(reader)?,
                    forgotten_end: if kind == CLEANING {
                        Offset(0)
                    } else {
                        offset(reader)?
                    },
                },
            },
            ARRIVALS => ToFollower::Arrivals {
                slot,
                arrivals: reader.read_bytes(rest(reader))?,
            },
            CLOSE => ToFollower::Close { slot },
            other => return Err(ProtocolError::Kind(other)),
        };
        ended(reader, after)?;
        Ok(frame)
    }
}

impl ToLeader {
    pub fn write(&self, bytes: &mut Vec<u8>) {
        match self {
            ToLeader::Opened {
                slot,
                log_start,
                log_end,
                epochs,
                lacks_prefix,
            } => {
                let kind = if *lacks_prefix {
                    OPENED_WITHOUT_PREFIX
                } else {
                    OPENED
                };
                let frame = FrameWriter::new(bytes, kind, 0).u32(slot.0);
                let frame = frame.offset(*log_start).offset(*log_end);
                let frame = epochs.iter().fold(frame, |frame, entry| {
                    frame.u32(entry.epoch.0 as u32).offset(entry.start)
                });
                frame.end();
            }
            ToLeader::Ready {
                slot,
                log_end,
                stored,
            } => {
                let frame = FrameWriter::new(bytes, READY, 0).u32(slot.0);
                frame.offset(*log_end).stored(*stored).end();
            }
            ToLeader::Stored(slots) => {
                let frame = FrameWriter::new(bytes, STORED, 0);
                let frame = slots.iter().fold(frame, |frame, (slot, stored)| {
                    frame.u32(slot.0).stored(*stored)
                });
                frame.end();
            }
            ToLeader::Deleted { slot, log_start } => {
                let frame = FrameWriter::new(bytes, DELETED, 0);
                frame.u32(slot.0).offset(*log_start).end();
            }
            ToLeader::Resend { slot, from } => {
                let frame = FrameWriter::new(bytes, RESEND, 0);
                frame.u32(slot.0).offset(*from).end();
            }
            ToLeader::Repair { slot, batches } => {
                let frame = FrameWriter::new(bytes, REPAIR_LEADER, 0).u32(slot.0);
                frame.bytes.extend_from_slice(batches);
                frame.end();
            }
            ToLeader::Cleaned { slot, cleaned } => {
                let frame = FrameWriter::new(bytes, CLEANED, 0);
                frame.u32(slot.0).offset(*cleaned).end();
            }
            ToLeader::Redirect { slot, shard } => {
                let frame = FrameWriter::new(bytes, REDIRECT, 0);
                frame.u32(slot.0).u32(*shard).end();
            }
            ToLeader::NewLeader { slot, successor } => {
                let frame = FrameWriter::new(bytes, NEW_LEADER, 0).u32(slot.0);
                let frame = frame.u32(successor.broker.0 as u32);
                frame.u32(successor.epoch.0 as u32).end();
            }
            ToLeader::Refused { slot, refusal } => {
                let frame = FrameWriter::new(bytes, REFUSED, 0);
                frame.u32(slot.0).u32(*refusal as u32).end();
            }
        }
    }

    /// Reads what follows the length.
    pub fn read(reader: &mut Reader<'_>) -> Result<ToLeader, ProtocolError> {
        let frame = match reader.read_u8()? {
            kind @ (OPENED | OPENED_WITHOUT_PREFIX) => {
                let slot = slot(reader)?;
                let (log_start, log_end) = (offset(reader)?, offset(reader)?);
                let epochs = many(reader, 12, EPOCHS_MAX, |reader| {
                    Ok(EpochStart {
                        epoch: LeaderEpoch(reader.read_i32()?),
                        start: offset(reader)?,
                    })
                })?;
                let rises = |pair: &[EpochStart]| {
                    pair[0].epoch < pair[1].epoch && pair[0].start <= pair[1].start
                };
                if log_end < log_start || !epochs.windows(2).all(rises) {
                    return Err(ProtocolError::Value);
                }
                ToLeader::Opened {
                    slot,
                    log_start,
                    log_end,
                    epochs,
                    lacks_prefix: kind == OPENED_WITHOUT_PREFIX,
                }
            }
            READY => ToLeader::Ready {
                slot: slot(reader)?,
                log_end: offset(reader)?,
                stored: stored(reader)?,
            },
            STORED => ToLeader::Stored(many(reader, 20, STORED_MAX, |reader| {
                Ok((slot(reader)?, stored(reader)?))
            })?),
            DELETED => ToLeader::Deleted {
                slot: slot(reader)?,
                log_start: offset(reader)?,
            },
            RESEND => ToLeader::Resend {
                slot: slot(reader)?,
                from: offset(reader)?,
            },
            REPAIR_LEADER => ToLeader::Repair {
                slot: slot(reader)?,
                batches: {
                    let records = reader.read_records(reader.remaining())?;
                    records.pieces().collect::<Vec<_>>().concat()
                },
            },
            CLEANED => ToLeader::Cleaned {
                slot: slot(reader)?,
                cleaned: offset(reader)?,
            },
            REDIRECT => ToLeader::Redirect {
                slot: slot(reader)?,
                shard: unsigned(reader.read_i32()?)?,
            },
            NEW_LEADER => ToLeader::NewLeader {
                slot: slot(reader)?,
                successor: Successor {
                    broker: BrokerId(reader.read_i32()?),
                    epoch: LeaderEpoch(reader.read_i32()?),
                },
            },
            REFUSED => ToLeader::Refused {
                slot: slot(reader)?,
                refusal: match reader.read_i32()? {
                    1 => Refusal::NotYet,
                    2 => Refusal::Superseded,
                    3 => Refusal::Failed,
                    4 => Refusal::Committed,
                    _ => return Err(ProtocolError::Value),
                },
            },
            other => return Err(ProtocolError::Kind(other)),
        };
        ended(reader, 0)?;
        Ok(frame)
    }
}

/// Entries of so many bytes until the end of the frame.
fn many<T>(
    reader: &mut Reader<'_>,
    entry_bytes: usize,
    entries_max: usize,
    read: impl Fn(&mut Reader<'_>) -> Result<T, ProtocolError>,
) -> Result<Vec<T>, ProtocolError> {
    let entries = reader.remaining() / entry_bytes;
    if entries > entries_max {
        return Err(ProtocolError::Value);
    }
    let mut all = Vec::with_capacity(entries);
    for _ in 0..entries {
        all.push(read(reader)?);
    }
    Ok(all)
}

fn slot(reader: &mut Reader<'_>) -> Result<Slot, ProtocolError> {
    Ok(Slot(reader.read_i32()? as u32))
}

fn unsigned(value: i32) -> Result<u32, ProtocolError> {
    u32::try_from(value).map_err(|_| ProtocolError::Value)
}

fn offset(reader: &mut Reader<'_>) -> Result<Offset, ProtocolError> {
    match reader.read_i64()? {
        value @ 0.. => Ok(Offset(value)),
        _ => Err(ProtocolError::Value),
    }
}

fn stored(reader: &mut Reader<'_>) -> Result<Stored, ProtocolError> {
    let (written, flushed) = (offset(reader)?, offset(reader)?);
    match flushed <= written {
        true => Ok(Stored { written, flushed }),
        false => Err(ProtocolError::Value),
    }
}

fn ended(reader: &Reader<'_>, after: usize) -> Result<(), ProtocolError> {
    match reader.remaining() == after {
        true => Ok(()),
        false => Err(ProtocolError::Value),
    }
}

#[cfg(test)]
mod tests;
