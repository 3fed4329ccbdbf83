//! Keeps the offsets topic equal to the committed offsets, on the shard that leads its partition.
//!
//! The writer knows a hash of the latest value of each key in the log. It builds that table by reading the log, and is dropped after any
//! failure, so it never relies on an append whose outcome is unknown.

use super::format;
use crate::io::Io;
use crate::limits::MEMORY_WAIT_MS;
use crate::partition::Isolation;
use crate::partition::admission::checks::Author;
use crate::partition::admission::validation::batch_fill_bytes;
use crate::partition::placement::routes::{PartitionKey, Readable};
use crate::partition::reading::fetch::{self, PartitionRead, ReadLimit};
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use compression::Decoder;
use config_tables::topic_config::BATCH_BYTES_MAX;
use control_api::calls::{ExportOffsets, ListChangedOffsets};
use control_api::ids::TopicId;
use control_api::message::{CommittedOffset, ControlError};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use wire::{BATCH_HEADER_BYTES, Batch, BatchBuilder, ErrorCode, RecordIter, Records};

const READ_BYTES: usize = 256 << 10;
/// Batches are filled up to this size, or to the topic's limit if that is lower.
const BATCH_BYTES: usize = 256 << 10;
/// An upper bound of a record without its key and its value.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// The hash of each value, by key suffix.
type GroupTable = BTreeMap<Box<[u8]>, u64>;

#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("the controllers failed: {0}")]
    Control(#[from] ControlError),
    #[error("the log failed: {0}")]
    Log(ErrorCode),
}

pub(super) struct Writer<'a, I: Io> {
    shard: &'a Shard<I>,
    key: PartitionKey,
    leader_epoch: i32,
    /// By key prefix.
    table: BTreeMap<Vec<u8>, GroupTable>,
    cursor: Option<u64>,
    /// The name that the table has for each topic with offsets, or `None` if it was deleted.
    topic_names: BTreeMap<TopicId, Option<String>>,
    batch: Option<BatchBuilder>,
    /// Whether the metadata is known to have every topic of the offsets at hand.
    is_metadata_current: bool,
    pace: Pace,
    size_warnings: LogLimit,
}

impl<'a, I: Io> Writer<'a, I> {
    pub(super) async fn load(shard: &'a Shard<I>, key: PartitionKey) -> Result<Self, WriteError> {
        let partition = shard.partitions.held_here(key).map_err(WriteError::Log)?;
        let end = partition.log_end();
        if partition.high_watermark() < end || !partition.verification().knows_its_end() {
            return Err(WriteError::Log(ErrorCode::OffsetNotAvailable));
        }
        let mut writer = Writer {
            shard,
            key,
            leader_epoch: partition.leader_epoch(),
            table: BTreeMap::new(),
            cursor: None,
            topic_names: BTreeMap::new(),
            batch: None,
            is_metadata_current: false,
            pace: Pace::default(),
            size_warnings: LogLimit::default(),
        };
        let mut offset = partition.earliest_offset().0;
        while offset < end.0 {
            offset = writer.read_from(offset).await?;
        }
        Ok(writer)
    }

    /// Whether nobody else can have written to the log since it was loaded.
    pub(super) fn is_valid_for(&self, key: PartitionKey) -> bool {
        let partition = self.shard.partitions.held_here(key);
        key == self.key && partition.is_ok_and(|it| it.leader_epoch() == self.leader_epoch)
    }

    /// Appends what has changed since the last call.
    pub(super) async fn catch_up(&mut self) -> Result<(), WriteError> {
        if self.has_outdated_names() {
            self.topic_names.clear();
            self.cursor = None;
        }
        let changed = self
            .shard
            .peers
            .call_controller(ListChangedOffsets {
                cursor: self.cursor,
            })
            .await?;
        self.is_metadata_current = false;
        match changed.groups {
            Some(groups) => {
                for (group, offsets) in groups.0 {
                    let prefix = format::key_prefix(&group);
                    let old = self.table.remove(&prefix).unwrap_or_default();
                    self.write_group(prefix, old, &offsets).await?;
                }
            }
            None => self.compare_all().await?,
        }
        self.flush().await?;
        self.cursor = Some(changed.cursor);
        Ok(())
    }

