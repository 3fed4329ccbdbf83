//! Moves random partitions between the shards of their brokers, changes the active shards where
//! that is allowed, and checks that each partition has one owner.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use dataplane::io::Io;
use dataplane::partition::placement::routes::{PartitionKey, ShardId};
use dataplane::shard::load::{active_shards, moves};

use super::Cluster;
use super::broker::RunningShard;

/// Of the turns, one in this many changes the active shards.
const ACTIVE_CHANGE_ONE_IN: usize = 8;

/// Partitions move until this is dropped.
pub struct ShardMoves {
    moved: Rc<Cell<u64>>,
    _running: Rc<()>,
}

impl ShardMoves {
    pub fn start(cluster: &Cluster, pause_ms_max: u64) -> Self {
        let moved = Rc::<Cell<u64>>::default();
        let running = Rc::new(());
        for id in cluster.brokers() {
            let processes = Rc::downgrade(&cluster.processes);
            let customer = cluster.customer();
            let moved = moved.clone();
            let running = Rc::downgrade(&running);
            cluster.clients.spawn(async move {
                loop {
                    customer.pause(1 + customer.draw(pause_ms_max)).await;
                    let Some(processes) = running.upgrade().and(processes.upgrade()) else {
                        return;
                    };
                    let shards = processes.borrow()[&id].shards.clone();
                    check_owners(&shards.borrow());
                    let draw = |end: usize| customer.draw(end as u64) as usize;
                    move_one(&shards.borrow(), draw, moved.clone());
                }
            });
        }
        ShardMoves {
            moved,
            _running: running,
        }
    }

    pub fn count(&self) -> u64 {
        self.moved.get()
    }
}

fn check_owners(shards: &[RunningShard]) {
    let mut directories = BTreeSet::new();
    for partition in shards.iter().flat_map(|it| it.shard.open_partitions()) {
        let is_new = directories.insert(partition.directory().to_owned());
        assert!(is_new, "{} is open on two shards", partition.identity());
    }
}

fn move_one(shards: &[RunningShard], draw: impl Fn(usize) -> usize, moved: Rc<Cell<u64>>) {
    if shards.len() < 2 {
        return;
    }
    let shard = shards[draw(shards.len())].shard.clone();
    if draw(ACTIVE_CHANGE_ONE_IN) == 0 {
        return active_shards::set(&shard, 1 + draw(shards.len()));
    }
    let to = ShardId((shard.id.0 + 1 + draw(shards.len() - 1)) % shards.len());
    let partitions = shard.open_partitions();
    let Some(partition) = partitions.get(draw(partitions.len().max(1))) else {
        return;
    };
    let Some(route) = shard.partitions.topic_named(&partition.identity().topic) else {
        return;
    };
    let key = PartitionKey {
        topic: route.id,
        partition: partition.identity().partition,
    };
    shard.io.clone().spawn(async move {
        let has_moved = moves::move_now(&shard, key, to).await;
        moved.update(|it| it + u64::from(has_moved));
    });
}
