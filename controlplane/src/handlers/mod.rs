//! The handlers of the calls in [`control_api::calls`].
//!
//! They reach Raft, the clock and threads only through a [`Backend`], so a controller and the simulator run the same handlers.

mod admission;
mod balancing;
mod broker_security;
mod brokers;
mod clocks;
mod cluster;
mod deletion;
mod failures;
mod groups;
pub(crate) mod metrics;
mod mirror;
mod name_reuse;
mod offsets;
mod partitions;
mod pruning;
mod quorum_backup;
mod reports;
mod restored;
mod reuse_waits;
mod security;
mod share;
mod succession;
mod tiering;
mod topics;
mod transactions;

use self::metrics::HandlerMetrics;
use crate::admission::{PendingGrowth, ReportedOwners};
use crate::balance::Monitor;
use crate::brokers::clock_tracker::ClockTracker;
use crate::brokers::lags::LogEnds;
use crate::brokers::sessions::Sessions;
use crate::command::{MetaCommand, OffsetsCommand};
use crate::limits::{GROUP_PAGE_BYTES, GROUPS_PER_ANSWER_MAX, TRANSACTION_PAGE_BYTES};
use crate::meta::MetaState;
use crate::offsets::OffsetsState;
use crate::offsets::changes::ChangeTracker;
use crate::offsets::pinned_export::PinnedExport;
use control_api::calls::{QuorumProgress, Reply};
use control_api::frame::{META_GROUP, OFFSETS_GROUP};
use control_api::ids::BrokerId;
use control_api::level::Levels;
use control_api::message::{ControlError, QuorumChange, QuorumStatus, RaftGroupStatus, Response};
use control_api::quorum_backup::RestoreStep;
use control_api::server_security::ServerSecurity;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Each with the time of its arrival.
type SecurityReports = BTreeMap<BrokerId, (Duration, ServerSecurity)>;

/// Serves every call: pass it to [`control_api::calls::Request::dispatch`].
pub struct Handlers<B>(pub B);

/// What the handlers need from the process that runs them.
pub trait Backend {
    fn state(&self) -> &HandlerState;
    /// A monotonic clock, for sessions.
    fn now(&self) -> Duration;
    /// Milliseconds since 1970.
    fn host_clock_ms(&self) -> i64;
    /// The controller's settings, under Kafka's names.
    fn settings(&self) -> BTreeMap<String, String>;

    /// Reads this controller's copy, which may be stale unless a [`Backend::read_barrier`] came first.
    fn meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T;
    fn offsets<T>(&self, read: impl FnOnce(&OffsetsState) -> T) -> T;
    fn meta_applied_index(&self) -> u64;
    /// Returns the term that this controller leads.
    fn require_leader(&self, group: RaftGroup) -> Result<u64, ControlError>;
    /// Waits until this controller has applied everything that was acknowledged before. Fails unless it leads.
    fn read_barrier(&self, group: RaftGroup) -> impl Future<Output = Result<(), ControlError>>;
    /// Commits a command and returns the result of applying it. After an error it may still be committed.
    fn propose_meta(
        &self,
        command: &MetaCommand,
    ) -> impl Future<Output = Result<Response, ControlError>>;
    fn propose_offsets(
        &self,
        command: &OffsetsCommand,
    ) -> impl Future<Output = Result<Response, ControlError>>;

    fn raft_status(&self, group: RaftGroup) -> RaftGroupStatus;
    fn quorum(&self, group: RaftGroup) -> QuorumStatus;
    /// To the other controllers, by node id.
    fn round_trips(&self) -> BTreeMap<u64, Duration>;
    fn init_quorum(&self) -> impl Future<Output = Result<QuorumProgress, ControlError>>;
    fn restore_quorum(
        &self,
        step: RestoreStep,
    ) -> impl Future<Output = Result<QuorumProgress, ControlError>>;
    fn change_quorum(
        &self,
        group: RaftGroup,
        change: QuorumChange,
    ) -> impl Future<Output = Result<QuorumProgress, ControlError>>;
    /// The id of each controller, and the feature levels that it supports, or `None` if it does not respond.
    fn supported_levels(&self) -> impl Future<Output = Vec<(u64, Option<Levels>)>>;

    /// Runs long work where it delays neither commits nor heartbeats.
    fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, ControlError>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftGroup {
    Meta,
    Offsets,
}

impl TryFrom<u8> for RaftGroup {
    type Error = ControlError;

