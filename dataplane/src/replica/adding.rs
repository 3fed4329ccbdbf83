//! Asks the controllers which replicas a reassignment is adding, for partitions whose ISR is incomplete. Only the metadata
//! below feature level 10 lacks them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use control_api::calls::ListReassignments;

use crate::io::Io;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::peers::Peers;

/// A shard has at most one request in flight.
#[derive(Default)]
pub(super) struct AddingLookup {
    in_flight: Rc<Cell<bool>>,
}

impl AddingLookup {
    /// Starts a request if any of these partitions has changed since the last response.
    pub(super) fn refresh<'a, I: Io>(
        &self,
        io: &I,
        peers: &Rc<Peers<I>>,
        led: impl Iterator<Item = (PartitionKey, &'a Rc<Partition<I>>)>,
    ) {
        if self.in_flight.get() {
            return;
        }
        let stale = led.filter_map(|(key, partition)| {
            let epoch = partition
                .adding_replicas()
                .epoch_with_unknown_adding_replicas()?;
            Some((key, partition.clone(), epoch))
        });
        let stale: Vec<_> = stale.collect();
        if stale.is_empty() {
            return;
        }
        self.in_flight.set(true);
        let (peers, in_flight) = (peers.clone(), self.in_flight.clone());
        io.spawn(async move {
            let response = peers.call_controller(ListReassignments).await;
            in_flight.set(false);
            // The control link reports unreachable controllers, and the next review asks again.
            let Ok(ongoing) = response else {
                return;
            };
            let ongoing = ongoing.into_iter();
            let mut adding: BTreeMap<_, _> = ongoing
                .map(|it| ((it.topic, it.partition), it.adding))
                .collect();
            for (key, partition, epoch) in stale {
                let brokers = adding.remove(&(key.topic, key.partition as u32));
                partition
                    .adding_replicas()
                    .set_adding_replicas(epoch, brokers.unwrap_or_default());
            }
        });
    }
}
