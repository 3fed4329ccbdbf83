//! `millrace topic consume`: fetches from each leader in turn and prints the records.

use super::aborted::AbortedFilter;
use super::parse_separator;
use super::printer::Printer;
use super::progress::{GroupProgress, NEW_PARTITION, Positions};
use crate::output::{self, Format};
use anyhow::{Context, Result, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};
use controlplane::operator::parse_time;
use kafka_client::clock::now;
use kafka_client::error::check;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::Offsets;
use kafka_client::{Client, retry};
use std::collections::BTreeMap;
use std::time::Duration;
use wire::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use wire::{Array, BatchError, ErrorCode, RecordIter, marker};

const PARTITION_BYTES_MAX: i32 = 1 << 20;
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// How long one idle round over all leaders takes.
const IDLE_ROUND_MS: usize = 300;
/// Only metadata shows that a partition was added.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(super) struct Consume {
    /// The topic to read. With --json, each line is an object with partition, offset, timestamp, key, value and headers
    topic: String,
    /// Where to begin in each partition: `start`, `end`, an offset, or -N for the last N offsets. A group's committed offset takes precedence
    #[arg(short, long, default_value = "start", allow_negative_numbers = true, value_parser = parse_start)]
    offset: Start,
    /// Begin at the first record at or after this time: a date in UTC, 2026-01-31T12:00:00Z, an age such as 15m, or Unix milliseconds
    #[arg(long, conflicts_with = "offset", value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    start_time: Option<i64>,
    /// Skip aborted transactions, and wait for open ones. With --until-end, stop before the first open one
    #[arg(long)]
    read_committed: bool,
    /// Read only these partitions, separated by commas [default: all]
    #[arg(short, long, value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Exit after N records
    #[arg(short = 'n', long, alias = "num", value_name = "N")]
    count: Option<u64>,
    /// Exit after the records that exist now, instead of waiting for more. In a group, exit once its members have read them
    #[arg(short = 'e', long)]
    until_end: bool,
    /// Join this consumer group, share the partitions with its members, and commit what is printed. With --partition, use the group's
    /// offsets without joining; it must then have no members
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) group: Option<String>,
    /// Print the key and SEPARATOR before each value; `\t` is a tab
    #[arg(short = 'K', long, value_name = "SEPARATOR", value_parser = parse_separator)]
    key_separator: Option<String>,
}

#[derive(Clone, Copy)]
enum Start {
    At(i64),
    BeforeEnd(i64),
}

fn parse_start(text: &str) -> Result<Start, &'static str> {
    match (text, text.parse::<i64>()) {
        ("start" | "earliest" | "beginning" | "oldest", _) => Ok(Start::At(0)),
        ("end" | "latest" | "newest", _) => Ok(Start::BeforeEnd(0)),
        (":end", _) => Err("use --until-end to stop at the end"),
        (_, Ok(offset @ 0..)) => Ok(Start::At(offset)),
        (_, Ok(back)) => Ok(Start::BeforeEnd(back.saturating_neg())),
        (_, Err(_)) => Err("expected start, end, an offset or -N"),
    }
}

struct Consumer<'a> {
    topic: &'a str,
    printer: Printer<'a>,
    positions: Positions,
    /// Whether partitions that are added later are read too.
    reads_new_partitions: bool,
    group: Option<GroupProgress<'a>>,
    read_committed: bool,
    records_left: u64,
    /// `None` after a failure, until it is fetched again.
    metadata: Option<Metadata>,
}

pub(super) async fn run(client: &mut Client, options: &Consume, format: Format) -> Result<()> {
    let topic = options.topic.as_str();
    let positions = starting_positions(client, options).await?;
    let all_partitions = options.partition.is_empty();
    let group = options.group.as_deref();
    let group = group.map(|group| GroupProgress::new(group, topic, all_partitions));
    let mut consumer = Consumer {
        topic,
        printer: Printer::new(topic, format, options.key_separator.as_deref()),
        positions,
        reads_new_partitions: all_partitions && !options.until_end,
        group: group.transpose()?,
        read_committed: options.read_committed,
        records_left: options.count.unwrap_or(u64::MAX),
        metadata: None,
    };
    let result = consumer.consume(client, options.until_end).await;
    if let Some(group) = &consumer.group {
        group.leave(client).await;
    }
    result
}

