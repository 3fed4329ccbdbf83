//! `millrace mirror rollback`: appends what promoted topics got since their cut to the cluster that
//! they came from, and translates the groups' offsets.
//!
//! It keeps no state. A second run compares what the first has written, and continues after it.

use super::mirror_records::{OwnedRecord, RecordReader};
use super::mirror_reverse::Pair;
use anyhow::{Context, Result, bail, ensure};
use kafka_client::Client;
use kafka_client::error::check;
use kafka_client::offsets::{LATEST, Offsets, TopicPartition};
use kafka_client::share_groups::SHARE;
use std::collections::{BTreeMap, BTreeSet};
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{Array, BatchBuilder, Compression, Records};

/// It is also at most half of `max.message.bytes`. A larger record is sent alone.
const BATCH_BYTES_MAX: usize = 256 << 10;
const ACKS_ALL: i16 = -1;
const TIMEOUT_MS: i32 = 20_000;

#[derive(Default)]
pub(super) struct Totals {
    pub(super) records: u64,
    pub(super) groups: usize,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Group {
    pub(super) name: String,
    is_share_group: bool,
    pub(super) offsets: Offsets,
}

/// Appends to one partition, and checks that nobody else does.
struct Appender<'a> {
    partition: &'a TopicPartition,
    next_offset: i64,
    pending: Vec<OwnedRecord>,
    pending_bytes: usize,
    batch_bytes_max: usize,
}

pub(super) async fn run(here: &mut Client, former: &mut Client, pairs: &[Pair]) -> Result<Totals> {
    let names = Vec::from_iter(pairs.iter().map(|it| it.name.as_str()));
    let partitions = here.partitions(&names, &[]).await?;
    let ranges = here.log_ranges(&partitions).await?;
    let stable_ends = here.last_stable_offsets(&partitions).await?;
    let former_partitions = former.partitions(&names, &[]).await?;
    let former_ends = former.offsets_at(&former_partitions, LATEST).await?;
    let groups = read_groups(here, &names).await?;
    for group in &groups {
        here.require_no_members(&group.name)
            .await
            .context("in this cluster")?;
        former
            .require_no_members(&group.name)
            .await
            .context("in the former source")?;
    }
    let mut totals = Totals::default();
    let batch_limits = former
        .topic_config_values(&names, "max.message.bytes")
        .await?;
    let mut copies = Vec::new();
    for partition in &partitions {
        let (name, number) = partition;
        let log = ranges.get(partition);
        let log = log.with_context(|| format!("{name}-{number} has no leader"))?;
        ensure!(
            stable_ends.get(partition) == Some(&log.end),
            "{name}-{number} has an open transaction"
        );
        let former_end = *former_ends.get(partition).with_context(|| {
            format!("{name}-{number} is missing in the former source, or has no leader there")
        })?;
        let pair = pairs.iter().find(|it| it.name == *name);
        let cut = pair.and_then(|it| it.handover.cuts.get(&number.unsigned_abs()));
        let cut = cut.map_or(0, |it| it.end);
        ensure!(
            cut <= former_end,
            "the former source has lost records of {name}-{number}"
        );
        if cut < log.start {
            totals.warnings.push(format!(
                "offsets {cut} to {} of {name}-{number} are deleted here, and are not rolled back",
                log.start - 1
            ));
        }
        let batch_limit = batch_limits
            .get(name)
            .and_then(|it| it.parse::<usize>().ok());
        let copy = PartitionCopy {
            partition,
            cut,
            offsets: log.start.max(cut)..log.end,
            former_end,
            batch_bytes_max: batch_limit.map_or(BATCH_BYTES_MAX, |it| BATCH_BYTES_MAX.min(it / 2)),
        };
        copy.verify(here, former).await?;
        copies.push(copy);
    }
    for (name, policy) in here.topic_config_values(&names, "cleanup.policy").await? {
        totals.warnings.extend(policy.contains("compact").then(|| format!("topic {name} is compacted, so deletions older than its delete.retention.ms may not be rolled back")));
    }
    let mut translated = BTreeMap::new();
    for copy in copies {
        let partition = copy.partition;
        let wanted = groups
            .iter()
            .filter_map(|it| it.offsets.get(partition).copied());
        let (appended, offsets) = copy.run(here, former, wanted.collect()).await?;
        totals.records += appended;
        translated.insert(partition, offsets);
    }
    let ends = here.offsets_at(&partitions, LATEST).await?;
    if let Some(((name, _), _)) = ranges
        .iter()
        .find(|(key, log)| ends.get(*key) != Some(&log.end))
    {
        bail!(
            "topic {name} is still being written here; stop its producers, and run the command again"
        );
    }
    for group in groups {
        let offsets = group.offsets.iter().filter_map(|(partition, offset)| {
            Some((partition.clone(), *translated.get(partition)?.get(offset)?))
        });
        let offsets = Offsets::from_iter(offsets);
        match group.is_share_group {
            true => former.reset_share_offsets(&group.name, &offsets).await?,
            false => former.commit(&group.name, None, &offsets).await?,
        }
        totals.groups += 1;
    }
    Ok(totals)
}

