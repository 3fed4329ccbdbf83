//! Answers the questions of [`control_api::inspection`].

use crate::admission::{Budget, LargeOwner, largest_owners};
use crate::handlers::Backend;
use crate::node::Node;
use crate::offsets::OffsetsState;
use control_api::image::MetadataImage;
use control_api::inspection::{Inspected, Inspection, LogLevel, StateOwner, StoreState};
use control_api::message::ControlError;
use process_support::log_levels::{self, Changes};
use std::sync::Arc;

const OWNERS_MAX: usize = 50;

pub(crate) async fn answer(
    node: &Arc<Node>,
    inspection: Inspection,
) -> Result<Inspected, ControlError> {
    match inspection {
        Inspection::Disk => Ok(Inspected::Disk(node.reserve.state())),
        Inspection::Owners => {
            let state = node.offsets.shared.read(OffsetsState::clone);
            let budget = Budget::new(&state, node.config.memory_bytes);
            let find = move || {
                let largest = largest_owners(&state, &budget, OWNERS_MAX);
                Inspected::Owners(largest.iter().map(describe).collect())
            };
            node.run_blocking(find).await
        }
        Inspection::LogLevels(settings) => {
            if !settings.is_empty() {
                change_log_levels(&settings);
            }
            let levels = log_levels::current().into_iter();
            let levels = levels.map(|(logger, level)| LogLevel::new(logger, Some(level)));
            Ok(Inspected::LogLevels(levels.collect()))
        }
        Inspection::Security => Ok(Inspected::Security(node.identity.credentials.describe())),
        Inspection::Store => {
            let image = node.meta(|state| state.image().clone());
            let describe = move || Inspected::Store(describe_store(&image));
            node.run_blocking(describe).await
        }
    }
}

fn describe_store(image: &MetadataImage) -> StoreState {
    let mut store = StoreState {
        snapshot: image.store_claims.current.sequence,
        ..StoreState::default()
    };
    for remote in image.replica_states.values().filter_map(|it| it.remote) {
        store.tiered_partitions += 1;
        store.tiered_bytes += remote.manifest.all.bytes;
    }
    store
}

/// The caller notices a failure by the levels in the response.
fn change_log_levels(settings: &[LogLevel]) {
    let mut changes = Changes::default();
    let mut settings = settings.iter();
    let added = settings.try_for_each(|it| changes.add(&it.logger, it.level.as_deref()));
    match added.and_then(|()| changes.apply()) {
        Ok(()) => tracing::info!(target: "control_api::audit", %changes, "changed the log level"),
        Err(error) => tracing::warn!(error, "cannot change the log level"),
    }
}

fn describe(large: &LargeOwner<'_>) -> StateOwner {
    let usage = &large.usage;
    StateOwner {
        kind: large.owner.kind().to_owned(),
        name: large.owner.short_name().to_owned(),
        bytes: usage.bytes() as u64,
        groups: usage.groups as u64,
        offsets: usage.offsets as u64,
        share_partitions: usage.share_partitions as u64,
        transactional_ids: (usage.transactional_ids + usage.packed_ids) as u64,
        reached_limit: large.reached.map(|limit| limit.name.to_owned()),
    }
}
