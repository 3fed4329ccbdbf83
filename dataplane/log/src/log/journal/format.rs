//! The stored forms of the journal: its header, its entries, and the marker that says it is in use.
//!
//! ```text
//! journal  | header block | slot 0 | slot 1 | ...        a slot is as long as a pooled buffer
//! header   "MRJN" | version | salt u64 | slot bytes u32 | first live entry u64 | crc32c
//! entry    crc32c | bytes u32 | number u64 | lag u32 | segment i64 | position u32 | name bytes u15, flag u1 | name | batch
//! marker   bytes u32 | "MRJM" | version | salt u64 | the journal's path | crc32c | reserved space
//! backup   header block | "MRJB" | version | the journal's bytes u64 | crc32c | marker
//! ```
//! Each write begins at a block and is padded with zeros, so no block with an acknowledged entry is written again. An entry's CRC starts with
//! the salt, which each process draws anew: neither an earlier process's entries nor a record's value can pass for one. Entries of an earlier
//! lap have numbers below the first live one. `lag` counts the earlier entries that were not durable yet, which tells a corrupt entry from a
//! torn write. An entry without a batch is a void: it cancels the earlier entries of its log. The flag, from
//! feature level 12 on, says that an earlier batch of the log had bypassed the journal and was not durable yet.

use std::borrow::Cow;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use wire::{Batch, Records};

use crate::io::{BLOCK_BYTES, Buffer};
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::journal::checksum;
use crate::log::journal::correction::{correct, corrected_frame, lengths_near};
use crate::log::limits::JOURNAL_ENTRY_BYTES_MAX;
use crate::log::types::Offset;

const HEADER_MAGIC: u32 = u32::from_be_bytes(*b"MRJN");
const MARKER_MAGIC: u32 = u32::from_be_bytes(*b"MRJM");
const BACKUP_MAGIC: u32 = u32::from_be_bytes(*b"MRJB");
const VERSION: u16 = 1;

/// Less than a sector, so a write of it is never torn.
const HEADER_BYTES: usize = 30;
const ENTRY_HEADER_BYTES: usize = 34;
const CRC_BYTES: usize = 4;
const FOLLOWS_UNFLUSHED: u16 = 1 << 15;
const BACKUP_FRAME_BYTES: usize = 18;
/// Bounds the CRC checks, in one slot, of bytes that only look like an entry.
const SALVAGE_MISSES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) salt: u64,
    pub(crate) slot_bytes: usize,
    /// No segment needs an earlier entry.
    pub(crate) first_entry: u64,
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(HEADER_MAGIC, VERSION, HEADER_BYTES);
        encoder.u64(self.salt);
        encoder.u32(self.slot_bytes as u32);
        encoder.u64(self.first_entry);
        encoder.finish()
    }

    pub(crate) fn decode(block: &[u8]) -> Result<Header, CodecError> {
        let bytes = block.get(..HEADER_BYTES).ok_or(CodecError::Malformed)?;
        let (mut decoder, _) = Decoder::new(bytes, HEADER_MAGIC, VERSION)?;
        let header = Header {
            salt: decoder.u64()?,
            slot_bytes: decoder.u32()? as usize,
            first_entry: decoder.u64()?,
        };
        let is_valid = header.slot_bytes > 0 && header.slot_bytes.is_multiple_of(BLOCK_BYTES);
        is_valid.then_some(header).ok_or(CodecError::Malformed)
    }

    /// Reads a header that has one flipped bit.
    pub(crate) fn corrected(block: &[u8]) -> Option<Header> {
        Header::decode(&corrected_frame(block.get(..HEADER_BYTES)?)?).ok()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) salt: u64,
    /// Relative to the data directory if the journal is inside it, so that a copy of the directory uses its own.
    pub(crate) journal: PathBuf,
}

impl Marker {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let path = self.journal.as_os_str().as_bytes();
        let mut encoder = Encoder::new(MARKER_MAGIC, VERSION, BLOCK_BYTES);
        encoder.u64(self.salt);
        encoder.u32(path.len() as u32);
        path.iter().for_each(|byte| encoder.u8(*byte));
        let frame = encoder.finish();
        [&(frame.len() as u32).to_le_bytes()[..], &frame].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Marker, CodecError> {
        let (length, rest) = bytes.split_first_chunk().ok_or(CodecError::Malformed)?;
        let frame = rest.get(..u32::from_le_bytes(*length) as usize);
        let (mut decoder, _) =
            Decoder::new(frame.ok_or(CodecError::Malformed)?, MARKER_MAGIC, VERSION)?;
        let salt = decoder.u64()?;
        let path: Result<Vec<u8>, _> = (0..decoder.count(1)?).map(|_| decoder.u8()).collect();
        let journal = PathBuf::from(OsString::from_vec(path?));
        decoder.end()?;
        Ok(Marker { salt, journal })
    }