/// The groups that have offsets in these topics, with only those.
pub(super) async fn read_groups(client: &mut Client, topics: &[&str]) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    for (name, listed) in client.list_groups().await? {
        let is_share_group = listed.kind.eq_ignore_ascii_case(SHARE);
        let mut offsets = match is_share_group {
            true => {
                let starts = client.share_offsets(&name).await?.into_iter();
                starts.map(|(key, it)| (key, it.start)).collect()
            }
            false => client.committed(&name).await?,
        };
        offsets.retain(|(topic, _), _| topics.contains(&topic.as_str()));
        groups.extend((!offsets.is_empty()).then_some(Group {
            name,
            is_share_group,
            offsets,
        }));
    }
    Ok(groups)
}

struct PartitionCopy<'a> {
    partition: &'a TopicPartition,
    cut: i64,
    offsets: std::ops::Range<i64>,
    former_end: i64,
    batch_bytes_max: usize,
}

impl PartitionCopy<'_> {
    /// Fails unless what the former source has after the cut is the start of what it is to get.
    async fn verify(&self, here: &mut Client, former: &mut Client) -> Result<()> {
        let (name, number) = self.partition;
        let mut own = RecordReader::new(self.partition, self.offsets.clone());
        let mut written = RecordReader::new(self.partition, self.cut..self.former_end);
        while let Some(found) = written.next(former).await? {
            // The former source may set its own timestamps.
            let is_same = |it: OwnedRecord| {
                found.key == it.key && found.value == it.value && found.headers == it.headers
            };
            ensure!(
                own.next(here).await?.is_some_and(is_same),
                "the former source has other records after the cut of {name}-{number}, at offset {}; they are late writes",
                found.offset
            );
        }
        Ok(())
    }

    /// Returns how many records it has appended, and the former source's offset for each of `wanted`.
    async fn run(
        self,
        here: &mut Client,
        former: &mut Client,
        mut wanted: BTreeSet<i64>,
    ) -> Result<(u64, BTreeMap<i64, i64>)> {
        let mut own = RecordReader::new(self.partition, self.offsets.clone());
        let mut written = RecordReader::new(self.partition, self.cut..self.former_end);
        let mut appender = Appender {
            partition: self.partition,
            next_offset: self.former_end,
            pending: Vec::new(),
            pending_bytes: 0,
            batch_bytes_max: self.batch_bytes_max,
        };
        let mut translated = BTreeMap::new();
        let mut place = |offset: i64, target: i64| {
            translated.insert(offset, if offset <= self.cut { offset } else { target });
        };
        while let Some(record) = own.next(here).await? {
            let later = wanted.split_off(&(record.offset + 1));
            let target = match written.next(former).await? {
                Some(found) => found.offset,
                None => appender.push(former, record).await?,
            };
            std::mem::replace(&mut wanted, later)
                .into_iter()
                .for_each(|it| place(it, target));
        }
        appender.flush(former).await?;
        wanted
            .into_iter()
            .for_each(|it| place(it, appender.next_offset));
        Ok((appender.next_offset.abs_diff(self.former_end), translated))
    }
}

impl Appender<'_> {
    /// Returns the offset that the record gets.
    async fn push(&mut self, client: &mut Client, record: OwnedRecord) -> Result<i64> {
        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers = record
            .headers
            .iter()
            .map(|(key, value)| key.len() + length(value) + 8);
        let bytes = length(&record.key) + length(&record.value) + headers.sum::<usize>() + 24;
        if self.pending_bytes + bytes > self.batch_bytes_max {
            self.flush(client).await?;
        }
        self.pending_bytes += bytes;
        self.pending.push(record);
        Ok(self.next_offset + self.pending.len() as i64 - 1)
    }

    /// It never retries, because a request without a response may have been appended.
    async fn flush(&mut self, client: &mut Client) -> Result<()> {
        let Some(first) = self.pending.first() else {
            return Ok(());
        };
        let mut builder = BatchBuilder::new(first.timestamp);
        for record in &self.pending {
            let headers = record
                .headers
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_deref()));
            let headers = Vec::from_iter(headers);
            builder.record(
                record.timestamp,
                record.key.as_deref(),
                record.value.as_deref(),
                &headers,
            );
        }
        // A record may fit `max.message.bytes` only when it is compressed.
        let payload = bench::codec::compress(Compression::Zstd, builder.records())?;
        let batch = builder.build_compressed(Compression::Zstd, &payload);
        let (name, number) = self.partition;
        let partitions = [PartitionProduceData {
            index: *number,
            records: Some(Records::from_slice(&batch)),
        }];
        let topics = [TopicProduceData {
            name,
            partition_data: Array::from(&partitions),
            ..Default::default()
        }];
        let request = ProduceRequest {
            transactional_id: None,
            acks: ACKS_ALL,
            timeout_ms: TIMEOUT_MS,
            topic_data: Array::from(&topics),
        };
        let metadata = client.metadata(Some(&[name])).await?;
        let appended = client.call(metadata.leader(name, *number)?, &request, |response| {
            let result = response
                .responses
                .iter()
                .flat_map(|it| it.partition_responses.iter())
                .next();
            let result = result.context("the response lacks the partition")?;
            check(result.error_code, result.error_message)?;
            Ok(result.base_offset)
        });
        let base_offset = appended.await.with_context(|| {
            format!(
                "cannot append to {name}-{number} in the former source; the command can be repeated"
            )
        })?;
        ensure!(
            base_offset == self.next_offset,
            "another producer writes to {name}-{number} in the former source"
        );
        self.next_offset += self.pending.len() as i64;
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }
}
