//! Keeps a marker file for each topic that may have acknowledged records which are not flushed.
//!
//! ```text
//! DATA/unflushed/<broker epoch>.<shard>-<topic id>    empty
//! ```
//! After a power loss, or without its shared memory, the next process reports these topics when it
//! registers. Any other topic has lost nothing that was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use control_api::ids::{BrokerEpoch, TopicId};

use crate::io::{Instant, Io, OpenMode};
use crate::log::Offset;
use crate::partition::leader::unflushed::{Marker, MarkerState};
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::storage::strays;
use crate::task::log_limit::LogLimit;
use crate::task::select;

pub const DIRECTORY: &str = "unflushed";

const REVIEW_MS: u64 = 250;
/// How long an unused marker stays. It is short, so that an idle topic is not reported. It grows
/// for a producer that pauses, whose batches would otherwise always wait for a flush.
const IDLE_MS_MIN: u64 = 1_000;
const IDLE_MS_MAX: u64 = 60_000;

/// The topics that these files of the directory name.
pub fn topics_of(names: &[String]) -> Vec<TopicId> {
    let topics = names.iter().filter_map(|name| strays::topic_of(name));
    Vec::from_iter(BTreeSet::from_iter(topics))
}

/// Runs until the shard stops.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    // By then the markers of earlier processes are reported, and their records are flushed.
    let is_serving = || shard.metadata.is_registered();
    (shard.metadata.wait_until(Instant(u64::MAX), is_serving)).await;
    let mut markers = Markers {
        shard: &shard,
        directory: shard.data.join(DIRECTORY),
        epoch: shard.metadata.registration.get().unwrap_or_default(),
        has_directory: false,
        topics: BTreeMap::new(),
        warnings: LogLimit::default(),
    };
    if shard.id.0 == 0 {
        let removed = markers.remove_earlier().await;
        markers.warn_of(removed);
    }
    let (io, wanted) = (&shard.io, &shard.partitions.wanted_markers);
    while !shard.stopping.get() {
        let seen = wanted.changed.generation();
        let stored = markers.store_wanted().await;
        markers.warn_of(stored);
        let removed = markers.remove_idle().await;
        markers.warn_of(removed);
        let pause_ms = if markers.topics.is_empty() {
            IDLE_MS_MAX
        } else {
            REVIEW_MS
        };
        let due = io.sleep_until(io.now().after_ms(pause_ms));
        select::first(wanted.changed.changed_since(seen), due).await;
    }
}

struct Markers<'a, I: Io> {
    shard: &'a Shard<I>,
    directory: PathBuf,
    has_directory: bool,
    epoch: BrokerEpoch,
    /// The topics that have a marker, or have lately had one.
    topics: BTreeMap<TopicId, Use>,
    warnings: LogLimit,
}

struct Use {
    marker: Rc<Marker>,
    last: Instant,
    idle_ms_max: u64,
    /// The log ends that were not flushed when the marker was found idle.
    awaited: Option<Vec<(PartitionKey, Offset)>>,
}

impl<I: Io> Markers<'_, I> {
    fn path(&self, topic: TopicId) -> PathBuf {
        let name = format!("{}.{}-{topic}", self.epoch.0, self.shard.id.0);
        self.directory.join(name)
    }

    async fn remove_earlier(&self) -> io::Result<()> {
        let io = &self.shard.io;
        let mut names = match io.list(&self.directory).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names?,
        };
        let own = format!("{}.", self.epoch.0);
        names.retain(|name| !name.starts_with(&own));
        let paths = names.iter().map(|name| self.directory.join(name));
        remove(io, &self.directory, paths.collect()).await
    }

    /// After an error the markers stay wanted.
    async fn store_wanted(&mut self) -> io::Result<()> {
        let queue = &self.shard.partitions.wanted_markers.queue;
        let wanted = queue.borrow().clone();
        if wanted.is_empty() {
            return Ok(());
        }
        let io = &self.shard.io;
        let now = io.now();
        for (topic, marker) in &wanted {
            let pause_ms = self
                .topics
                .get(topic)
                .map_or(0, |it| now.nanos_since(it.last) / 1_000_000);
            let used = Use {
                marker: marker.clone(),
                last: now,
                idle_ms_max: (2 * pause_ms).clamp(IDLE_MS_MIN, IDLE_MS_MAX),
                awaited: None,
            };
            self.topics.insert(*topic, used);
        }
        if !self.has_directory {
            io.create_directories(&self.directory).await?;
            io.sync_directory(&self.shard.data).await?;
            self.has_directory = true;
        }
        for (topic, _) in &wanted {
            io.open(&self.path(*topic), OpenMode::DirectCreate).await?;
        }
        io.sync_directory(&self.directory).await?;
        for (_, marker) in queue.borrow_mut().drain(..wanted.len()) {
            marker.state.set(MarkerState::Stored);
        }
        Ok(())
    }

    async fn remove_idle(&mut self) -> io::Result<()> {
        let shard = self.shard;
        let now = shard.io.now();
        let mut idle = Vec::new();
        self.topics
            .retain(|topic, used| match used.marker.state.get() {
                MarkerState::Absent => now < used.last.after_ms(IDLE_MS_MAX),
                MarkerState::Wanted => true,
                MarkerState::Stored => {
                    if used.is_idle_and_flushed(shard, *topic, now) {
                        used.marker.state.set(MarkerState::Absent);
                        idle.push(*topic);
                    }
                    true
                }
            });
        let paths = idle.into_iter().map(|topic| self.path(topic));
        remove(&shard.io, &self.directory, paths.collect()).await
    }

    fn warn_of(&self, result: io::Result<()>) {
        if let Err(error) = result
            && let Some(suppressed) = self.warnings.allow(self.shard.io.now())
        {
            tracing::warn!(
                directory = %self.directory.display(), %error, suppressed,
                "cannot update the markers of unflushed topics; acks=1 and write.caching may wait for the disk"
            );
        }
    }
}

impl Use {
    fn is_idle_and_flushed<I: Io>(
        &mut self,
        shard: &Shard<I>,
        topic: TopicId,
        now: Instant,
    ) -> bool {
        if self.marker.is_used.take() {
            self.last = now;
            self.awaited = None;
        }
        if now < self.last.after_ms(self.idle_ms_max) {
            return false;
        }
        let awaited = self.awaited.get_or_insert_with(|| log_ends(shard, topic));
        awaited.retain(|(key, end)| {
            let partition = shard.open_partition(*key);
            partition.is_some_and(|it| it.log().flushed() < it.log_end().min(*end))
        });
        awaited.is_empty()
    }
}

fn log_ends<I: Io>(shard: &Shard<I>, topic: TopicId) -> Vec<(PartitionKey, Offset)> {
    let key = |partition| PartitionKey { topic, partition };
    let held = shard.held.borrow();
    let keys = held.range(key(0)..=key(i32::MAX)).map(|(key, _)| *key);
    let end = |key| Some((key, shard.open_partition(key)?.log_end()));
    keys.filter_map(end).collect()
}

async fn remove<I: Io>(io: &I, directory: &Path, paths: Vec<PathBuf>) -> io::Result<()> {
    if paths.is_empty() {
        return Ok(());
    }
    for path in paths {
        io.remove_file(&path).await?;
    }
    io.sync_directory(directory).await
}