    /// Reads a marker that has one flipped bit.
    pub(crate) fn corrected(bytes: &[u8]) -> Option<Marker> {
        let (length, rest) = bytes.split_first_chunk()?;
        lengths_near(u32::from_le_bytes(*length)).find_map(|length| {
            let frame = corrected_frame(rest.get(..length as usize)?)?;
            Marker::decode(&[&length.to_le_bytes()[..], &frame].concat()).ok()
        })
    }
}

/// The part of a backup file after the copy of the header. The journal may be longer than it says, but has no entry there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    pub(crate) marker: Marker,
    pub(crate) journal_bytes: u64,
}

impl Backup {
    pub(crate) fn encode(&self, header: Header) -> Vec<u8> {
        let mut block = header.encode();
        block.resize(BLOCK_BYTES, 0);
        let mut encoder = Encoder::new(BACKUP_MAGIC, VERSION, BACKUP_FRAME_BYTES);
        encoder.u64(self.journal_bytes);
        [block, encoder.finish(), self.marker.encode()].concat()
    }

    pub(crate) fn decode(file: &[u8]) -> Result<Backup, CodecError> {
        let parts = file.split_at_checked(BLOCK_BYTES + BACKUP_FRAME_BYTES);
        let (head, marker) = parts.ok_or(CodecError::Malformed)?;
        let (mut decoder, _) = Decoder::new(&head[BLOCK_BYTES..], BACKUP_MAGIC, VERSION)?;
        Ok(Backup {
            marker: Marker::decode(marker)?,
            journal_bytes: decoder.u64()?,
        })
    }
}

/// Where the batch of an entry belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place<'a> {
    /// The log's directory, below the data directory.
    pub(crate) log: &'a str,
    pub(crate) segment: Offset,
    pub(crate) position: u64,
    /// A power loss may tear the log before this batch.
    pub(crate) follows_unflushed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) number: u64,
    /// All entries before this one were durable when the entry was made.
    pub(crate) durable: u64,
    pub(crate) place: Place<'a>,
    /// Where the batch lies in the slot. Empty for a void.
    pub(crate) batch: Range<usize>,
}

pub(crate) fn entry_bytes(log: &str, batch_bytes: usize) -> usize {
    ENTRY_HEADER_BYTES + log.len() + batch_bytes
}

/// The value from which the CRC of each entry starts.
pub(super) fn seed(salt: u64) -> u32 {
    crc32c::crc32c(&salt.to_le_bytes())
}

/// Appends an entry whose validated batch consists of `parts`, and returns where the batch lies.
#[inline]
pub(crate) fn append_entry<'a>(
    slot: &mut Buffer,
    seed: u32,
    numbers: Range<u64>,
    place: Place<'_>,
    parts: impl Iterator<Item = &'a [u8]>,
    batch_bytes: usize,
) -> Range<usize> {
    let (durable, number) = (numbers.start, numbers.end);
    let bytes = entry_bytes(place.log, batch_bytes);
    slot.append(bytes, |entry| {
        let mut filled = CRC_BYTES;
        let mut put = |field: &[u8]| {
            entry[filled..filled + field.len()].copy_from_slice(field);
            filled += field.len();
        };
        put(&(bytes as u32).to_le_bytes());
        put(&number.to_le_bytes());
        put(&((number - durable) as u32).to_le_bytes());
        put(&place.segment.0.to_le_bytes());
        put(&(place.position as u32).to_le_bytes());
        let flag = u16::from(place.follows_unflushed) * FOLLOWS_UNFLUSHED;
        put(&(place.log.len() as u16 | flag).to_le_bytes());
        put(place.log.as_bytes());
        parts.for_each(put);
        assert_eq!(filled, bytes, "the batch must be as long as announced");
        let crc = checksum::of_entry(seed, &entry[CRC_BYTES..], batch_bytes);
        entry[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    });
    slot.len() - batch_bytes..slot.len()
}

/// The intact, live entries of one slot.
pub(crate) fn entries(slot: &[u8], header: Header) -> impl Iterator<Item = Entry<'_>> {
    let mut position = 0;
    std::iter::from_fn(move || {
        while position < slot.len() {
            if let Some(entry) = parse_entry(slot, position, header) {
                position = entry.batch.end;
                return Some(entry);
            }
            position = (position + 1).next_multiple_of(BLOCK_BYTES);
        }
        None
    })
    .filter(move |entry| entry.number >= header.first_entry)
}

