//! `millrace mirror rollback`: appends what promoted topics got since their cut to the cluster that
//! they came from, and translates the groups' offsets.
//!
//! It keeps no state. A second run compares what the first has written, and continues after it.

mod deletions;
pub(crate) mod freeze;

use super::records::{OwnedRecord, RecordReader};
use super::reverse::{Pair, cut_of};
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use config_tables::topic_config::TopicConfig;
use kafka_client::Client;
use kafka_client::error::check;
use kafka_client::offsets::{LATEST, Offsets, TopicPartition};
use kafka_client::share_groups::{SHARE, ShareOffset};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{Array, BatchBuilder, Compression, Records};

/// It is also at most half of `max.message.bytes`. A larger record is sent alone.
const BATCH_BYTES_MAX: usize = 256 << 10;
const ACKS_ALL: i16 = -1;
const TIMEOUT_MS: i32 = 20_000;
const TOPICS_PER_REQUEST: usize = 100;

#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) records: u64,
    /// For the keys whose own tombstones compaction had removed.
    pub(crate) tombstones: u64,
    pub(crate) groups: usize,
    pub(crate) warnings: Vec<String>,
}

pub(crate) struct Group {
    pub(crate) name: String,
    /// `None` unless it is a share group.
    shares: Option<BTreeMap<TopicPartition, ShareOffset>>,
    pub(crate) offsets: Offsets,
}

/// Appends to one partition, and checks that nobody else does.
struct Appender<'a> {
    partition: &'a TopicPartition,
    next_offset: i64,
    pending: Vec<OwnedRecord>,
    pending_bytes: usize,
    batch_bytes_max: usize,
}

/// A rollback that both clusters permit as they are now.
pub(crate) struct Plan {
    copies: Vec<PartitionCopy>,
    groups: Vec<Group>,
    warnings: Vec<String>,
}

impl Plan {
    /// Changes nothing.
    pub(crate) async fn make(
        here: &mut Client,
        former: &mut Client,
        pairs: &[Pair],
        options: &RollbackOptions,
    ) -> Result<Plan> {
        let names = Vec::from_iter(pairs.iter().map(|it| it.name.as_str()));
        let partitions = here.partitions(&names, &[]).await?;
        let ranges = here.log_ranges(&partitions).await?;
        let stable_ends = here.last_stable_offsets(&partitions).await?;
        let former_partitions = former.partitions(&names, &[]).await?;
        let former_ranges = former.log_ranges(&former_partitions).await?;
        let configs = read_configs(here, &names).await?;
        let former_configs = read_configs(former, &names).await?;
        let groups = read_groups(here, &names).await?;
        for group in &groups {
            group.check_movable(here, former, &ranges).await?;
        }
        let mut copies = Vec::new();
        let mut warnings = Vec::new();
        for partition in partitions {
            let (name, number) = &partition;
            let log = ranges.get(&partition).cloned();
            let log = log.with_context(|| format!("{name}-{number} has no leader"))?;
            ensure!(
                stable_ends.get(&partition) >= Some(&log.end),
                "{name}-{number} has an open transaction"
            );
            let former_log = former_ranges.get(&partition).cloned().with_context(|| {
                format!("{name}-{number} is missing in the former source, or has no leader there")
            })?;
            let cut = cut_of(pairs, &partition);
            ensure!(
                cut <= former_log.end,
                "the former source has lost records of {name}-{number}"
            );
            if cut < log.start {
                warnings.push(format!(
                    "offsets {cut} to {} of {name}-{number} are deleted here, and are not rolled back",
                    log.start - 1
                ));
            }
            let both = configs.get(name).zip(former_configs.get(name));
            let (config, former_config) = both.with_context(|| format!("topic {name} is gone"))?;
            let is_compacted_here = config.compaction.is_some();
            let is_keyed = is_compacted_here || former_config.compaction.is_some();
            let has_changed = cut < log.end || former_log.start < log.start;
            let mut copy = PartitionCopy {
                partition,
                cut,
                log,
                former_log,
                batch_bytes_max: BATCH_BYTES_MAX.min(former_config.max_message_bytes as usize / 2),
                is_compacted_here,
                missing_keys: 0,
            };
            copy.verify(here, former).await?;
            if is_keyed && has_changed && !options.keep_deleted {
                copy.missing_keys =
                    deletions::count_missing_keys(&copy, here, former, options.delete_keys).await?;
            }
            if !options.keep_deleted && !is_compacted_here {
                deletions::check_trimmed(&copy, former, former_config.retention_ms).await?;
            }
            copies.push(copy);
        }
        Ok(Plan {
            copies,
            groups,
            warnings,
        })
    }

