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
use control_api::offsets_export::ExtraEntry;
use control_api::share::PartitionId;
use control_api::tiering::OffsetPage;
use control_api::transactions::is_after;
use futures::future::{Either, join_all, select};

use super::cut::{self, Cut};
use super::sweep::Sweep;
use super::{monitor, plan};
use crate::io::objects::{Cause, StoreError};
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
const TASKS_PER_CALL_MAX: usize = 5_000;

/// Its state is lost with its broker. A successor starts from the newest snapshot.
pub(in crate::tiering) struct Coordinator<I: Io> {
    shard: Rc<Shard<I>>,
    garbage: Rc<Garbage<I>>,
    sweep: Sweep,
    /// The snapshot that `working` continues.
    parent: Option<SnapshotId>,
    /// The recovery point of that snapshot.
    recovery_point_ms: i64,
    /// Its cut is the parent's, and its entries have what was uploaded since.
    working: Catalog,
    /// Objects that are dead once `working` is stored.
    replaced: Vec<String>,
    /// Since when the round has made no progress.
    stalled_since: Option<Instant>,
    hold_ms: u64,
}

/// A cut whose records are stored, or that leaves some partitions behind.
pub(in crate::tiering) struct Round {
    cut: Cut,
    sequence: u64,
    behind: BTreeMap<PartitionId, Option<Obstacle>>,
}

impl Round {
    pub(in crate::tiering) fn token(&self) -> u64 {
        self.cut.token
    }

    pub(in crate::tiering) fn taken_ms(&self) -> i64 {
        self.cut.taken_ms
    }

    pub(in crate::tiering) fn image(&self) -> Arc<MetadataImage> {
        self.cut.image.clone()
    }

    /// The open transactions of the samples that this page shows as committed.
    pub(in crate::tiering) fn commits(&self, page: &OffsetPage) -> Vec<(PartitionId, i64)> {
        let entries = page.0.iter().flat_map(|(_, entries)| entries);
        let commits = entries.filter_map(|entry| {
            let ExtraEntry::Commit {
                partition,
                producer_id,
                number,
            } = ExtraEntry::decode(entry)?
            else {
                return None;
            };
            let mut open = self.cut.samples.get(&partition)?.open.iter();
            let last_number = open.find(|it| it.id == producer_id)?.last_number;
            let lacks_marker = last_number.is_none_or(|last| is_after(number, last));
            lacks_marker.then_some((partition, producer_id))
        });
        commits.collect()
    }
}

impl<I: Io> Coordinator<I> {
    pub(in crate::tiering) fn new(shard: Rc<Shard<I>>, garbage: Rc<Garbage<I>>) -> Self {
        Coordinator {
            shard,
            garbage,
            sweep: Sweep::default(),
            parent: None,
            recovery_point_ms: 0,
            working: Catalog::default(),
            replaced: Vec::new(),
            stalled_since: None,
            hold_ms: HOLD_MS_MIN,
        }
    }

    /// Loads the catalog of the newest snapshot, unless this coordinator has stored that.
    pub(in crate::tiering) async fn continue_from(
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
        self.replaced.clear();
        Ok(())
    }

