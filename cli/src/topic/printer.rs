//! Formats the records that `millrace topic consume` prints.

use crate::output::{self, Format};
use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use process_support::printable::Printable;
use serde_json::{Value, json};
use std::io::IsTerminal;
use wire::{BatchHeader, Record, TimestampType};

const BUFFER_BYTES_MAX: usize = 64 << 10;

pub(super) struct Printer<'a> {
    topic: &'a str,
    format: Format,
    key_separator: Option<&'a str>,
    /// A terminal gets control characters escaped. A pipe or a file gets the exact bytes.
    terminal: bool,
    buffer: Vec<u8>,
}

impl<'a> Printer<'a> {
    pub(super) fn new(topic: &'a str, format: Format, key_separator: Option<&'a str>) -> Self {
        Printer {
            topic,
            format,
            key_separator,
            terminal: std::io::stdout().is_terminal(),
            buffer: Vec::new(),
        }
    }

    pub(super) fn print(
        &mut self,
        (partition, offset): (i32, i64),
        batch: &BatchHeader,
        record: Record<'_>,
    ) -> Result<()> {
        if self.format == Format::Json {
            let timestamp = match batch.attributes.timestamp_type() {
                TimestampType::LogAppendTime => batch.max_timestamp,
                TimestampType::CreateTime => {
                    batch.base_timestamp.saturating_add(record.timestamp_delta)
                }
            };
            let headers = record.headers;
            let headers = headers.map(|it| json!({"key": it.key, "value": to_json(it.value)}));
            let headers: Vec<Value> = headers.collect();
            let object = json!({
                "topic": self.topic,
                "partition": partition,
                "offset": offset,
                "timestamp": timestamp,
                "key": to_json(record.key),
                "value": to_json(record.value),
                "headers": headers,
            });
            self.push(object.to_string().as_bytes());
        } else {
            if let Some(separator) = self.key_separator {
                self.push(record.key.unwrap_or_default());
                self.buffer.extend_from_slice(separator.as_bytes());
            }
            self.push(record.value.unwrap_or_default());
        }
        self.buffer.push(b'\n');
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        output::write(&std::mem::take(&mut self.buffer))
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.terminal {
            let escaped = Printable(&String::from_utf8_lossy(bytes)).to_string();
            self.buffer.extend_from_slice(escaped.as_bytes());
        } else {
            self.buffer.extend_from_slice(bytes);
        }
    }
}

/// Null, a string, or `{"base64": ...}` for bytes that are not UTF-8.
fn to_json(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |bytes| match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    })
}
