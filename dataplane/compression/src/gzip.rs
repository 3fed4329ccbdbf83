//! gzip streams of one or more members (RFC 1952).

use std::io::{self, BufRead, ErrorKind, Read};

use flate2::bufread::GzDecoder;
use flate2::{Compress, FlushCompress, Status};

use crate::{STEP_BYTES, take};

const WINDOW_BITS: u8 = 15;

pub(crate) struct Decoder(GzDecoder<Input>);

/// A copy of one step's input. flate2's decoder owns its reader, so one that is reused cannot
/// borrow from a batch.
#[derive(Default)]
struct Input {
    bytes: Vec<u8>,
    consumed: usize,
    is_last: bool,
}

impl Default for Decoder {
    fn default() -> Self {
        Decoder(GzDecoder::new(Input::default()))
    }
}

impl Decoder {
    pub(crate) fn reset(&mut self) {
        let staged = self.0.get_mut();
        staged.consumed = staged.bytes.len();
        self.start_member();
    }

    /// Returns the length of the output, or `None` at the end.
    pub(crate) fn decode(
        &mut self,
        input: &mut &[u8],
        output: &mut [u8],
    ) -> io::Result<Option<usize>> {
        let staged = self.0.get_mut();
        if staged.is_empty() {
            let bytes = take(input, input.len().min(STEP_BYTES))?;
            bytes.clone_into(&mut staged.bytes);
            staged.consumed = 0;
            staged.is_last = input.is_empty();
        }
        match self.0.read(output) {
            Ok(0) if input.is_empty() && self.0.get_ref().is_empty() => Ok(None),
            Ok(0) => {
                self.start_member();
                Ok(Some(0))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Some(0)),
            result => result.map(Some),
        }
    }

    fn start_member(&mut self) {
        let staged = std::mem::take(self.0.get_mut());
        self.0.reset(staged);
    }
}

impl Input {
    fn is_empty(&self) -> bool {
        self.consumed == self.bytes.len()
    }
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.is_empty() && !self.is_last {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(&self.bytes[self.consumed..])
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

pub(crate) struct Encoder(Compress);

impl Default for Encoder {
    fn default() -> Self {
        let level = flate2::Compression::default();
        Encoder(Compress::new_gzip(level, WINDOW_BITS))
    }
}

impl Encoder {
    pub(crate) fn reset(&mut self) {
        self.0.reset();
    }

    pub(crate) fn encode(
        &mut self,
        mut block: &[u8],
        output: &mut Vec<u8>,
        is_last: bool,
    ) -> io::Result<()> {
        let flush = match is_last {
            true => FlushCompress::Finish,
            false => FlushCompress::None,
        };
        loop {
            output.reserve(block.len() + 64);
            let read_before = self.0.total_in();
            let status = self.0.compress_vec(block, output, flush)?;
            take(&mut block, (self.0.total_in() - read_before) as usize)?;
            if status == Status::StreamEnd || !is_last && block.is_empty() {
                return Ok(());
            }
        }
    }
}
