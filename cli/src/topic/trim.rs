//! `millrace topic trim`: deletes the records before an offset or a time.

use crate::confirm::Confirmation;
use crate::output::{self, Format, Table};
use crate::target::Identity;
use crate::time::{format_time, parse_past_time};
use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args, value_parser};
use kafka_client::error::check;
use kafka_client::offsets::{Offsets, TopicPartition};
use kafka_client::{Client, REQUEST_TIMEOUT_MS, retry};
use serde_json::json;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use wire::{Array, ErrorCode};

#[derive(Args)]
#[command(group = ArgGroup::new("bound").required(true))]
pub(super) struct Trim {
    /// The topic whose oldest records to delete
    topic: String,
    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Delete the records before this offset
    #[arg(long, group = "bound", value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    before: Option<i64>,
    /// Delete the records before the first one at or after this past time: a date in UTC, 2026-01-31T12:00:00Z, an age such as 15m, or Unix milliseconds
    #[arg(long, group = "bound", value_name = "TIME", allow_hyphen_values = true, value_parser = parse_past_time)]
    before_time: Option<i64>,
    /// Delete all records that exist now
    #[arg(long, group = "bound")]
    all: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn run(
    client: &mut Client,
    cluster: &Identity,
    options: &Trim,
    format: Format,
) -> Result<()> {
    let topic = options.topic.as_str();
    let partitions = client.partitions(&[topic], &options.partition).await?;
    // In this order: a record that arrives between the two lookups is after the end that counts.
    let ranges = client.log_ranges(&partitions).await?;
    let at_time = match options.before_time {
        Some(ms) => {
            output::note(&format!("--before-time is {}", format_time(ms)));
            client.offsets_at(&partitions, ms).await?
        }
        None => Offsets::new(),
    };
    let (mut bounds, mut count) = (Offsets::new(), 0_i64);
    for key in partitions {
        let index = key.1;
        let log = ranges.get(&key).cloned();
        let log = log.with_context(|| format!("partition {topic}-{index} has no leader"))?;
        if options.before_time.is_some() && !at_time.contains_key(&key) {
            // A partition that lost its leader between the lookups is missing too, and must not be emptied.
            client
                .metadata(Some(&[topic]))
                .await?
                .leader(topic, index)?;
        }
        let by_time = at_time.get(&key).map(|offset| log.end.min(*offset));
        let bound = options.before.or(by_time).unwrap_or(log.end);
        ensure!(
            bound <= log.end,
            "partition {topic}-{index} ends at offset {}, before offset {bound}; nothing was deleted",
            log.end
        );
        count = count.saturating_add((bound - log.start).max(0));
        bounds.insert(key, bound.max(log.start));
    }
    let mut effect = format!(
        "deletes up to {count} records from {} partitions of topic {topic}",
        bounds.len()
    );
    if bounds.iter().all(|(key, bound)| *bound == ranges[key].end) {
        effect.push_str(", which leaves them empty");
    }
    options.confirmation.ask(cluster, &effect)?;
    let (mut table, mut failures) = (
        Table::new(&["topic", "partition", "start_offset"]),
        Vec::new(),
    );
    for (key, bound) in &bounds {
        match retry(async || delete_before(client, key, *bound).await).await {
            Ok(start) => table.row([json!(topic), json!(key.1), json!(start)]),
            Err(error) => failures.push(error.context(format!("cannot trim {topic}-{}", key.1))),
        }
    }
    format.outcomes(&table, &failures)
}

/// Returns the new log start offset.
async fn delete_before(client: &mut Client, key: &TopicPartition, offset: i64) -> Result<i64> {
    let (name, partition_index) = (key.0.as_str(), key.1);
    let partitions = [DeleteRecordsPartition {
        partition_index,
        offset,
    }];
    let topics = [DeleteRecordsTopic {
        name,
        partitions: Array::from(&partitions),
    }];
    let request = DeleteRecordsRequest {
        topics: Array::from(&topics),
        timeout_ms: REQUEST_TIMEOUT_MS,
    };
    let metadata = client.metadata(Some(&[name])).await?;
    let response = client.call(
        metadata.leader(name, partition_index)?,
        &request,
        |response| {
            let result = response
                .topics
                .iter()
                .flat_map(|it| it.partitions.iter())
                .next();
            let result = result.context("the response has no partition")?;
            let reason = (result.error_code == ErrorCode::PolicyViolation.code()).then_some(
                "the topic has deletion.protection, is only compacted, or is a mirror's copy",
            );
            check(result.error_code, reason).map(|()| result.low_watermark)
        },
    );
    response.await
}
