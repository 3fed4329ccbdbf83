//! `millrace topic produce`: turns the lines, delimited values or JSON of stdin into records.

use super::accumulator::{Appender, NewRecord};
use super::lines::Lines;
use super::producer::Producer;
use super::record_json::{self, Encoding, Evidence, JsonRecord};
use super::schemas::{Encoders, SchemaOptions};
use super::template::Delimiter;
use crate::output::{Format, counted};
use crate::schema::{Registry, RegistryOption};
use crate::values::{parse_pair, parse_separator};
use anyhow::{Context, Result, bail, ensure};
use bench::codec::Codec;
use clap::{Args, ValueEnum, value_parser};
use kafka_client::Client;
use serde_json::{Value, json};

/// So much JSON may be read ahead to find out whether its strings are Base64.
const UNDECIDED_BYTES_MAX: usize = 4 << 20;

type Headers<'a> = [(&'a [u8], Option<&'a [u8]>)];

#[derive(Args, Clone)]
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
    /// Keep every byte. Otherwise a byte order mark and a CR before the newline are removed, and UTF-16 becomes UTF-8
    #[arg(long, conflicts_with = "input_format")]
    binary: bool,
    /// With `json`, each line is an object with key, value and headers, as `topic consume --json` prints it
    #[arg(short = 'f', long, alias = "format", value_name = "FORMAT", conflicts_with_all = ["key", "key_separator", "tombstone", "delimiter"])]
    input_format: Option<InputFormat>,
    /// Also take these fields from the JSON input, separated by commas
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    keep: Vec<Field>,
    /// What the keys and values of JSON lines hold, unless a line has an `encoding`. `base64` is for the files that `mirror reverse` saved in 0.4.0
    #[arg(long, requires = "input_format")]
    encoding: Option<Encoding>,
    #[command(flatten)]
    schemas: SchemaOptions,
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
    pub(super) fn registry(&self) -> Option<&RegistryOption> {
        self.schemas.registry()
    }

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
    fn decode(&self, line: &Value, appender: &Appender) -> Result<JsonRecord> {
        let mut record = record_json::decode(line, self.encoding.unwrap_or(Encoding::Text))?;
        if self.keep.contains(&Field::Partition) {
            let index = record.partition.context("`partition` must be a number")?;
            ensure!(
                appender.has_partition(index),
                "the topic has no partition {index}"
            );
        } else {
            record.partition = self.partition;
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

pub(super) async fn run(
    client: &mut Client,
    options: &Produce,
    registry: Option<Registry>,
    format: Format,
) -> Result<()> {
    ensure!(
        options.keep.is_empty() || options.input_format.is_some(),
        "--keep needs --input-format json"
    );
    ensure!(
        options.partition.is_none() || !options.keep.contains(&Field::Partition),
        "--partition cannot be used with --keep partition"
    );
    let topic = &options.topic;
    let encoders = registry
        .map(|it| options.schemas.encoders(&it, topic))
        .transpose()?;
    let encoders = encoders.unwrap_or_default();
    let compression = options.compression.into();
    let (mut producer, appender) = Producer::new(client, topic, compression).await?;
    let highest = options.partition.unwrap_or(0);
    ensure!(
        appender.has_partition(highest),
        "topic {topic} has no partition {highest}"
    );
    let options = options.clone();
    let reader = appender.spawn(move |appender| append_lines(appender, &options, &encoders))?;
    // The lines before a bad one are written, so that the user can resume there. After a failed
    // write the reader may be blocked, and ends with the process.
    let result = producer.run().await;
    let result = result.and_then(|()| reader.join().expect("the reader should not panic"));
    let records = producer.acknowledged();
    result.with_context(|| {
        format!("cannot produce to topic {topic} (records acknowledged so far: {records})")
    })?;
    format.print(
        &format!("produced {} to {topic}\n", counted(records, "record")),
        &json!({"topic": topic, "records": records}),
    )
}

fn append_lines(appender: &Appender, options: &Produce, encoders: &Encoders) -> Result<()> {
    let headers = options.header.iter();
    let headers = headers.map(|(key, value)| (key.as_bytes(), Some(value.as_bytes())));
    let headers: Vec<_> = headers.collect();
    let mut lines = Lines::of_stdin(options.delimiter.as_ref(), options.binary)?;
    if options.input_format.is_some() {
        return append_json(appender, options, encoders, &mut lines, &headers);
    }
    let mut number = 0_u64;
    while let Some(line) = lines.next(appender)? {
        number += 1;
        let (key, value) = options.split(line);
        let value = Some(value).filter(|value| !(options.tombstone && value.is_empty()));
        if encoders.has_value_schema() && value.is_some() && line.trim_ascii().is_empty() {
            continue;
        }
        let encoded = encoders.encode_texts([key, value]);
        let [key, value] = encoded.with_context(|| format!("line {number}"))?;
        let record = NewRecord {
            partition: options.partition,
            timestamp: None,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: &headers,
        };
        appender.append(&record);
    }
    Ok(())
}

/// A line that may be Base64 waits, with those after it, until another line shows that the input
/// is text.
fn append_json(
    appender: &Appender,
    options: &Produce,
    encoders: &Encoders,
    lines: &mut Lines,
    headers: &Headers<'_>,
) -> Result<()> {
    let mut is_decided = options.encoding.is_some();
    let mut waiting = Vec::new();
    let mut waiting_bytes = 0;
    let mut number = 0_u64;
    while waiting_bytes < UNDECIDED_BYTES_MAX
        && let Some(line) = lines.next(appender)?
    {
        number += 1;
        if line.trim_ascii().is_empty() {
            continue;
        }
        let parsed = encoders.encode_members(line);
        let parsed = parsed.with_context(|| match waiting.first() {
            Some((first, _)) => format!("nothing was sent from line {first} on: line {number}"),
            None => format!("line {number}"),
        })?;
        let evidence = (!is_decided).then(|| record_json::evidence(&parsed));
        is_decided |= evidence == Some(Evidence::Text);
        waiting.push((number, parsed));
        if !is_decided && (evidence == Some(Evidence::Ambiguous) || waiting.len() > 1) {
            waiting_bytes += line.len();
            continue;
        }
        waiting_bytes = 0;
        for (number, parsed) in waiting.drain(..) {
            let record = options.decode(&parsed, appender);
            let record = record.with_context(|| format!("line {number}"))?;
            append_json_record(appender, &record, headers);
        }
    }
    if let Some((number, _)) = waiting.first() {
        bail!(
            "from line {number} on, the keys and values may be Base64; add `--encoding base64` if \
             `mirror reverse` saved them, and otherwise `--encoding text`"
        );
    }
    Ok(())
}

fn append_json_record(appender: &Appender, record: &JsonRecord, more_headers: &Headers<'_>) {
    let headers = record
        .headers
        .iter()
        .map(|it| (it.key.as_slice(), it.value.as_deref()));
    let headers = Vec::from_iter(headers.chain(more_headers.iter().copied()));
    let record = NewRecord {
        partition: record.partition,
        timestamp: record.timestamp,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &headers,
    };
    appender.append(&record);
}
