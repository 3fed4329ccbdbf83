//! Compresses a producer's batch as its topic has it (`compression.type`), where the producer chose otherwise.
//!
//! That happens beside the other tasks of the shard, which get their turn all the time, and after the batch was found to be sound.

use crate::connection::frame_memory::{FrameMemory, Lent, SharedRecords};
use crate::io::{Io, Slice};
use crate::limits::INSPECTED_BYTES_AT_ONCE;
use crate::log::decompress::Decompressor;
use crate::log::with_payload;
use crate::partition::admission::compressed_records::contiguous;
use crate::task::pace;
use compression::Encoder;
use config_tables::topic_config::CompressionType;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use wire::{BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, Compression, ErrorCode};

/// A whole batch in memory that is counted.
#[derive(Clone)]
pub struct Recompressed {
    pub(crate) batch: Slice,
    lent: Arc<Lent>,
}

impl Recompressed {
    pub fn share(&self) -> SharedRecords {
        SharedRecords::new(vec![self.batch.clone()], Some(self.lent.clone()), None)
    }
}

/// What is to be done to a batch.
pub(crate) struct Recompression {
    pub(crate) header: BatchHeader,
    pub(crate) records: SharedRecords,
    pub(crate) codec: Compression,
    /// `max.message.bytes`, which holds for what is stored.
    pub(crate) bytes_max: usize,
}

/// What a topic wants its batches compressed by, if that is not how this one is.
pub(crate) fn wanted(topic: CompressionType, batch: BatchAttributes) -> Option<Compression> {
    let wanted = match topic {
        CompressionType::Producer => return None,
        CompressionType::Uncompressed => Compression::None,
        CompressionType::Gzip => Compression::Gzip,
        CompressionType::Snappy => Compression::Snappy,
        CompressionType::Lz4 => Compression::Lz4,
        CompressionType::Zstd => Compression::Zstd,
    };
    (batch.compression() != Ok(wanted)).then_some(wanted)
}

impl Recompression {
    pub(crate) async fn run<I: Io>(
        &self,
        io: &I,
        memory: &Rc<FrameMemory>,
    ) -> Result<Recompressed, ErrorCode> {
        let batch = self.batch().await?;
        let room = || memory.recompressed(batch.len());
        let mut kept = memory.line_of_recompressed.until(io, room).await;
        let lent = kept.lend();
        let buffer = kept.buffer.as_mut().ok_or(ErrorCode::KafkaStorageError)?;
        let start = buffer.len();
        buffer.extend_from_slice(&batch);
        let batch = buffer.slice(start..buffer.len());
        Ok(Recompressed { batch, lent })
    }

    async fn batch(&self) -> Result<Vec<u8>, ErrorCode> {
        let records = contiguous(self.records.slices());
        let codec = self.header.attributes.compression();
        let codec = codec.map_err(|_| ErrorCode::InvalidRecord)?;
        let payload = self.payload(codec, &records).await;
        let payload = payload.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => ErrorCode::MessageTooLarge,
            _ => ErrorCode::InvalidRecord,
        })?;
        Ok(whole_batch(self.header, self.codec, &payload))
    }

    async fn payload(&self, codec: Compression, records: &[u8]) -> io::Result<Vec<u8>> {
        let payload_max = self.bytes_max.saturating_sub(BATCH_HEADER_BYTES);
        let mut decompressor = Decompressor::default();
        let mut decompression = decompressor.begin(codec, records)?;
        let mut compressor = Encoder::new(self.codec)?;
        let mut turn_ends = INSPECTED_BYTES_AT_ONCE;
        while let Some(bytes) = decompression.step()? {
            compressor.write(bytes)?;
            if compressor.bytes() > payload_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            if decompression.work() >= turn_ends {
                turn_ends = decompression.work() + INSPECTED_BYTES_AT_ONCE;
                pace::give_way().await;
            }
        }
        let payload = compressor.finish()?;
        match payload.len() > payload_max {
            true => Err(io::ErrorKind::FileTooLarge.into()),
            false => Ok(payload),
        }
    }
}

fn whole_batch(header: BatchHeader, codec: Compression, payload: &[u8]) -> Vec<u8> {
    [&with_payload(header, codec, payload).to_bytes(), payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::Buffer;
    use crate::test_codecs::{CODECS, compress};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};
    use wire::{Batch, BatchBuilder, Records};

    fn recompressed(
        from: Compression,
        to: Compression,
        bytes_max: usize,
    ) -> Result<Vec<u8>, ErrorCode> {
        let builder = builder();
        let payload = compress(from, builder.records());
        let mut buffer = Buffer::allocate(payload.len()).unwrap();
        buffer.extend_from_slice(&payload);
        let sent = builder.build_compressed(from, &payload);
        let recompression = Recompression {
            header: Batch::first(&Records::from_slice(&sent)).unwrap().header,
            records: SharedRecords::new(vec![buffer.slice(0..payload.len())], None, None),
            codec: to,
            bytes_max,
        };
        let mut batch = pin!(recompression.batch());
        loop {
            let context = &mut Context::from_waker(Waker::noop());
            if let Poll::Ready(batch) = batch.as_mut().poll(context) {
                return batch;
            }
        }
    }

    /// More than a block of Snappy and a step of decompressing.
    fn builder() -> BatchBuilder {
        let mut builder = BatchBuilder::new(1000);
        for number in 0..200u8 {
            builder.record(1000, None, Some(&[number; 700]), &[]);
        }
        builder
    }

    #[test]
    fn every_codec_becomes_every_other_and_the_records_stay() {
        for from in CODECS {
            for to in CODECS {
                let bytes = recompressed(from, to, usize::MAX).unwrap();
                let records = Records::from_slice(&bytes);
                let batch = Batch::first(&records).unwrap();
                assert_eq!(batch.check_crc(), Ok(()), "{from:?} to {to:?}");
                assert_eq!(batch.bytes.len(), bytes.len());
                assert_eq!(batch.header.attributes.compression(), Ok(to));
                assert_eq!(batch.header.records_count, 200);
                let mut decompressor = Decompressor::default();
                let payload = batch.records.contiguous().unwrap();
                let mut decompression = decompressor.begin(to, payload).unwrap();
                let mut out = Vec::new();
                while let Some(bytes) = decompression.step().unwrap() {
                    out.extend_from_slice(bytes);
                }
                assert!(out == builder().records(), "{from:?} to {to:?}");
            }
        }
    }

    #[test]
    fn the_limit_holds_for_what_is_stored() {
        let (from, to) = (Compression::Zstd, Compression::None);
        let large = recompressed(from, to, 10_000);
        assert_eq!(large, Err(ErrorCode::MessageTooLarge));
    }

    #[test]
    fn only_another_codec_is_a_reason() {
        let gzip = BatchAttributes(Compression::Gzip as i16);
        assert_eq!(wanted(CompressionType::Producer, gzip), None);
        assert_eq!(wanted(CompressionType::Gzip, gzip), None);
        let plain = wanted(CompressionType::Uncompressed, gzip);
        assert_eq!(plain, Some(Compression::None));
    }
}
