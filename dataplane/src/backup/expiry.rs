//! Finds the objects of bases and remote tiers that have left the backup's history.
//!
//! While there is a history, nobody deletes what a new manifest replaces. An object is dead once a
//! manifest of the oldest point has its sequence number or a later one, and does not refer to it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use control_api::image::MetadataImage;
use control_api::tiering::{ObjectId, RemoteLog};

use crate::io::Io;
use crate::io::objects::{Cause, StoreError};
use crate::log::remote::format::{Directory, parse_object};
use crate::log::remote::tier::RemoteTier;
use crate::messages::backup::catalog::{BackupNames, Catalog};
use crate::shard::task_state::TieringContext;
use crate::task::pace::Pace;
use crate::tiering::garbage::Garbage;
use crate::tiering::sweep::{find_dead_objects, live_objects, remote_tiers};

/// Each run also looks for the orphans of failed uploads in this many unchanged directories.
const UNCHANGED_PER_RUN: usize = 8;

#[derive(Default)]
pub(super) struct Expiry {
    /// By directory, the manifest with which it was last cleared.
    cleared: RefCell<BTreeMap<String, ObjectId>>,
    turn: Cell<usize>,
}

/// The manifests of one snapshot, by the name of their directory.
pub(super) struct Manifests(BTreeMap<String, (Directory, Vec<RemoteLog>)>);

impl Manifests {
    pub(super) async fn of(image: &MetadataImage, catalog: &Catalog) -> Manifests {
        let mut all = Manifests::of_bases(&BackupNames::new(&image.cluster_id), catalog).await;
        let located = |(number, it)| (Directory::of(&image.cluster_id, &it, number), it);
        all.add(remote_tiers(image).map(located)).await;
        all
    }

    pub(super) async fn of_bases(names: &BackupNames, catalog: &Catalog) -> Manifests {
        let mut all = Manifests(BTreeMap::new());
        let copies = catalog.current_copies().chain(catalog.retained_copies());
        let bases = copies.filter_map(|(number, copy)| Some((number, copy.base?)));
        all.add(bases.map(|(number, it)| (names.base(&it, number), it)))
            .await;
        all
    }

    async fn add(&mut self, logs: impl Iterator<Item = (Directory, RemoteLog)>) {
        let mut pace = Pace::default();
        for (directory, log) in logs {
            let known = self.0.entry(directory.name());
            known.or_insert((directory, Vec::new())).1.push(log);
            pace.step().await;
        }
    }
}

impl Expiry {
    /// A directory that `newest` lacks is deleted as a whole, once `oldest` lacks it too.
    pub(super) async fn run<I: Io>(
        &self,
        context: &TieringContext<I>,
        garbage: &Garbage<I>,
        oldest: &Manifests,
        newest: &Manifests,
    ) -> Result<(), StoreError> {
        (self.cleared.borrow_mut()).retain(|name, _| oldest.0.contains_key(name));
        let first = self.turn.get() % oldest.0.len().max(1);
        let in_turn = first..first + UNCHANGED_PER_RUN;
        self.turn.set(in_turn.end.min(oldest.0.len()));
        let registration = context.metadata.registration();
        let mut pace = Pace::default();
        for (index, (name, (directory, earlier))) in oldest.0.iter().enumerate() {
            pace.step().await;
            let reference = earlier.iter().max_by_key(|it| it.manifest.id.sequence);
            let Some((reference, (_, later))) = reference.zip(newest.0.get(name)) else {
                continue;
            };
            let id = reference.manifest.id;
            let is_cleared = self.cleared.borrow().get(name) == Some(&id);
            // Restored controllers may have lost the last commits, whose numbers are then used again.
            let is_passed = later
                .iter()
                .any(|it| it.manifest.id.sequence >= id.sequence);
            if id.sequence == 0 || !is_passed || is_cleared && !in_turn.contains(&index) {
                continue;
            }
            let kept = earlier
                .iter()
                .chain(later)
                .filter(|it| it.manifest.id != id);
            let finding = async {
                let tier = &context.partitions.remote;
                let found = find_dead_objects(tier, directory, reference).await?;
                without_kept(tier, directory, found.dead, kept).await
            };
            let dead = match finding.await {
                // One lost manifest must not keep the garbage of all other directories.
                Err(error) if matches!(error.cause, Cause::NotFound | Cause::Corrupt) => continue,
                dead => dead?,
            };
            if registration != context.metadata.registration() || !garbage.has_room(dead.len()) {
                return Ok(());
            }
            garbage.add(dead);
            self.cleared.borrow_mut().insert(name.clone(), id);
        }
        Ok(())
    }
}

/// Those of the directory's `dead` objects that none of these manifests leads to.
pub(super) async fn without_kept<I: Io>(
    tier: &RemoteTier<I>,
    directory: &Directory,
    mut dead: Vec<String>,
    kept: impl Iterator<Item = &RemoteLog>,
) -> Result<Vec<String>, StoreError> {
    for log in kept {
        if dead.is_empty() {
            break;
        }
        let live = live_objects(tier, directory, log).await?;
        let id_of = |name: &str| parse_object(name.rsplit('/').next()?);
        dead.retain(|name| id_of(name).is_some_and(|(id, _)| !live.contains(&id)));
    }
    Ok(dead)
}
