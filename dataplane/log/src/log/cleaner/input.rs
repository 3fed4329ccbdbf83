//! Reads the batches of a sealed segment in order and verifies them. It reads ahead, and bypasses the caches that consumers use.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use wire::{BATCH_HEADER_BYTES, BatchHeader, CRC_START};

use crate::io::{Buffer, FilePosition, Io, OpenMode, Slice};
use crate::log::cleaner::job::Job;
use crate::log::cleaner::types::CleanError;
use crate::log::limits::{CLEANER_CHUNK_BYTES, CLEANER_READS_AHEAD, CRC_BYTES_PER_STEP};
use crate::log::read::batches::unstable_reads;
use crate::log::read::corruption::ranges::{Entry, check_header, is_transient};
use crate::log::segments::scan::read_until_error;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, block_ceil, block_floor};
use crate::task::lasting::Started;
use crate::task::pace::Pace;

const CRC_PIECE_BYTES: usize = 64 * 1024;

pub(super) struct Input<'a, I: Io> {
    job: &'a Job<I>,
    segment: &'a Rc<Segment<I>>,
    /// Where the next batch starts.
    at: Boundary,
    file: Option<I::File>,
    reads: VecDeque<Started<(io::Result<usize>, Buffer)>>,
    /// The file positions up to which bytes were requested, and have arrived.
    requested: u64,
    received: u64,
    /// Nothing is readable after `received`.
    is_exhausted: bool,
    buffer: Option<Buffer>,
    unread: Slice,
    /// The current batch is `whole` if it lies in one chunk, and is copied to `joined` otherwise.
    whole: Slice,
    joined: Vec<u8>,
    pace: Pace,
    corrupt_end: Option<Boundary>,
}

impl<'a, I: Io> Input<'a, I> {
    /// Starts at the batch with the offset `from`, or at the nearest one of this segment.
    pub(super) async fn open(
        job: &'a Job<I>,
        segment: &'a Rc<Segment<I>>,
        from: Offset,
    ) -> Result<Self, CleanError> {
        let at = match from.min(Offset(segment.next.get().0 - 1)) {
            from if from <= segment.base => segment.start(),
            from => job.log.0.reader.locate(from).await?.boundary(),
        };
        Ok(Input::at(job, segment, at))
    }

    fn at(job: &'a Job<I>, segment: &'a Rc<Segment<I>>, at: Boundary) -> Self {
        Input {
            job,
            segment,
            at,
            file: None,
            reads: VecDeque::new(),
            requested: block_floor(at.position),
            received: at.position,
            is_exhausted: false,
            buffer: None,
            unread: Slice::default(),
            whole: Slice::default(),
            joined: Vec::new(),
            pace: Pace::default(),
            corrupt_end: None,
        }
    }

    /// Moves to the next batch. A corrupt one is reported to the log, which has it repaired.
    pub(super) async fn advance(&mut self) -> Result<Option<BatchHeader>, CleanError> {
        if self.at.position >= self.segment.bytes.get() {
            return Ok(None);
        }
        if let Some(header) = self.read_batch().await? {
            self.at = self.at.after(&header, self.batch().len() as u64);
            return Ok(Some(header));
        }
        let reader = &self.job.log.0.reader;
        match reader.diagnose(self.segment, self.at).await? {
            Entry::Batch { .. } => Err(unstable_reads().into()),
            Entry::Corrupt { end, .. } => {
                self.corrupt_end = Some(end);
                Err(CleanError::Corrupt(self.at.offset..end.offset))
            }
        }
    }

    /// Continues after the corrupt range that [`Self::advance`] has reported.
    pub(super) fn skip_corruption(&mut self) {
        *self = Input::at(self.job, self.segment, self.corrupt_end.unwrap_or(self.at));
    }

    /// The current batch, with its header.
    pub(super) fn batch(&self) -> &[u8] {
        match self.whole.is_empty() {
            true => &self.joined,
            false => &self.whole,
        }
    }

