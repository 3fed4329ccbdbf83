//! Finds the objects of the backup that the stored catalog does not name, and notices those
//! that it names and the store lacks.
//!
//! Every later catalog continues the stored one. So an object that was written for it or an earlier
//! one, and that it does not name, is dead for good.

use std::collections::{BTreeMap, BTreeSet};

use control_api::share::PartitionId;

use crate::io::objects::{Cause, StoreError};
use crate::io::{Instant, Io};
use crate::log::remote::format::parse_object;
use crate::messages::catalog::{BackupNames, Catalog, GENERATION_RANDOM_BITS, Listed};
use crate::shard::Shard;
use crate::shard::backup_port::backup_config;
use crate::task::pace::Pace;
use crate::tiering::garbage::Garbage;
use crate::tiering::sweep::find_dead_objects;

/// Each sweep also looks for the orphans of failed uploads in this many partitions' directories.
const LIVE_DIRECTORIES_PER_SWEEP: usize = 8;
/// An upload of an abandoned round may reach the store this long after the backup was turned off.
const LATE_UPLOAD_MS_MAX: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct Sweep {
    due: Instant,
    /// Without a backup, and after one empty listing, there is nothing to look for.
    is_empty: bool,
    /// An empty listing before this time proves nothing.
    uploads_end: Instant,
    turn: usize,
    /// The partitions that were found to lack an object.
    pub(super) incomplete: BTreeSet<PartitionId>,
}

impl Sweep {
    /// The store logs and counts a failure, and the next sweep finds what this one misses.
    pub(super) async fn run_if_due<I: Io>(
        &mut self,
        shard: &Shard<I>,
        garbage: &Garbage<I>,
        catalog: &Catalog,
        sequence: u64,
    ) {
        let interval_ms = shard.with_image(backup_config).interval_ms;
        if interval_ms.is_some() {
            self.is_empty = false;
            self.uploads_end = shard.io.now().after_ms(LATE_UPLOAD_MS_MAX);
        }
        if self.is_empty || shard.io.now() < self.due {
            return;
        }
        let _ = self.run(shard, garbage, catalog, sequence).await;
        // What this sweep has found is deleted before the next one.
        let interval_ms = interval_ms.unwrap_or(shard.settings.tiered_snapshot_interval);
        self.due = shard
            .io
            .now()
            .after_ms(shard.settings.tiered_delete_delay + 2 * interval_ms);
    }

    async fn run<I: Io>(
        &mut self,
        shard: &Shard<I>,
        garbage: &Garbage<I>,
        catalog: &Catalog,
        sequence: u64,
    ) -> Result<(), StoreError> {
        let tier = &shard.partitions.remote;
        let names = shard.with_image(|image| BackupNames::new(&image.cluster_id));
        let restoring = shard.with_image(backup_config).restore_sequence;
        let listed = tier.store.list(names.directory()).await?;
        if !listed.is_empty() {
            self.uploads_end = shard.io.now().after_ms(LATE_UPLOAD_MS_MAX);
        }
        self.is_empty = shard.io.now() >= self.uploads_end;
        let present = BTreeSet::from_iter(listed.iter().filter_map(|it| BackupNames::parse(it)));
        let mut shared = BTreeSet::new();
        let mut bases = BTreeMap::new();
        let mut pace = Pace::default();
        for (key, entry) in &catalog.partitions {
            for copy in entry.copies() {
                let base = copy.base.map(|it| Listed::Base {
                    generation: it.generation,
                    partition: *key,
                });
                let pieces = copy.pieces.iter().map(|it| Listed::Shared(it.object));
                if !pieces.chain(base).all(|it| present.contains(&it)) {
                    self.incomplete.insert(*key);
                }
                shared.extend(copy.pieces.iter().map(|it| it.object));
                bases.extend(copy.base.map(|it| ((it.generation, *key), it)));
            }
            pace.step().await;
        }
        for name in listed {
            pace.step().await;
            let dead = match BackupNames::parse(&name) {
                Some(Listed::Shared(id)) if id.sequence <= sequence && !shared.contains(&id) => {
                    vec![names.shared(id)]
                }
                Some(Listed::Restore { sequence: own })
                    if own < sequence && restoring.is_none() =>
                {
                    vec![names.restore(own)]
                }
                Some(Listed::Base {
                    generation,
                    partition,
                }) if generation >> GENERATION_RANDOM_BITS <= sequence
                    && !bases.contains_key(&(generation, partition)) =>
                {
                    let directory = names.base(generation, partition);
                    let objects = tier.store.list(directory.name()).await?;
                    let objects = objects.iter().filter_map(|it| parse_object(it));
                    objects
                        .map(|(id, kind)| directory.object(id, kind))
                        .collect()
                }
                Some(_) | None => continue,
            };
            garbage.add(dead);
        }
        let first = self.turn % bases.len().max(1);
        self.turn = first + LIVE_DIRECTORIES_PER_SWEEP;
        for ((generation, key), base) in bases.iter().skip(first).take(LIVE_DIRECTORIES_PER_SWEEP) {
            let directory = names.base(*generation, *key);
            let missing = match find_dead_objects(tier, &directory, base).await {
                Ok(found) => {
                    garbage.add(found.dead);
                    found.missing
                }
                Err(error) if matches!(error.cause, Cause::NotFound) => 1,
                Err(error) => return Err(error),
            };
            self.incomplete.extend((missing > 0).then_some(*key));
        }
        Ok(())
    }
}
