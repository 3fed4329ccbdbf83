//! The coordinator's dealings with the controllers: it reports each stored catalog, and ends the
//! loads of topics and the restore of a cluster.

use config_tables::backup::RESTORE_SEQUENCE;
use control_api::backup::{BackupChange, LoadPlan};
use control_api::calls::{AlterConfigs, ChangeBackup};
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::share::PartitionId;

use super::cut::Cut;
use super::retained;
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::messages::backup::catalog::{BackupNames, Catalog, Entry};
use crate::shard::backup_port::backup_config;
use crate::shard::task_state::TieringContext;

/// Stores the plans that were made for the snapshot with this sequence number.
pub(super) async fn store_plans<I: Io>(
    context: &TieringContext<I>,
    catalog: &Catalog,
    sequence: u64,
) -> Result<(), StoreError> {
    let image = context.image();
    let names = BackupNames::new(&image.cluster_id);
    for (topic, load) in &catalog.loads {
        if load.plan.sequence == sequence {
            let bytes = retained::plan_of(*topic, load).encode(image.feature_level);
            let store = &context.partitions.remote.store;
            store.create(names.plan(load.plan), bytes).await?;
        }
    }
    Ok(())
}

/// Tells the controllers what the snapshot with this sequence number has, unless they know.
pub(super) async fn report<I: Io>(context: &TieringContext<I>, catalog: &Catalog, sequence: u64) {
    let report = retained::report(catalog, sequence);
    let is_news = context.with_image(|image| {
        let known = &image.backup;
        let is_new = |(topic, plan): (&TopicId, &LoadPlan)| {
            (known.loads.get(topic)).is_some_and(|it| it.plan.as_ref() != Some(plan))
        };
        image.feature_level >= Level::SAFE_DEFAULTS
            && (known.summary != report.summary
                || !known.deletions.is_empty()
                || report.plans.iter().any(is_new))
    });
    if is_news {
        change(context, BackupChange::Report(report)).await;
    }
}

/// A partition that serves has been loaded, and only those that serve have samples.
pub(super) async fn finish_loads<I: Io>(context: &TieringContext<I>, cut: &Cut) {
    for (id, load) in cut.image.backup.unfinished_loads() {
        let topic = cut.image.topics.get(id);
        let records = topic.map_or(&[][..], |it| &it.partitions);
        let is_loaded = |(number, record): &(u32, &PartitionRecord)| {
            cut.samples.contains_key(&(*id, *number)) && is_replicated(record)
        };
        let loaded = (0..).zip(records).filter(is_loaded).count();
        let partitions = u32::try_from(loaded).unwrap_or(u32::MAX);
        if loaded == records.len() {
            change(context, BackupChange::FinishLoad(*id)).await;
        } else if partitions != load.loaded_partitions {
            let topic = *id;
            change(context, BackupChange::ReportProgress { topic, partitions }).await;
        }
    }
}

/// A partition that has reached a later cut has been loaded.
pub(super) async fn finish_restore<I: Io>(context: &TieringContext<I>, catalog: &Catalog) {
    let image = context.image();
    let Some(sequence) = backup_config(&image).restore_sequence else {
        return;
    };
    let is_safe = |((topic, number), entry): (&PartitionId, &Entry)| {
        let topic = image.topics.get(topic);
        let record = topic.and_then(|it| it.partitions.get(*number as usize));
        entry.as_of.sequence > sequence && record.is_none_or(is_replicated)
    };
    if catalog.partitions.iter().all(is_safe) && end_restore(context, &image, sequence).await {
        tracing::info!("every partition is loaded from the backup");
    }
}

async fn end_restore<I: Io>(
    context: &TieringContext<I>,
    image: &MetadataImage,
    sequence: u64,
) -> bool {
    if image.feature_level >= Level::SAFE_DEFAULTS {
        return change(context, BackupChange::FinishRestore { sequence }).await;
    }
    let deletion = ConfigChange {
        resource: ConfigResource::Broker(None),
        operations: vec![ConfigOperation::Delete(RESTORE_SEQUENCE.to_owned())],
        replace_all: false,
    };
    let call = AlterConfigs {
        changes: vec![deletion],
        validate_only: false,
    };
    context.peers.call_controller_batch(call).await == [Ok(())]
}

/// Until a follower has the loaded records too, the next leader may have to load them again.
fn is_replicated(record: &PartitionRecord) -> bool {
    record.in_sync.len() >= record.replicas.len().min(2)
}

/// The next snapshot repeats a call that fails.
async fn change<I: Io>(context: &TieringContext<I>, change: BackupChange) -> bool {
    let result = context.peers.call_controller(ChangeBackup(change)).await;
    let logged = result.inspect_err(|error| tracing::debug!(%error, "cannot report on the backup"));
    logged.is_ok()
}
