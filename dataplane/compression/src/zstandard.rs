//! zstd streams of one or more frames (RFC 8878).
//!
//! The library reserves address space for the window that a frame declares, and keeps it for the
//! next frame. It touches only as much of it as the frame's content needs.

use std::io;

use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective;
use zstd::zstd_safe::{self, CCtx, DCtx, InBuffer, OutBuffer, ResetDirective};

use crate::{STEP_BYTES, invalid, take};

#[derive(Default)]
pub(crate) struct Decoder {
    context: DCtx<'static>,
    is_frame_complete: bool,
}

impl Decoder {
    pub(crate) fn reset(&mut self) -> io::Result<()> {
        self.is_frame_complete = false;
        check(self.context.reset(ResetDirective::SessionOnly)).map(drop)
    }

    /// Returns the length of the output, or `None` at the end.
    pub(crate) fn decode(
        &mut self,
        input: &mut &[u8],
        output: &mut [u8],
    ) -> io::Result<Option<usize>> {
        if input.is_empty() && self.is_frame_complete {
            return Ok(None);
        }
        let mut source = InBuffer::around(&input[..input.len().min(STEP_BYTES)]);
        let mut target = OutBuffer::around(output);
        let expected_bytes = check(self.context.decompress_stream(&mut target, &mut source))?;
        self.is_frame_complete = expected_bytes == 0;
        if source.pos() == 0 && target.pos() == 0 && !self.is_frame_complete {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        take(input, source.pos())?;
        Ok(Some(target.pos()))
    }
}

#[derive(Default)]
pub(crate) struct Encoder(CCtx<'static>);

impl Encoder {
    pub(crate) fn reset(&mut self, input_bytes: Option<u64>) -> io::Result<()> {
        check(self.0.reset(ResetDirective::SessionOnly))?;
        check(self.0.set_pledged_src_size(input_bytes)).map(drop)
    }

    /// If the first block is also the last, the library sizes its tables for that block.
    pub(crate) fn encode(
        &mut self,
        block: &[u8],
        output: &mut Vec<u8>,
        is_last: bool,
    ) -> io::Result<()> {
        let directive = match is_last {
            true => ZSTD_EndDirective::ZSTD_e_end,
            false => ZSTD_EndDirective::ZSTD_e_continue,
        };
        let mut source = InBuffer::around(block);
        loop {
            output.reserve(zstd_safe::compress_bound(block.len()));
            let position = output.len();
            let mut target = OutBuffer::around_pos(output, position);
            let unflushed = check(self.0.compress_stream2(&mut target, &mut source, directive))?;
            if source.pos() == block.len() && (!is_last || unflushed == 0) {
                return Ok(());
            }
        }
    }
}

fn check(result: zstd_safe::SafeResult) -> io::Result<usize> {
    result.map_err(|code| invalid(zstd_safe::get_error_name(code)))
}
