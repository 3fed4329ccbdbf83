//! Decides when a producer's connection moves to the shard that owns most of its traffic, and releases its socket for that.
//!
//! The reader stops between two requests, and the socket moves only after the writer has sent every response. All earlier batches are
//! appended by then, so none is overtaken.

use crate::connection::stream::StreamHandoff;
use crate::io::{Instant, Io};
use crate::limits::{
    CONNECTIONS_MAX, MIGRATION_BUSY_RATIO_MAX, MIGRATION_SATURATED_RATIO, MIGRATION_WINDOW_MS,
};
use crate::partition::placement::routes::ShardId;
use crate::server::clients::{Client, Clients, Move};
use std::sync::atomic::Ordering;

/// Where the connection should move now.
#[inline]
pub(super) fn target<I: Io>(client: &Client<I>, now: Instant) -> Option<Move> {
    let clients = &client.clients;
    let owner = client.traffic.review(now)?;
    let is_relief = owner == clients.shard.id;
    let to = match is_relief {
        true => relief(clients, now),
        false => has_capacity(clients, owner).then_some(owner),
    };
    to.map(|to| Move { to, is_relief })
}

/// The shard that takes a connection off this one if it is saturated. One moves in each window, so that the next sees the effect.
fn relief<I: Io>(clients: &Clients<I>, now: Instant) -> Option<ShardId> {
    let shard = &clients.shard;
    if now < clients.next_relief.get() || busy_ratio(clients, shard.id) < MIGRATION_SATURATED_RATIO
    {
        return None;
    }
    clients.next_relief.set(now.after_ms(MIGRATION_WINDOW_MS));
    let all = (0..shard.peers.count()).map(ShardId);
    all.filter(|other| has_capacity(clients, *other))
        .min_by(|a, b| busy_ratio(clients, *a).total_cmp(&busy_ratio(clients, *b)))
}

/// A busy owner is better off if other shards go on receiving and checking its batches.
fn has_capacity<I: Io>(clients: &Clients<I>, shard: ShardId) -> bool {
    busy_ratio(clients, shard) <= MIGRATION_BUSY_RATIO_MAX
        && clients.loads[shard.0].load(Ordering::Relaxed) < CONNECTIONS_MAX / 2
}

fn busy_ratio<I: Io>(clients: &Clients<I>, shard: ShardId) -> f64 {
    let busy = &clients.shard.metrics.families.shard_busy;
    busy.with_label_values(&[&shard.0.to_string()]).get()
}

/// Releases the socket with its unread bytes. `None` if the connection is lost instead.
pub(super) async fn hand_off<I: Io>(
    client: &Client<I>,
    target: ShardId,
) -> Option<StreamHandoff<I>> {
    let (clients, io) = (&client.clients, &client.clients.shard.io);
    let moves = &clients.shard.metrics.families.connection_moves;
    match client.stream.hand_off(io).await {
        Ok(handoff) => {
            moves.with_label_values(&["moved"]).inc();
            tracing::debug!(client = %client.peer, shard = target.0, "moving a connection");
            Some(handoff)
        }
        Err(error) => {
            moves.with_label_values(&["failed"]).inc();
            if let Some(suppressed) = clients.failed_migrations.allow(io.now()) {
                tracing::warn!(client = %client.peer, %error, suppressed, "cannot move a connection to another shard; closing it");
            }
            io.shutdown(client.stream.socket());
            None
        }
    }
}