/// As [`entries`], but it also finds those that follow a corrupt one in the same write. It tries every position, so it is slower.
pub(crate) fn salvaged_entries(slot: &[u8], header: Header) -> impl Iterator<Item = Entry<'_>> {
    let (mut position, mut misses) = (0, 0);
    let live = header.first_entry..header.first_entry.saturating_add(u32::MAX.into());
    std::iter::from_fn(move || {
        while misses < SALVAGE_MISSES_MAX {
            let (length, number) = length_and_number(&slot[position..])?;
            if is_entry_length(length) && live.contains(&number) && has_name(&slot[position..]) {
                if let Some(entry) = parse_entry(slot, position, header) {
                    position = entry.batch.end;
                    return Some(entry);
                }
                misses += 1;
            }
            position += 1;
        }
        None
    })
}

/// A copy of the slot in which entries with one flipped bit are corrected. `None` if it has no such entry.
pub(crate) fn corrected_slot(slot: &[u8], header: Header) -> Option<Vec<u8>> {
    let mut slot = Cow::Borrowed(slot);
    let (mut position, mut expected) = (0, None::<u64>);
    while let Some((_, number)) = slot.get(position..).and_then(length_and_number) {
        if let Some(entry) = parse_entry(&slot, position, header) {
            (position, expected) = (entry.batch.end, entry.number.checked_add(1));
        } else if expected.map_or(position == 0, |it| (it ^ number).count_ones() <= 1)
            && let Some(entry) = corrected_entry(&slot[position..], header)
        {
            slot.to_mut()[position..][..entry.len()].copy_from_slice(&entry);
        } else {
            position = (position + 1).next_multiple_of(BLOCK_BYTES);
        }
    }
    matches!(slot, Cow::Owned(_)).then(|| slot.into_owned())
}

fn corrected_entry(bytes: &[u8], header: Header) -> Option<Vec<u8>> {
    let (stored, _) = length_and_number(bytes)?;
    lengths_near(stored)
        .filter(|it| is_entry_length(*it))
        .find_map(|length| {
            let mut copy = bytes.get(..length as usize)?.to_vec();
            let (crc, covered) = copy.split_first_chunk_mut()?;
            if length != stored {
                covered[..size_of::<u32>()].copy_from_slice(&length.to_le_bytes());
            } else if !correct(seed(header.salt), covered, crc) {
                return None;
            }
            // The batch's own CRC rules out wider damage that looks like one bit.
            let batch = &copy[parse_entry(&copy, 0, header)?.batch];
            let is_intact = batch.is_empty()
                || Batch::first(&Records::from_slice(batch)).is_ok_and(|it| it.check_crc().is_ok());
            is_intact.then_some(copy)
        })
}

/// These fields of what may be an entry, unverified.
fn length_and_number(bytes: &[u8]) -> Option<(u32, u64)> {
    let (length, rest) = bytes.get(CRC_BYTES..)?.split_first_chunk()?;
    Some((
        u32::from_le_bytes(*length),
        u64::from_le_bytes(*rest.first_chunk()?),
    ))
}

fn is_entry_length(length: u32) -> bool {
    (ENTRY_HEADER_BYTES..=JOURNAL_ENTRY_BYTES_MAX).contains(&(length as usize))
}

/// Whether a short path could follow the entry's header.
fn has_name(bytes: &[u8]) -> bool {
    matches!(
        bytes.get(ENTRY_HEADER_BYTES - 1..),
        Some([0 | 1 | 0x80 | 0x81, b'a'..=b'z', ..])
    )
}

