//! Runs the rounds of the backup: takes a cut, has every leader copy up to it, and yields the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use control_api::failures::FailureKind;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::offsets_export::ExportPage;
use control_api::share::PartitionId;
use futures::future::{Either, select};

use super::cut::{self, Cut};
use super::decisions::Decisions;
use super::monitor;
use super::purge::Purger;
use super::sweep::Sweep;
use super::{history, parent, passes, plan, requests, retained};
use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::remote::snapshot::SnapshotId;
use crate::messages::backup::catalog::{BackupNames, Catalog, CutId, Entry};
use crate::messages::backup::{Copied, CopyTask, Obstacle};
use crate::shard::backup_port::{backup_config, extends_history};
use crate::shard::task_state::TieringContext;
use crate::task::pace::Pace;
use crate::tiering::garbage::Garbage;

/// How long consumers may wait for a cut. It doubles after each one that fails.
const HOLD_MS_MIN: u64 = 125;
const HOLD_MS_MAX: u64 = 2_000;
/// An unavailable partition holds the others up for this long. Then the cuts leave it behind.
const PATIENCE_MS: u64 = 30_000;
const ANNOUNCE_MS: u64 = 5_000;

/// Its state is lost with its broker. A successor starts from the newest snapshot.
pub(crate) struct Coordinator<I: Io> {
    context: Rc<TieringContext<I>>,
    garbage: Rc<Garbage<I>>,
    sweep: Rc<Sweep<I>>,
    purger: Rc<Purger<I>>,
    /// The snapshot that `working` continues. `None` before the first claim.
    parent: Option<SnapshotId>,
    /// The catalog of that snapshot, once it is known.
    stored: Option<Arc<Catalog>>,
    /// The recovery point of that snapshot.
    recovery_point_ms: i64,
    /// Its cut is the parent's, and its entries have what was uploaded since.
    working: Catalog,
    /// For each entry of `working` that differs from the parent's.
    changes: BTreeMap<PartitionId, Change>,
    /// Since when each partition has missed every cut.
    stalled_since: BTreeMap<PartitionId, Instant>,
    hold_ms: u64,
    announced_at: Instant,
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
    pub(crate) fn note_decisions(&self, page: &ExportPage, decisions: &mut Decisions) {
        for decision in &page.decisions {
            decisions.note(&self.cut.samples, *decision);
        }
    }
}

