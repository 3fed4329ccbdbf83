//! Runs the rounds of the backup: takes a cut, has every leader copy up to it, and yields the catalog.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use config_tables::backup::RESTORE_SEQUENCE;
use control_api::calls::AlterConfigs;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::share::PartitionId;
use control_api::tiering::OffsetPage;
use futures::future::{Either, join_all, select};

use super::cut::{self, Cut};
use super::decisions::Decisions;
use super::lost::{is_lost, read_patiently};
use super::sweep::Sweep;
use super::{monitor, plan};
use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::remote::snapshot::{SnapshotId, StoredImage};
use crate::messages::backup::{BackupRequest, Copied, CopyRequest, CopyTask, Obstacle};
use crate::messages::catalog::{Catalog, CutId, Entry};
use crate::shard::Shard;
use crate::shard::backup_port::backup_config;
use crate::task::pace::Pace;
use crate::tiering::garbage::Garbage;

/// How long consumers may wait for a cut. It doubles after each one that fails.
const HOLD_MS_MIN: u64 = 125;
const HOLD_MS_MAX: u64 = 2_000;
/// An unavailable partition holds the others up for this long. Then the cuts leave it behind.
const PATIENCE_MS: u64 = 30_000;
/// For a pass with its last uploads.
const COPY_MS_MAX: u64 = 900_000;
const ANNOUNCE_MS: u64 = 5_000;
/// Keeps a request and its response within a frame.
const CALL_BYTES_MAX: usize = 4 << 20;

/// Its state is lost with its broker. A successor starts from the newest snapshot.
pub(crate) struct Coordinator<I: Io> {
    shard: Rc<Shard<I>>,
    garbage: Rc<Garbage<I>>,
    sweep: Sweep,
    /// The snapshot that `working` continues.
    parent: Option<SnapshotId>,
    /// The recovery point of that snapshot.
    recovery_point_ms: i64,
    /// Its cut is the parent's, and its entries have what was uploaded since.
    working: Catalog,
    /// For each entry of `working` that differs from the parent's.
    changes: BTreeMap<PartitionId, Change>,
    /// Since when each partition has missed every cut.
    stalled_since: BTreeMap<PartitionId, Instant>,
    hold_ms: u64,
}

struct Change {
    stored: Entry,
    /// Objects that are dead once the working entry is stored.
    replaced: Vec<String>,
}

/// A cut whose records are stored, or that leaves some partitions behind.
pub(crate) struct Round {
    cut: Cut,
    sequence: u64,
    behind: BTreeMap<PartitionId, Option<Obstacle>>,
}

impl Round {
    pub(crate) fn token(&self) -> u64 {
        self.cut.token
    }

    pub(crate) fn taken_ms(&self) -> i64 {
        self.cut.taken_ms
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.cut.image.clone()
    }

    /// Adds what this page says about the open transactions of the samples.
    pub(crate) fn note_decisions(&self, page: &OffsetPage, decisions: &mut Decisions) {
        for entry in page.0.iter().flat_map(|(_, entries)| entries) {
            decisions.note(&self.cut.samples, entry);
        }
    }
}

impl<I: Io> Coordinator<I> {
    pub(crate) fn new(shard: Rc<Shard<I>>, garbage: Rc<Garbage<I>>) -> Self {
        Coordinator {
            shard,
            garbage,
            sweep: Sweep::default(),
            parent: None,
            recovery_point_ms: 0,
            working: Catalog::default(),
            changes: BTreeMap::new(),
            stalled_since: BTreeMap::new(),
            hold_ms: HOLD_MS_MIN,
        }
    }

    /// Loads the catalog of the newest snapshot, unless this coordinator has stored that.
    pub(crate) async fn continue_from(
        &mut self,
        newest: Option<SnapshotId>,
    ) -> Result<(), StoreError> {
        if newest == self.parent {
            return Ok(());
        }
        let catalog = match newest {
            Some(snapshot) => self.load(snapshot).await?,
            None => Catalog::default(),
        };
        self.adopt(newest, catalog);
        Ok(())
    }

    async fn load(&self, snapshot: SnapshotId) -> Result<Catalog, StoreError> {
        let name = self
            .shard
            .with_image(|image| snapshot.part_name(&image.cluster_id, 0));
        let store = &self.shard.partitions.remote.store;
        let load = || {
            store.get(name.clone(), None, |bytes| {
                match StoredImage::decode(&bytes)?.backup {
                    Some(parts) => Catalog::decode(&parts.catalog),
                    None => Ok(Catalog::default()),
                }
            })
        };
        match read_patiently(&self.shard.io, load).await {
            Err(error) if is_lost(&error) => {
                tracing::error!(%error, "the catalog of the backup is lost; copying every partition again");
                Ok(Catalog::default())
            }
            loaded => loaded,
        }
    }