async fn starting_positions(client: &mut Client, options: &Consume) -> Result<Positions> {
    let topic = options.topic.as_str();
    let mut committed = Offsets::new();
    if let Some(group) = &options.group {
        if !options.partition.is_empty() {
            client.require_no_members(group).await?;
        }
        committed = client.committed(group).await?;
    }
    let partitions = retry(async || {
        let metadata = client.metadata(Some(&[topic])).await?;
        let mut indexes = options.partition.clone();
        if indexes.is_empty() {
            indexes.extend(metadata.topic(topic)?.keys());
        }
        indexes.sort_unstable();
        indexes.dedup();
        let mut partitions = Vec::new();
        for index in indexes {
            metadata.leader(topic, index)?;
            partitions.push((topic.to_owned(), index));
        }
        Ok(partitions)
    });
    let partitions = partitions.await?;
    let ranges = client.log_ranges(&partitions).await?;
    let stable = match options.read_committed {
        true => client.last_stable_offsets(&partitions).await?,
        false => Offsets::new(),
    };
    let at_time = match options.start_time {
        Some(ms) => Some(client.offsets_at(&partitions, ms).await?),
        None => None,
    };
    let mut positions = BTreeMap::new();
    for partition in &partitions {
        let (index, range) = (partition.1, ranges.get(partition));
        let log = range.with_context(|| format!("partition {topic}-{index} has no leader"))?;
        let end = stable.get(partition).map_or(log.end, |it| log.end.min(*it));
        let by_time = at_time
            .as_ref()
            .map(|it| it.get(partition).copied().unwrap_or(log.end));
        let next = match (
            committed.get(partition).copied().or(by_time),
            options.offset,
        ) {
            (Some(offset), _) | (None, Start::At(offset)) => offset,
            (None, Start::BeforeEnd(records)) => end.saturating_sub(records),
        };
        let stop = if options.until_end { end } else { i64::MAX };
        positions.insert(index, (next.max(log.start).min(log.end), stop));
    }
    Ok(positions)
}

