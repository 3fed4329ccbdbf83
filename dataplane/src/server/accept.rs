//! Accepts clients and gives each to the shard with the fewest.

use crate::connection::peer::Peer;
use crate::io::Io;
use crate::limits::{CONNECTIONS_MAX, LOGIN_BACKLOG_MAX};
use crate::partition::placement::routes::ShardId;
use crate::security::Listener;
use crate::security::quota::{Admission, ConnectionLimits};
use crate::server::clients::{Clients, Move};
use crate::server::connection;
use crate::server::overflow::{Limit, Overflow};
use crate::shard::calls::message::ClientHandoff;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::task::pace;
use config_tables::topic_config::broker_value;
use dataplane_base::io::pressure;
use dataplane_net::connection::directory::Directory;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Under memory pressure, so many more connections are accepted, so that an operator can free memory.
const CONNECTIONS_UNDER_PRESSURE: usize = 64;

/// What the listeners share.
struct Acceptor<I: Io> {
    clients: Rc<Clients<I>>,
    overflow: Rc<Overflow<I>>,
    limits: ConnectionLimits,
    directory: Arc<Directory>,
    /// What the process has descriptors and shards for.
    capacity: Limit,
    /// The open connections when the first one arrived under the current memory pressure.
    count_at_pressure: Cell<Option<usize>>,
}

/// With `connections_max` of them on all shards, with as many as the memory allows, or beyond a configured limit, the next is closed
/// unless it is a replication stream.
pub(super) fn start<I: Io>(
    clients: &Rc<Clients<I>>,
    sockets: Vec<I::Listener>,
    connections_max: usize,
) {
    let shard = &clients.shard;
    let security = &shard.security;
    let exempt = (security.listeners.len() > 1).then_some(security.inter_broker.name.as_str());
    let shards = clients.loads.len();
    let of_files = Limit {
        connections: connections_max,
        remedy: "raise the open files limit (ulimit -n)",
    };
    let of_shards = Limit {
        connections: CONNECTIONS_MAX * shards,
        remedy: "raise --shards",
    };
    let acceptor = Rc::new(Acceptor {
        clients: clients.clone(),
        overflow: Overflow::new(clients.clone()),
        limits: ConnectionLimits::exempting(exempt),
        directory: Arc::default(),
        capacity: of_files.min(of_shards),
        count_at_pressure: Cell::default(),
    });
    for (socket, listener) in sockets.into_iter().zip(&shard.security.listeners) {
        (shard.io).spawn(acceptor.clone().run(socket, listener.clone()));
    }
}

impl<I: Io> Acceptor<I> {
    async fn run(self: Rc<Self>, listening: I::Listener, listener: Arc<Listener>) {
        let io = &self.clients.shard.io;
        loop {
            match io.accept(&listening).await {
                Ok((socket, address)) => {
                    let mut peer = Peer::new(listener.clone(), address);
                    let now = io.now();
                    peer.number = now.0;
                    peer.set_activity(self.directory.add(address, &listener.name, now));
                    self.admit(socket, peer).await;
                    if listener.tls.is_some() || listener.sasl.is_some() {
                        wait_for_logins(io).await;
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

    /// The listener accepts its next connection when this returns.
    async fn admit(&self, socket: I::Socket, mut peer: Peer) {
        let shard = &self.clients.shard;
        let configs = shard.with_image(|image| configs_of_broker(image, shard.broker));
        let of_memory = Limit {
            connections: self.memory_limit(&peer.listener),
            remedy: "raise --memory",
        };
        let limit = self.capacity.min(of_memory).min(Limit {
            connections: configured_max(&configs),
            remedy: "raise `max.connections`",
        });
        if count(&self.clients) >= limit.connections {
            return self.overflow.take(socket, peer, Some(limit)).await;
        }
        let (name, ip, now) = (&peer.listener.name, peer.address.ip(), shard.io.now());
        let metrics = &shard.metrics.families.quotas;
        match shard.with_image(|image| self.limits.admit(image, &configs, name, ip, now, metrics)) {
            Admission::Accept {
                permit,
                pause_until,
            } => {
                peer.permit = permit;
                place(&self.clients, socket, peer);
                if let Some(until) = pause_until {
                    shard.io.sleep_until(until).await;
                }
            }
            Admission::Refuse => self.overflow.take(socket, peer, None).await,
        }
    }

    /// The connections that the memory allows. Pressure spares a separate inter-broker listener.
    fn memory_limit(&self, listener: &Listener) -> usize {
        let shard = &self.clients.shard;
        let budget = (shard.budgets.connections).saturating_mul(self.clients.loads.len());
        let first = pressure::is_high()
            .then(|| (self.count_at_pressure.get()).unwrap_or_else(|| count(&self.clients)));
        self.count_at_pressure.set(first);
        let security = &shard.security;
        let is_exempt = security.listeners.len() > 1 && listener.name == security.inter_broker.name;
        first.filter(|_| !is_exempt).map_or(budget, |first| {
            (first + CONNECTIONS_UNDER_PRESSURE).clamp(pressure::reduced(budget), budget)
        })
    }
}

/// Leaves new connections in the kernel's backlog while logins are behind. A handshake queues for a thread at each step, so if all were
/// accepted, each would time out or be evicted after its first and most expensive step.
async fn wait_for_logins<I: Io>(io: &I) {
    // A connection adds to the backlog only after it has been read.
    pace::give_way().await;
    while io.blocking_backlog() >= LOGIN_BACKLOG_MAX {
        io.sleep_until(io.now().after_ms(1)).await;
    }
}

/// `max.connections`.
fn configured_max(configs: &BTreeMap<String, String>) -> usize {
    let value = broker_value(configs, "max.connections").parse();
    value.expect("a validated config value should be a number")
}

/// Open connections of all shards.
fn count<I: Io>(clients: &Clients<I>) -> usize {
    let loads = clients.loads.iter();
    loads.map(|load| load.load(Ordering::Relaxed)).sum()
}

fn place<I: Io>(clients: &Rc<Clients<I>>, socket: I::Socket, peer: Peer) {
    let (loads, shard) = (&clients.loads, &clients.shard);
    let least = (0..loads.len()).min_by_key(|shard| loads[*shard].load(Ordering::Relaxed));
    let least = least.map_or(shard.id, ShardId);
    if least == shard.id {
        connection::begin(clients, socket, peer);
    } else {
        let target = Move {
            to: least,
            is_relief: false,
        };
        let handoff = ClientHandoff::Accepted(shard.io.hand_off(socket));
        connection::send_to(clients, target, handoff, peer);
    }
}