fn parse_entry(slot: &[u8], start: usize, header: Header) -> Option<Entry<'_>> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        let (field, after) = rest.split_first_chunk()?;
        *rest = after;
        Some(*field)
    }
    let rest = &mut &slot[start..];
    let crc = u32::from_le_bytes(take(rest)?);
    let end = start + u32::from_le_bytes(take(rest)?) as usize;
    let number = u64::from_le_bytes(take(rest)?);
    let durable = number.checked_sub(u32::from_le_bytes(take(rest)?).into())?;
    let segment = Offset(i64::from_le_bytes(take(rest)?));
    let position = u32::from_le_bytes(take(rest)?).into();
    let name_and_flag = u16::from_le_bytes(take(rest)?);
    let name_bytes = usize::from(name_and_flag & !FOLLOWS_UNFLUSHED);
    let batch = start + ENTRY_HEADER_BYTES + name_bytes..end;
    let covered = slot
        .get(start + CRC_BYTES..end)
        .filter(|_| batch.start <= end)?;
    if crc32c::crc32c_append(seed(header.salt), covered) != crc {
        return None;
    }
    let log = str::from_utf8(&rest[..name_bytes]).ok()?;
    Some(Entry {
        number,
        durable,
        place: Place {
            log,
            segment,
            position,
            follows_unflushed: name_and_flag & FOLLOWS_UNFLUSHED != 0,
        },
        batch,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;

    const HEADER: Header = Header {
        salt: 0x0123_4567_89ab_cdef,
        slot_bytes: 2 * BLOCK_BYTES,
        first_entry: 7,
    };
    const PLACE: Place<'_> = Place {
        log: "topics/orders/3",
        segment: Offset(1_000),
        position: 70_000,
        follows_unflushed: false,
    };

    /// Entries 6 and 7 in the first block, and the void 8 in the second.
    fn slot() -> Vec<u8> {
        let mut slot = Buffer::allocate(HEADER.slot_bytes).unwrap();
        for number in [6, 7] {
            let parts = [&b"head"[..], b"records"].into_iter();
            append_entry(&mut slot, seed(HEADER.salt), 6..number, PLACE, parts, 11);
        }
        slot.append(BLOCK_BYTES - slot.len(), |padding| padding.fill(0));
        append_entry(
            &mut slot,
            seed(HEADER.salt),
            8..8,
            PLACE,
            std::iter::empty(),
            0,
        );
        slot.as_slice().to_vec()
    }

    fn numbers(slot: &[u8], header: Header) -> Vec<u64> {
        entries(slot, header).map(|entry| entry.number).collect()
    }

    #[test]
    fn the_stored_forms_of_version_1_are_read_and_written() {
        let stored = golden("journal-slot.1", slot);
        assert_eq!(stored, slot());
        let found: Vec<_> = entries(&stored, HEADER).collect();
        let read = |entry: &Entry<'_>| {
            (
                entry.number,
                entry.durable,
                stored[entry.batch.clone()].to_vec(),
            )
        };
        assert_eq!(
            Vec::from_iter(found.iter().map(read)),
            [(7, 6, b"headrecords".to_vec()), (8, 8, Vec::new())]
        );
        assert!(found.iter().all(|entry| entry.place == PLACE));

        let stored = golden("journal-header.1", || HEADER.encode());
        assert_eq!(
            (Header::decode(&stored), &stored),
            (Ok(HEADER), &HEADER.encode())
        );
        let marker = Marker {
            salt: HEADER.salt,
            journal: "journal/disk-0.journal".into(),
        };
        let stored = golden("journal-marker.1", || marker.encode());
        assert_eq!(
            (Marker::decode(&stored), stored),
            (Ok(marker.clone()), marker.encode())
        );
    }

    #[test]
    fn a_backup_of_version_1_is_read_and_written() {
        let marker = Marker {
            salt: HEADER.salt,
            journal: "journal/disk-0.journal".into(),
        };
        let backup = Backup {
            marker,
            journal_bytes: 1 << 20,
        };
        let stored = golden("journal-backup.1", || backup.encode(HEADER));
        assert_eq!(stored, backup.encode(HEADER));
        assert_eq!(Header::decode(&stored), Ok(HEADER));
        assert_eq!(Backup::decode(&stored), Ok(backup));
    }

    #[test]
    fn any_one_flipped_bit_is_corrected() {
        fn flips(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
            (0..bytes.len() * 8).map(move |bit| {
                let mut flipped = bytes.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                flipped
            })
        }
        assert!(flips(&HEADER.encode()).all(|it| Header::corrected(&it) == Some(HEADER)));
        let marker = Marker {
            salt: 1,
            journal: "j".into(),
        };
        assert!(flips(&marker.encode()).all(|it| Marker::corrected(&it).as_ref() == Some(&marker)));
        let batch = crate::log::format::filler::filler(0..1, 0).to_bytes();
        let mut slot = Buffer::allocate(BLOCK_BYTES).unwrap();
        for number in [7, 8] {
            append_entry(
                &mut slot,
                seed(HEADER.salt),
                7..number,
                PLACE,
                std::iter::once(&batch[..]),
                batch.len(),
            );
        }
        let slot = slot.as_slice();
        assert_eq!(corrected_slot(slot, HEADER), None);
        assert!(flips(slot).all(|it| corrected_slot(&it, HEADER).as_deref() == Some(slot)));
    }

    #[test]
    fn the_entries_after_a_corrupt_one_are_salvaged() {
        let mut slot = slot();
        slot[..20].fill(0xff);
        assert!(
            salvaged_entries(&slot, HEADER)
                .map(|it| it.number)
                .eq([7, 8])
        );
    }

    #[test]
    fn entries_with_another_salt_are_not_read() {
        assert!(numbers(&slot(), Header { salt: 1, ..HEADER }).is_empty());
    }

    #[test]
    fn a_corrupt_entry_is_not_read_and_hides_no_later_write() {
        let entry = entry_bytes(PLACE.log, 11);
        for bit in 8 * entry..16 * entry {
            let mut slot = slot();
            slot[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(numbers(&slot, HEADER), [8], "bit {bit}");
        }
    }
}
