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
//!    | Append, Append, Progress, ... ----------------->|      many partitions beside each other, none waits for an answer
//!    |<-------------- Stored: of many slots at a time -|
//!    | Delete: where the log starts now -------------->|      from feature level 5 on
//!    |<-------------------------------------- Deleted -|
//!    |<------------- Resend: a corrupt batch's offset -|      from feature level 8 on
//!    | Repair: the batches from there on ------------->|
//!    |<------------ Redirect: open it on that shard ---|      from feature level 9 on, in place of Opened
//!    | Cleaning: tombstone floor, cleaned offset ----->|      from feature level 9 on, once a log was compacted
//!    |<------------------- Cleaned: its cleaned offset |
//!    |<---- Refused: the slot is over, the leader may open another
//! ```
//! Frames are decoded where they lie, and every length is bounded by what is left of the frame.

use control_api::ids::{LeaderEpoch, TopicId};
use wire::{DecodeError, Reader, Records};

use crate::log::limits::EPOCHS_MAX;
use crate::log::{EpochStart, Offset};
use crate::partition::CleaningProgress;
use crate::partition::watermark::Stored;

/// Told in the handshake; another one is refused.
pub const VERSION: u8 = 1;

/// Slots of which one `Stored` tells.
pub const STORED_MAX: usize = 4096;

/// A partition on a stream, in one leader epoch. Never used again on the same stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Remove everything, and begin here, at the leader's log start. `producers` is the producer state there, from feature level 9 on.
    Begin {
        slot: Slot,
        at: Offset,
        producers: &'a [u8],
    },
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
        /// The log has lost its first records. From feature level 8 on.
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
    /// It holds committed records that the leader lacks. From feature level 8 on.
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
const OPENED: u8 = 65;
const READY: u8 = 66;
const STORED: u8 = 67;
const REFUSED: u8 = 68;
const DELETED: u8 = 69;
const RESEND: u8 = 70;
const OPENED_WITHOUT_PREFIX: u8 = 71;
const REDIRECT: u8 = 72;
const CLEANED: u8 = 73;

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