    fn adopt(&mut self, snapshot: Option<SnapshotId>, catalog: Catalog) {
        self.parent = snapshot;
        self.recovery_point_ms = catalog.recovery_point_ms();
        self.working = catalog;
        self.changes.clear();
        self.stalled_since.clear();
    }

    /// After an error, the next call keeps what was uploaded.
    pub(crate) async fn run_round(&mut self, sequence: u64, interval_ms: u64) -> Result<Round> {
        let shard = self.shard.clone();
        let started = shard.io.now();
        let brokers = cut::announce(&shard, self.recovery_point_ms, true).await;
        let taken = cut::take(&shard, &brokers, self.hold_ms).await;
        self.hold_ms = match taken {
            Ok(_) => (self.hold_ms - self.hold_ms / 8).max(HOLD_MS_MIN),
            Err(_) => (self.hold_ms * 2).min(HOLD_MS_MAX),
        };
        let mut round = Round {
            cut: taken?,
            sequence,
            behind: BTreeMap::new(),
        };
        self.follow_topics(&round.cut.image).await;
        let mut is_first_pass = true;
        loop {
            let tasks = self.plan_tasks(&mut round, is_first_pass).await;
            let has_advanced = self.copy(&mut round, tasks, interval_ms).await?;
            is_first_pass = false;
            round
                .behind
                .retain(|key, _| !self.has_reached(&round.cut, key));
            self.stalled_since
                .retain(|key, _| round.behind.contains_key(key));
            let is_copying = has_advanced && round.behind.values().any(may_advance);
            // The first copy of a large cluster is stored in steps, so that a restart keeps it.
            let is_step_over =
                self.recovery_point_ms == 0 && shard.io.now() >= started.after_ms(interval_ms);
            if is_copying && is_step_over {
                return Ok(round);
            }
            if !is_copying {
                return self.conclude(round);
            }
            ensure!(!shard.stopping.get(), "the broker is stopping");
        }
    }

    /// A round with partitions that were not behind before is taken again, until patience ends.
    fn conclude(&mut self, round: Round) -> Result<Round> {
        let mut obstacles = round.behind.values().flatten();
        if let Some(error) = obstacles.find(|it| matches!(it, Obstacle::Store(_))) {
            bail!("{error}");
        }
        let now = self.shard.io.now();
        let mut awaited = None;
        for (key, obstacle) in &round.behind {
            let stored = self.changes.get(key).map(|it| &it.stored);
            let was_current = (stored.or(self.working.partitions.get(key)))
                .is_some_and(|it| it.as_of == self.working.cut);
            let since = *self.stalled_since.entry(*key).or_insert(now);
            if was_current && now < since.after_ms(PATIENCE_MS) && awaited.is_none() {
                awaited = Some(monitor::describe(&round.cut.image, *key, obstacle.as_ref()));
            }
        }
        if let Some(reason) = awaited {
            return Err(Retry(reason).into());
        }
        round
            .behind
            .keys()
            .for_each(|key| self.revert_if_worse(key));
        Ok(round)
    }

    /// Gives up the uploads for a partition that stays behind, if they would cost it its last cut.
    fn revert_if_worse(&mut self, key: &PartitionId) {
        let known = self
            .changes
            .get(key)
            .zip(self.working.partitions.get_mut(key));
        if let Some((change, entry)) = known
            && change.stored.as_of.taken_ms > 0
            && !plan::still_restores(entry, &change.stored)
        {
            *entry = change.stored.clone();
            self.changes.remove(key);
        }
    }

    async fn follow_topics(&mut self, image: &MetadataImage) {
        let partitions = &mut self.working.partitions;
        partitions.retain(|(topic, _), _| image.topics.contains_key(topic));
        let mut pace = Pace::default();
        for topic in image.topics.values() {
            for number in 0..topic.partitions.len() as u32 {
                // It did not exist at the last cut, so that restores it as it was.
                partitions
                    .entry((topic.id, number))
                    .or_insert_with(|| Entry {
                        as_of: self.working.cut,
                        ..Entry::default()
                    });
                pace.step().await;
            }
        }
    }

    fn has_reached(&self, cut: &Cut, key: &PartitionId) -> bool {
        let known = self.working.partitions.get(key).zip(cut.samples.get(key));
        known.is_some_and(|(entry, sample)| plan::has_reached(entry, sample))
    }

