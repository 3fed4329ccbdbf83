//! The copies that a catalog keeps beside the current ones: those of logs that have lost records,
//! and those that a new topic is being loaded from. It has no I/O.

use std::collections::BTreeMap;

use control_api::backup::{
    BackupDeletion, BackupReport, BackupSummary, LOST_TOPICS_MAX, LoadPlan, LostCopies, TopicLoad,
};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use control_api::tiering::ObjectId;

use super::history;
use crate::messages::backup::catalog::{Catalog, CutId, Entry, Load, LostCopy};

/// Carries out what the metadata has asked for since the catalog last followed it. Returns the
/// partitions that got a lost copy. `new_id` names the plan of a load.
pub(super) fn follow_metadata(
    catalog: &mut Catalog,
    image: &MetadataImage,
    new_id: impl Fn() -> ObjectId,
) -> Vec<PartitionId> {
    let seen = catalog.metadata_index;
    for (_, deletion) in image.backup.deletions.iter().filter(|(at, _)| *at > seen) {
        match deletion {
            BackupDeletion::Everything => *catalog = Catalog::default(),
            BackupDeletion::LostCopies { topics, index_max } => catalog
                .lost
                .retain(|it| it.index > *index_max || !topics.contains(&it.partition.0)),
        }
    }
    catalog.metadata_index = seen.max(image.index);
    // A paused backup keeps the copies of other deleted topics.
    (catalog.partitions).retain(|(topic, _), _| !image.is_purged(*topic));
    let states = image.replica_states.iter();
    let damaged = states.filter(|(_, it)| it.damage_index > seen);
    let mut damaged = Vec::from_iter(damaged.map(|(key, _)| *key));
    damaged.retain(|key| keep_lost(catalog, *key));
    let loads = &mut catalog.loads;
    loads.retain(|topic, _| image.backup.unfinished_load(*topic).is_some());
    for (topic, load) in image.backup.unfinished_loads() {
        if load.at_ms.is_none() && !catalog.loads.contains_key(topic) {
            plan_load(catalog, image, (*topic, load), new_id());
        }
    }
    let mut lost = std::mem::take(&mut catalog.lost);
    lost.retain(|it| {
        image.topics.contains_key(&it.partition.0) && !is_backed_up_again(catalog, it)
    });
    catalog.lost = lost;
    damaged
}

/// Keeps the partition's copy as it is now. Returns whether that has added a lost copy.
pub(super) fn keep_lost(catalog: &mut Catalog, partition: PartitionId) -> bool {
    let entry = catalog.partitions.get(&partition);
    let Some(entry) = entry.filter(|it| it.has_records()) else {
        return false;
    };
    let is_known = |it: &LostCopy| it.partition == partition && contains(&it.entry, entry);
    if catalog.lost.iter().any(is_known) {
        return false;
    }
    // The operator may have asked for it before a round noticed the loss.
    let has_it =
        |load: &Load| (load.entries.get(&partition.1)).is_some_and(|it| contains(it, entry));
    let mut loads = catalog.loads.iter();
    let load = loads.find(|(_, it)| it.source == partition.0 && it.earlier.is_none() && has_it(it));
    catalog.lost.push(LostCopy {
        partition,
        entry: without_rewrite(entry),
        index: catalog.metadata_index,
        restored_as: load.map(|(topic, _)| *topic),
    });
    true
}

/// Whether `entry` is an earlier or equal state of the same copy.
fn contains(whole: &Entry, entry: &Entry) -> bool {
    let origin = |it: &Entry| (it.copy.begun_ms, it.copy.begun_epoch);
    origin(whole) == origin(entry) && whole.start <= entry.start && whole.copy.end >= entry.copy.end
}

fn without_rewrite(entry: &Entry) -> Entry {
    Entry {
        rewrite: None,
        ..entry.clone()
    }
}

/// Whether the topic that it was loaded into has a copy of its own.
fn is_backed_up_again(catalog: &Catalog, lost: &LostCopy) -> bool {
    let loaded = lost
        .restored_as
        .filter(|it| !catalog.loads.contains_key(it));
    let entry = loaded.and_then(|topic| catalog.partitions.get(&(topic, lost.partition.1)));
    entry.is_some_and(|it| it.as_of == catalog.cut && it.copy.end >= lost.entry.copy.end)
}

