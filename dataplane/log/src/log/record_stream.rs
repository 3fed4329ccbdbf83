//! Reads the records of a stored batch one by one, in bounded memory, and yields to other tasks on the way.
//!
//! The batch may be compressed, and compaction may have removed some of its records.

use std::io::{self, ErrorKind};

use wire::schema_id::{GUID_PREFIX_BYTES, HEADERS, SchemaId};
use wire::{BatchHeader, Compression, TimestampType};

use crate::log::decompress::{Decompression, STEP_BYTES};
use crate::log::limits::CRC_BYTES_PER_STEP;
use crate::log::types::Offset;
use crate::task::pace::Pace;

/// The most that a record has before its key: length, attributes, timestamp delta, offset delta and key length.
const PREFIX_BYTES_MAX: usize = 5 + 1 + 10 + 5 + 5;
/// A sink gets at most this much at once. Compressing it takes under a millisecond.
const PIECE_BYTES: usize = 16 * 1024;

pub struct RecordInfo {
    pub offset: Offset,
    pub timestamp: i64,
    pub has_key: bool,
    pub is_tombstone: bool,
    /// Where a schema id would be. `None` if the value is shorter.
    pub value_prefix: Option<[u8; 5]>,
    /// Of its key and its value.
    pub payload_bytes: u64,
}

/// For the key and for the value: `None` if its header is absent or null, and otherwise its id if valid.
pub type SchemaHeaders = [Option<Option<SchemaId>>; 2];

pub struct RecordStream<'a> {
    header: BatchHeader,
    source: Source<'a>,
    /// The bytes of the source's window that were consumed.
    used: usize,
    position: u64,
    last_delta: i64,
    pace: Pace,
}

enum Source<'a> {
    Plain(&'a [u8]),
    Compressed {
        /// `None` after the end.
        stream: Option<Decompression<'a>>,
        window: Vec<u8>,
    },
}

impl<'a> RecordStream<'a> {
    /// `payload` is what follows the header.
    pub fn new(header: &BatchHeader, payload: &'a [u8]) -> io::Result<Self> {
        let source = match header.attributes.compression().map_err(|_| malformed())? {
            Compression::None => Source::Plain(payload),
            codec => Source::Compressed {
                stream: Some(Decompression::of_stored(codec, payload)?),
                window: Vec::new(),
            },
        };
        Ok(RecordStream {
            header: *header,
            source,
            used: 0,
            position: 0,
            last_delta: -1,
            pace: Pace::default(),
        })
    }

    /// The uncompressed bytes consumed so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next record. Its key goes to `on_key`, possibly in pieces.
    pub fn next(
        &mut self,
        on_key: impl FnMut(&[u8]),
    ) -> impl Future<Output = io::Result<Option<RecordInfo>>> {
        self.next_with_headers(on_key, None)
    }

    /// As [`Self::next`], and fills in `headers`.
    pub async fn next_with_headers(
        &mut self,
        mut on_key: impl FnMut(&[u8]),
        headers: Option<&mut SchemaHeaders>,
    ) -> io::Result<Option<RecordInfo>> {
        if self.available().len() < PREFIX_BYTES_MAX {
            self.fill(PREFIX_BYTES_MAX).await?;
            if self.available().is_empty() {
                return Ok(None);
            }
        }
        let length = u64::try_from(self.varint()?).map_err(|_| malformed())?;
        let end = self.position.saturating_add(length);
        let _attributes = self.available().first().ok_or_else(malformed)?;
        self.advance(1);
        let (timestamp_delta, delta, key_length) = (self.varint()?, self.varint()?, self.varint()?);
        if delta <= self.last_delta || delta > i64::from(self.header.last_offset_delta) {
            return Err(malformed());
        }
        self.last_delta = delta;
        let key_end = self.position.saturating_add(key_length.max(0) as u64);
        let mut sink = |piece: &[u8]| {
            on_key(piece);
            Ok(())
        };
        if !self.try_consume(key_end, &mut sink)? {
            self.consume(key_end, 0, sink).await?;
        }
        if self.available().len() < PREFIX_BYTES_MAX {
            self.fill(PREFIX_BYTES_MAX).await?;
        }
        let value_length = self.varint()?;
        let value_prefix = self.available().first_chunk().copied();
        if let Some(headers) = headers {
            *headers = self.schema_headers(value_length).await?;
        }
        if !self.try_consume(end, |_| Ok(()))? {
            self.consume(end, 0, |_| Ok(())).await?;
        }
        let header = &self.header;
        Ok(Some(RecordInfo {
            offset: Offset(header.base_offset.saturating_add(delta)),
            timestamp: match header.attributes.timestamp_type() {
                TimestampType::CreateTime => header.base_timestamp.wrapping_add(timestamp_delta),
                TimestampType::LogAppendTime => header.max_timestamp,
            },
            has_key: key_length >= 0,
            is_tombstone: value_length < 0,
            value_prefix: value_prefix.filter(|it| value_length >= it.len() as i64),
            payload_bytes: key_length.max(0) as u64 + value_length.max(0) as u64,
        }))
    }