    /// The work for each leader. The first pass also finds the partitions that are behind.
    async fn plan_tasks(
        &mut self,
        round: &mut Round,
        is_first_pass: bool,
    ) -> BTreeMap<BrokerId, Vec<CopyTask>> {
        let cut = &round.cut;
        let window_ms = self.shard.settings.tiered_restore_window;
        let mut tasks = BTreeMap::<BrokerId, Vec<CopyTask>>::new();
        let mut pace = Pace::default();
        for (key, entry) in &self.working.partitions {
            pace.step().await;
            let sample = cut.samples.get(key);
            if is_first_pass && !sample.is_some_and(|it| plan::has_reached(entry, it)) {
                round.behind.insert(*key, None);
            }
            let record = cut
                .image
                .topics
                .get(&key.0)
                .and_then(|it| it.partitions.get(key.1 as usize));
            let (Some(sample), Some(leader)) = (sample, record.and_then(|it| it.leader)) else {
                continue;
            };
            let is_wanted = round.behind.get(key).is_some_and(may_advance)
                || is_first_pass && plan::needs_upkeep(entry, sample, round.sequence, cut.taken_ms);
            if is_wanted {
                let is_overdue = cut.taken_ms.abs_diff(entry.as_of.taken_ms) > window_ms;
                tasks.entry(leader).or_default().push(CopyTask {
                    entry: entry.clone(),
                    sample: sample.clone(),
                    accepts_total_loss: is_overdue || was_rewound(&cut.image, *key, entry),
                });
            }
        }
        tasks
    }

    /// Runs one pass on every leader. Returns whether any copy has grown.
    async fn copy(
        &mut self,
        round: &mut Round,
        tasks: BTreeMap<BrokerId, Vec<CopyTask>>,
        interval_ms: u64,
    ) -> Result<bool> {
        let shard = &*self.shard;
        let sequence = round.sequence;
        let passes = tasks.into_iter().map(async |(broker, mut tasks)| {
            let mut copied = Vec::new();
            while !tasks.is_empty() {
                let request = BackupRequest::Copy(CopyRequest {
                    sequence,
                    interval_ms,
                    tasks: take_call(&mut tasks),
                });
                let deadline = shard.io.now().after_ms(COPY_MS_MAX);
                match cut::ask(shard, broker, &request, deadline).await {
                    Ok(response) => copied.extend(response.copied),
                    Err(error) => tracing::debug!(%error, "a broker has not copied its records"),
                }
            }
            copied
        });
        // Other brokers take over if they hear nothing.
        let announcing = async {
            loop {
                shard
                    .io
                    .sleep_until(shard.io.now().after_ms(ANNOUNCE_MS))
                    .await;
                cut::announce(shard, self.recovery_point_ms, true).await;
            }
        };
        let results: Vec<Vec<Copied>> = match select(join_all(passes), Box::pin(announcing)).await {
            Either::Left((results, _)) => results,
            Either::Right(((), _)) => Vec::new(),
        };
        let mut has_advanced = false;
        for copied in results.into_iter().flatten() {
            let Some(entry) = self.working.partitions.get_mut(&copied.partition) else {
                continue;
            };
            let base_end = |it: &Entry| it.copy.base.map(|base| base.manifest.all.end);
            has_advanced |= copied.entry.copy.end != entry.copy.end
                || base_end(&copied.entry) > base_end(entry);
            let stored = std::mem::replace(entry, copied.entry);
            let change = self.changes.entry(copied.partition).or_insert(Change {
                stored,
                replaced: Vec::new(),
            });
            change.replaced.extend(copied.garbage);
            round.behind.insert(copied.partition, copied.obstacle);
        }
        Ok(has_advanced)
    }

    /// `decisions` are those of all pages.
    pub(crate) fn catalog(&self, round: &Round, decisions: &Decisions) -> Catalog {
        let mut catalog = self.working.clone();
        catalog.cut = CutId {
            sequence: round.sequence,
            taken_ms: round.cut.taken_ms,
        };
        for (key, entry) in &mut catalog.partitions {
            let is_worse = |it: &Change| !plan::still_restores(entry, &it.stored);
            if !round.behind.contains_key(key) {
                entry.as_of = catalog.cut;
                entry.commits = decisions.commits(*key).collect();
            } else if self.changes.get(key).is_some_and(is_worse) {
                // The recovery point is unknown until it reaches a cut.
                entry.as_of = CutId::default();
            }
        }
        catalog
    }