    /// `None` if the batch is corrupt or unreadable.
    async fn read_batch(&mut self) -> Result<Option<BatchHeader>, CleanError> {
        self.whole = Slice::default();
        self.joined.clear();
        if self.unread.len() < BATCH_HEADER_BYTES {
            self.join(BATCH_HEADER_BYTES).await?;
        }
        let start = match self.joined.is_empty() {
            true => self.unread.first_chunk(),
            false => self.joined.first_chunk(),
        };
        let Some(header) = start.map(BatchHeader::parse) else {
            return Ok(None);
        };
        let Ok(bytes) = check_header(self.job.state(), &header, self.at, self.segment.end()) else {
            return Ok(None);
        };
        let bytes = bytes as usize;
        match self.joined.is_empty() && bytes <= self.unread.len() {
            true => self.whole = self.unread.split_to(bytes),
            false => self.join(bytes).await?,
        }
        if self.batch().len() < bytes {
            return Ok(None);
        }
        let mut crc = 0;
        for start in (CRC_START..bytes).step_by(CRC_PIECE_BYTES) {
            let piece = start..bytes.min(start + CRC_PIECE_BYTES);
            crc = crc32c::crc32c_append(crc, &self.batch()[piece.clone()]);
            self.pace.steps(1 + piece.len() / CRC_BYTES_PER_STEP).await;
        }
        Ok((crc == header.crc).then_some(header))
    }

    /// Extends `joined` to `bytes` bytes, as far as the file is readable.
    async fn join(&mut self, bytes: usize) -> Result<(), CleanError> {
        while self.joined.len() < bytes {
            if self.unread.is_empty() && !self.receive().await? {
                break;
            }
            let piece = self.unread.len().min(bytes - self.joined.len());
            self.joined.extend_from_slice(&self.unread.split_to(piece));
            self.pace.steps(piece / CRC_BYTES_PER_STEP).await;
        }
        Ok(())
    }

    /// Takes the next chunk; false if there is none.
    async fn receive(&mut self) -> Result<bool, CleanError> {
        self.unread = Slice::default();
        let end = self.segment.bytes.get();
        if self.is_exhausted || self.received >= end {
            return Ok(false);
        }
        match self.next_chunk(end).await {
            Ok(chunk) => self.unread = chunk,
            Err(error) if is_transient(&error) => return Err(error.into()),
            Err(_) => self.is_exhausted = true,
        }
        let bytes = self.unread.len() as u64;
        self.received += bytes;
        self.job.count(|stats| stats.read_bytes += bytes);
        self.job.throttle(bytes).await?;
        Ok(bytes > 0)
    }

    async fn next_chunk(&mut self, end: u64) -> io::Result<Slice> {
        let io = &self.job.state().io;
        let file = match &self.file {
            Some(file) => file.clone(),
            None => io.open(self.segment.path(), OpenMode::ReadDirect).await?,
        };
        self.file = Some(file.clone());
        let chunk_at = |position: u64| block_ceil(end - position).min(CLEANER_CHUNK_BYTES as u64);
        let reads_max = match self.job.shares_disk() {
            true => 1,
            false => CLEANER_READS_AHEAD,
        };
        while self.reads.len() < reads_max && self.requested < end {
            let (at, bytes) = (FilePosition(self.requested), chunk_at(self.requested));
            let reused = self.buffer.take();
            let buffer = (reused.and_then(|mut it| it.clear().then_some(it)))
                .or_else(|| Buffer::allocate(bytes as usize))
                .ok_or(io::ErrorKind::OutOfMemory)?;
            let (task_io, file) = (io.clone(), file.clone());
            let read = async move { task_io.read(&file, at, buffer, bytes as usize).await };
            self.reads.push_back(Started::new(io, read));
            self.requested += bytes;
        }
        let read = self.reads.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
        let began = io.now();
        let (result, buffer) = read.finish().await;
        self.job.rest(began).await;
        let start = block_floor(self.received);
        let wanted = (self.received - start) as usize..chunk_at(start).min(end - start) as usize;
        match result {
            Ok(bytes) if bytes >= wanted.end => Ok(self.buffer.insert(buffer).slice(wanted)),
            Err(error) if is_transient(&error) => Err(error),
            // The batches before the bad block are still needed, so that the right one is reported.
            _ => {
                let readable = read_until_error(io, &file, self.received, wanted.len()).await?;
                self.is_exhausted = readable.len() < wanted.len();
                Ok(readable)
            }
        }
    }
}
