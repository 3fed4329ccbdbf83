//! Formats the records that `millrace topic consume` prints.

use super::backlog::{Backlog, Discarded};
use super::record_json::{self, Origin};
use super::schemas::DecodedRecord;
use super::template::{Delimiter, Encoding, Template, Token};
use crate::output::{self, Format};
use crate::schema::codec::Decoder;
use crate::values::parse_separator;
use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use kafka_client::offsets::{Offsets, TopicPartition};
use kafka_client::records::Fetched;
use process_support::printable::Printable;
use std::fmt::Display;
use std::io::IsTerminal;
use std::time::Duration;

const BUFFER_BYTES_MAX: usize = 64 << 10;

#[derive(Args)]
pub(super) struct PrintOptions {
    /// Print each record in this format, such as '%k=%v\n'. The tokens are %t topic, %p partition, %o offset, %k key, %s or %v value,
    /// %h headers, %T or %d timestamp, %K key length, %S or %V value length and %H header count. %k and %v take {hex} or {base64}
    #[arg(short, long, conflicts_with_all = ["key_separator", "delimiter"], allow_hyphen_values = true, value_parser = Template::parse)]
    format: Option<Template>,
    /// Print the key and SEPARATOR before each value; `\t` is a tab
    #[arg(short = 'K', long, value_name = "SEPARATOR", value_parser = parse_separator)]
    key_separator: Option<String>,
    /// Print this after each value, instead of a newline. The escapes are `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`
    #[arg(short = 'D', long, allow_hyphen_values = true, value_parser = Delimiter::parse)]
    delimiter: Option<Delimiter>,
    /// Print NULL for a null key or value, so that a tombstone differs from an empty value
    #[arg(short = 'Z', long)]
    show_null: bool,
}

pub(super) struct Printer {
    template: Template,
    buffer: Buffer,
    records_left: u64,
    /// Only for a group whose stdout is a pipe.
    backlog: Option<Backlog>,
    pub(super) decoder: Option<Decoder>,
}

struct Buffer {
    bytes: Vec<u8>,
    /// A terminal gets control characters escaped. A pipe or a file gets the exact bytes.
    terminal: bool,
    show_null: bool,
}

impl PrintOptions {
    fn template(&self, format: Format) -> Result<Template> {
        if format == Format::Json {
            ensure!(
                self.format.is_none() && self.delimiter.is_none(),
                "--json cannot be used with --format or --delimiter"
            );
            return Ok(Template::json());
        }
        if let Some(template) = &self.format {
            return Ok(template.clone());
        }
        let mut tokens = Vec::new();
        if let Some(separator) = &self.key_separator {
            tokens.extend([
                Token::Key(Encoding::Raw),
                Token::Literal(separator.clone().into()),
            ]);
        }
        let delimiter = self.delimiter.clone().unwrap_or_else(Delimiter::newline);
        tokens.extend([Token::Value(Encoding::Raw), Token::Literal(delimiter.0)]);
        Ok(Template(tokens))
    }
}

impl Printer {
    pub(super) fn new(options: &PrintOptions, format: Format, count: Option<u64>) -> Result<Self> {
        Ok(Printer {
            template: options.template(format)?,
            buffer: Buffer {
                bytes: Vec::new(),
                terminal: std::io::stdout().is_terminal(),
                show_null: options.show_null,
            },
            records_left: count.unwrap_or(u64::MAX),
            backlog: None,
            decoder: None,
        })
    }

    /// From here on, a record that goes to a pipe is unread until the reader has taken it.
    pub(super) fn track_reader(&mut self) {
        self.backlog = Backlog::of_stdout();
    }

    pub(super) fn tracks_reader(&self) -> bool {
        self.backlog.is_some()
    }

    pub(super) fn has_unread(&self) -> bool {
        self.backlog.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// For each partition with unread records, the offset of the first.
    pub(super) fn first_unread(&self) -> Offsets {
        let backlog = self.backlog.as_ref();
        backlog.map(Backlog::first_unread).unwrap_or_default()
    }

    /// See [`Backlog::in_flight_for`].
    pub(super) fn in_flight_for(&self) -> Option<Duration> {
        self.backlog.as_ref()?.in_flight_for()
    }

    /// Takes back the unwritten records of the other partitions, and returns their first offsets.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&TopicPartition) -> bool) -> Offsets {
        let discarded = self.backlog.as_mut().map(|it| it.discard(is_kept));
        let discarded: Discarded = discarded.unwrap_or_default();
        self.records_left += discarded.records;
        discarded.first_offsets
    }

