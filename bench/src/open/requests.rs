//! Produce requests of an open loop: their batches are encoded, compressed and numbered when they leave.

use anyhow::Result;
use wire::{BATCH_HEADER_BYTES, Compression};

use super::batch::{PendingBatch, RecordWriter, write_header};
use crate::codec::compress;
use crate::idempotence::{ProducerId, sequence_after};
use crate::lanes::{Acks, encode_produce};
use crate::topic::Topic;

/// What is remembered of a request until it is answered.
pub struct Sent {
    pub bytes: u64,
    pub intended_ns: Vec<u64>,
}

/// Makes requests of batches.
pub struct RequestWriter {
    pub topic: Topic,
    /// The version of Produce.
    pub version: i16,
    pub acks: Acks,
    pub compression: Compression,
    /// A partition's place among these is what the others call it.
    pub partitions: Vec<i32>,
    pub records: RecordWriter,
    pub producer: Option<ProducerId>,
    /// The sequence that each partition goes on with.
    pub sequences: Vec<i32>,
    pub next_correlation_id: i32,
}

impl RequestWriter {
    /// Appends one request with these batches, each of another partition. Batches of a partition come in their order.
    pub fn write(
        &mut self,
        requests: &mut Vec<u8>,
        batches: &[(usize, PendingBatch)],
    ) -> Result<Sent> {
        let payloads = batches.iter().map(|(_, batch)| self.compressed(batch));
        let payloads = payloads.collect::<Result<Vec<_>>>()?;
        let sizes = batches
            .iter()
            .zip(&payloads)
            .map(|((place, batch), payload)| {
                let payload_bytes = payload.as_ref().map_or(batch.records_bytes, Vec::len);
                (self.partitions[*place], BATCH_HEADER_BYTES + payload_bytes)
            });
        let (frame, splices) = encode_produce(
            &self.topic,
            self.version,
            self.acks,
            self.next_correlation_id,
            sizes,
        )?;
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1);
        let mut sent = Sent {
            bytes: 0,
            intended_ns: Vec::new(),
        };
        let mut copied = 0;
        for (((place, batch), payload), splice) in batches.iter().zip(payloads).zip(splices) {
            requests.extend_from_slice(&frame[copied..splice.position]);
            copied = splice.position;
            let start = requests.len();
            requests.extend_from_slice(&[0; BATCH_HEADER_BYTES]);
            match payload {
                Some(compressed) => requests.extend_from_slice(&compressed),
                None => self.records.write(requests, batch),
            }
            assert_eq!(
                requests.len() - start,
                splice.len,
                "the batch has its predicted size"
            );
            let sequence = self.sequences[*place];
            self.sequences[*place] =
                sequence_after(sequence, i32::try_from(batch.intended_ns.len())?);
            let producer = self.producer.map(|producer| (producer, sequence));
            write_header(&mut requests[start..], batch, self.compression, producer)?;
            sent.bytes += splice.len as u64;
            sent.intended_ns.extend_from_slice(&batch.intended_ns);
        }
        requests.extend_from_slice(&frame[copied..]);
        Ok(sent)
    }

    /// The batch's payload, or `None` without compression: then the records go straight into the request.
    fn compressed(&self, batch: &PendingBatch) -> Result<Option<Vec<u8>>> {
        if self.compression == Compression::None {
            return Ok(None);
        }
        let mut records = Vec::new();
        self.records.write(&mut records, batch);
        Ok(Some(compress(self.compression, &records)?.into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use wire::messages::produce::ProduceRequest;
    use wire::{Batch, Reader, RequestHeader, Uuid, frame_length};

    use super::super::batch::RecordFormat;
    use super::*;
    use crate::filler::Filler;

    const VERSION: i16 = 13;
    const FORMAT: RecordFormat = RecordFormat {
        keyed: false,
        value_bytes: 200,
    };
    const ID: Uuid = Uuid([7; 16]);

    fn writer(compression: Compression, producer: Option<ProducerId>) -> RequestWriter {
        RequestWriter {
            topic: Topic {
                name: "t".to_owned(),
                id: ID,
                leaders: Vec::new(),
            },
            version: VERSION,
            acks: Acks::All,
            compression,
            partitions: vec![4, 9],
            records: record_writer(),
            producer,
            sequences: vec![0, 0],
            next_correlation_id: 0,
        }
    }

    fn record_writer() -> RecordWriter {
        RecordWriter {
            format: FORMAT,
            stream: 1,
            filler: Rc::new(RefCell::new(Filler::new(FORMAT.value_bytes))),
        }
    }

    fn batch(records: usize) -> PendingBatch {
        PendingBatch {
            number: 0,
            timestamp_ms: 0,
            intended_ns: vec![1; records],
            records_bytes: (0..records).map(|index| FORMAT.encoded_bytes(index)).sum(),
        }
    }

    /// What a request says: its correlation id, partition, base sequence, and the records of its batch, decompressed.
    fn read(frame: &[u8]) -> (i32, i32, i32, Vec<u8>) {
        let mut reader = Reader::new(frame);
        let header = RequestHeader::decode(&mut reader).unwrap();
        let message = ProduceRequest::decode(&mut reader, VERSION).unwrap();
        let topic = message.topic_data.iter().next().unwrap();
        assert_eq!(topic.topic_id, ID);
        let partition = topic.partition_data.iter().next().unwrap();
        let records = partition.records.unwrap();
        let batch = Batch::first(&records).unwrap();
        assert_eq!(batch.validate().err(), None);
        let decompressed = kafka_client::records::decompress(&batch)
            .unwrap()
            .into_owned();
        let sequence = batch.header.base_sequence;
        (
            header.correlation_id,
            partition.index,
            sequence,
            decompressed,
        )
    }

    #[test]
    fn requests_follow_each_other_and_sequences_count_per_partition() {
        let producer = ProducerId { id: 5, epoch: 0 };
        for compression in [Compression::None, Compression::Snappy, Compression::Gzip] {
            let mut writer = writer(compression, Some(producer));
            let mut requests = Vec::new();
            let turns = [(0, 3), (1, 2), (0, 4), (0, 1)];
            for (place, records) in turns {
                let sent = writer
                    .write(&mut requests, &[(place, batch(records))])
                    .unwrap();
                assert_eq!(sent.intended_ns.len(), records);
            }
            let mut rest = &requests[..];
            let mut found = Vec::new();
            while let Some((prefix, frames)) = rest.split_first_chunk() {
                let length = frame_length(*prefix, 1 << 20).unwrap();
                let (correlation_id, partition, sequence, records) = read(&frames[..length]);
                assert!(!records.is_empty());
                found.push((correlation_id, partition, sequence));
                rest = &frames[length..];
            }
            assert_eq!(found, [(0, 4, 0), (1, 9, 0), (2, 4, 3), (3, 4, 7)]);
        }
    }

    #[test]
    fn a_compressed_batch_is_smaller_and_holds_the_same_records() {
        let mut requests = Vec::new();
        let mut writer = writer(Compression::Zstd, None);
        let mut whole = Vec::new();
        record_writer().write(&mut whole, &batch(10));
        let sent = writer.write(&mut requests, &[(0, batch(10))]).unwrap();
        assert!((sent.bytes as usize) < whole.len());
        let (_, _, sequence, records) = read(&requests[4..]);
        assert_eq!((sequence, records), (-1, whole));
    }
}
