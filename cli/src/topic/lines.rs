//! Splits stdin into the values that `millrace topic produce` sends.

use super::accumulator::Appender;
use super::template::Delimiter;
use crate::input::decode_text;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Read, stdin};

const INPUT_BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: usize = 64 << 20;

pub(super) struct Lines {
    input: BufReader<Box<dyn Read>>,
    delimiter: Delimiter,
    removes_cr: bool,
    has_seen_delimiter: bool,
    line: Vec<u8>,
}

impl Lines {
    /// Text loses its byte order mark, and its lines may end with CR LF unless a delimiter is given.
    /// A delimiter that text does not contain, such as NUL, also makes the input binary.
    pub(super) fn of_stdin(delimiter: Option<&Delimiter>, is_binary: bool) -> Result<Lines> {
        let is_text = !is_binary && delimiter.is_none_or(is_text);
        let mut stdin = stdin().lock();
        // The decoder waits for three bytes, which would hold back a short first line.
        let first = stdin.fill_buf().context("cannot read stdin")?.first();
        let input: Box<dyn Read> = if is_text && first.is_some_and(|it| !it.is_ascii()) {
            Box::new(decode_text(stdin))
        } else {
            Box::new(stdin)
        };
        Ok(Lines {
            input: BufReader::with_capacity(INPUT_BUFFER_BYTES, input),
            removes_cr: is_text && delimiter.is_none(),
            delimiter: delimiter.cloned().unwrap_or_else(Delimiter::newline),
            has_seen_delimiter: false,
            line: Vec::new(),
        })
    }

    /// The input up to the next delimiter, or `None` at its end.
    pub(super) fn next(&mut self, appender: &Appender) -> Result<Option<&[u8]>> {
        let delimiter = self.delimiter.0.as_slice();
        let last_byte = *delimiter.last().expect("a delimiter should not be empty");
        let line = &mut self.line;
        line.clear();
        while !line.ends_with(delimiter) {
            // The next read may block, and the records so far must not wait for it.
            if !self.input.buffer().contains(&last_byte) {
                appender.flush();
            }
            let mut limited = (&mut self.input).take((LINE_BYTES_MAX - line.len()) as u64);
            let length = limited
                .read_until(last_byte, line)
                .context("cannot read stdin")?;
            ensure!(
                line.len() < LINE_BYTES_MAX,
                "a line is longer than {} MiB",
                LINE_BYTES_MAX >> 20
            );
            if length == 0 || line.last() != Some(&last_byte) {
                break;
            }
        }
        if line.is_empty() {
            return Ok(None);
        }
        self.has_seen_delimiter |= line.ends_with(delimiter);
        ensure!(
            self.has_seen_delimiter || !self.removes_cr || !line.trim_ascii_end().contains(&b'\r'),
            r"the lines end with a CR alone; add -D '\r', or --binary if this is one value"
        );
        let line = line.strip_suffix(delimiter).unwrap_or(line);
        let without_cr = line.strip_suffix(b"\r").filter(|_| self.removes_cr);
        Ok(Some(without_cr.unwrap_or(line)))
    }
}

fn is_text(delimiter: &Delimiter) -> bool {
    let is_printable = |it: char| !it.is_control() || it.is_ascii_whitespace();
    str::from_utf8(&delimiter.0).is_ok_and(|it| it.chars().all(is_printable))
}
