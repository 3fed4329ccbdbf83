//! Finds dead objects by listing the store: orphans of failed uploads, and the directories that no topic has or can get back.
//!
//! No clock decides whether an object is dead. An object is dead once a manifest with its sequence number or a later one is committed
//! and does not refer to it. A directory is dead once the metadata has passed its generation and does not have it. Both hold for good, so
//! a broker with old metadata deletes less, and never more.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::tiering::{ObjectId, RemoteLog};

use super::garbage::Garbage;
use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::remote::format::{Directory, Kind, parse_object};
use crate::log::remote::tier::RemoteTier;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::backup_port::has_history;
use crate::shard::task_state::TieringContext;
use crate::task::pace::Pace;

const REVIEW_MS: u64 = 1_000;
/// A partition without a known reason for a sweep is swept after this many delete delays. A request may arrive at any time.
const ROUTINE_DELAYS: u64 = 30;

/// What the listing of a partition's directory has shown.
pub(crate) struct Found {
    pub(crate) dead: Vec<String>,
    /// How many of the live objects it lacks.
    pub(crate) missing: usize,
    /// How many objects were written for a manifest that is not committed.
    later: usize,
}

/// The objects that a manifest leads to, and itself.
pub(crate) async fn live_objects<I: Io>(
    tier: &RemoteTier<I>,
    directory: &Directory,
    remote: &RemoteLog,
) -> Result<BTreeSet<ObjectId>, StoreError> {
    let id = remote.manifest.id;
    let root = tier.load_manifest(directory, id).await?;
    let mut live = BTreeSet::from([id]);
    live.extend(remote.manifest.producers);
    live.extend(root.pages.iter().chain(&root.objects).map(|it| it.id));
    for page in &root.pages {
        let page = tier.load_manifest(directory, page.id).await?;
        live.extend(page.objects.iter().map(|it| it.id));
    }
    Ok(live)
}

pub(crate) async fn find_dead_objects<I: Io>(
    tier: &RemoteTier<I>,
    directory: &Directory,
    remote: &RemoteLog,
) -> Result<Found, StoreError> {
    let id = remote.manifest.id;
    let live = live_objects(tier, directory, remote).await?;
    let mut unlisted = live.clone();
    let (mut dead, mut later, mut pace) = (Vec::new(), 0, Pace::default());
    for name in tier.store.list(directory.name()).await? {
        match parse_object(&name) {
            Some((found, _)) if found.sequence > id.sequence => later += 1,
            Some((found, kind)) if !live.contains(&found) => {
                dead.push(directory.object(found, kind));
            }
            Some((found, _)) => {
                unlisted.remove(&found);
            }
            None => {}
        }
        pace.step().await;
    }
    Ok(Found {
        dead,
        missing: unlisted.len(),
        later,
    })
}

/// Those of deleted topics too, each with the number of its partition.
pub(crate) fn remote_tiers(image: &MetadataImage) -> impl Iterator<Item = (u32, RemoteLog)> {
    let states = image.replica_states.iter();
    let current = states.map(|((_, partition), state)| (*partition, state.remote));
    let deleted = image.deleted_topics.all_tiered().map(|(_, it)| it);
    let restorable = deleted.flat_map(|it| (0..).zip(it.partitions.iter().map(|it| it.1)));
    (current.chain(restorable)).filter_map(|(partition, remote)| Some((partition, remote?)))
}

pub(crate) struct Sweeper<I: Io> {
    shard: Rc<Shard<I>>,
    garbage: Rc<Garbage<I>>,
    /// When to sweep each partition.
    scheduled: RefCell<BTreeMap<PartitionKey, Instant>>,
}

impl<I: Io> Sweeper<I> {
    pub(crate) fn new(shard: Rc<Shard<I>>, garbage: Rc<Garbage<I>>) -> Rc<Self> {
        Rc::new(Sweeper {
            shard,
            garbage,
            scheduled: RefCell::default(),
        })
    }

    /// Sweeps the partition after the delete delay, so that late requests have arrived.
    pub(crate) fn schedule(&self, key: PartitionKey) {
        self.scheduled
            .borrow_mut()
            .insert(key, self.after_delays(1));
    }

    fn after_delays(&self, count: u64) -> Instant {
        let delay_ms = self.shard.settings.tiered_delete_delay;
        self.shard
            .io
            .now()
            .after_ms(count * delay_ms.max(REVIEW_MS))
    }

    /// The store logs and counts failures, and a sweep that failed is repeated.
    pub(crate) async fn run(self: Rc<Self>) {
        let (shard, io) = (&self.shard, &self.shard.io);
        let mut next_cluster_sweep = io.now();
        while !shard.stopping.get() {
            io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
            if self.garbage.take_dropped() {
                let keys = shard.held_keys();
                keys.into_iter().for_each(|key| self.schedule(key));
            }
            let (now, mut due) = (io.now(), Vec::new());
            self.scheduled.borrow_mut().retain(|key, at| {
                due.extend((*at <= now).then_some(*key));
                *at > now
            });
            for key in due {
                if let Some(delays) = self.sweep_partition(key).await.unwrap_or(Some(1)) {
                    let next = self.after_delays(delays);
                    self.scheduled.borrow_mut().entry(key).or_insert(next);
                }
            }
            if now >= next_cluster_sweep && self.sweeps_cluster() {
                let _ = self.sweep_cluster().await;
                // What this sweep has found is deleted before the next one.
                next_cluster_sweep = self.after_delays(1).after_ms(2 * REVIEW_MS);
            }
        }
    }