impl ToFollower<'_> {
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
            ToFollower::Cleaning { slot, progress } => {
                let frame = FrameWriter::new(bytes, CLEANING, 0).u32(slot.0);
                frame.offset(progress.floor).offset(progress.cleaned).end();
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
            | ToFollower::Append { slot, .. }
            | ToFollower::Progress { slot, .. }
            | ToFollower::Delete { slot, .. }
            | ToFollower::Repair { slot, .. }
            | ToFollower::Cleaning { slot, .. }
            | ToFollower::Close { slot } => *slot,
        }
    }

    /// Reads what follows the length.
    pub fn read(reader: &mut Reader<'a>) -> Result<ToFollower<'a>, ProtocolError> {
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
                    _ => reader.read_bytes(reader.remaining())?,
                },
            },
            APPEND => ToFollower::Append {
                slot,
                high_watermark: offset(reader)?,
                records: reader.read_records(reader.remaining())?,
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
                records: reader.read_records(reader.remaining())?,
            },
            CLEANING => ToFollower::Cleaning {
                slot,
                progress: CleaningProgress {
                    floor: offset(reader)?,
                    cleaned: offset(reader)?,
                },
            },
            CLOSE => ToFollower::Close { slot },
            other => return Err(ProtocolError::Kind(other)),
        };
        ended(reader)?;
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
            ToLeader::Cleaned { slot, cleaned } => {
                let frame = FrameWriter::new(bytes, CLEANED, 0);
                frame.u32(slot.0).offset(*cleaned).end();
            }
            ToLeader::Redirect { slot, shard } => {
                let frame = FrameWriter::new(bytes, REDIRECT, 0);
                frame.u32(slot.0).u32(*shard).end();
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
            CLEANED => ToLeader::Cleaned {
                slot: slot(reader)?,
                cleaned: offset(reader)?,
            },
            REDIRECT => ToLeader::Redirect {
                slot: slot(reader)?,
                shard: unsigned(reader.read_i32()?)?,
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
        ended(reader)?;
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
    (0..entries).map(|_| read(reader)).collect()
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

fn ended(reader: &Reader<'_>) -> Result<(), ProtocolError> {
    match reader.remaining() {
        0 => Ok(()),
        _ => Err(ProtocolError::Value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: Slot = Slot(u32::MAX);

    fn stored() -> Stored {
        Stored {
            written: Offset(9),
            flushed: Offset(7),
        }
    }

    fn to_follower() -> Vec<ToFollower<'static>> {
        let (slot, high_watermark) = (SLOT, Offset(i64::MAX));
        vec![
            ToFollower::Open {
                slot,
                topic: TopicId([7; 16]),
                partition: 5,
                leader_epoch: LeaderEpoch(3),
            },
            ToFollower::Cut {
                slot,
                to: Offset(12),
            },
            ToFollower::Begin {
                slot,
                at: Offset(70),
                producers: b"state",
            },
            ToFollower::Append {
                slot,
                high_watermark,
                records: Records::from_slice(b"as they are"),
            },
            ToFollower::Progress {
                slot,
                high_watermark,
            },
            ToFollower::Delete {
                slot,
                before: Offset(71),
            },
            ToFollower::Cleaning {
                slot,
                progress: CleaningProgress {
                    floor: Offset(40),
                    cleaned: Offset(60),
                },
            },
            ToFollower::Close { slot },
        ]
    }

    fn to_leader() -> Vec<ToLeader> {
        let entry = |epoch, start| EpochStart {
            epoch: LeaderEpoch(epoch),
            start: Offset(start),
        };
        vec![
            ToLeader::Opened {
                slot: SLOT,
                log_start: Offset(1),
                log_end: Offset(99),
                epochs: vec![entry(0, 1), entry(4, 50)],
                lacks_prefix: false,
            },
            ToLeader::Opened {
                slot: SLOT,
                log_start: Offset(50),
                log_end: Offset(99),
                epochs: vec![entry(4, 50)],
                lacks_prefix: true,
            },
            ToLeader::Ready {
                slot: SLOT,
                log_end: Offset(10),
                stored: stored(),
            },
            ToLeader::Stored(vec![(SLOT, stored()), (Slot(0), Stored::default())]),
            ToLeader::Deleted {
                slot: SLOT,
                log_start: Offset(71),
            },
            ToLeader::Redirect {
                slot: SLOT,
                shard: 5,
            },
            ToLeader::Cleaned {
                slot: SLOT,
                cleaned: Offset(60),
            },
            ToLeader::Refused {
                slot: SLOT,
                refusal: Refusal::Superseded,
            },
        ]
    }

    /// What follows a frame's length, which must be as long as that says.
    fn content(bytes: &[u8]) -> &[u8] {
        let (length, content) = bytes.split_first_chunk().unwrap();
        assert_eq!(u32::from_be_bytes(*length) as usize, content.len());
        content
    }

    #[test]
    fn every_frame_comes_back_as_it_went() {
        for frame in to_follower() {
            let mut bytes = Vec::new();
            frame.write(&mut bytes);
            if let ToFollower::Append { records, .. } = &frame {
                bytes.extend(records.to_vec());
            }
            let read = ToFollower::read(&mut Reader::new(content(&bytes)));
            assert_eq!(read, Ok(frame));
        }
        for frame in to_leader() {
            let mut bytes = Vec::new();
            frame.write(&mut bytes);
            let read = ToLeader::read(&mut Reader::new(content(&bytes)));
            assert_eq!(read, Ok(frame));
        }
    }

    #[test]
    fn what_is_cut_or_changed_is_refused_or_another_frame_but_never_more_than_came() {
        let mut frames = Vec::new();
        for frame in to_follower() {
            frames.push(Vec::new());
            frame.write(frames.last_mut().unwrap());
        }
        for frame in to_leader() {
            frames.push(Vec::new());
            frame.write(frames.last_mut().unwrap());
        }
        for frame in &frames {
            let content = &frame[4..];
            for end in 0..content.len() {
                let _ = ToFollower::read(&mut Reader::new(&content[..end]));
                let _ = ToLeader::read(&mut Reader::new(&content[..end]));
                for value in [0, 1, 127, 128, 255] {
                    let mut changed = content.to_vec();
                    changed[end] = value;
                    let _ = ToFollower::read(&mut Reader::new(&changed));
                    let _ = ToLeader::read(&mut Reader::new(&changed));
                }
            }
        }
    }

    #[test]
    fn numbers_that_no_log_has_are_refused() {
        let flushed_beyond = ToLeader::Ready {
            slot: SLOT,
            log_end: Offset(3),
            stored: Stored {
                written: Offset(1),
                flushed: Offset(2),
            },
        };
        let negative = ToLeader::Ready {
            slot: SLOT,
            log_end: Offset(3),
            stored: Stored {
                written: Offset(1),
                flushed: Offset(-1),
            },
        };
        for frame in [flushed_beyond, negative] {
            let mut bytes = Vec::new();
            frame.write(&mut bytes);
            let read = ToLeader::read(&mut Reader::new(content(&bytes)));
            assert_eq!(read, Err(ProtocolError::Value));
        }
    }
}