impl<I: Io> Coordinator<I> {
    pub(crate) fn new(context: Rc<TieringContext<I>>, garbage: Rc<Garbage<I>>) -> Self {
        Coordinator {
            announced_at: context.io.now(),
            sweep: Sweep::new(context.clone(), garbage.clone()),
            purger: Purger::new(context.clone()),
            context,
            garbage,
            parent: None,
            stored: None,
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
        if self.stored.is_none() || newest != self.parent {
            let catalog = parent::read_catalog(&self.context, newest).await?;
            self.sweep.missing.take();
            self.adopt(newest, Arc::new(catalog));
        }
        Ok(())
    }

    /// The sequence number of the snapshot with the last cut, or 0.
    pub(crate) fn stored_cut(&self) -> u64 {
        self.stored.as_ref().map_or(0, |it| it.cut.sequence)
    }

    /// That of the oldest snapshot in the history. Without one, a full store can make room.
    pub(crate) fn history_start(&self) -> Option<u64> {
        let stored = self.stored.as_ref()?;
        let is_wanted = self.context.with_image(backup_config).history_ms > 0;
        let first = stored.history.first().filter(|_| is_wanted);
        first.map(|it| it.snapshot.sequence)
    }

    fn adopt(&mut self, snapshot: Option<SnapshotId>, catalog: Arc<Catalog>) {
        self.parent = snapshot;
        self.recovery_point_ms = catalog.recovery_point_ms();
        self.working = Catalog::clone(&catalog);
        if let Some(snapshot) = snapshot {
            self.working.add_own_point(snapshot);
        }
        self.stored = Some(catalog);
        self.changes.clear();
        self.stalled_since.clear();
    }

    async fn take_cut(&mut self, is_in_round: bool) -> Result<Cut> {
        self.announced_at = self.context.io.now();
        let brokers = cut::announce(&self.context, self.recovery_point_ms, is_in_round).await;
        let previous_ms = self.working.cut.taken_ms;
        let taken = cut::take(&self.context, &brokers, self.hold_ms, previous_ms).await;
        self.hold_ms = match taken {
            Ok(_) => (self.hold_ms - self.hold_ms / 8).max(HOLD_MS_MIN),
            Err(_) => (self.hold_ms * 2).min(HOLD_MS_MAX),
        };
        taken
    }

    /// Carries out the requests in the metadata, for the snapshot with this sequence number.
    async fn follow_metadata(&mut self, image: &MetadataImage, sequence: u64) -> Result<()> {
        let new_id = || self.context.partitions.remote.new_id(sequence);
        for key in retained::follow_metadata(&mut self.working, image, new_id) {
            log_lost_copy(image, key);
        }
        for (topic, wanted) in image.backup.unfinished_loads() {
            if !self.working.loads.contains_key(topic) {
                let points = &self.working.history;
                let load = history::plan_load(&self.context, points, (*topic, wanted), new_id());
                let load = Box::pin(load).await?;
                self.working.loads.insert(*topic, load);
            }
        }
        let now_ms = self.context.io.clock().earliest_ms;
        history::expire(&mut self.working, image, now_ms);
        if self.working.cut == CutId::default() {
            self.recovery_point_ms = 0;
            let partitions = &self.working.partitions;
            self.changes.retain(|key, _| partitions.contains_key(key));
        }
        Ok(requests::store_plans(&self.context, &self.working, sequence).await?)
    }

    /// For a snapshot without a cut. Its cut is the default if there is no backup.
    pub(crate) async fn paused_catalog(
        &mut self,
        image: &MetadataImage,
        sequence: u64,
    ) -> Result<Arc<Catalog>> {
        // The uploads of a round that failed before the pause belong to no cut.
        self.adopt(self.parent, self.stored.clone().unwrap_or_default());
        self.follow_metadata(image, sequence).await?;
        Ok(Arc::new(self.working.clone()))
    }

    /// After an error, the next call keeps what was uploaded.
    pub(crate) async fn run_round(&mut self, sequence: u64, interval_ms: u64) -> Result<Round> {
        let context = self.context.clone();
        let started = context.io.now();
        let mut round = Round {
            cut: self.take_cut(true).await?,
            sequence,
            behind: BTreeMap::new(),
        };
        // Otherwise a deletion that followed the pause would be followed by a new first copy.
        if backup_config(&round.cut.image).interval_ms.is_none() {
            return Err(Retry("the backup was paused".to_owned()).into());
        }
        self.follow_metadata(&round.cut.image, sequence).await?;
        // Before the uploads, which include those of the loaded topics.
        requests::finish_loads(&context, &round.cut).await;
        self.follow_topics(&round.cut).await;
        self.copy_missing_again(&round.cut.image).await;
        let was_paused = self.parent.map(|it| it.id.sequence) > Some(self.working.cut.sequence);
        let mut is_first_pass = true;
        loop {
            let tasks = self.plan_tasks(&mut round, is_first_pass).await;
            let advanced = self.copy(&mut round, tasks, interval_ms).await;
            is_first_pass = false;
            round
                .behind
                .retain(|key, _| !self.has_reached(&round.cut, key));
            self.stalled_since
                .retain(|key, _| round.behind.contains_key(key));
            let is_copying = !advanced.is_empty() && round.behind.values().any(may_advance);
            let is_catching_up = (self.recovery_point_ms == 0 || was_paused)
                && advanced.iter().any(|key| round.behind.contains_key(key));
            if is_catching_up && round.cut.image.feature_level >= Level::SAFE_DEFAULTS {
                let text = format!("{} partitions are being copied", round.behind.len());
                monitor::report(&context, FailureKind::BackupCatchingUp, &text).await;
            }
            // The first copy of a large cluster is stored in steps, so that a restart keeps it.
            let is_step_over =
                self.recovery_point_ms == 0 && context.io.now() >= started.after_ms(interval_ms);
            if is_copying && is_step_over {
                return Ok(round);
            }
            if !is_copying {
                return self.conclude(round);
            }
            ensure!(!context.stopping.get(), "the broker is stopping");
        }
    }

    /// A round with partitions that were not behind before is taken again, until patience ends.
    fn conclude(&mut self, round: Round) -> Result<Round> {
        let mut obstacles = round.behind.values().flatten();
        if let Some(error) = obstacles.find(|it| matches!(it, Obstacle::Store(_))) {
            bail!("{error}");
        }
        let now = self.context.io.now();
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

    async fn follow_topics(&mut self, cut: &Cut) {
        let image = &cut.image;
        let partitions = &mut self.working.partitions;
        partitions.retain(|(topic, _), _| image.topics.contains_key(topic));
        let mut pace = Pace::default();
        for topic in image.topics.values() {
            for number in 0..topic.partitions.len() as u32 {
                // It did not exist at the last cut, so that restores it as it was.
                let entry = partitions
                    .entry((topic.id, number))
                    .or_insert_with(|| Entry {
                        as_of: self.working.cut,
                        ..Entry::default()
                    });
                if let Some(sample) = cut.samples.get(&(topic.id, number)) {
                    plan::note_cut(entry, sample);
                }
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
        let window_ms = self.context.settings.tiered_restore_window;
        let mut tasks = BTreeMap::<BrokerId, Vec<CopyTask>>::new();
        let mut pace = Pace::default();
        for (key, entry) in &self.working.partitions {
            pace.step().await;
            let sample = cut.samples.get(key);
            // Until it serves, it has no records that the plan of its load lacks.
            let is_loading = !entry.has_records() && self.working.loads.contains_key(&key.0);
            if is_first_pass && !sample.map_or(is_loading, |it| plan::has_reached(entry, it)) {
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
                let is_overdue = cut.image.feature_level < Level::SAFE_DEFAULTS
                    && cut.taken_ms.abs_diff(entry.as_of.taken_ms) > window_ms;
                tasks.entry(leader).or_default().push(CopyTask {
                    entry: entry.clone(),
                    sample: sample.clone(),
                    accepts_loss: is_overdue || was_rewound(&cut.image, *key, entry),
                });
            }
        }
        tasks
    }

    /// Runs one pass on every leader. Returns the partitions whose copies have advanced.
    async fn copy(
        &mut self,
        round: &mut Round,
        tasks: BTreeMap<BrokerId, Vec<CopyTask>>,
        interval_ms: u64,
    ) -> Vec<PartitionId> {
        let context = self.context.clone();
        let recovery_point_ms = self.recovery_point_ms;
        let passes = pin!(passes::run(&context, tasks, round.sequence, interval_ms));
        // Other brokers take over if they hear nothing, also during a round of many short passes.
        let announcing = async {
            loop {
                let due = self.announced_at.after_ms(ANNOUNCE_MS);
                context.io.sleep_until(due).await;
                cut::announce(&context, recovery_point_ms, true).await;
                self.announced_at = context.io.now();
            }
        };
        let results: Vec<Copied> = match select(passes, Box::pin(announcing)).await {
            Either::Left((results, _)) => results,
            Either::Right(((), _)) => Vec::new(),
        };
        let image = &round.cut.image;
        let mut advanced = Vec::new();
        for mut copied in results {
            let key = copied.partition;
            // Below that level a catalog has no lost copies, so the partition stays behind.
            if copied.obstacle == Some(Obstacle::Loss)
                && image.feature_level >= Level::SAFE_DEFAULTS
            {
                if retained::keep_lost(&mut self.working, key) {
                    log_lost_copy(image, key);
                }
                copied.entry = Entry::default();
                copied.obstacle = None;
            }
            let Some(entry) = self.working.partitions.get_mut(&key) else {
                continue;
            };
            let base_end = |it: &Entry| it.copy.base.map(|base| base.manifest.all.end);
            if copied.entry.copy.end != entry.copy.end || base_end(&copied.entry) > base_end(entry)
            {
                advanced.push(key);
            }
            let stored = std::mem::replace(entry, copied.entry);
            let change = self.changes.entry(key).or_insert(Change {
                stored,
                replaced: Vec::new(),
            });
            change.replaced.extend(copied.garbage);
            round.behind.insert(key, copied.obstacle);
        }
        advanced
    }

    /// `decisions` are those of all pages.
    pub(crate) fn catalog(&self, round: &Round, decisions: &Decisions) -> Catalog {
        let mut catalog = self.working.clone();
        catalog.cut = CutId {
            sequence: round.sequence,
            taken_ms: round.cut.taken_ms,
        };
        catalog.cut_end_ms = if extends_history(&round.cut.image) {
            round.cut.end_ms
        } else {
            0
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

    /// The store has this snapshot as its newest. Without a round, the backup is paused or off.
    pub(crate) async fn note_stored(
        &mut self,
        snapshot: SnapshotId,
        round: Option<Round>,
        catalog: Arc<Catalog>,
    ) {
        self.discard_replaced(&catalog);
        self.adopt(Some(snapshot), catalog.clone());
        self.sweep
            .note_stored(catalog.clone(), snapshot.id.sequence);
        self.purger
            .note_stored(catalog.clone(), snapshot.id.sequence);
        let context = self.context.clone();
        if round.is_some() {
            self.end_round().await;
        }
        requests::report(&context, &self.working, snapshot.id.sequence).await;
        let Some(round) = round else {
            return self.review_paused().await;
        };
        if self.recovery_point_ms > 0 {
            monitor::resolve(&context, FailureKind::BackupCatchingUp).await;
        }
        if let Some((key, obstacle)) = round.behind.first_key_value() {
            let first = monitor::describe(&round.cut.image, *key, obstacle.as_ref());
            let count = round.behind.len();
            self.report_incomplete(&format!(
                "{count} partitions are behind the last cut; {first}"
            ))
            .await;
        } else {
            monitor::resolve(&context, FailureKind::BackupIncomplete).await;
        }
        requests::finish_restore(&context, &catalog).await;
    }

    /// The other brokers begin no round until they hear this.
    pub(crate) async fn end_round(&self) {
        cut::announce(&self.context, self.recovery_point_ms, false).await;
    }

    async fn review_paused(&mut self) {
        let image = self.context.image();
        if let Some((key, _)) = self.sweep.missing.take().first() {
            let name = monitor::partition_name(&image, *key);
            self.report_incomplete(&format!("the store lacks an object of {name}"))
                .await;
        }
        // The next snapshot repeats a cut that fails.
        if !self.working.loads.is_empty()
            && let Ok(cut) = self.take_cut(false).await
        {
            requests::finish_loads(&self.context, &cut).await;
        }
    }

    async fn report_incomplete(&self, reason: &str) {
        tracing::warn!(reason, "the backup is incomplete");
        monitor::report(&self.context, FailureKind::BackupIncomplete, reason).await;
    }

    /// With a history, or in a directory that a retained copy shares, only the sweep can tell what
    /// is dead.
    fn discard_replaced(&mut self, catalog: &Catalog) {
        if !catalog.history.is_empty() {
            return;
        }
        let names = (self.context).with_image(|image| BackupNames::new(&image.cluster_id));
        let retained = catalog.retained_copies();
        let shared = retained.filter_map(|(number, it)| Some(names.base(&it.base?, number).name()));
        let shared = BTreeSet::from_iter(shared);
        let is_dead = |name: &String| {
            name.rsplit_once('/')
                .is_some_and(|it| !shared.contains(it.0))
        };
        let changes = std::mem::take(&mut self.changes).into_values();
        let replaced = changes.flat_map(|it| it.replaced);
        self.garbage.add(replaced.filter(is_dead).collect());
    }

    /// For the partitions whose objects are not all in the store. One that is behind keeps the rest.
    async fn copy_missing_again(&mut self, image: &MetadataImage) {
        let mut last = None;
        for (key, object) in self.sweep.missing.take() {
            let needs_it = |entry: &Entry| {
                let mut objects = entry.copies().flat_map(|it| it.objects(key.1));
                objects.any(|it| it == object)
            };
            let entry = self.working.partitions.get_mut(&key);
            let Some(entry) = entry.filter(|it| it.as_of == self.working.cut && needs_it(it))
            else {
                continue;
            };
            let stored = std::mem::take(entry);
            self.changes.entry(key).or_insert(Change {
                stored,
                replaced: Vec::new(),
            });
            last = Some(key);
        }
        if let Some(key) = last {
            let name = monitor::partition_name(image, key);
            self.report_incomplete(&format!(
                "the store lacks an object of {name}; copying it again"
            ))
            .await;
        }
    }
}

fn log_lost_copy(image: &MetadataImage, key: PartitionId) {
    tracing::error!(
        partition = monitor::partition_name(image, key),
        "the leader has lost records; the backup keeps its earlier copy for `millrace topic restore --lost`"
    );
}

/// Whether `mirror reverse` has truncated the log since the copy last grew.
fn was_rewound(image: &MetadataImage, (topic, number): PartitionId, entry: &Entry) -> bool {
    let mirrored = image.mirrors.topics.get(&topic);
    let rewind = mirrored.and_then(|it| it.rewind(number));
    rewind.is_some_and(|it| Some(it.epoch.0) > entry.copy.last_epoch)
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