    /// Returns after how many delete delays to sweep again; `None` if this broker does not lead the partition.
    async fn sweep_partition(&self, key: PartitionKey) -> Result<Option<u64>, StoreError> {
        let (shard, tier) = (&self.shard, &self.shard.partitions.remote);
        let partition = shard.open_partition(key).filter(|it| it.leads());
        let tiering = partition.as_ref().map(|it| it.tiering());
        let Some((remote, directory)) = tiering.and_then(|it| it.remote().zip(it.directory()))
        else {
            return Ok(None);
        };
        if shard.with_image(has_history) {
            return Ok(Some(1));
        }
        let registration = shard.metadata.registration();
        let Found { dead, later, .. } = find_dead_objects(tier, &directory, &remote).await?;
        if registration != shard.metadata.registration() {
            return Ok(Some(1));
        }
        self.garbage.add(dead);
        // Objects with a later sequence number may still be committed.
        Ok(Some(if later == 0 { ROUTINE_DELAYS } else { 1 }))
    }

    /// One shard of the cluster does it. Two would do no harm.
    fn sweeps_cluster(&self) -> bool {
        let shard = &self.shard;
        let first = |image: &MetadataImage| {
            let mut brokers = image.brokers.values();
            brokers.find(|it| !it.fenced).map(|it| it.id)
        };
        shard.id.0 == 0
            && shard.metadata.is_registered()
            && shard.with_image(first) == Some(shard.broker)
    }

    /// The backup's coordinator deletes the directories that its history may still need.
    async fn sweep_cluster(&self) -> Result<(), StoreError> {
        let image = self.shard.image();
        let has_history = has_history(&image);
        let is_kept = |topic| has_history && image.is_live_or_retained(topic);
        sweep_directories(&self.shard.tiering, &self.garbage, &image, is_kept).await
    }
}

/// Deletes the directories that [`dead_directories`] finds.
pub(crate) async fn sweep_directories<I: Io>(
    context: &TieringContext<I>,
    garbage: &Garbage<I>,
    oldest: &MetadataImage,
    is_kept: impl Fn(TopicId) -> bool,
) -> Result<(), StoreError> {
    let registration = context.metadata.registration();
    for directory in dead_directories(context, oldest, is_kept).await? {
        let names = list_dead_directory(&context.partitions.remote, &directory).await?;
        if registration == context.metadata.registration() {
            garbage.add(names);
        }
    }
    Ok(())
}

/// The directories that neither `oldest` nor the current metadata has, and whose generation both
/// have passed, except those of a topic that `is_kept`.
pub(crate) async fn dead_directories<I: Io>(
    context: &TieringContext<I>,
    oldest: &MetadataImage,
    is_kept: impl Fn(TopicId) -> bool,
) -> Result<Vec<Directory>, StoreError> {
    let image = context.image();
    let cluster = &image.cluster_id;
    let index = image.index.min(oldest.index);
    let mut pace = Pace::default();
    let mut live = BTreeSet::new();
    for (partition, remote) in remote_tiers(oldest).chain(remote_tiers(&image)) {
        live.insert((remote.generation, remote.origin, partition));
        pace.step().await;
    }
    let mut dead = Vec::new();
    for name in context
        .partitions
        .remote
        .store
        .list(cluster.clone())
        .await?
    {
        pace.step().await;
        let is_dead = |it: &(u64, _, _)| index >= it.0 && !live.contains(it) && !is_kept(it.1);
        if let Some((generation, topic, partition)) = Directory::parse(&name).filter(is_dead) {
            dead.push(Directory::new(cluster, generation, topic, partition));
        }
    }
    Ok(dead)
}

/// Returns its objects, and removes an empty one. Some stores would otherwise list it for ever.
pub(crate) async fn list_dead_directory<I: Io>(
    tier: &RemoteTier<I>,
    directory: &Directory,
) -> Result<Vec<String>, StoreError> {
    let names = tier.store.list(directory.name()).await?;
    if names.is_empty() {
        // The store logs and counts a failure, which must not keep other directories' objects.
        let _ = tier.store.remove_directory(directory.name()).await;
    }
    let mut objects = Vec::from_iter(names.iter().filter_map(|it| parse_object(it)));
    // Manifests go first, so that none lists a missing object.
    objects.sort_by_key(|(_, kind)| *kind == Kind::Data);
    let names = objects
        .iter()
        .map(|(id, kind)| directory.object(*id, *kind));
    Ok(names.collect())
}
