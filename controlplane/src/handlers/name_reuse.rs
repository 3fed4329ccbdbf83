//! Decides whether a new topic may have the name of a deleted one, by the rule in
//! [`control_api::isolation`].

use super::{Backend, Handlers};
use crate::meta::MetaState;
use control_api::ids::{BrokerId, RegisteredBroker};
use control_api::image::BrokerRecord;
use control_api::isolation::is_majority;
use control_api::message::ControlError;
use std::sync::PoisonError;

impl<B: Backend> Handlers<B> {
    /// Fails with [`ControlError::Unavailable`], which callers retry, while a broker may still
    /// acknowledge writes to a deleted topic of this name.
    pub(super) fn check_name_reuse(
        &self,
        state: &MetaState,
        name: &str,
    ) -> Result<(), ControlError> {
        let image = state.image();
        let deletion = state.stale_names().deletions.get(name);
        let Some(deletion) = deletion.filter(|_| !image.topic_ids.contains_key(name)) else {
            return Ok(());
        };
        let waits = self.0.state().reuse_waits.lock();
        let mut waits = waits.unwrap_or_else(PoisonError::into_inner);
        waits.retain(|id| image.brokers.contains_key(id));
        let mut result = Ok(());
        for broker in deletion
            .brokers
            .iter()
            .filter_map(|id| image.brokers.get(id))
        {
            if self.is_past(broker, deletion.index) {
                continue;
            }
            if let Err(refusal) = check_peers(state, broker, name) {
                waits.retain(|id| *id != broker.id);
                return Err(refusal);
            }
            if !waits.has_waited(broker, deletion.index, image.index, self.0.now()) {
                result = Err(ControlError::Unavailable);
            }
        }
        result
    }

    /// Whether the broker has stopped, or is known to have the metadata of this index.
    fn is_past(&self, broker: &BrokerRecord, index: u64) -> bool {
        let process = RegisteredBroker {
            id: broker.id,
            epoch: broker.epoch,
        };
        broker.fenced && broker.shutting_down
            || broker.epoch.0 > index
            || self.0.state().sessions().metadata_index(process) >= index
    }
}

/// Fails if a fenced broker may have the support of enough others to take writes indefinitely.
fn check_peers(state: &MetaState, broker: &BrokerRecord, name: &str) -> Result<(), ControlError> {
    let Some(peers) = state.stale_names().peers.get(&broker.id) else {
        return Ok(());
    };
    let brokers = &state.image().brokers;
    let is_absent = |id: &&BrokerId| brokers.get(id).is_some_and(|it| it.fenced);
    let absent = Vec::from_iter(peers.iter().filter(is_absent).map(BrokerId::to_string));
    if !is_majority(absent.len(), peers.len()) {
        return Ok(());
    }
    Err(ControlError::InvalidReplicationFactor(format!(
        "Broker {} may still take writes for the deleted topic {name}, because too many brokers are fenced ({}). \
         Bring them back, remove them with `millrace brokers remove`, or use another name.",
        broker.id,
        absent.join(", ")
    )))
}
