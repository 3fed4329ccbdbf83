//! Saves the decisions of transactions for a restore of the controllers, and takes the reports of
//! those that a restore has lost (feature level 13).

use super::{Backend, Handlers, RaftGroup};
use crate::command::MetaCommand;
use crate::offsets::OffsetsState;
use control_api::calls::{Handler, Outcome, ReportUnknownTransactions};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::partitions::in_sync_needed;
use control_api::restored::STALLED_MARKERS_MAX;
use control_api::transactions::{Marker, PartitionId, RESOLUTIONS_MAX};

impl<B: Backend> Handler<ReportUnknownTransactions> for Handlers<B> {
    async fn handle(&self, call: ReportUnknownTransactions) -> Outcome<ReportUnknownTransactions> {
        let ReportUnknownTransactions { broker, partitions } = call;
        if partitions.len() > RESOLUTIONS_MAX {
            let text = format!("a request reports at most {RESOLUTIONS_MAX} partitions");
            return Err(ControlError::InvalidRequest(text));
        }
        let command = MetaCommand::RecordUnknownTransactions { broker, partitions };
        self.change_meta(command).await
    }
}

impl<B: Backend> Handlers<B> {
    /// Puts the markers that cannot be written yet into the image, if this controller leads `meta`.
    /// Its copy of `offsets` may lag, but a decision never changes.
    pub async fn publish_stalled_markers(&self) -> Result<(), ControlError> {
        self.0.require_leader(RaftGroup::Meta)?;
        let is_idle = self.0.offsets(|it| it.transactions().next().is_none())
            && self
                .0
                .meta(|it| it.image().restore.stalled_markers.is_empty());
        if is_idle || self.0.meta(|it| it.feature_level()) < Level::GUARDED_RESTORES {
            return Ok(());
        }
        let image = self.0.meta(|state| state.image().clone());
        let offsets = self.0.offsets(OffsetsState::clone);
        let find_change = move || {
            let markers = stalled_markers(&image, &offsets);
            (markers != image.restore.stalled_markers).then_some(markers)
        };
        match self.0.run_blocking(find_change).await? {
            Some(markers) => {
                self.change_meta(MetaCommand::SetStalledMarkers(markers))
                    .await
            }
            None => Ok(()),
        }
    }
}

fn stalled_markers(image: &MetadataImage, offsets: &OffsetsState) -> Vec<(PartitionId, Marker)> {
    let decided = offsets.transactions().flat_map(|it| &it.unfinished);
    let markers = decided.flat_map(|it| it.partitions.iter().map(|key| (*key, it.marker)));
    let stalled = markers.filter(|(key, _)| refuses_markers(image, *key));
    stalled.take(STALLED_MARKERS_MAX).collect()
}

fn refuses_markers(image: &MetadataImage, (topic, number): PartitionId) -> bool {
    image.topics.get(&topic).is_some_and(|topic| {
        topic.partitions.get(number as usize).is_some_and(|it| {
            let needed = in_sync_needed(image, topic, it.replicas.len());
            it.leader.is_none() || it.in_sync.len() < needed
        })
    })
}