    /// Skips the value. The last header of a name counts, as in the deserializers.
    async fn schema_headers(&mut self, value_length: i64) -> io::Result<SchemaHeaders> {
        let mut found = [None; 2];
        self.skip_field(value_length).await?;
        for _ in 0..self.varint()? {
            let length = self.varint()?;
            let name = self.field_start(length);
            let part = HEADERS.iter().position(|it| it.as_bytes() == name);
            self.skip_field(length).await?;
            let length = self.varint()?;
            if let Some(part) = part {
                let id = SchemaId::of_header(self.field_start(length)).map(|it| it.0);
                found[part] = (length >= 0).then_some(id);
            }
            self.skip_field(length).await?;
            self.pace.step().await;
        }
        Ok(found)
    }

    /// The bytes of a field that are at hand.
    fn field_start(&self, length: i64) -> &[u8] {
        let available = self.available();
        &available[..length.clamp(0, available.len() as i64) as usize]
    }

    /// Afterwards two numbers are at hand, and the name or the id of a schema's header.
    async fn skip_field(&mut self, length: i64) -> io::Result<()> {
        const AHEAD_BYTES: usize = 2 * 10 + GUID_PREFIX_BYTES + 1;
        let end = self.position.saturating_add(length.max(0) as u64);
        if !self.try_consume(end, |_| Ok(()))? {
            self.consume(end, 0, |_| Ok(())).await?;
        }
        if self.available().len() < AHEAD_BYTES {
            self.fill(AHEAD_BYTES).await?;
        }
        Ok(())
    }

    /// Gives the uncompressed bytes up to the position `end` to `sink`, whose work counts as `steps_per_kib` steps of pacing.
    pub async fn consume(
        &mut self,
        end: u64,
        steps_per_kib: usize,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        while self.position < end {
            if self.available().is_empty() {
                self.fill(1).await?;
            }
            let bytes = self.available().len().clamp(1, PIECE_BYTES);
            let bytes = (end - self.position).min(bytes as u64) as usize;
            sink(self.available().get(..bytes).ok_or_else(malformed)?)?;
            self.advance(bytes);
            let steps = 1 + bytes * steps_per_kib.max(1) / 1024;
            self.pace.steps(steps).await;
        }
        Ok(())
    }

    /// As [`Self::consume`], if the bytes are few and at hand.
    #[inline]
    fn try_consume(
        &mut self,
        end: u64,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        let bytes = end.checked_sub(self.position).ok_or_else(malformed)?;
        if bytes > self.available().len().min(PIECE_BYTES) as u64 {
            return Ok(false);
        }
        sink(&self.available()[..bytes as usize])?;
        self.advance(bytes as usize);
        Ok(true)
    }

    #[inline]
    fn available(&self) -> &[u8] {
        match &self.source {
            Source::Plain(bytes) => &bytes[self.used..],
            Source::Compressed { window, .. } => &window[self.used..],
        }
    }

    #[inline]
    fn advance(&mut self, bytes: usize) {
        self.used += bytes;
        self.position += bytes as u64;
    }

    /// Makes `bytes` bytes available, or all that are left.
    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        let Source::Compressed { stream, window } = &mut self.source else {
            return Ok(());
        };
        window.drain(..std::mem::take(&mut self.used));
        while window.len() < bytes
            && let Some(decompression) = stream
        {
            match decompression.step()? {
                Some(piece) => window.extend_from_slice(piece),
                None => *stream = None,
            }
            self.pace.steps(STEP_BYTES / CRC_BYTES_PER_STEP).await;
        }
        Ok(())
    }

    /// A zigzag variable-length integer.
    #[inline]
    fn varint(&mut self) -> io::Result<i64> {
        let mut value = 0u64;
        for (index, byte) in self.available().iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                self.advance(index + 1);
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err(malformed())
    }
}

#[cold]
fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "malformed records in a batch")
}