    /// Whether another record may be printed now.
    pub(super) fn has_capacity(&self) -> bool {
        self.records_left > 0 && !self.backlog.as_ref().is_some_and(Backlog::is_full)
    }

    /// How many more records `--count` permits.
    pub(super) fn records_left(&self) -> u64 {
        self.records_left
    }

    pub(super) fn print(&mut self, origin: Origin<'_>, fetched: &Fetched<'_>) -> Result<()> {
        assert!(self.records_left > 0, "the count should be checked first");
        let mut decoded = DecodedRecord::default();
        if let Some(decoder) = &mut self.decoder {
            decoded = DecodedRecord::new(decoder, origin, fetched)?;
        }
        self.records_left -= 1;
        for token in &self.template.0 {
            match (token, &decoded.key, &decoded.value) {
                (Token::Key(Encoding::Raw), Some(part), _)
                | (Token::Value(Encoding::Raw), _, Some(part)) => self.buffer.push_text(&part.json),
                (Token::Json, ..) if self.decoder.is_some() => {
                    self.buffer.push_text(decoded.to_json(origin, fetched));
                }
                _ => self.buffer.push_token(token, origin, fetched),
            }
        }
        if let Some(backlog) = &mut self.backlog {
            let bytes = std::mem::take(&mut self.buffer.bytes);
            backlog.push(origin.topic, origin.partition, fetched.offset, bytes);
        } else if self.buffer.bytes.len() >= BUFFER_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// If the reader is tracked, records may still be unread afterwards.
    pub(super) fn flush(&mut self) -> Result<()> {
        match &mut self.backlog {
            Some(backlog) => backlog.deliver(),
            None => output::write(&std::mem::take(&mut self.buffer.bytes)),
        }
    }
}

impl Buffer {
    fn push_token(&mut self, token: &Token, origin: Origin<'_>, fetched: &Fetched<'_>) {
        let record = &fetched.record;
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |it| it.len() as i64);
        match token {
            Token::Literal(bytes) => self.bytes.extend_from_slice(bytes),
            Token::Topic => self.push(origin.topic.as_bytes()),
            Token::Partition => self.push_text(origin.partition),
            Token::Offset => self.push_text(fetched.offset),
            Token::Timestamp => self.push_text(fetched.timestamp),
            Token::Key(encoding) => self.push_nullable(record.key, *encoding),
            Token::Value(encoding) => self.push_nullable(record.value, *encoding),
            Token::KeyLength => self.push_text(length(record.key)),
            Token::ValueLength => self.push_text(length(record.value)),
            Token::HeaderCount => self.push_text(record.headers.clone().count()),
            Token::Json => self.push_text(record_json::encode(origin, fetched)),
            Token::Headers => {
                for (position, header) in record.headers.clone().enumerate() {
                    self.bytes.extend((position > 0).then_some(b','));
                    self.push(header.key);
                    self.bytes.push(b'=');
                    // As in kcat, this does not depend on -Z.
                    self.push(header.value.unwrap_or(b"NULL"));
                }
            }
        }
    }

    fn push_nullable(&mut self, bytes: Option<&[u8]>, encoding: Encoding) {
        match (bytes, encoding) {
            (None, _) if self.show_null => self.push(b"NULL"),
            (None, _) => {}
            (Some(bytes), Encoding::Raw) => self.push(bytes),
            (Some(bytes), Encoding::Base64) => self.push_text(BASE64_STANDARD.encode(bytes)),
            (Some(bytes), Encoding::Hex) => {
                let nibbles = bytes.iter().flat_map(|it| [it >> 4, it & 15]);
                self.bytes
                    .extend(nibbles.map(|it| b"0123456789abcdef"[usize::from(it)]));
            }
        }
    }

    fn push_text(&mut self, text: impl Display) {
        self.push(text.to_string().as_bytes());
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.terminal {
            let escaped = Printable(&String::from_utf8_lossy(bytes)).to_string();
            self.bytes.extend_from_slice(escaped.as_bytes());
        } else {
            self.bytes.extend_from_slice(bytes);
        }
    }
}