impl Consumer<'_> {
    async fn consume(&mut self, client: &mut Client, until_end: bool) -> Result<()> {
        let mut idle = false;
        let mut metadata_expiry = now() + METADATA_AGE_MAX;
        loop {
            if let Some(group) = &mut self.group {
                group
                    .heartbeat(client, &mut self.positions, until_end)
                    .await?;
            }
            if self.reads_new_partitions && now() >= metadata_expiry {
                self.metadata = None;
                metadata_expiry = now() + METADATA_AGE_MAX;
            }
            let before = self.positions.clone();
            let fetched = retry(async || self.fetch_round(client, idle).await).await;
            self.printer.flush()?;
            fetched.with_context(|| format!("cannot consume topic {}", self.topic))?;
            idle = self.positions == before;
            let mut finished = self.records_left == 0 || self.unfinished().next().is_none();
            if let Some(group) = &mut self.group {
                let committed = group.commit(client, &self.positions).await?;
                finished = committed && (finished || group.is_interrupted());
            }
            if finished {
                return Ok(());
            }
            output::check_open()?;
        }
    }

    /// The partitions that have more to print, with their next offsets.
    fn unfinished(&self) -> impl Iterator<Item = (i32, i64)> {
        let positions = self.positions.iter();
        positions.filter_map(|(&index, &(next, stop))| (next < stop).then_some((index, next)))
    }

    /// One fetch from each leader. Only an idle consumer lets a leader wait, so that an idle leader cannot slow down a busy one.
    async fn fetch_round(&mut self, client: &mut Client, idle: bool) -> Result<()> {
        let metadata = match self.metadata.take() {
            Some(metadata) => metadata,
            None => client.metadata(Some(&[self.topic])).await?,
        };
        if self.reads_new_partitions {
            for index in metadata.topic(self.topic)?.keys() {
                self.positions.entry(*index).or_insert(NEW_PARTITION);
            }
        }
        let mut by_leader: BTreeMap<&str, Vec<FetchPartition>> = BTreeMap::new();
        for (partition, fetch_offset) in self.unfinished() {
            if self.group.as_ref().is_some_and(|it| !it.owns(partition)) {
                continue;
            }
            let leader = metadata.leader(self.topic, partition)?;
            by_leader.entry(leader).or_default().push(FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes: PARTITION_BYTES_MAX,
                ..Default::default()
            });
        }
        if idle && by_leader.is_empty() {
            monoio::time::sleep(Duration::from_millis(IDLE_ROUND_MS as u64)).await;
        }
        for (leader, partitions) in &by_leader {
            let topics = [FetchTopic {
                topic: self.topic,
                partitions: Array::from(partitions),
                ..Default::default()
            }];
            let wait_ms = IDLE_ROUND_MS.div_ceil(by_leader.len()) as i32;
            let request = FetchRequest {
                max_wait_ms: if idle { wait_ms } else { 0 },
                isolation_level: i8::from(self.read_committed),
                min_bytes: 1,
                max_bytes: FETCH_BYTES_MAX,
                topics: Array::from(&topics),
                ..Default::default()
            };
            let response = client.call(leader, &request, |response| self.print_response(response));
            for index in response.await? {
                self.skip_deleted(client, index).await?;
            }
        }
        self.metadata = Some(metadata);
        Ok(())
    }

    /// Returns the partitions whose position is out of range.
    fn print_response(&mut self, response: FetchResponse<'_>) -> Result<Vec<i32>> {
        check(response.error_code, None)?;
        let mut out_of_range = Vec::new();
        let topics = response.responses.iter();
        for data in topics.flat_map(|topic| topic.partitions.iter()) {
            let index = data.partition_index;
            if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                out_of_range.push(index);
                continue;
            }
            check(data.error_code, None)
                .and_then(|()| self.print_records(&data))
                .with_context(|| format!("partition {index}"))?;
        }
        Ok(out_of_range)
    }

    fn print_records(&mut self, data: &PartitionData<'_>) -> Result<()> {
        let (index, records) = (data.partition_index, data.records.unwrap_or_default());
        let mut aborted = AbortedFilter::new(data);
        let position = self.positions.get_mut(&index);
        let (next, stop) = position.context("the partition was not requested")?;
        for batch in records.batches() {
            let batch = match batch {
                // A broker may cut the last batch at the byte limit.
                Err(BatchError::TooShort { .. }) => break,
                batch => batch?,
            };
            batch.check_crc()?;
            let header = &batch.header;
            let payload = bench::codec::records(&batch)?;
            let marker = header
                .attributes
                .is_control()
                .then(|| marker::decode(&payload));
            if !aborted.skips(header, marker.flatten().is_some_and(|it| !it.commit)) {
                for record in RecordIter::new(&payload) {
                    let record = record?;
                    let offset = header
                        .base_offset
                        .saturating_add(record.offset_delta.into());
                    if self.records_left == 0 {
                        return Ok(());
                    }
                    if (*next..*stop).contains(&offset) {
                        self.printer.print((index, offset), header, record)?;
                        self.records_left -= 1;
                        *next = offset + 1;
                    }
                }
            }
            *next = header.last_offset().saturating_add(1).min(*stop).max(*next);
        }
        Ok(())
    }

    /// Continues at the log start if retention has overtaken the consumer.
    async fn skip_deleted(&mut self, client: &mut Client, index: i32) -> Result<()> {
        let partition = [(self.topic.to_owned(), index)];
        let log = client.log_ranges(&partition).await?.into_values().next();
        let (Some(log), Some((next, _))) = (log, self.positions.get_mut(&index)) else {
            return Ok(());
        };
        ensure!(
            *next <= log.end,
            "partition {index} now ends at offset {}, before offset {next}: it was truncated or recreated",
            log.end
        );
        if *next < log.start {
            output::warn(format!(
                "millrace: offsets {next} to {} of partition {index} were deleted before they were read",
                log.start - 1
            ));
            *next = log.start;
        }
        Ok(())
    }
}
