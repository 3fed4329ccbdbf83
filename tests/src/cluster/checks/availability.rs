//! A reassignment alone never makes a leader refuse records.

use std::cell::RefCell;
use std::collections::BTreeMap;

use control_api::ids::{BrokerId, TopicId};
use controlplane::meta::MetaState;
use wire::ErrorCode;

use crate::cluster::by_id::Place;

#[derive(Default)]
pub(crate) struct Availability(RefCell<BTreeMap<(TopicId, u32), History>>);

#[derive(Default)]
struct History {
    /// The replicas when no reassignment was last in progress.
    original: Vec<BrokerId>,
    /// A leader's ISR has lacked one of them. Brokers may act on that state for any time.
    was_degraded: bool,
}

impl Availability {
    /// Sees the state after each command.
    pub(crate) fn saw(&self, state: &MetaState) {
        let mut histories = self.0.borrow_mut();
        for topic in state.image().topics.values() {
            for (number, record) in (0..).zip(&topic.partitions) {
                let history = histories.entry((topic.id, number)).or_default();
                let moving = state.image().replica_state(topic.id, number);
                if moving.is_none_or(|it| it.adding.is_empty() && it.removing.is_empty()) {
                    history.original.clone_from(&record.replicas);
                }
                let is_whole = history
                    .original
                    .iter()
                    .all(|id| record.in_sync.contains(id));
                history.was_degraded |= record.leader.is_some() && !is_whole;
            }
        }
    }

    /// Checks the error code of a Produce response.
    pub(crate) fn check(&self, place: &Place, error: ErrorCode) {
        if matches!(
            error,
            ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend
        ) && let Some(history) = self.0.borrow().get(&(place.id, place.partition as u32))
        {
            assert!(
                history.was_degraded,
                "{}-{} answers {error:?}, but {:?} never left the ISR",
                place.topic, place.partition, history.original
            );
        }
    }
}
