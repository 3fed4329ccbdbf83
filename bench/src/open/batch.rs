//! Encodes the batches of an open loop. All records have the same size, so a pending batch holds only their scheduled times. Their bytes
//! are copied once, from the filler straight into the request.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::Result;
use wire::{BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, Compression, Writer};

use crate::filler::Filler;
use crate::idempotence::ProducerId;
use crate::lanes::set_crc;
use crate::stamp::{Stamp, TIMED_STAMP_BYTES, TimedStamp};

/// The size of a key with `--keyed`.
pub const KEY_BYTES: usize = 8;
/// A record's attributes, timestamp delta, key length and header count take one byte each.
const ONE_BYTE_FIELDS: usize = 4;
/// The zigzag encoding of -1, the length of a null key.
const NULL_LENGTH: u8 = 1;
/// A batch's length field does not count the base offset and itself.
const LENGTH_COUNTS_FROM: usize = 12;

/// Records of one partition that are sent together.
#[derive(Debug)]
pub struct PendingBatch {
    /// Counts the batches of a partition.
    pub number: u64,
    pub timestamp_ms: i64,
    /// The scheduled send time of each record.
    pub intended_ns: Vec<u64>,
    /// The size of the encoded records, without the batch header.
    pub records_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct RecordFormat {
    pub keyed: bool,
    pub value_bytes: usize,
}

impl RecordFormat {
    /// The encoded size of the record at this index of a batch.
    pub fn encoded_bytes(self, index: usize) -> usize {
        let body_bytes = self.body_bytes(index);
        varint_bytes(body_bytes) + body_bytes
    }

    fn body_bytes(self, index: usize) -> usize {
        let key_bytes = if self.keyed { KEY_BYTES } else { 0 };
        let lengths = varint_bytes(index) + varint_bytes(self.value_bytes);
        ONE_BYTE_FIELDS + lengths + key_bytes + self.value_bytes
    }
}

/// Writes the records of one producer. Each value is a stamp followed by filler.
pub struct RecordWriter {
    pub format: RecordFormat,
    pub stream: u64,
    /// Shared by all connections, of which there may be thousands.
    pub filler: Rc<RefCell<Filler>>,
}

impl RecordWriter {
    /// Appends exactly `batch.records_bytes` bytes.
    pub fn write(&self, bytes: &mut Vec<u8>, batch: &PendingBatch) {
        let RecordFormat { keyed, value_bytes } = self.format;
        let stamp = Stamp {
            stream: self.stream,
            sequence: batch.number,
        };
        let mut filler = self.filler.borrow_mut();
        bytes.reserve(batch.records_bytes);
        let mut writer = Writer::new(bytes);
        for (index, &intended_ns) in batch.intended_ns.iter().enumerate() {
            writer.write_unsigned_varint(zigzag(self.format.body_bytes(index)));
            // The attributes and the timestamp delta.
            writer.write(&[0, 0]);
            writer.write_unsigned_varint(zigzag(index));
            if keyed {
                writer.write_unsigned_varint(zigzag(KEY_BYTES));
                writer.write(&intended_ns.to_be_bytes());
            } else {
                writer.write(&[NULL_LENGTH]);
            }
            writer.write_unsigned_varint(zigzag(value_bytes));
            writer.write(&TimedStamp { stamp, intended_ns }.to_bytes());
            writer.write(filler.next(value_bytes - TIMED_STAMP_BYTES));
            // The header count.
            writer.write(&[0]);
        }
    }
}

/// Fills in the header at the start of `bytes`, in front of the payload. An idempotent producer gives its id and the base sequence.
pub fn write_header(
    bytes: &mut [u8],
    batch: &PendingBatch,
    compression: Compression,
    producer: Option<(ProducerId, i32)>,
) -> Result<()> {
    let records_count = i32::try_from(batch.intended_ns.len())?;
    let (producer, base_sequence) = producer.unwrap_or((ProducerId { id: -1, epoch: -1 }, -1));
    let header = BatchHeader {
        base_offset: 0,
        batch_length: i32::try_from(bytes.len() - LENGTH_COUNTS_FROM)?,
        partition_leader_epoch: -1,
        magic: 2,
        crc: 0,
        attributes: BatchAttributes(compression as i16),
        last_offset_delta: records_count - 1,
        base_timestamp: batch.timestamp_ms,
        max_timestamp: batch.timestamp_ms,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        base_sequence,
        records_count,
    };
    bytes[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    set_crc(bytes);
    Ok(())
}

/// The command line limits batches to 100 MiB, so every length fits.
fn zigzag(length: usize) -> u32 {
    (length as u32) << 1
}

fn varint_bytes(length: usize) -> usize {
    (zigzag(length) | 1).ilog2() as usize / 7 + 1
}

#[cfg(test)]
mod tests {
    use wire::BatchBuilder;

    use super::*;

    #[test]
    fn a_batch_has_the_predicted_size_and_the_bytes_of_the_reference_builder() {
        // Around the sizes at which a length takes another byte.
        for value_bytes in [32, 49, 50, 57, 58, 63, 64, 8_175, 8_185, 8_192] {
            for keyed in [false, true] {
                let format = RecordFormat { keyed, value_bytes };
                let batch = PendingBatch {
                    number: 5,
                    timestamp_ms: 1_000,
                    intended_ns: (0..70).collect(),
                    records_bytes: (0..70).map(|index| format.encoded_bytes(index)).sum(),
                };
                let writer = RecordWriter {
                    format,
                    stream: 3,
                    filler: Rc::new(RefCell::new(Filler::new(value_bytes))),
                };
                let mut bytes = vec![0; BATCH_HEADER_BYTES];
                writer.write(&mut bytes, &batch);
                let producer = (ProducerId { id: 7, epoch: 2 }, 9);
                write_header(&mut bytes, &batch, Compression::None, Some(producer)).unwrap();
                assert_eq!(bytes.len(), BATCH_HEADER_BYTES + batch.records_bytes);
                assert!(bytes == reference(format), "{format:?}");
            }
        }
    }

    fn reference(format: RecordFormat) -> Vec<u8> {
        let mut filler = Filler::new(format.value_bytes);
        let mut builder = BatchBuilder::new(1_000);
        let stamp = Stamp {
            stream: 3,
            sequence: 5,
        };
        for intended_ns in 0..70_u64 {
            let mut value = TimedStamp { stamp, intended_ns }.to_bytes().to_vec();
            value.extend_from_slice(filler.next(format.value_bytes - TIMED_STAMP_BYTES));
            let key = intended_ns.to_be_bytes();
            builder.record(1_000, format.keyed.then_some(&key[..]), Some(&value), &[]);
        }
        builder.producer(7, 2, 9).build()
    }
}
