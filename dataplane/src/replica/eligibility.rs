//! Whether a follower is an eligible leader replica (KIP-966). Below feature level 10 the metadata does not say, so a leader asks.

use std::cell::Cell;
use std::rc::Rc;

use control_api::calls::FindEligibleReplicas;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::partitions::in_sync_needed;

use crate::io::Io;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::peers::Peers;

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Unknown,
    Asking,
    Known(bool),
}

/// The answer for one follower in one leader epoch.
#[derive(Default)]
pub(super) struct Eligibility(Rc<Cell<State>>);

impl Eligibility {
    /// `None` until the controllers have answered; the caller comes back later.
    pub(super) fn get<I: Io>(
        &self,
        io: &I,
        peers: &Rc<Peers<I>>,
        image: &MetadataImage,
        key: PartitionKey,
        follower: BrokerId,
    ) -> Option<bool> {
        if image.feature_level >= Level::REPLICA_STATE {
            let state = image.replica_state(key.topic, key.partition as u32);
            return Some(state.is_some_and(|it| it.eligible.contains(&follower)));
        }
        match self.0.get() {
            _ if !is_under_min_isr(image, key) => return Some(false),
            State::Known(is_eligible) => return Some(is_eligible),
            State::Asking => return None,
            State::Unknown => self.0.set(State::Asking),
        }
        let (state, peers) = (self.0.clone(), peers.clone());
        let request = FindEligibleReplicas(vec![(key.topic, key.partition as u32)]);
        io.spawn(async move {
            state.set(match peers.call_controller(request).await {
                Ok(all) => State::Known(all.concat().contains(&follower)),
                Err(_) => State::Unknown,
            });
        });
        None
    }
}

/// Otherwise the partition has no eligible replicas outside its ISR.
fn is_under_min_isr(image: &MetadataImage, key: PartitionKey) -> bool {
    image.topics.get(&key.topic).is_some_and(|topic| {
        let record = topic.partitions.get(key.partition as usize);
        record.is_some_and(|it| it.in_sync.len() < in_sync_needed(image, topic, it.replicas.len()))
    })
}
