//! Finds the objects of the backup that no catalog in its history names, and notices those
//! that the newest names and the store lacks. It runs beside the rounds, which never wait for it.
//!
//! Every catalog continues the one before. So an object that was written for the oldest one in the
//! history or an earlier one, and that this does not name, is dead for good.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use control_api::share::PartitionId;
use control_api::tiering::RemoteLog;

use super::expiry::{Expiry, Manifests, without_kept};
use super::history::{self, Earlier};
use crate::io::objects::{Cause, StoreError};
use crate::io::{Instant, Io};
use crate::log::remote::snapshot::OWNER;
use crate::messages::backup::catalog::{
    BackupNames, Catalog, GENERATION_RANDOM_BITS, Listed, LogCopy,
};
use crate::shard::backup_port::backup_config;
use crate::shard::task_state::TieringContext;
use crate::task::pace::Pace;
use crate::tiering::garbage::Garbage;
use crate::tiering::sweep::{find_dead_objects, list_dead_directory, sweep_directories};

/// Each sweep also looks for the orphans of failed uploads in this many partitions' directories.
const LIVE_DIRECTORIES_PER_SWEEP: usize = 8;
/// An upload of an abandoned round may reach the store this long after the backup was deleted.
const LATE_UPLOAD_MS_MAX: u64 = 3_600_000;

/// An object, or a base with a lost object, that the current copy of a partition needed.
pub(super) type Missing = BTreeSet<(PartitionId, Listed)>;

pub(super) struct Sweep<I: Io> {
    context: Rc<TieringContext<I>>,
    garbage: Rc<Garbage<I>>,
    /// The newest catalog that this broker has stored.
    catalog: RefCell<Arc<Catalog>>,
    due: Cell<Instant>,
    /// Without a backup, and after one empty listing, there is nothing to look for.
    is_empty: Cell<bool>,
    /// An empty listing before this time proves nothing.
    uploads_end: Cell<Instant>,
    turn: Cell<usize>,
    expiry: Expiry,
    /// Whether replaced objects may have stayed for a history since the last sweep.
    had_history: Cell<bool>,
    pub(super) missing: RefCell<Missing>,
}

impl<I: Io> Sweep<I> {
    pub(super) fn new(context: Rc<TieringContext<I>>, garbage: Rc<Garbage<I>>) -> Rc<Self> {
        Rc::new(Sweep {
            context,
            garbage,
            catalog: RefCell::default(),
            due: Cell::default(),
            is_empty: Cell::new(false),
            uploads_end: Cell::default(),
            turn: Cell::new(0),
            expiry: Expiry::default(),
            had_history: Cell::new(false),
            missing: RefCell::default(),
        })
    }

    /// Starts a sweep if one is due. The snapshot with this sequence number has the catalog.
    pub(super) fn note_stored(self: &Rc<Self>, catalog: Arc<Catalog>, sequence: u64) {
        let context = &self.context;
        self.catalog.replace(catalog.clone());
        (self.had_history).update(|it| it || !catalog.history.is_empty());
        let interval_ms = context.with_image(backup_config).interval_ms;
        if interval_ms.is_some() || !catalog.partitions.is_empty() {
            self.is_empty.set(false);
            (self.uploads_end).set(context.io.now().after_ms(LATE_UPLOAD_MS_MAX));
        }
        if self.is_empty.get() || context.io.now() < self.due.get() {
            return;
        }
        // What this sweep finds is deleted before the next one.
        let interval_ms = interval_ms.unwrap_or(context.settings.tiered_snapshot_interval);
        let pause_ms = context.settings.tiered_delete_delay + 2 * interval_ms;
        self.due.set(Instant(u64::MAX));
        let sweep = self.clone();
        context.io.spawn(async move {
            // The store logs and counts a failure, and the next sweep finds what this one misses.
            let _ = sweep.run(&catalog, sequence).await;
            sweep.due.set(sweep.context.io.now().after_ms(pause_ms));
        });
    }

