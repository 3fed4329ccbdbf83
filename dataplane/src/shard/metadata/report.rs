//! What the control link is told of a shard: that it runs, how far it has come with the metadata, and which logs have failed.
//!
//! The control plane puts a broker in service once its metadata has come to its registration. So an index counts when the shard acts by
//! it, not when it was sent one, and for a broker that recovers not before the logs are open that it is to serve.

use crate::io::Io;
use crate::limits::SHARD_PULSE_MS;
use crate::partition::Partition;
use crate::partition::maintenance::scrub::{self, ScrubHost};
use crate::partition::maintenance::worklist::Task;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::calls::message::{ControlMessage, Reached};
use config_tables::topic_config::{LOG_SCRUB_BYTES_PER_SECOND, broker_configs, broker_value};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The logs that are being opened, each with the lowest index of an image that may have wanted it first.
#[derive(Default)]
pub(crate) struct Openings(RefCell<BTreeSet<(u64, PartitionKey)>>);

impl Openings {
    pub(crate) fn begin(&self, index: u64, key: PartitionKey) {
        self.0.borrow_mut().insert((index, key));
    }

    /// The log is open, or cannot be opened now: then no other partition waits for it.
    pub(crate) fn end(&self, index: u64, key: PartitionKey) {
        self.0.borrow_mut().remove(&(index, key));
    }

    fn reached(&self, applied: u64) -> Reached {
        let oldest = self.0.borrow().first().map(|(index, _)| *index);
        let served = oldest.map_or(applied, |index| applied.min(index.saturating_sub(1)));
        Reached { applied, served }
    }
}

/// Tells the control link whenever that changes. Runs until the shard stops.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    shard.io.spawn(pulse(shard.clone()));
    shard.io.spawn(tell_failures(shard.clone()));
    let metrics = shard
        .metrics
        .families
        .corruption
        .of_shard(&shard.id.0.to_string());
    scrub::start(&shard.io, shard.clone(), metrics);
    let mut told = Reached::default();
    while !shard.stopping.get() {
        let seen = shard.metadata.changed.generation();
        let reached = shard.openings.reached(shard.image().index);
        if reached == told {
            shard.metadata.changed.changed_since(seen).await;
            continue;
        }
        told = reached;
        let message = ControlMessage::Reached(shard.id, reached);
        shard.peers.tell_control(message).await;
    }
}

impl<I: Io> ScrubHost<I> for Shard<I> {
    fn partitions(&self) -> Vec<Rc<Partition<I>>> {
        self.open_partitions()
    }

    fn changed_partitions(&self) -> Vec<Rc<Partition<I>>> {
        let changed = self.take_work(Task::Corruption).into_iter();
        changed.map(|(_, partition)| partition).collect()
    }

    fn bytes_per_second(&self) -> u64 {
        let set = &self.image().broker_configs;
        let configs = broker_configs(set.get(&Some(self.broker)), set.get(&None));
        let of_broker = broker_value(&configs, LOG_SCRUB_BYTES_PER_SECOND).parse::<u64>();
        of_broker
            .unwrap_or_default()
            .div_ceil(self.reached.len() as u64)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.get()
    }
}

async fn pulse<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    while !shard.stopping.get() {
        io.sleep_until(io.now().after_ms(SHARD_PULSE_MS)).await;
        let message = ControlMessage::Pulse(shard.id);
        shard.peers.tell_control(message).await;
    }
}

/// Each log once: it stays as it is until the process ends or its replica is removed. A replica that is added again may fail again.
async fn tell_failures<I: Io>(shard: Rc<Shard<I>>) {
    let mut told = BTreeSet::new();
    while !shard.stopping.get() {
        let seen = shard.hindered.generation();
        let failed = BTreeSet::from_iter(shard.failed_partitions());
        for partition in told.difference(&failed) {
            let message = ControlMessage::FailedLogRemoved(*partition);
            shard.peers.tell_control(message).await;
        }
        for partition in failed.difference(&told) {
            let message = ControlMessage::Failed(*partition);
            shard.peers.tell_control(message).await;
        }
        told = failed;
        shard.hindered.changed_since(seen).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    fn key(partition: i32) -> PartitionKey {
        let topic = TopicId([7; 16]);
        PartitionKey { topic, partition }
    }

    #[test]
    fn an_image_is_served_once_every_log_is_open_that_it_or_an_earlier_one_wants() {
        let openings = Openings::default();
        let served = |applied| openings.reached(applied).served;
        assert_eq!(served(3), 3);
        openings.begin(5, key(0));
        openings.begin(5, key(1));
        openings.begin(7, key(2));
        assert_eq!(
            openings.reached(9),
            Reached {
                applied: 9,
                served: 4
            }
        );
        openings.end(5, key(0));
        openings.end(5, key(0));
        assert_eq!(served(9), 4);
        openings.end(5, key(1));
        assert_eq!(served(9), 6);
        openings.end(7, key(2));
        assert_eq!(served(9), 9);
    }
}
