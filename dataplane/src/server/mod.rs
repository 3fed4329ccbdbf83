//! One thread of the broker: takes what reaches its shard from outside, and serves its clients.
//!
//! [`Server::run`] serves the inbox until it is told to stop. Everything else that runs here is a task: one reader and one writer per
//! connection, one writer per partition with something to write, and the housekeeping of `upkeep.rs`.

mod accept;
pub mod clients;
mod closing;
mod connection;
mod dispatch;
mod login;
mod login_queue;
mod migration;
mod overflow;
mod pending;
mod quota_wait;
mod refusals;
mod retention_checks;
mod revocation;
mod throttle;
mod transactions;
mod upkeep;
pub(crate) mod write_caching;

use self::clients::Clients;
use crate::connection::stream::Stream;
use crate::coordination::runtime::CoordinatorRuntime;
use crate::groups::coordinator::Coordinator;
use crate::groups::{log_ends, offsets_topic};
use crate::io::Io;
use crate::replica::failures::FailureHistory;
use crate::replica::inbound::Inbound;
use crate::replica::throttle::Throttles;
use crate::replica::{caller, probe, streams};
use crate::shard::calls::mesh::Receiver;
use crate::shard::calls::message::{ControlMessage, Message};
use crate::shard::calls::serve;
use crate::shard::load::{active_shards, balancing, load_report, moves};
use crate::shard::metadata::{reconcile, report, slots};
use crate::shard::recovery::final_logs::FinalLogs;
use crate::shard::recovery::{health, watermarks};
use crate::shard::storage::unflushed;
use crate::shard::{Shard, ShardParts};
use crate::share::Shares;
use crate::tiering;
use crate::transactions::{Coordinator as TransactionCoordinator, CoordinatorParts, resolver};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// What the server of every shard is given at its start.
pub struct ServerParts<I: Io> {
    pub shard: ShardParts<I>,
    /// Open connections of each shard.
    pub loads: Arc<[AtomicUsize]>,
    pub replication_failures: FailureHistory,
    pub throttles: Throttles,
}

pub struct Server<I: Io> {
    pub shard: Rc<Shard<I>>,
    pub clients: Rc<Clients<I>>,
    coordinator: Rc<Coordinator<I>>,
    replication_failures: FailureHistory,
    throttles: Throttles,
}

impl<I: Io> Server<I> {
    pub fn new(parts: ServerParts<I>) -> Rc<Self> {
        let shard = Shard::new(parts.shard);
        Rc::new(Server {
            clients: Clients::new(shard.clone(), parts.loads),
            replication_failures: parts.replication_failures,
            throttles: parts.throttles,
            coordinator: Coordinator::new(
                shard.io.clone(),
                shard.broker,
                shard.metadata.clone(),
                shard.peers.clone(),
                shard.metrics.clone(),
                shard.budgets.groups,
            ),
            shard,
        })
    }