    async fn run(&self, catalog: &Catalog, sequence: u64) -> Result<(), StoreError> {
        let context = &self.context;
        let names = context.with_image(|image| BackupNames::new(&image.cluster_id));
        let registration = context.metadata.registration();
        let restoring = context.with_image(backup_config).restore_sequence;
        let mut live = BTreeSet::from_iter(catalog.loads.values().map(|it| Listed::Plan(it.plan)));
        let mut pace = Pace::default();
        for (number, copy) in catalog.current_copies().chain(catalog.retained_copies()) {
            live.extend(copy.objects(number));
            pace.step().await;
        }
        let oldest = self.read_oldest(catalog).await?;
        let oldest_sequence = oldest.as_ref().map(|it| it.point.snapshot.sequence);
        let oldest_sequence = oldest_sequence.unwrap_or(sequence);
        let mut in_history = BTreeSet::new();
        if let Some(Earlier { catalog, .. }) = &oldest {
            in_history.extend(catalog.loads.values().map(|it| Listed::Plan(it.plan)));
            for (number, copy) in catalog.current_copies().chain(catalog.retained_copies()) {
                in_history.extend(copy.objects(number));
                pace.step().await;
            }
        }
        let image = context.image();
        let mut present = self.list(&names).await?;
        if !present.is_superset(&live) {
            self.check_mounted().await?;
            present.extend(self.list(&names).await?);
        }
        if !present.is_empty() {
            (self.uploads_end).set(context.io.now().after_ms(LATE_UPLOAD_MS_MAX));
        }
        self.is_empty
            .set(context.io.now() >= self.uploads_end.get());
        for object in present.difference(&live) {
            pace.step().await;
            let has_expired = |own| own <= oldest_sequence && !in_history.contains(object);
            // The history of a deleted topic ends with its retention.
            let is_erased = |own, topic| own <= sequence && !image.is_live_or_retained(topic);
            let dead = match *object {
                Listed::Shared(id) if has_expired(id.sequence) => vec![names.shared(id)],
                Listed::Plan(id) if has_expired(id.sequence) => vec![names.plan(id)],
                Listed::Restore { sequence: own } if own < sequence && restoring.is_none() => {
                    vec![names.restore(own)]
                }
                Listed::Base {
                    generation,
                    partition,
                } if has_expired(generation >> GENERATION_RANDOM_BITS)
                    || is_erased(generation >> GENERATION_RANDOM_BITS, partition.0) =>
                {
                    let directory = names.base_directory(generation, partition);
                    list_dead_directory(&context.partitions.remote, &directory).await?
                }
                Listed::Shared(_)
                | Listed::Plan(_)
                | Listed::Restore { .. }
                | Listed::Base { .. } => {
                    continue;
                }
            };
            if registration == context.metadata.registration() {
                self.garbage.add(dead);
            }
        }
        if !present.is_superset(&live) {
            for (key, entry) in &catalog.partitions {
                let objects = entry.copies().flat_map(|it| it.objects(key.1));
                let absent = objects.filter(|it| !present.contains(it));
                self.missing
                    .borrow_mut()
                    .extend(absent.map(|it| (*key, it)));
                pace.step().await;
            }
        }
        self.sweep_bases(&names, &live).await?;
        if self.had_history.get() {
            let newest = Manifests::of(&image, catalog).await;
            let oldest = match oldest {
                Some(it) => {
                    sweep_directories(context, &self.garbage, &it.image, |_| false).await?;
                    Manifests::of(&it.image, &it.catalog).await
                }
                // The leaders clear the remote tiers again.
                None => Manifests::of_bases(&names, catalog).await,
            };
            (self.expiry.run(context, &self.garbage, &oldest, &newest)).await?;
            if catalog.history.is_empty() && self.catalog.borrow().history.is_empty() {
                self.had_history.set(false);
            }
        }
        Ok(())
    }

    /// The oldest snapshot of the history that can be read.
    async fn read_oldest(&self, catalog: &Catalog) -> Result<Option<Earlier>, StoreError> {
        for point in &catalog.history {
            if let Some(earlier) = history::read(&self.context, *point).await? {
                return Ok(Some(earlier));
            }
            self.check_mounted().await?;
        }
        Ok(None)
    }

    async fn list(&self, names: &BackupNames) -> Result<BTreeSet<Listed>, StoreError> {
        let store = &self.context.partitions.remote.store;
        let listed = store.list(names.directory()).await?;
        Ok(listed
            .iter()
            .filter_map(|it| BackupNames::parse(it))
            .collect())
    }

    /// An unmounted directory has empty listings. So an object counts as missing only if a second
    /// listing after this check lacks it too.
    async fn check_mounted(&self) -> Result<(), StoreError> {
        let store = &self.context.partitions.remote.store;
        store.get(OWNER.to_owned(), None, |_| anyhow::Ok(())).await
    }

    async fn sweep_bases(
        &self,
        names: &BackupNames,
        live: &BTreeSet<Listed>,
    ) -> Result<(), StoreError> {
        let bases = Vec::from_iter(live.iter().filter(|it| matches!(it, Listed::Base { .. })));
        let first = self.turn.get() % bases.len().max(1);
        self.turn.set(first + LIVE_DIRECTORIES_PER_SWEEP);
        for base in bases.iter().skip(first).take(LIVE_DIRECTORIES_PER_SWEEP) {
            self.sweep_base(names, **base).await?;
        }
        Ok(())
    }

    /// A lost copy shares its directory with the current one, which has a later manifest.
    async fn sweep_base(&self, names: &BackupNames, listed: Listed) -> Result<(), StoreError> {
        let Listed::Base { partition, .. } = listed else {
            return Ok(());
        };
        let context = &self.context;
        let tier = &context.partitions.remote;
        let registration = context.metadata.registration();
        let catalog = self.catalog.borrow().clone();
        let current = catalog.partitions.get(&partition).into_iter();
        let current = current
            .flat_map(|it| it.copies())
            .map(|it| (partition.1, it));
        let is_in_directory = |(number, copy): (u32, &LogCopy)| {
            copy.base.filter(|it| Listed::of_base(it, number) == listed)
        };
        let bases = current.chain(catalog.retained_copies());
        let bases = bases.filter_map(is_in_directory);
        let by_sequence = |it: RemoteLog| ((it.manifest.id.sequence, it.manifest.id.random), it);
        let mut bases = BTreeMap::from_iter(bases.map(by_sequence));
        let Some((_, newest)) = bases.pop_last() else {
            return Ok(());
        };
        let directory = names.base(&newest, partition.1);
        // Until then, no object that this catalog names is deleted.
        let valid_until = context
            .io
            .now()
            .after_ms(context.settings.tiered_delete_delay);
        let find = async || match find_dead_objects(tier, &directory, &newest).await {
            Err(error) if matches!(error.cause, Cause::NotFound) => Ok((Vec::new(), 1)),
            found => found.map(|it| (it.dead, it.missing)),
        };
        let (mut dead, mut missing) = find().await?;
        if missing > 0 {
            self.check_mounted().await?;
            (dead, missing) = find().await?;
        }
        let is_valid =
            context.io.now() < valid_until || Arc::ptr_eq(&catalog, &self.catalog.borrow());
        if missing > 0 && is_valid {
            self.missing.borrow_mut().insert((partition, listed));
        }
        if !catalog.history.is_empty() {
            return Ok(());
        }
        let dead = without_kept(tier, &directory, dead, bases.values()).await?;
        if registration == context.metadata.registration() {
            self.garbage.add(dead);
        }
        Ok(())
    }
}
