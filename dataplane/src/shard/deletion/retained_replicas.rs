//! The closed replicas of deleted topics that are on this broker's disk. All shards share the list.

use crate::log::Offset;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use control_api::ids::TopicId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) struct RetainedReplicas {
    topics: Mutex<BTreeMap<TopicId, RetainedFiles>>,
    /// By shard, whether it has added what an earlier process left.
    are_listed: Vec<AtomicBool>,
}

struct RetainedFiles {
    /// That of the topic.
    directory: PathBuf,
    replicas: BTreeMap<i32, Replica>,
    bytes: u64,
}

struct Replica {
    /// Only this shard touches the files.
    shard: ShardId,
    bytes: u64,
    /// `None` unless this process has closed the log.
    log_end: Option<Offset>,
}

impl RetainedReplicas {
    pub(in crate::shard) fn new(shards: usize) -> RetainedReplicas {
        RetainedReplicas {
            topics: Mutex::default(),
            are_listed: Vec::from_iter((0..shards).map(|_| AtomicBool::new(false))),
        }
    }

    pub(in crate::shard) fn note_listed(&self, shard: ShardId) {
        self.are_listed[shard.0].store(true, Ordering::Release);
    }

    /// Whether a replica that is not in the list is not on the disk either.
    pub(crate) fn is_complete(&self) -> bool {
        self.are_listed.iter().all(|it| it.load(Ordering::Acquire))
    }

    /// Adds a replica, or corrects its size. `directory` is that of the partition.
    pub(in crate::shard) fn insert(
        &self,
        key: PartitionKey,
        directory: &Path,
        shard: ShardId,
        bytes: u64,
        log_end: Option<Offset>,
    ) {
        let mut topics = self.lock();
        let files = topics.entry(key.topic).or_insert_with(|| RetainedFiles {
            directory: directory.with_file_name(""),
            replicas: BTreeMap::new(),
            bytes: 0,
        });
        let replica = Replica {
            shard,
            bytes,
            log_end,
        };
        let replaced = files.replicas.insert(key.partition, replica);
        files.bytes += bytes;
        files.bytes -= replaced.map_or(0, |it| it.bytes);
    }

    pub(in crate::shard) fn remove(&self, key: PartitionKey) {
        let mut topics = self.lock();
        let Some(files) = topics.get_mut(&key.topic) else {
            return;
        };
        let removed = files.replicas.remove(&key.partition);
        files.bytes -= removed.map_or(0, |it| it.bytes);
        if files.replicas.is_empty() {
            topics.remove(&key.topic);
        }
    }

    /// `None` if the replica is not in the list, and `Some(None)` if its end is unknown.
    pub(in crate::shard) fn log_end(&self, key: PartitionKey) -> Option<Option<Offset>> {
        Some(
            self.lock()
                .get(&key.topic)?
                .replicas
                .get(&key.partition)?
                .log_end,
        )
    }

    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    pub(crate) fn bytes_by_topic(&self) -> BTreeMap<TopicId, u64> {
        self.lock().iter().map(|(id, it)| (*id, it.bytes)).collect()
    }

    pub(in crate::shard) fn bytes(&self) -> u64 {
        self.lock().values().map(|it| it.bytes).sum()
    }

    pub(crate) fn partitions(&self, topic: TopicId) -> Vec<i32> {
        let topics = self.lock();
        let files = topics.get(&topic).into_iter();
        files.flat_map(|it| it.replicas.keys().copied()).collect()
    }

    /// A shard's first replica of the topic from this partition on, and its directory.
    pub(in crate::shard) fn next_of(
        &self,
        shard: ShardId,
        from: PartitionKey,
    ) -> Option<(PartitionKey, PathBuf)> {
        let topics = self.lock();
        let files = topics.get(&from.topic)?;
        let mut replicas = files.replicas.range(from.partition..);
        let (&partition, _) = replicas.find(|(_, it)| it.shard == shard)?;
        let directory = files.directory.join(partition.to_string());
        Some((PartitionKey { partition, ..from }, directory))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicId, RetainedFiles>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