    /// The store has this snapshot as its newest.
    pub(crate) async fn note_stored(
        &mut self,
        snapshot: SnapshotId,
        round: Round,
        catalog: Catalog,
    ) {
        let changes = std::mem::take(&mut self.changes).into_values();
        self.garbage
            .add(changes.flat_map(|it| it.replaced).collect());
        self.adopt(Some(snapshot), catalog);
        cut::announce(&self.shard, self.recovery_point_ms, false).await;
        if let Some((key, obstacle)) = round.behind.first_key_value() {
            let first = monitor::describe(&round.cut.image, *key, obstacle.as_ref());
            let count = round.behind.len();
            let text = format!("{count} partitions are behind the last cut; {first}");
            monitor::report(&self.shard, &text).await;
        }
        self.end_restore().await;
        let sweep = &mut self.sweep;
        sweep
            .run_if_due(&self.shard, &self.garbage, &self.working, round.sequence)
            .await;
        for key in std::mem::take(&mut self.sweep.incomplete) {
            self.copy_again(&round.cut.image, key).await;
        }
    }

    /// For a partition whose objects are not all in the store. One that is behind keeps the rest.
    async fn copy_again(&mut self, image: &MetadataImage, key: PartitionId) {
        let entry = self.working.partitions.get_mut(&key);
        let Some(entry) = entry.filter(|it| it.as_of == self.working.cut) else {
            return;
        };
        let change = Change {
            stored: std::mem::take(entry),
            replaced: Vec::new(),
        };
        self.changes.insert(key, change);
        let name = image.topics.get(&key.0).map_or("", |it| &it.name);
        let text = format!(
            "the store lacks an object of {name}-{}; copying it again",
            key.1
        );
        monitor::report(&self.shard, &text).await;
    }

    /// The store's newest snapshot has no backup, so the objects of an earlier one are dead.
    pub(crate) async fn note_stored_without_backup(&mut self, snapshot: SnapshotId) {
        self.adopt(Some(snapshot), Catalog::default());
        let sequence = snapshot.id.sequence;
        (self.sweep)
            .run_if_due(&self.shard, &self.garbage, &self.working, sequence)
            .await;
    }

    /// A partition that has reached a later cut has been loaded. Until a follower has it too, the
    /// next leader may have to load it again.
    async fn end_restore(&self) {
        let Some(sequence) = self.shard.with_image(backup_config).restore_sequence else {
            return;
        };
        let image = self.shard.image();
        let is_safe = |((topic, number), entry): (&PartitionId, &Entry)| {
            let topic = image.topics.get(topic);
            let record = topic.and_then(|it| it.partitions.get(*number as usize));
            entry.as_of.sequence > sequence
                && record.is_none_or(|it| it.in_sync.len() >= it.replicas.len().min(2))
        };
        if !self.working.partitions.iter().all(is_safe) {
            return;
        }
        let change = ConfigChange {
            resource: ConfigResource::Broker(None),
            operations: vec![ConfigOperation::Delete(RESTORE_SEQUENCE.to_owned())],
            replace_all: false,
        };
        let call = AlterConfigs {
            changes: vec![change],
            validate_only: false,
        };
        // The next round repeats a call that fails.
        if let [Ok(())] = self.shard.peers.call_controller_batch(call).await[..] {
            tracing::info!("every partition is loaded from the backup");
        }
    }
}

/// Whether `mirror reverse` has truncated the log since the copy last grew.
fn was_rewound(image: &MetadataImage, (topic, number): PartitionId, entry: &Entry) -> bool {
    let mirrored = image.mirrors.topics.get(&topic);
    let rewind = mirrored.and_then(|it| it.rewind(number));
    rewind.is_some_and(|it| Some(it.epoch.0) > entry.copy.last_epoch)
}

/// Removes as many tasks as one call holds, and at least one.
fn take_call(tasks: &mut Vec<CopyTask>) -> Vec<CopyTask> {
    let mut bytes = 0;
    let fitting = tasks.iter().rev().take_while(|task| {
        let pieces = task.entry.copies().map(|it| size_of_val(&it.pieces[..]));
        bytes += size_of::<CopyTask>() + size_of_val(&task.sample.open[..]) + pieces.sum::<usize>();
        bytes <= CALL_BYTES_MAX
    });
    let count = fitting.count().max(1);
    tasks.split_off(tasks.len().saturating_sub(count))
}

/// Whether another pass may bring a partition nearer to the same cut.
fn may_advance(obstacle: &Option<Obstacle>) -> bool {
    matches!(obstacle, None | Some(Obstacle::Uncommitted))
}

/// A round that is taken again soon, because a partition was briefly unavailable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Retry(String);

impl Retry {
    pub(crate) const PAUSE_MS: u64 = 1_000;
}