/// Each partition gets its oldest lost copy that no topic has, or else its current copy.
fn plan_load(
    catalog: &mut Catalog,
    image: &MetadataImage,
    (topic, wanted): (TopicId, &TopicLoad),
    plan: ObjectId,
) {
    let is_wanted = |(source, number): &PartitionId| {
        *source == wanted.source
            && wanted
                .partitions
                .as_ref()
                .is_none_or(|it| it.contains(number))
    };
    let mut entries = BTreeMap::new();
    for lost in catalog
        .lost
        .iter_mut()
        .filter(|it| is_wanted(&it.partition))
    {
        let is_restored = lost
            .restored_as
            .is_some_and(|it| image.topics.contains_key(&it));
        if !is_restored && !entries.contains_key(&lost.partition.1) {
            lost.restored_as = Some(topic);
            entries.insert(lost.partition.1, lost.entry.clone());
        }
    }
    for (key, entry) in catalog.partitions.iter().filter(|(key, _)| is_wanted(key)) {
        entries
            .entry(key.1)
            .or_insert_with(|| without_rewrite(entry));
    }
    let load = Load {
        source: wanted.source,
        plan,
        cut: catalog.cut,
        entries,
        ..Load::default()
    };
    catalog.loads.insert(topic, load);
}

/// The catalog that the leaders of a new topic load from.
pub(super) fn plan_of(topic: TopicId, load: &Load) -> Catalog {
    let entries = load.entries.iter();
    let partitions = entries.map(|(number, entry)| ((topic, *number), entry.clone()));
    let tiers = Load {
        tiers: load.tiers.clone(),
        ..Load::default()
    };
    Catalog {
        cut: load.cut,
        partitions: partitions.collect(),
        loads: [(topic, tiers)].into(),
        ..Catalog::default()
    }
}

/// What may still be used of an older catalog, after the newest one was lost. The objects of its
/// current copies may have been deleted since, unless the backup was paused.
pub(super) fn salvage(mut catalog: Catalog, is_paused: bool) -> Catalog {
    if !is_paused {
        let entries = catalog.partitions.values_mut();
        entries.for_each(|it| *it = Entry::default());
    }
    catalog
}

/// For the controllers. `sequence` is that of the snapshot with this catalog.
pub(super) fn report(catalog: &Catalog, sequence: u64) -> BackupReport {
    let mut lost = BTreeMap::<TopicId, LostCopies>::new();
    for copy in &catalog.lost {
        let totals = lost.entry(copy.partition.0).or_default();
        totals.count += 1;
        totals.bytes += copy.entry.copy.bytes();
        totals.index = totals.index.max(copy.index);
    }
    let summary = BackupSummary {
        recovery_point_ms: catalog.recovery_point_ms(),
        partitions: catalog.partitions.len() as u64,
        bytes: catalog.partitions.values().map(|it| it.copy.bytes()).sum(),
        lost: lost.into_iter().take(LOST_TOPICS_MAX).collect(),
        history: history::range(&catalog.history),
    };
    let plans = catalog.loads.iter().map(|(topic, load)| {
        let entries = || load.entries.values();
        let lost = catalog
            .lost
            .iter()
            .filter(|it| it.restored_as == Some(*topic));
        let tiered_bytes = load.tiers.values().map(|it| it.manifest.all.bytes);
        let plan = LoadPlan {
            object: load.plan,
            bytes: entries()
                .map(|it| it.copy.bytes())
                .chain(tiered_bytes)
                .sum(),
            earlier: load.earlier.clone(),
            lost_copies: lost.count() as u64,
            recovery_point_ms: entries().map(|it| it.as_of.taken_ms).min().unwrap_or(0),
        };
        (*topic, plan)
    });
    BackupReport {
        sequence,
        index: catalog.metadata_index,
        summary: (catalog.cut != CutId::default()).then_some(summary),
        plans: plans.collect(),
    }
}
