//! Keeps an election from waiting for the replicas that a reassignment is adding.

use crate::meta::availability::may_lead;
use crate::meta::unpublished::Partition;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::recovery::Leadership;

/// Removes the incoming replicas that have not reported or cannot lead from an election's `state`.
///
/// One stays if it may have committed records in place of an original replica.
pub(super) fn skip_absent(image: &MetadataImage, partition: &Partition, state: &mut Leadership) {
    if image.feature_level < Level::INCOMING_REPLICAS || !state.in_sync.is_empty() {
        return;
    }
    let is_holder = |id: &BrokerId| state.eligible.contains(id);
    let mut original = (state.replicas.iter()).filter(|id| !partition.adding.contains(id));
    let are_originals_holders = original.all(is_holder);
    for id in &partition.adding {
        let may_have_committed = is_holder(id) || partition.reserve.emptied.contains(id);
        let is_needed = may_have_committed && !are_originals_holders;
        let has_reported = state.reports.iter().any(|(from, _)| from == id);
        let is_present = has_reported && may_lead(image, partition, *id);
        if !is_needed && !is_present {
            state.replicas.retain(|it| it != id);
            state.reports.retain(|(from, _)| from != id);
        }
    }
}