    async fn load(&self, snapshot: SnapshotId) -> Result<Catalog, StoreError> {
        let name = self
            .shard
            .with_image(|image| snapshot.part_name(&image.cluster_id, 0));
        let store = &self.shard.partitions.remote.store;
        let loaded = store.get(name, None, |bytes| {
            match StoredImage::decode(&bytes)?.backup {
                Some(parts) => Catalog::decode(&parts.catalog),
                None => Ok(Catalog::default()),
            }
        });
        match loaded.await {
            Err(error) if matches!(error.cause, Cause::NotFound | Cause::Corrupt) => {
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
        self.stalled_since = None;
    }

    /// After an error, the next call keeps what was uploaded.
    pub(in crate::tiering) async fn run_round(
        &mut self,
        sequence: u64,
        interval_ms: u64,
    ) -> Result<Round> {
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
            self.stalled_since = None;
            ensure!(!shard.stopping.get(), "the broker is stopping");
        }
    }

    /// A round with partitions that were not behind before is taken again, until patience ends.
    fn conclude(&mut self, round: Round) -> Result<Round> {
        let mut obstacles = round.behind.values().flatten();
        if let Some(error) = obstacles.find(|it| matches!(it, Obstacle::Store(_))) {
            self.stalled_since = None;
            bail!("{error}");
        }
        let was_current = |key: &PartitionId| {
            let entry = self.working.partitions.get(key);
            entry.is_some_and(|it| it.as_of == self.working.cut || it.as_of == CutId::default())
        };
        let now = self.shard.io.now();
        let newly_behind = round.behind.iter().find(|(key, _)| was_current(key));
        match newly_behind {
            Some((key, obstacle))
                if now < self.stalled_since.get_or_insert(now).after_ms(PATIENCE_MS) =>
            {
                Err(Retry(monitor::describe(&round.cut.image, *key, obstacle.as_ref())).into())
            }
            _ => Ok(round),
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
                tasks.entry(leader).or_default().push(CopyTask {
                    entry: entry.clone(),
                    sample: sample.clone(),
                    accepts_total_loss: cut.taken_ms.abs_diff(entry.as_of.taken_ms) > window_ms,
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
                    tasks: tasks.split_off(tasks.len().saturating_sub(TASKS_PER_CALL_MAX)),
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
            *entry = copied.entry;
            self.replaced.extend(copied.garbage);
            round.behind.insert(copied.partition, copied.obstacle);
        }
        Ok(has_advanced)
    }

    /// `commits` are from [`Round::commits`], for all pages.
    pub(in crate::tiering) fn catalog(
        &self,
        round: &Round,
        commits: &[(PartitionId, i64)],
    ) -> Catalog {
        let mut catalog = self.working.clone();
        catalog.cut = CutId {
            sequence: round.sequence,
            taken_ms: round.cut.taken_ms,
        };
        for (key, entry) in &mut catalog.partitions {
            if !round.behind.contains_key(key) {
                entry.as_of = catalog.cut;
                entry.commits.clear();
            } else if entry.as_of == CutId::default() {
                // It no longer holds up a round, and the recovery point stays unknown.
                entry.as_of.sequence = 1;
            }
        }
        for (key, producer_id) in commits
            .iter()
            .filter(|it| !round.behind.contains_key(&it.0))
        {
            if let Some(entry) = catalog.partitions.get_mut(key) {
                entry.commits.push(*producer_id);
            }
        }
        catalog
    }

    /// The store has this snapshot as its newest.
    pub(in crate::tiering) async fn note_stored(
        &mut self,
        snapshot: SnapshotId,
        round: Round,
        catalog: Catalog,
    ) {
        self.adopt(Some(snapshot), catalog);
        self.garbage.add(std::mem::take(&mut self.replaced));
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
    }

    /// The store's newest snapshot has no backup, so the objects of an earlier one are dead.
    pub(in crate::tiering) async fn note_stored_without_backup(&mut self, snapshot: SnapshotId) {
        self.adopt(Some(snapshot), Catalog::default());
        self.replaced.clear();
        let sequence = snapshot.id.sequence;
        (self.sweep)
            .run_if_due(&self.shard, &self.garbage, &self.working, sequence)
            .await;
    }

    /// A partition that has reached a later cut has been loaded.
    async fn end_restore(&self) {
        let Some(sequence) = self.shard.with_image(backup_config).restore_sequence else {
            return;
        };
        if self
            .working
            .partitions
            .values()
            .any(|it| it.as_of.sequence <= sequence)
        {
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

/// Whether another pass may bring a partition nearer to the same cut.
fn may_advance(obstacle: &Option<Obstacle>) -> bool {
    matches!(obstacle, None | Some(Obstacle::Uncommitted))
}

/// A round that is taken again soon, because a partition was briefly unavailable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::tiering) struct Retry(String);

impl Retry {
    pub(in crate::tiering) const PAUSE_MS: u64 = 1_000;
}
