//! A broker is put in service only when it serves: each of its shards acts by metadata that shows this very registration, and the logs that
//! it held then are open.

use std::collections::BTreeMap;
use std::path::PathBuf;

use control_api::ids::{BrokerEpoch, BrokerId};
use control_api::image::MetadataImage;
use control_api::message::Response;
use controlplane::command::{MetaCommand, RegisteredBroker};
use controlplane::meta::MetaState;
use dataplane::partition::placement::routes::PartitionKey;
use dataplane::shard::load::moves;

use crate::cluster::Processes;

pub struct Service {
    processes: Processes,
    /// What each registered process had to open, without what has been moved away since: moved back, it is opened anew.
    held: BTreeMap<(BrokerId, BrokerEpoch), Vec<PathBuf>>,
}

impl Service {
    pub fn new(processes: Processes) -> Service {
        Service {
            processes,
            held: BTreeMap::new(),
        }
    }

    /// Sees a command that was applied, its answer, and the state after it.
    pub fn saw(&mut self, command: &MetaCommand, response: &Response, state: &MetaState) {
        let image = state.image();
        self.held.retain(|(id, epoch), partitions| {
            let still = held(image, *id);
            partitions.retain(|partition| still.contains(partition));
            let known = image.brokers.get(id);
            known.is_some_and(|known| known.epoch == *epoch)
        });
        match (command, response) {
            (MetaCommand::RegisterBroker(new), Response::Registered { epoch, .. }) => {
                // It may be asked for twice.
                let held = || held(image, new.id);
                self.held.entry((new.id, *epoch)).or_insert_with(held);
            }
            (MetaCommand::UnfenceBroker(broker), Response::Done(_)) => self.check(*broker, image),
            _ => {}
        }
    }

    fn check(&self, broker: RegisteredBroker, image: &MetadataImage) {
        let RegisteredBroker { id, epoch } = broker;
        let processes = self.processes.borrow();
        let process = &processes[&id];
        // A heartbeat may arrive after its process is gone.
        if image.brokers[&id].incarnation != process.incarnation {
            return;
        }
        let shards = process.shards.borrow();
        for running in shards.iter() {
            let index = running.shard.image().index;
            assert!(
                index >= epoch.0,
                "broker {id} is in service from {epoch:?} on, and shard {} is at {index}",
                running.shard.id.0
            );
        }
        let open = shards
            .iter()
            .flat_map(|running| running.shard.open_partitions());
        let open: Vec<_> = open
            .map(|partition| partition.directory().to_owned())
            .collect();
        // A process that was paused in the middle of a move has closed those logs. Its gates do
        // not say which, because they open after five seconds.
        let is_moving = |key| shards.iter().any(|it| moves::is_moving(&it.shard, key));
        let moving = held_where(image, id, is_moving);
        for partition in self.held.get(&(id, epoch)).into_iter().flatten() {
            assert!(
                moving.contains(partition) || open.iter().any(|open| open.ends_with(partition)),
                "broker {id} is in service, and {} is not open",
                partition.display()
            );
        }
    }
}

/// The partitions whose replicas are on a broker, by their directories: a topic that was deleted and made again is another one.
fn held(image: &MetadataImage, id: BrokerId) -> Vec<PathBuf> {
    held_where(image, id, |_| true)
}

fn held_where(
    image: &MetadataImage,
    id: BrokerId,
    is_wanted: impl Fn(PartitionKey) -> bool,
) -> Vec<PathBuf> {
    let mut held = Vec::new();
    for topic in image.topics.values() {
        for (partition, record) in topic.partitions.iter().enumerate() {
            let key = PartitionKey {
                topic: topic.id,
                partition: partition as i32,
            };
            if record.replicas.contains(&id) && is_wanted(key) {
                let directory = format!(
                    "{}-{}",
                    image.directory_name(topic.id, &topic.name),
                    topic.id
                );
                held.push(PathBuf::from(directory).join(partition.to_string()));
            }
        }
    }
    held
}
