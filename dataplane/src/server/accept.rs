//! Accepts clients and gives each to the shard with the fewest.

use crate::handlers::produce::Traffic;
use crate::io::Io;
use crate::limits::CONNECTIONS_MAX;
use crate::partition::routes::ShardId;
use crate::request::context::Peer;
use crate::server::clients::{Clients, Move};
use crate::server::connection;
use crate::server::overflow::Overflow;
use crate::shard::Shard;
use crate::shard::reconcile::configs_of_broker;
use control_api::topic_config::broker_value;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// With `connections_max` of them on all shards, or as many as `max.connections` says, the next is closed unless it is a replication stream.
pub(super) async fn run<I: Io>(
    clients: Rc<Clients<I>>,
    listener: I::Listener,
    connections_max: usize,
) {
    let io = &clients.shard.io;
    let overflow = Overflow::new(clients.shard.clone());
    let connections_max = connections_max.min(CONNECTIONS_MAX * clients.loads.len());
    loop {
        match io.accept(&listener).await {
            Ok((socket, address)) => {
                let limit = connections_max.min(configured_max(&clients.shard));
                if count(&clients) < limit {
                    place(&clients, socket, address);
                } else {
                    overflow.take(socket, address, limit).await;
                }
            }
            Err(error) => {
                // Out of descriptors or memory: those connected go on; try again when some may have left.
                tracing::warn!(%error, "cannot accept a connection");
                io.sleep_until(io.now().after_ms(100)).await;
            }
        }
    }
}

/// `max.connections`.
fn configured_max<I: Io>(shard: &Shard<I>) -> usize {
    let configs = configs_of_broker(&shard.image(), shard.broker);
    let value = broker_value(&configs, "max.connections").parse();
    value.expect("a validated config value should be a number")
}

/// Open connections of all shards.
fn count<I: Io>(clients: &Clients<I>) -> usize {
    let loads = clients.loads.iter();
    loads.map(|load| load.load(Ordering::Relaxed)).sum()
}

fn place<I: Io>(clients: &Rc<Clients<I>>, socket: I::Socket, address: SocketAddr) {
    let (loads, shard) = (&clients.loads, &clients.shard);
    let least = (0..loads.len()).min_by_key(|shard| loads[*shard].load(Ordering::Relaxed));
    let least = least.map_or(shard.id, ShardId);
    if least == shard.id {
        connection::start(clients, socket, Peer::new(address), Traffic::default());
    } else {
        let target = Move {
            to: least,
            is_relief: false,
        };
        connection::send_to(clients, target, shard.io.hand_off(socket), address, None);
    }
}