    /// The controllers keep the offsets of a topic that can be undeleted, so they report no change
    /// when it is deleted or comes back.
    fn has_outdated_names(&self) -> bool {
        self.shard.with_image(|image| {
            let name = |topic: &TopicId| image.visible_topic(*topic).map(|it| &it.name);
            (self.topic_names.iter()).any(|(topic, known)| name(topic) != known.as_ref())
        })
    }

    /// Returns the offset after what it has read.
    async fn read_from(&mut self, mut offset: i64) -> Result<i64, WriteError> {
        let read = PartitionRead {
            key: self.key,
            offset,
            bytes_max: READ_BYTES,
            current_leader_epoch: self.leader_epoch,
            last_fetched_epoch: -1,
            readable: Readable::Leader,
            isolation: Isolation::ReadUncommitted,
        };
        let limit = ReadLimit {
            bytes_max: READ_BYTES,
            at_least_one: true,
        };
        let outcome = fetch::read_one(&self.shard.partitions, read, limit)
            .await
            .map_err(WriteError::Log)?;
        let bytes = Vec::from_iter(outcome.records.slices.iter().map(|slice| &slice[..])).concat();
        drop(outcome);
        if bytes.is_empty() {
            self.shard
                .io
                .sleep_until(self.shard.io.now().after_ms(MEMORY_WAIT_MS))
                .await;
        }
        for batch in Records::from_slice(&bytes).batches() {
            let batch = batch.map_err(|error| WriteError::Log(error.code()))?;
            offset = batch.header.last_offset() + 1;
            let records = decompress(&batch).ok_or(WriteError::Log(ErrorCode::CorruptMessage))?;
            for record in RecordIter::new(&records) {
                self.pace.step().await;
                let record = record.map_err(|_| WriteError::Log(ErrorCode::CorruptMessage))?;
                if let Some((prefix, suffix)) = record.key.and_then(format::split_key) {
                    self.remember(prefix, suffix, record.value);
                }
            }
        }
        Ok(offset)
    }

    fn remember(&mut self, prefix: &[u8], suffix: &[u8], value: Option<&[u8]>) {
        let group = self.table.entry(prefix.to_vec()).or_default();
        match value {
            Some(value) => group.insert(suffix.into(), hash(value)),
            None => group.remove(suffix),
        };
        if group.is_empty() {
            self.table.remove(prefix);
        }
    }

    async fn compare_all(&mut self) -> Result<(), WriteError> {
        let mut unseen = std::mem::take(&mut self.table);
        let mut after = None;
        loop {
            let page = self
                .shard
                .peers
                .call_controller(ExportOffsets { after })
                .await?;
            self.is_metadata_current = false;
            for (group, offsets) in &page.0 {
                let prefix = format::key_prefix(group);
                let old = unseen.entry(prefix.clone()).or_default();
                self.write_offsets(&prefix, old, offsets).await?;
            }
            after = page.last_key();
            if after.is_none() {
                break;
            }
        }
        for (prefix, old) in unseen {
            self.write_group(prefix, old, &[]).await?;
        }
        Ok(())
    }

    /// Writes the offsets that differ from `old`, and tombstones for the rest of it.
    async fn write_group(
        &mut self,
        prefix: Vec<u8>,
        mut old: GroupTable,
        offsets: &[CommittedOffset],
    ) -> Result<(), WriteError> {
        self.write_offsets(&prefix, &mut old, offsets).await?;
        for suffix in old.into_keys() {
            self.append(&prefix, &suffix, None).await?;
        }
        Ok(())
    }

