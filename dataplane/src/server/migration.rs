//! Decides when a connection moves to the shard that owns most of its traffic, and hands it over
//! with its fetch session.
//!
//! The reader stops between two requests, and the socket moves only after the writer has sent every
//! response. All earlier batches are appended by then, so none is overtaken.

use crate::connection::stream::StreamHandoff;
use crate::handlers::fetch::sessions::MovingSession;
use crate::handlers::traffic::Traffic;
use crate::io::{Instant, Io};
use crate::limits::{
    CONNECTIONS_MAX, MIGRATION_BUSY_RATIO_MAX, MIGRATION_RELIEF_MS, MIGRATION_SATURATED_RATIO,
    MIGRATION_WINDOW_MS,
};
use crate::partition::foreign_appends::ForeignRequest;
use crate::partition::routes::ShardId;
use crate::server::clients::{Client, Clients, Move};
use crate::shard::question::Question;
use std::sync::atomic::Ordering;

/// A consumer does not move to a shard that has this many more connections than its own. The many
/// consumers of one partition would all move before the owner's load shows it.
const SURPLUS_CONNECTIONS_MAX: usize = 64;

/// Where the connection should move now.
#[inline]
pub(super) fn target<I: Io>(client: &Client<I>, now: Instant) -> Option<Move> {
    let clients = &client.clients;
    let owner = client.traffic.review(now)?;
    let is_relief = owner == clients.shard.id;
    let to = match is_relief {
        true => relief(clients, now),
        false if client.traffic.has_fetched.get() && is_crowded(clients, owner) => None,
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

fn is_crowded<I: Io>(clients: &Clients<I>, shard: ShardId) -> bool {
    let connections = clients.loads[shard.0].load(Ordering::Relaxed);
    connections >= clients.connections.count() + SURPLUS_CONNECTIONS_MAX
}

fn busy_ratio<I: Io>(clients: &Clients<I>, shard: ShardId) -> f64 {
    let busy = &clients.shard.metrics.families.shard_busy;
    busy.with_label_values(&[&shard.0.to_string()]).get()
}

/// Whether no batch that the connection sent with `acks=0` can still be queued on another shard.
pub(super) async fn has_appended_all<I: Io>(client: &Client<I>) -> bool {
    if !client.traffic.has_unacknowledged.get() {
        return true;
    }
    let shard = &client.clients.shard;
    let all = (0..shard.peers.count()).map(ShardId);
    for other in all.filter(|other| *other != shard.id) {
        let barrier = |call| Question::Append(Some(call), ForeignRequest::barrier());
        let queued = shard.peers.ask(other, barrier).await;
        if !queued.is_ok_and(|outcomes| outcomes.is_empty()) {
            return false;
        }
    }
    true
}

/// Releases the socket with its unread bytes and its fetch session. `None` if the connection is lost instead.
pub(super) async fn hand_off<I: Io>(
    client: &Client<I>,
    target: ShardId,
) -> Option<StreamHandoff<I>> {
    let (clients, io) = (&client.clients, &client.clients.shard.io);
    let moves = &clients.shard.metrics.families.connection_moves;
    match client.stream.hand_off(io).await {
        Ok(mut handoff) => {
            let sessions = &mut *clients.state.fetch_sessions.borrow_mut();
            let id = client.traffic.fetch_session.get();
            if let Some(session) = id.and_then(|id| sessions.hand_off(id)) {
                handoff.attach(session);
            }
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

/// Installs the fetch session of a connection that has moved here, and starts its next window.
pub(super) fn take_over<I: Io>(
    clients: &Clients<I>,
    handoff: &mut StreamHandoff<I>,
    is_relief: bool,
) -> Traffic {
    let traffic = Traffic::default();
    if is_relief {
        traffic.hold(clients.shard.io.now().after_ms(MIGRATION_RELIEF_MS));
    }
    if let Some(session) = handoff.detach::<MovingSession>() {
        let id = clients.state.fetch_sessions.borrow_mut().take_over(session);
        traffic.fetch_session.set(id);
    }
    traffic
}
