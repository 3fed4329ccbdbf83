//! `millrace topic produce`: turns the lines of stdin into records.

use super::parse_separator;
use super::producer::Producer;
use crate::output::Format;
use crate::values::parse_pair;
use anyhow::{Context, Result, ensure};
use bench::codec::Codec;
use clap::{Args, value_parser};
use kafka_client::Client;
use serde_json::json;
use std::io::{BufRead, BufReader, Read};

const INPUT_BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 64 << 20;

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
}

pub(super) async fn run(client: &mut Client, options: &Produce, format: Format) -> Result<()> {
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
    let mut line = Vec::new();
    loop {
        // The next read may block, and the records so far must not wait for it.
        if !input.buffer().contains(&b'\n') {
            producer.flush().await?;
        }
        line.clear();
        let mut limited = input.by_ref().take(LINE_BYTES_MAX);
        let read = limited.read_until(b'\n', &mut line);
        let length = read.context("cannot read stdin")? as u64;
        if length == 0 {
            return Ok(());
        }
        ensure!(
            length < LINE_BYTES_MAX,
            "a line is longer than {} MiB",
            LINE_BYTES_MAX >> 20
        );
        let (key, value) = options.split(line.strip_suffix(b"\n").unwrap_or(&line));
        let value = Some(value).filter(|value| !(options.tombstone && value.is_empty()));
        producer.send(key, value, &headers).await?;
    }
}