    pub(crate) fn missing_keys(&self) -> u64 {
        self.copies.iter().map(|it| it.missing_keys).sum()
    }

    /// The topics must have been read-only since before the plan was made.
    pub(crate) async fn run(self, here: &mut Client, former: &mut Client) -> Result<Totals> {
        let mut totals = Totals {
            warnings: self.warnings,
            ..Totals::default()
        };
        let mut translated = BTreeMap::new();
        for copy in &self.copies {
            let groups = self.groups.iter();
            let wanted = groups.filter_map(|it| it.offsets.get(&copy.partition).copied());
            let offsets = copy
                .run(here, former, wanted.collect(), &mut totals)
                .await?;
            translated.insert(&copy.partition, offsets);
        }
        let partitions = Vec::from_iter(self.copies.iter().map(|it| it.partition.clone()));
        let ends = here.offsets_at(&partitions, LATEST).await?;
        let mut copies = self.copies.iter();
        if let Some(copy) = copies.find(|it| ends.get(&it.partition) != Some(&it.log.end)) {
            bail!("topic {} has changed here meanwhile", copy.partition.0);
        }
        for group in &self.groups {
            let offsets = group.offsets.iter().filter_map(|(partition, offset)| {
                Some((partition.clone(), *translated.get(partition)?.get(offset)?))
            });
            let offsets = Offsets::from_iter(offsets);
            match group.shares {
                Some(_) => former.reset_share_offsets(&group.name, &offsets).await?,
                None => former.commit(&group.name, None, &offsets).await?,
            }
            totals.groups += 1;
        }
        Ok(totals)
    }
}

impl Group {
    async fn check_movable(
        &self,
        here: &mut Client,
        former: &mut Client,
        logs: &BTreeMap<TopicPartition, Range<i64>>,
    ) -> Result<()> {
        let name = &self.name;
        here.require_no_members(name)
            .await
            .context("in this cluster")?;
        former
            .require_no_members(name)
            .await
            .context("in the former source")?;
        for (partition, offset) in self.shares.iter().flatten() {
            let (topic, number) = partition;
            ensure!(
                !logs
                    .get(partition)
                    .is_some_and(|log| offset.is_partly_finished(log)),
                "share group {name} would repeat records of {topic}-{number}, because only its start \
                 offset moves; let it finish that partition, or reset its offsets"
            );
        }
        Ok(())
    }
}

async fn read_configs(
    client: &mut Client,
    topics: &[&str],
) -> Result<BTreeMap<String, TopicConfig>> {
    let mut resolved = BTreeMap::new();
    for topics in topics.chunks(TOPICS_PER_REQUEST) {
        for (name, configs) in client.topic_configs(topics).await? {
            let configs = configs.with_context(|| format!("cannot read the configs of {name}"))?;
            let values = configs
                .into_iter()
                .filter_map(|it| Some((it.name, it.value?)));
            resolved.insert(
                name,
                TopicConfig::resolve(&values.collect(), &BTreeMap::new()),
            );
        }
    }
    Ok(resolved)
}

/// The groups that have offsets in these topics, with only those.
pub(crate) async fn read_groups(client: &mut Client, topics: &[&str]) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    for (name, listed) in client.list_groups().await? {
        let mut shares = None;
        let mut offsets = if listed.kind.eq_ignore_ascii_case(SHARE) {
            let starts = shares.insert(client.share_offsets(&name).await?).iter();
            starts.map(|(key, it)| (key.clone(), it.start)).collect()
        } else {
            client.committed(&name).await?
        };
        offsets.retain(|(topic, _), _| topics.contains(&topic.as_str()));
        groups.extend((!offsets.is_empty()).then_some(Group {
            name,
            shares,
            offsets,
        }));
    }
    Ok(groups)
}