    /// Serves the inbox until `Stop`, then closes every partition.
    pub async fn run(&self, inbox: Receiver<Message<I>>) {
        let Server {
            shard,
            clients,
            coordinator,
            replication_failures,
            throttles,
        } = self;
        shard.io.spawn(upkeep::run(clients.clone()));
        shard.io.spawn(streams::run(
            shard.clone(),
            replication_failures.clone(),
            throttles.clone(),
        ));
        shard.io.spawn(report::run(shard.clone()));
        shard.io.spawn(health::run(
            shard.clone(),
            crate::shard::deletion::expiry::start_review,
        ));
        shard.io.spawn(unflushed::run(shard.clone()));
        let leading = shard.clone();
        let on_begun = move |key| {
            if !leading.stopping.get() {
                slots::renew_slot(&leading, key);
            }
        };
        (shard.io).spawn(shard.new_epochs.clone().run(shard.peers.clone(), on_begun));
        shard.io.spawn(coordinator.clone().run());
        shard.io.spawn(log_ends::report(shard.clone()));
        shard.io.spawn(load_report::run(shard.clone()));
        shard.io.spawn(moves::run(shard.clone()));
        shard.io.spawn(balancing::run(shard.clone()));
        shard.io.spawn(active_shards::run(shard.clone()));
        shard
            .io
            .spawn(tiering::run(shard.clone(), crate::backup::start_snapshots));
        // All mostly wait for new metadata, so one wake-up serves them.
        let copies = futures::future::join5(
            offsets_topic::run(shard.clone()),
            crate::mirror::run(shard.clone()),
            crate::shard::deletion::missed_markers::run(shard.clone()),
            crate::shard::deletion::succession::run(shard.clone()),
            crate::groups::rejoins::run(shard.services.clone(), coordinator.clone(), {
                let shard = shard.clone();
                move |index| shard.have_all_reached(index)
            }),
        );
        shard.io.spawn(async move { copies.await.0 });
        let shares = Shares::start(shard.clone());
        let runtime = CoordinatorRuntime::new(
            shard.io.clone(),
            shard.peers.clone(),
            shard.broker,
            shard.id,
        );
        let parts = CoordinatorParts {
            io: shard.io.clone(),
            broker: shard.broker,
            metadata: shard.metadata.clone(),
            peers: shard.peers.clone(),
            router: shard.transaction_router.clone(),
            lease: shard.partitions.lease.clone(),
            metrics: shard.metrics.families.transaction_coordinator.clone(),
            memory_budget: shard.budgets.transactional_ids,
        };
        let transaction_coordinator = TransactionCoordinator::new(parts, runtime.clone());
        shard.io.spawn(runtime.clone().claim());
        shard.io.spawn(runtime.clone().drive(coordinator.clone()));
        (shard.io).spawn(runtime.clone().drive(transaction_coordinator.clone()));
        shard.io.spawn(transaction_coordinator.clone().run());
        shard.io.spawn(resolver::run(shard.clone()));
        (shard.io).spawn(caller::run(shard.clone(), replication_failures.clone()));
        if shard.id.0 == 0 {
            shard.io.spawn(probe::run(shard.services.clone()));
        }
        let inbound = Inbound::new(shard.clone(), replication_failures.clone());
        loop {
            match inbox.receive().await {
                Message::Metadata(metadata) => {
                    let before = shard.image();
                    reconcile::take(shard, &metadata);
                    revocation::close_revoked(clients, &before);
                    runtime.assign(&metadata);
                }
                Message::Watermarks(stored) => watermarks::load(shard, stored),
                Message::Connection {
                    handoff,
                    peer,
                    is_relief,
                } => connection::take_over(clients, handoff, *peer, is_relief),
                Message::Stream {
                    handoff,
                    address,
                    hello,
                } => {
                    let stream =
                        Stream::take_over(&shard.io, handoff, &shard.replication.frame_memory);
                    shard
                        .io
                        .spawn(inbound.clone().serve(stream, address, hello));
                }
                Message::Question { from, question } => serve::serve(shard, from, question),
                Message::GroupQuestion { from, question } => coordinator.serve(from, question),
                Message::TransactionQuestion {
                    from,
                    call,
                    request,
                } => transactions::serve(shard, &transaction_coordinator, from, call, *request),
                Message::ShareQuestion {
                    from,
                    call,
                    request,
                } => shares.serve(from, call, *request),
                Message::Reply(reply) => shard.peers.complete(reply),
                Message::Stop => break,
            }
        }
        shard.stopping.set(true);
        shard.transaction_router.broker_calls.close();
        closing::finish_deletions(shard).await;
        let final_logs = FinalLogs::list(shard);
        let clean = closing::close_partitions(shard).await;
        let clean = closing::close_journal(shard).await && clean;
        if clean {
            final_logs.report(shard).await;
        }
        watermarks::publish(shard).await;
        shard.metrics.flush();
        let stopped = ControlMessage::Stopped { clean };
        shard.peers.tell_control(stopped).await;
    }

    /// Accepts clients for all shards, on a socket for each of the broker's listeners. With `connections_max` of them the next is closed.
    pub fn accept(&self, sockets: Vec<I::Listener>, connections_max: usize) {
        accept::start(&self.clients, sockets, connections_max);
    }
}