    fn try_from(number: u8) -> Result<Self, ControlError> {
        match number {
            META_GROUP => Ok(RaftGroup::Meta),
            OFFSETS_GROUP => Ok(RaftGroup::Offsets),
            _ => Err(ControlError::InvalidRequest(format!(
                "unknown Raft group {number}"
            ))),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct HandlerConfig {
    pub node: u64,
    pub session_timeout: Duration,
    /// How long a jump of most clocks must last before anything expires by the new time.
    pub clock_jump_hold: Duration,
    /// Of the whole process. The `offsets` state may take a part of it.
    pub memory_bytes: usize,
    pub pages: PageLimits,
}

/// Where paged replies end.
#[derive(Clone, Copy, Debug)]
pub struct PageLimits {
    pub groups: usize,
    pub group_bytes: usize,
    pub transaction_bytes: usize,
}

impl Default for PageLimits {
    fn default() -> Self {
        PageLimits {
            groups: GROUPS_PER_ANSWER_MAX,
            group_bytes: GROUP_PAGE_BYTES,
            transaction_bytes: TRANSACTION_PAGE_BYTES,
        }
    }
}

/// An encoded state, until its last part has been read or another read begins.
struct PinnedState {
    token: u64,
    bytes: Vec<u8>,
}

/// The state that Raft does not replicate.
pub struct HandlerState {
    config: HandlerConfig,
    sessions: Mutex<Sessions>,
    clock_tracker: Mutex<ClockTracker>,
    reuse_waits: Mutex<reuse_waits::ReuseWaits>,
    monitor: Mutex<Monitor>,
    failures: Mutex<reports::Failures>,
    broker_security: Mutex<SecurityReports>,
    mirror_reports: Mutex<reports::MirrorReports>,
    pinned_export: Mutex<Option<PinnedExport>>,
    pinned_state: Mutex<Option<PinnedState>>,
    reported_owners: Mutex<ReportedOwners>,
    pending_growth: PendingGrowth,
    offset_changes: Arc<Mutex<ChangeTracker>>,
    pub(crate) log_ends: Arc<LogEnds>,
    pub(crate) metrics: HandlerMetrics,
}

impl HandlerState {
    pub fn new(config: HandlerConfig) -> prometheus::Result<Self> {
        Ok(HandlerState {
            config,
            sessions: Mutex::new(Sessions::new(config.session_timeout)),
            clock_tracker: Mutex::new(ClockTracker::new(config.clock_jump_hold.as_millis() as i64)),
            reuse_waits: Mutex::default(),
            monitor: Mutex::default(),
            failures: Mutex::default(),
            broker_security: Mutex::default(),
            mirror_reports: Mutex::default(),
            pinned_export: Mutex::default(),
            pinned_state: Mutex::default(),
            reported_owners: Mutex::default(),
            pending_growth: PendingGrowth::default(),
            offset_changes: Arc::default(),
            log_ends: Arc::default(),
            metrics: HandlerMetrics::new()?,
        })
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<B: Backend> Handlers<B> {
    fn config(&self) -> &HandlerConfig {
        &self.0.state().config
    }

    fn metrics(&self) -> &HandlerMetrics {
        &self.0.state().metrics
    }

    /// The time that data is stamped with.
    fn latest_ms(&self) -> i64 {
        let bounds = self.clock_bounds();
        bounds.map_or(self.0.host_clock_ms(), |it| it.latest_ms)
    }

    /// A linearizable read under the state lock. Its cost must not grow with the state.
    async fn read_meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> Result<T, ControlError> {
        self.0.read_barrier(RaftGroup::Meta).await?;
        Ok(self.0.meta(read))
    }

    /// A linearizable read under the state lock. Its cost must not grow with the state.
    async fn read_offsets<T>(
        &self,
        read: impl FnOnce(&OffsetsState) -> T,
    ) -> Result<T, ControlError> {
        self.0.read_barrier(RaftGroup::Offsets).await?;
        Ok(self.0.offsets(read))
    }

    /// A linearizable read of any cost. It runs on a clone, off the threads that run Raft.
    async fn scan_meta<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&MetaState) -> T + Send + 'static,
    ) -> Result<T, ControlError> {
        let state = self.read_meta(MetaState::clone).await?;
        self.0.run_blocking(move || scan(&state)).await
    }

    /// A linearizable read of any cost. It runs on a clone, off the threads that run Raft.
    async fn scan_offsets<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&OffsetsState) -> T + Send + 'static,
    ) -> Result<T, ControlError> {
        let state = self.read_offsets(OffsetsState::clone).await?;
        self.0.run_blocking(move || scan(&state)).await
    }

    async fn change_meta<R: Reply>(&self, command: MetaCommand) -> Result<R, ControlError> {
        self.metrics().count_proposal(RaftGroup::Meta);
        R::from_response(self.0.propose_meta(&command).await?)
    }

    /// With `validate_only`, returns what the command would return, and changes nothing.
    async fn change_or_validate<R: Reply>(
        &self,
        command: MetaCommand,
        validate_only: bool,
    ) -> Result<R, ControlError> {
        match validate_only {
            true => R::from_response(
                self.scan_meta(move |state| state.validate(&command))
                    .await?,
            ),
            false => self.change_meta(command).await,
        }
    }

    async fn change_offsets<R: Reply>(&self, command: OffsetsCommand) -> Result<R, ControlError> {
        self.metrics().count_proposal(RaftGroup::Offsets);
        R::from_response(self.0.propose_offsets(&command).await?)
    }

    /// For a command that a broker chose by the feature level of `meta`. `offsets` reaches that level a moment later, so the broker retries.
    async fn change_offsets_at_level<R: Reply>(
        &self,
        command: OffsetsCommand,
    ) -> Result<R, ControlError> {
        match self.change_offsets(command).await {
            Err(ControlError::UnsupportedVersion) => Err(ControlError::Unavailable),
            result => result,
        }
    }
}