struct PartitionCopy {
    partition: TopicPartition,
    cut: i64,
    log: Range<i64>,
    former_log: Range<i64>,
    batch_bytes_max: usize,
    is_compacted_here: bool,
    /// How many keys have a value in the former source and no record here.
    missing_keys: u64,
}

/// Timestamps do not count, because the former source may set its own.
fn is_same(one: &OwnedRecord, other: &OwnedRecord) -> bool {
    one.key == other.key && one.value == other.value && one.headers == other.headers
}

/// The next record in the former source that is a copy, or claims to be one.
async fn next_copy(
    written: &mut RecordReader<'_>,
    former: &mut Client,
) -> Result<Option<OwnedRecord>> {
    loop {
        match written.next(former).await? {
            Some(record) if deletions::is_added_tombstone(&record) => {}
            record => return Ok(record),
        }
    }
}

impl PartitionCopy {
    /// The records after the cut here, and those in the former source.
    fn readers(&self) -> (RecordReader<'_>, RecordReader<'_>) {
        (
            RecordReader::new(&self.partition, self.log.start.max(self.cut)..self.log.end),
            RecordReader::new(&self.partition, self.cut..self.former_log.end),
        )
    }

    /// False if the log here has lost its end, so that new records lie before the cut.
    async fn reaches_cut(&self, here: &mut Client, former: &mut Client) -> Result<bool> {
        if self.log.end < self.cut {
            return Ok(false);
        }
        if self.cut <= self.log.start.max(self.former_log.start) {
            return Ok(true);
        }
        let last = || RecordReader::new(&self.partition, self.cut - 1..self.cut);
        let both = last().next(here).await?.zip(last().next(former).await?);
        Ok(both.is_none_or(|(own, original)| is_same(&own, &original)))
    }

    /// Fails unless what the former source has after the cut is the start of what it is to get.
    async fn verify(&self, here: &mut Client, former: &mut Client) -> Result<()> {
        let (name, number) = &self.partition;
        ensure!(
            self.reaches_cut(here, former).await?,
            "{name}-{number} has lost records here since its promotion, so its offsets no longer \
             match those of the former source; copy its new records by hand"
        );
        let (mut own, mut written) = self.readers();
        while let Some(found) = next_copy(&mut written, former).await? {
            ensure!(
                own.next(here).await?.is_some_and(|it| is_same(&it, &found)),
                "the former source has other records after the cut of {name}-{number}, at offset {}; they are late writes",
                found.offset
            );
        }
        Ok(())
    }

    /// Returns the former source's offset for each of `wanted`.
    async fn run(
        &self,
        here: &mut Client,
        former: &mut Client,
        mut wanted: BTreeSet<i64>,
        totals: &mut Totals,
    ) -> Result<BTreeMap<i64, i64>> {
        let (mut own, mut written) = self.readers();
        let mut copies_end = self.cut;
        let mut appender = Appender {
            partition: &self.partition,
            next_offset: self.former_log.end,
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
            let target = match next_copy(&mut written, former).await? {
                Some(found) => found.offset,
                None => appender.push(former, record).await?,
            };
            copies_end = target + 1;
            std::mem::replace(&mut wanted, later)
                .into_iter()
                .for_each(|it| place(it, target));
        }
        appender.flush(former).await?;
        wanted.into_iter().for_each(|it| place(it, copies_end));
        totals.records += appender.next_offset.abs_diff(self.former_log.end);
        if self.missing_keys > 0 {
            totals.tombstones +=
                deletions::delete_missing_keys(self, here, former, &mut appender).await?;
        }
        Ok(translated)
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
                .map(|(key, value)| (key.as_slice(), value.as_deref()));
            let headers = Vec::from_iter(headers);
            builder.record_with_headers(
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

#[derive(Args)]
pub(crate) struct RollbackOptions {
    /// Let the former source keep the records and keys that were deleted here
    #[arg(long)]
    pub(crate) keep_deleted: bool,
    /// Delete the former source's keys that a compacted topic no longer has here
    #[arg(long, conflicts_with = "keep_deleted")]
    pub(crate) delete_keys: bool,
    /// Copy nothing, and make the topics writable here again
    #[arg(long, conflicts_with_all = ["keep_deleted", "delete_keys"])]
    pub(super) cancel: bool,
}
