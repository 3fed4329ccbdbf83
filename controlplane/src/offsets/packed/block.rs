//! The encoding of a sorted run of packed ids. Snapshots store it, so it never changes.
//!
//! Each entry is written relative to the one before it. Numbers are zigzag varints.
//!
//! ```text
//! flags | shared bytes of the id | rest of the id | producer id delta | epoch | number
//!       | time delta | [previous id delta, epoch] | [timeout] | [owner]
//! ```

use control_api::transactions::Producer;
use control_api::transactions::record::Ending;
use rkyv::with::Unshare;
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::Arc;

/// The map's node and the allocations of a block and its key.
const BLOCK_OVERHEAD_BYTES: usize = 192;

/// The low bits of the flags are an index into this.
const ENDINGS: [Option<Ending>; 5] = [
    None,
    Some(Ending::Committed),
    Some(Ending::Aborted),
    Some(Ending::TimedOut),
    Some(Ending::Fenced),
];
const ENDING_MASK: i64 = 0b111;
const HAS_PREVIOUS: i64 = 1 << 3;
const HAS_TIMEOUT: i64 = 1 << 4;
const HAS_OWNER: i64 = 1 << 5;

/// The record of an id without a transaction.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) id: Vec<u8>,
    pub(super) owner: Arc<str>,
    pub(super) producer: Producer,
    pub(super) previous: Option<Producer>,
    pub(super) timeout_ms: i32,
    pub(super) number: i32,
    pub(super) updated_ms: i64,
    pub(super) last: Option<Ending>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct Block(#[rkyv(with = Unshare)] Arc<Vec<u8>>);

impl Default for Entry {
    fn default() -> Self {
        Entry {
            id: Vec::new(),
            owner: Arc::default(),
            producer: Producer { id: 0, epoch: 0 },
            previous: None,
            timeout_ms: 0,
            number: 0,
            updated_ms: 0,
            last: None,
        }
    }
}

impl Block {
    pub(super) fn encode(entries: &[Entry]) -> Block {
        let mut bytes = Vec::new();
        let mut before = &Entry::default();
        for entry in entries {
            write_entry(&mut bytes, before, entry);
            before = entry;
        }
        // A copy has no spare capacity.
        Block(Arc::new(bytes.as_slice().to_vec()))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Passes each entry with the memory that it takes. The first one has that of the block too.
    pub(super) fn visit(&self, mut visit: impl FnMut(&Entry, usize)) {
        let mut input = self.0.as_slice();
        let mut entry = Entry::default();
        while !input.is_empty() {
            let left = input.len();
            if read_entry(&mut input, &mut entry).is_none() {
                tracing::error!("a block of idle transactional ids is corrupt; ignoring its rest");
                return;
            }
            let overhead = match left == self.len() {
                true => BLOCK_OVERHEAD_BYTES + entry.id.len(),
                false => 0,
            };
            visit(&entry, left - input.len() + overhead);
        }
    }

    pub(super) fn first_id(&self) -> Option<Vec<u8>> {
        let mut entry = Entry::default();
        read_entry(&mut self.0.as_slice(), &mut entry)?;
        Some(entry.id)
    }
}

fn write_entry(out: &mut Vec<u8>, before: &Entry, entry: &Entry) {
    let ending = ENDINGS.iter().position(|it| *it == entry.last);
    let mut flags = ending.expect("every ending is listed") as i64;
    flags |= HAS_PREVIOUS * i64::from(entry.previous.is_some());
    flags |= HAS_TIMEOUT * i64::from(entry.timeout_ms != before.timeout_ms);
    flags |= HAS_OWNER * i64::from(entry.owner != before.owner);
    write_number(out, flags);
    let pairs = before.id.iter().zip(&entry.id);
    let shared = pairs.take_while(|(old, new)| old == new).count();
    write_number(out, shared as i64);
    write_bytes(out, &entry.id[shared..]);
    write_number(out, entry.producer.id.wrapping_sub(before.producer.id));
    write_number(out, entry.producer.epoch.into());
    write_number(out, entry.number.into());
    write_number(out, entry.updated_ms.wrapping_sub(before.updated_ms));
    if let Some(previous) = entry.previous {
        write_number(out, previous.id.wrapping_sub(entry.producer.id));
        write_number(out, previous.epoch.into());
    }
    if flags & HAS_TIMEOUT != 0 {
        write_number(out, entry.timeout_ms.into());
    }
    if flags & HAS_OWNER != 0 {
        write_bytes(out, entry.owner.as_bytes());
    }
}

/// Turns the entry before into the next one.
fn read_entry(input: &mut &[u8], entry: &mut Entry) -> Option<()> {
    let flags: i64 = read_number(input)?;
    entry.last = *ENDINGS.get((flags & ENDING_MASK) as usize)?;
    entry.id.truncate(read_number(input)?);
    entry.id.extend_from_slice(read_bytes(input)?);
    entry.producer.id = entry.producer.id.wrapping_add(read_number(input)?);
    entry.producer.epoch = read_number(input)?;
    entry.number = read_number(input)?;
    entry.updated_ms = entry.updated_ms.wrapping_add(read_number(input)?);
    entry.previous = None;
    if flags & HAS_PREVIOUS != 0 {
        entry.previous = Some(Producer {
            id: entry.producer.id.wrapping_add(read_number(input)?),
            epoch: read_number(input)?,
        });
    }
    if flags & HAS_TIMEOUT != 0 {
        entry.timeout_ms = read_number(input)?;
    }
    if flags & HAS_OWNER != 0 {
        entry.owner = str::from_utf8(read_bytes(input)?).ok()?.into();
    }
    Some(())
}

fn write_number(out: &mut Vec<u8>, number: i64) {
    let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn read_number<T: TryFrom<i64>>(input: &mut &[u8]) -> Option<T> {
    let mut zigzag = 0;
    let mut shift = 0;
    loop {
        let byte = *input.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            let number = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
            return number.try_into().ok();
        }
        shift += 7;
    }
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len: usize = read_number(input)?;
    input.split_off(..len)
}
