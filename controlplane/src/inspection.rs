//! Answers the questions of [`control_api::inspection`].

use crate::admission::{Budget, LargeOwner, largest_owners};
use crate::handlers::Backend;
use crate::node::Node;
use crate::offsets::OffsetsState;
use control_api::inspection::{Inspected, Inspection, StateOwner};
use control_api::message::ControlError;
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
        _ => Err(ControlError::UnsupportedVersion),
    }
}

fn describe(large: &LargeOwner<'_>) -> StateOwner {
    let usage = &large.usage;
    let mut owner = StateOwner::default();
    owner.kind = large.owner.kind().to_owned();
    owner.name = large.owner.short_name().to_owned();
    owner.bytes = usage.bytes() as u64;
    owner.groups = usage.groups as u64;
    owner.offsets = usage.offsets as u64;
    owner.share_partitions = usage.share_partitions as u64;
    owner.transactional_ids = (usage.transactional_ids + usage.packed_ids) as u64;
    owner.reached_limit = large.reached.map(|limit| limit.name.to_owned());
    owner
}
