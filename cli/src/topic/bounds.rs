//! Where `millrace topic consume` begins and stops in each partition.

use super::progress::{Position, Positions};
use crate::model::time_search::first_offsets_at;
use crate::output;
use crate::time::{parse_past_time, parse_time};
use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use kafka_client::Client;
use kafka_client::offsets::{Offsets, TopicPartition};

#[derive(Args)]
pub(super) struct Bounds {
    /// Where to begin in each partition: `start`, `end`, an offset, or -N for the last N offsets. A group's committed offset takes precedence
    #[arg(short, long, default_value = "start", allow_negative_numbers = true, value_parser = parse_start)]
    offset: Start,
    /// Begin at the first record at or after this time: a date in UTC, 2026-01-31T12:00:00Z, an age such as 15m, or Unix milliseconds
    #[arg(long, conflicts_with = "offset", value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    start_time: Option<i64>,
    /// Stop before this offset in each partition. Without --until-end, wait until every partition has reached it
    #[arg(long, value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    end_offset: Option<i64>,
    /// Stop before the first record at or after this past time, or else at the partition's end. It has the forms of --start-time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_past_time)]
    end_time: Option<i64>,
    /// Exit after the records that exist now, instead of waiting for more. In a group, exit once its members have read them
    #[arg(short = 'e', long)]
    pub(super) until_end: bool,
    /// Skip aborted transactions, and wait for open ones. With --until-end, stop before the first open one. This is the default
    #[arg(long)]
    read_committed: bool,
    /// Also print the records of aborted and open transactions
    #[arg(long, conflicts_with = "read_committed")]
    read_uncommitted: bool,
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
        _ if text.contains('@') => Err("use --start-time and --end-time for times"),
        _ if text.contains(':') => Err("use --offset and --end-offset for a range"),
        (_, Err(_)) => Err("expected start, end, an offset or -N"),
    }
}

impl Bounds {
    pub(super) fn reads_committed(&self) -> bool {
        self.read_committed || !self.read_uncommitted
    }

    /// Whether every partition has an offset to stop at.
    pub(super) fn has_end(&self) -> bool {
        self.until_end || self.end_offset.is_some() || self.end_time.is_some()
    }

    pub(super) async fn positions(
        &self,
        client: &mut Client,
        partitions: &[TopicPartition],
        committed: &Offsets,
    ) -> Result<Positions> {
        self.check_order()?;
        let ranges = client.log_ranges(partitions).await?;
        let stable = match self.reads_committed() {
            true => client.last_stable_offsets(partitions).await?,
            false => Offsets::new(),
        };
        let mut search = async |time_ms| match time_ms {
            Some(ms) => first_offsets_at(client, &ranges, ms).await.map(Some),
            None => Ok(None),
        };
        let at_start_time = search(self.start_time).await?;
        let at_end_time = search(self.end_time).await?;
        let mut positions = Positions::new();
        for partition in partitions {
            let (topic, index) = partition;
            let log = ranges.get(partition);
            let log = log.with_context(|| format!("partition {topic}-{index} has no leader"))?;
            let end = stable.get(partition).map_or(log.end, |it| log.end.min(*it));
            if self.until_end && end < log.end {
                output::note(&format!(
                    "partition {topic}-{index} has an open transaction, so it is read only up to offset {end}"
                ));
            }
            let found = |offsets: &Offsets| offsets.get(partition).copied().unwrap_or(log.end);
            let chosen = committed.get(partition).copied();
            let next = match (chosen.or(at_start_time.as_ref().map(found)), self.offset) {
                (Some(offset), _) | (None, Start::At(offset)) => offset,
                (None, Start::BeforeEnd(records)) => end.saturating_sub(records),
            };
            let stops = [
                self.until_end.then_some(end),
                self.end_offset,
                at_end_time.as_ref().map(found),
            ];
            let position = Position {
                next: next.max(log.start).min(log.end),
                stop: stops.into_iter().flatten().min().unwrap_or(i64::MAX),
            };
            positions.insert(partition.clone(), position);
        }
        Ok(positions)
    }

    fn check_order(&self) -> Result<()> {
        if let (Start::At(start), Some(end)) = (self.offset, self.end_offset) {
            ensure!(start <= end, "--end-offset is before --offset");
        }
        if let (Some(start), Some(end)) = (self.start_time, self.end_time) {
            ensure!(start <= end, "--end-time is before --start-time");
        }
        Ok(())
    }
}
