//! What all tasks of a controller share, and nothing that runs: that is above it ([`crate::running`]).

use crate::command::MetaCommand;
use crate::config::NodeConfig;
use crate::group::{Group, accepted};
use crate::identity::Identity;
use crate::lags::LogEnds;
use crate::limits::IMAGES_IN_FLIGHT_MAX;
use crate::meta::MetaState;
use crate::metrics::Metrics;
use crate::offsets::OffsetsState;
use crate::sessions::Sessions;
use control_api::client::ControlClient;
use control_api::handshake::Role;
use control_api::message::{ControlError, Response};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

pub struct Node {
    pub config: NodeConfig,
    pub meta: Group<MetaState>,
    pub offsets: Group<OffsetsState>,
    pub metrics: Metrics,
    pub log_ends: LogEnds,
    /// Calls the leaders of the groups, wherever they are.
    pub client: ControlClient,
    pub identity: Arc<Identity>,
    /// A place for each image that is on its way to somebody.
    pub images: Semaphore,
    /// Notified when a broker's process has exited, so that it is fenced at once.
    pub(crate) broker_exited: Notify,
    sessions: Mutex<Sessions>,
    started: Instant,
}

impl Node {
    pub(crate) fn new(
        config: NodeConfig,
        identity: Arc<Identity>,
        (meta, offsets): (Group<MetaState>, Group<OffsetsState>),
    ) -> anyhow::Result<Self> {
        let controllers = config.controllers().cloned().collect();
        let client = ControlClient::new(controllers, identity.party(), Role::Operator);
        Ok(Node {
            metrics: Metrics::new([&meta.times, &offsets.times])?,
            log_ends: LogEnds::default(),
            meta,
            offsets,
            client: client.at(identity.level.clone()),
            identity,
            images: Semaphore::new(IMAGES_IN_FLIGHT_MAX),
            broker_exited: Notify::new(),
            sessions: Mutex::new(Sessions::new(config.times.session)),
            started: Instant::now(),
            config,
        })
    }

    /// For sessions.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Proposes a command to `meta`, or tells what it would answer.
    pub(crate) async fn change(
        &self,
        command: MetaCommand,
        validate_only: bool,
    ) -> Result<Response, ControlError> {
        if validate_only {
            self.meta.read_barrier().await?;
            return Ok(self.meta.shared.read(|state| state.validate(&command)));
        }
        self.metrics.proposals.with_label_values(&["meta"]).inc();
        accepted(self.meta.propose(&command).await?)
    }
}
