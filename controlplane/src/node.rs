//! What all tasks of a controller share, and nothing that runs: that is above it ([`crate::process::running`]).

use crate::backup::restore_upload::Upload;
use crate::brokers::lags::LogEnds;
use crate::brokers::relay::Relay;
use crate::brokers::sessions::Sessions;
use crate::clock::wall_clock_ms;
use crate::config::NodeConfig;
use crate::group::Group;
use crate::handlers::{HandlerConfig, HandlerState, PageLimits};
use crate::limits::{CLOCK_GRACE, IMAGES_IN_FLIGHT_MAX, SCANS_MAX};
use crate::meta::MetaState;
use crate::metrics::Metrics;
use crate::offsets::OffsetsState;
use crate::raft::identity::Identity;
use crate::raft::reserve::Reserve;
use control_api::client::ControlClient;
use control_api::clock::{ClockReading, ClusterClock};
use control_api::handshake::Role;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

pub struct Node {
    pub config: NodeConfig,
    pub meta: Group<MetaState>,
    pub offsets: Group<OffsetsState>,
    pub metrics: Metrics,
    pub log_ends: Arc<LogEnds>,
    pub handlers: HandlerState,
    /// Calls the leaders of the groups, wherever they are.
    pub client: ControlClient,
    pub(crate) relay: Relay,
    pub(crate) reserve: Arc<Reserve>,
    pub identity: Arc<Identity>,
    /// A place for each image that is on its way to somebody.
    pub images: Semaphore,
    /// Keeps concurrent listings from taking the CPU from Raft.
    pub(crate) scans: Semaphore,
    /// Notified when a broker's process has exited, so that it is fenced at once.
    pub(crate) broker_exited: Notify,
    pub(crate) cluster_clock: ClusterClock,
    pub(crate) upload: tokio::sync::Mutex<Upload>,
    started: Instant,
}

impl Node {
    pub(crate) fn new(
        config: NodeConfig,
        identity: Arc<Identity>,
        (meta, offsets): (Group<MetaState>, Group<OffsetsState>),
        reserve: Arc<Reserve>,
    ) -> anyhow::Result<Self> {
        let client = || {
            let controllers = config.controllers().cloned().collect();
            ControlClient::new(controllers, identity.party(), Role::Operator)
                .at(identity.level.clone())
        };
        let handlers = HandlerState::new(HandlerConfig {
            node: config.id,
            session_timeout: config.times.session,
            clock_jump_hold: CLOCK_GRACE,
            memory_bytes: config.memory_bytes,
            pages: PageLimits::default(),
        })?;
        Ok(Node {
            metrics: Metrics::new([&meta.times, &offsets.times], &handlers.metrics)?,
            upload: tokio::sync::Mutex::default(),
            log_ends: Arc::clone(&handlers.log_ends),
            handlers,
            meta,
            offsets,
            client: client(),
            relay: Relay::new(client),
            reserve,
            identity,
            images: Semaphore::new(IMAGES_IN_FLIGHT_MAX),
            scans: Semaphore::new(SCANS_MAX),
            broker_exited: Notify::new(),
            cluster_clock: ClusterClock::unknown(),
            started: Instant::now(),
            config,
        })
    }

    /// For sessions.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.now().as_millis() as i64
    }

    pub(crate) fn clock(&self) -> ClockReading {
        (self.cluster_clock).read(wall_clock_ms().cast_signed(), self.now_ms())
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.handlers.sessions()
    }
}
