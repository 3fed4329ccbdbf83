//! One controller that runs: both Raft groups, the listeners, and the tasks beside them.

use crate::config::{NodeConfig, NodeOptions};
use crate::data::DataDirectory;
use crate::group::{Group, GroupFiles};
use crate::node::Node;
use crate::process::data_watch::DataWatch;
use crate::process::descriptors;
use crate::quorum::{self, levels, timers};
use crate::raft::identity::Identity;
use crate::raft::member::{disk_text, member};
use crate::raft::reserve::Reserve;
use crate::server::{self, http};
use crate::supervise;
use anyhow::Context;
use control_api::frame::{META_GROUP, OFFSETS_GROUP};
use futures::future::BoxFuture;
use process_support::process::BUILD;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing::info;

/// A node that serves; [`RunningNode::stop`] ends it in good order.
pub struct RunningNode {
    pub node: Arc<Node>,
    tasks: JoinSet<()>,
    data_watch: DataWatch,
    _data: DataDirectory,
}

/// Boxed, so that what these futures do is compiled in this crate once, and not again in each program and test that awaits them.
impl RunningNode {
    /// Opens the data directory and the ports and starts serving. An error is one clear line for the operator.
    pub fn start(config: NodeConfig) -> BoxFuture<'static, anyhow::Result<Self>> {
        RunningNode::start_with(config, NodeOptions::default())
    }

    /// As [`RunningNode::start`], with other than the default options.
    pub fn start_with(
        config: NodeConfig,
        options: NodeOptions,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(RunningNode::open(config, options))
    }

    /// Returns when the node cannot go on: its log failed, or holds what this version cannot read, or it is no member any more.
    pub fn failed(&self) -> BoxFuture<'_, anyhow::Error> {
        Box::pin(self.end())
    }

    /// Hands leadership over where it can, then stops serving. Whatever was acknowledged is on disk already.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(self.close())
    }
}

impl RunningNode {
    async fn open(config: NodeConfig, options: NodeOptions) -> anyhow::Result<Self> {
        config.times.check()?;
        let shares = descriptors::raise()?;
        let addresses = config.controllers();
        let addresses = addresses.chain([&config.listen, &config.advertise]);
        let checked = config
            .credentials
            .check_addresses(addresses.map(String::as_str));
        let serves = || config.credentials.check_serves(&config.advertise);
        checked
            .and_then(|()| serves())
            .map_err(anyhow::Error::msg)?;
        let data = DataDirectory::open(&config.data, config.id, &config.peers)?;
        let listener = bind(&config.listen).await?;
        let metrics_listener = bind(&config.metrics).await?;
        let own = member(config.id, data.disk);
        let identity = Arc::new(Identity::new(config.credentials.clone(), own));
        let open = (&config, &identity);
        let reserve = Arc::new(Reserve::new(&config.data));
        // Opening the logs reports a disk that has no room at all.
        let _ = reserve.make_room_for_file();
        // All of them before any is used: where one is damaged, that is all there is to say.
        let meta = GroupFiles::open(META_GROUP, open, &data, &reserve)?;
        let offsets = GroupFiles::open(OFFSETS_GROUP, open, &data, &reserve)?;
        let data_watch = DataWatch::open(&config.data)?;
        let meta = Group::start(meta, open).await?;
        let offsets = Group::start(offsets, open).await?;
        info!(id = config.id, build = BUILD, disk = disk_text(data.disk), listen = config.listen, peers = %config.peers, "controller started");
        let node = Arc::new(Node::new(config, identity, (meta, offsets), reserve)?);
        let mut tasks = JoinSet::new();
        tasks.spawn(server::serve(node.clone(), listener, shares.connections));
        tasks.spawn(http::serve(
            node.clone(),
            metrics_listener,
            shares.http_connections,
            options.metrics_series_max,
        ));
        tasks.spawn(timers::run(node.clone()));
        tasks.spawn(supervise::learn_cluster_id(node.clone()));
        tasks.spawn(quorum::formation::run(node.clone(), options.formation));
        tasks.spawn(quorum::keep(node.clone()));
        tasks.spawn(quorum::follow::learn_addresses(node.clone()));
        tasks.spawn(quorum::follow::announce_address(node.clone()));
        tasks.spawn(supervise::follow_clock(node.clone()));
        tasks.spawn(supervise::lead_brokers(node.clone()));
        tasks.spawn(supervise::balance_leaders(node.clone()));
        tasks.spawn(supervise::balance_replicas(node.clone()));
        tasks.spawn(supervise::publish_stalled_markers(node.clone()));
        tasks.spawn(supervise::expire_deleted_topics(node.clone()));
        tasks.spawn(supervise::forget_deleted_topics(node.clone()));
        tasks.spawn(supervise::expire_offsets(node.clone()));
        tasks.spawn(supervise::prune_ids(node.clone()));
        tasks.spawn(supervise::keep_reserve(node.clone()));
        tasks.spawn(supervise::raise_outdated_level(node.clone()));
        tasks.spawn(levels::follow(node.clone()));
        tasks.spawn(supervise::take_snapshots(node.clone()));
        tasks.spawn(supervise::report_leaders(node.clone()));
        Ok(RunningNode {
            node,
            tasks,
            data_watch,
            _data: data,
        })
    }

    async fn end(&self) -> anyhow::Error {
        let (meta, offsets) = (&self.node.meta.raft, &self.node.offsets.raft);
        tokio::select! {
            error = supervise::fatal(meta) => error.context("Raft group meta stopped"),
            error = supervise::fatal(offsets) => error.context("Raft group offsets stopped"),
            lost = self.node.meta.memory.lost() => anyhow::anyhow!(lost),
            lost = self.node.offsets.memory.lost() => anyhow::anyhow!(lost),
            error = self.data_watch.lost() => error,
            why = quorum::follow::taken_out(&self.node) => anyhow::anyhow!(why),
        }
    }

    async fn close(mut self) {
        self.node.reserve.stop();
        supervise::hand_over(&self.node.meta).await;
        supervise::hand_over(&self.node.offsets).await;
        self.tasks.shutdown().await;
        // Both are on their way out; a task of theirs that failed has nothing left to lose.
        let _ = self.node.meta.raft.shutdown().await;
        let _ = self.node.offsets.raft.shutdown().await;
        self.node.meta.connections.close();
        self.node.offsets.connections.close();
        info!(id = self.node.config.id, "controller stopped");
    }
}

async fn bind(address: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))
}
