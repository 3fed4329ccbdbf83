//! `millrace topic produce`: turns the lines, delimited values or JSON of stdin into records.

use super::parse_separator;
use super::producer::{NewRecord, Producer};
use super::record_json::{self, JsonRecord};
use super::template::Delimiter;
use crate::output::Format;
use crate::values::parse_pair;
use anyhow::{Context, Result, ensure};
use bench::codec::Codec;
use clap::{Args, ValueEnum, value_parser};
use kafka_client::Client;
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Stdin};

const INPUT_BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: usize = 64 << 20;

#[derive(Args)]
pub(super) struct Produce {
    /// The topic to write to; it must exist
    topic: String,
    /// The key of every record. A key chooses the partition as in Kafka's Java producer
    #[arg(short, long)]
    key: Option<String>,
    /// Split each line into key and value at the first SEPARATOR; `\t` is a tab. A line without it has no key
    #[arg(short = 'K', long, value_name = "SEPARATOR", conflicts_with = "key", value_parser = parse_separator)]
    key_separator: Option<String>,
    /// Send an empty value as null. In a compacted topic, such a tombstone deletes its key
    #[arg(short = 'Z', long)]
    tombstone: bool,
    /// Write every record to this partition
    #[arg(short, long, value_parser = value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// A header for every record; repeatable
    #[arg(short = 'H', long, value_name = "KEY=VALUE", value_parser = parse_header)]
    header: Vec<(String, String)>,
    /// The codec that compresses the batches
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none")]
    compression: Codec,
    /// End each record at this instead of at a newline, so that values can have newlines. The escapes are `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`
    #[arg(short = 'D', long, allow_hyphen_values = true, value_parser = Delimiter::parse)]
    delimiter: Option<Delimiter>,
    /// With `json`, each line is an object with key, value and headers, as `topic consume --json` prints it
    #[arg(short = 'f', long, alias = "format", value_name = "FORMAT", conflicts_with_all = ["key", "key_separator", "tombstone", "delimiter"])]
    input_format: Option<InputFormat>,
    /// Also take these fields from the JSON input, separated by commas
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    keep: Vec<Field>,
}

#[derive(Clone, Copy, ValueEnum)]
enum InputFormat {
    Json,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Field {
    Partition,
    Timestamp,
}

/// Also accepts rpk's KEY:VALUE.
fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    match text.contains('=') {
        true => parse_pair(text),
        false => parse_pair(&text.replacen(':', "=", 1)),
    }
}

impl Produce {
    /// The key and the value of a line.
    fn split<'a>(&'a self, line: &'a [u8]) -> (Option<&'a [u8]>, &'a [u8]) {
        let Some(separator) = self.key_separator.as_deref().map(str::as_bytes) else {
            return (self.key.as_deref().map(str::as_bytes), line);
        };
        match line.windows(separator.len()).position(|it| it == separator) {
            Some(end) => (Some(&line[..end]), &line[end + separator.len()..]),
            None => (None, line),
        }
    }

    /// The record of a JSON line, without the fields that are not kept.
    fn decode(&self, line: &[u8], producer: &Producer<'_>) -> Result<JsonRecord> {
        let mut record = record_json::decode(line)?;
        if self.keep.contains(&Field::Partition) {
            let index = record.partition.context("`partition` must be a number")?;
            ensure!(
                producer.has_partition(index),
                "the topic has no partition {index}"
            );
        } else {
            record.partition = None;
        }
        if self.keep.contains(&Field::Timestamp) {
            ensure!(
                record.timestamp.is_some(),
                "`timestamp` must be Unix milliseconds"
            );
        } else {
            record.timestamp = None;
        }
        Ok(record)
    }
}

pub(super) async fn run(client: &mut Client, options: &Produce, format: Format) -> Result<()> {
    ensure!(
        options.keep.is_empty() || options.input_format.is_some(),
        "--keep needs --input-format json"
    );
    ensure!(
        options.partition.is_none() || !options.keep.contains(&Field::Partition),
        "--partition cannot be used with --keep partition"
    );
    let topic = &options.topic;
    let compression = options.compression.into();
    let mut producer = Producer::new(client, topic, options.partition, compression).await?;
    let result = produce_lines(&mut producer, options).await;
    let records = producer.acknowledged();
    result.with_context(|| {
        format!("cannot produce to topic {topic} (records acknowledged so far: {records})")
    })?;
    let plural = if records == 1 { "" } else { "s" };
    format.print(
        &format!("produced {records} record{plural} to {topic}\n"),
        &json!({"topic": topic, "records": records}),
    )
}

async fn produce_lines(producer: &mut Producer<'_>, options: &Produce) -> Result<()> {
    let headers = options.header.iter();
    let headers = headers.map(|(key, value)| (key.as_str(), Some(value.as_bytes())));
    let headers: Vec<_> = headers.collect();
    let mut input = BufReader::with_capacity(INPUT_BUFFER_BYTES, std::io::stdin());
    let delimiter = options.delimiter.clone().unwrap_or_else(Delimiter::newline);
    let mut line = Vec::new();
    let mut number = 0_u64;
    while read_line(&mut input, &delimiter, &mut line, producer).await? {
        number += 1;
        if options.input_format.is_none() {
            let (key, value) = options.split(&line);
            let record = NewRecord {
                partition: None,
                timestamp: None,
                key,
                value: Some(value).filter(|value| !(options.tombstone && value.is_empty())),
                headers: &headers,
            };
            producer.send(record).await?;
        } else if !line.trim_ascii().is_empty() {
            match options.decode(&line, producer) {
                Ok(record) => send_json(producer, &record, &headers).await?,
                Err(error) => {
                    // With all earlier lines written, the user can resume at this one.
                    producer.flush().await?;
                    return Err(error.context(format!("line {number}")));
                }
            }
        }
    }
    producer.flush().await
}

async fn send_json(
    producer: &mut Producer<'_>,
    record: &JsonRecord,
    more_headers: &[(&str, Option<&[u8]>)],
) -> Result<()> {
    let headers = record
        .headers
        .iter()
        .map(|it| (it.key.as_str(), it.value.as_deref()));
    let headers = Vec::from_iter(headers.chain(more_headers.iter().copied()));
    let record = NewRecord {
        partition: record.partition,
        timestamp: record.timestamp,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &headers,
    };
    producer.send(record).await
}

/// Replaces `line` with the input up to the next delimiter. Returns false at the end of the input.
async fn read_line(
    input: &mut BufReader<Stdin>,
    delimiter: &Delimiter,
    line: &mut Vec<u8>,
    producer: &mut Producer<'_>,
) -> Result<bool> {
    let delimiter = delimiter.0.as_slice();
    let last_byte = *delimiter.last().expect("a delimiter should not be empty");
    line.clear();
    while !line.ends_with(delimiter) {
        // The next read may block, and the records so far must not wait for it.
        if !input.buffer().contains(&last_byte) {
            producer.flush().await?;
        }
        let mut limited = input.by_ref().take((LINE_BYTES_MAX - line.len()) as u64);
        let length = limited
            .read_until(last_byte, line)
            .context("cannot read stdin")?;
        ensure!(
            line.len() < LINE_BYTES_MAX,
            "a line is longer than {} MiB",
            LINE_BYTES_MAX >> 20
        );
        if length == 0 || line.last() != Some(&last_byte) {
            return Ok(!line.is_empty());
        }
    }
    line.truncate(line.len() - delimiter.len());
    Ok(true)
}