    /// Moves the offsets from `old` to the table, and writes those that differ.
    async fn write_offsets(
        &mut self,
        prefix: &[u8],
        old: &mut GroupTable,
        offsets: &[CommittedOffset],
    ) -> Result<(), WriteError> {
        for offset in offsets {
            self.pace.step().await;
            let Some(suffix) = self.key_suffix(offset).await? else {
                continue;
            };
            let value = format::value(offset);
            self.remember(prefix, &suffix, Some(&value));
            if old.remove(&suffix[..]) != Some(hash(&value)) {
                self.append(prefix, &suffix, Some(&value)).await?;
            }
        }
        Ok(())
    }

    /// `None` if the topic was deleted.
    async fn key_suffix(
        &mut self,
        offset: &CommittedOffset,
    ) -> Result<Option<Vec<u8>>, WriteError> {
        loop {
            let name = (self.shard)
                .with_image(|image| Some(image.visible_topic(offset.topic)?.name.clone()));
            if name.is_some() || self.is_metadata_current {
                let suffix = name
                    .as_ref()
                    .map(|it| format::key_suffix(it, offset.partition));
                // An earlier name stays, because other groups' keys may have it.
                self.topic_names.entry(offset.topic).or_insert(name);
                return Ok(suffix);
            }
            internal_client::refresh_metadata(self.shard).await?;
            self.is_metadata_current = true;
        }
    }

    async fn append(
        &mut self,
        prefix: &[u8],
        suffix: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), WriteError> {
        let key = [prefix, suffix].concat();
        let route = self.shard.partitions.topic_with_id(self.key.topic);
        let fill_bytes = route.map_or(0, |it| batch_fill_bytes(&it.config).min(BATCH_BYTES));
        let used_bytes =
            BATCH_HEADER_BYTES + self.batch.as_ref().map_or(0, |it| it.records().len());
        let record_bytes = RECORD_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        // One group's long metadata must not stop the copy for all others.
        if BATCH_HEADER_BYTES + record_bytes > fill_bytes {
            self.flush().await?;
            self.add(&key, value);
            return match self.flush().await {
                Err(WriteError::Log(ErrorCode::MessageTooLarge)) => {
                    self.report_oversized(record_bytes);
                    Ok(())
                }
                result => result,
            };
        }
        if used_bytes + record_bytes > fill_bytes {
            self.flush().await?;
        }
        self.add(&key, value);
        Ok(())
    }

    fn report_oversized(&self, bytes: usize) {
        (self.shard.metrics.families.share.offsets_topic_failures).inc();
        if let Some(suppressed) = self.size_warnings.allow(self.shard.io.now()) {
            tracing::warn!(
                bytes,
                suppressed,
                "skipped an offset that exceeds the offsets topic's max.message.bytes"
            );
        }
    }

    fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let now_ms = self.shard.io.wall_clock_ms();
        let batch = self.batch.get_or_insert_with(|| BatchBuilder::new(now_ms));
        batch.record(now_ms, Some(key), value, &[]);
    }

    async fn flush(&mut self) -> Result<(), WriteError> {
        let Some(batch) = self.batch.take() else {
            return Ok(());
        };
        if !self.is_valid_for(self.key) {
            return Err(WriteError::Log(ErrorCode::NotLeaderOrFollower));
        }
        internal_client::append_here(
            self.shard,
            self.key,
            Author::OffsetsTopicWriter,
            batch.build(),
        )
        .await
        .map_err(WriteError::Log)
    }
}

/// `None` if the batch is corrupt. One that compaction has emptied has no payload.
fn decompress(batch: &Batch<'_>) -> Option<Vec<u8>> {
    if batch.header.records_count == 0 {
        return Some(Vec::new());
    }
    let codec = batch.header.attributes.compression().ok()?;
    let decoder = Decoder::new(codec, batch.records.contiguous()?, BATCH_BYTES_MAX).ok()?;
    decoder.into_vec(BATCH_BYTES_MAX).ok()
}

fn hash(value: &[u8]) -> u64 {
    SipHasher13::new().hash(value)
}
