//! Runs the handlers on this controller's Raft groups.

use crate::clock;
use crate::command::{MetaCommand, OffsetsCommand};
use crate::handlers::{Backend, HandlerState, RaftGroup};
use crate::meta::MetaState;
use crate::node::Node;
use crate::offsets::OffsetsState;
use crate::quorum::levels;
use crate::quorum::{change, formation, restoration};
use crate::raft::member::node_of;
use crate::server::settings;
use control_api::calls::QuorumProgress;
use control_api::level::Levels;
use control_api::message::{ControlError, QuorumChange, QuorumStatus, RaftGroupStatus, Response};
use control_api::quorum_backup::RestoreStep;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Backend for Arc<Node> {
    fn state(&self) -> &HandlerState {
        &self.handlers
    }

    fn now(&self) -> Duration {
        Node::now(self)
    }

    fn host_clock_ms(&self) -> i64 {
        clock::wall_clock_ms().cast_signed()
    }

    fn settings(&self) -> BTreeMap<String, String> {
        settings::kafka_settings(&self.config)
    }

    fn meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T {
        self.meta.shared.read(read)
    }

    fn offsets<T>(&self, read: impl FnOnce(&OffsetsState) -> T) -> T {
        self.offsets.shared.read(read)
    }

    fn meta_applied_index(&self) -> u64 {
        *self.meta.shared.applied().borrow()
    }

    fn require_leader(&self, group: RaftGroup) -> Result<u64, ControlError> {
        match group {
            RaftGroup::Meta => self.meta.require_leader(),
            RaftGroup::Offsets => self.offsets.require_leader(),
        }
    }

    async fn read_barrier(&self, group: RaftGroup) -> Result<(), ControlError> {
        match group {
            RaftGroup::Meta => self.meta.read_barrier().await,
            RaftGroup::Offsets => self.offsets.read_barrier().await,
        }
    }

    async fn propose_meta(&self, command: &MetaCommand) -> Result<Response, ControlError> {
        self.meta.propose(command).await
    }

    async fn propose_offsets(&self, command: &OffsetsCommand) -> Result<Response, ControlError> {
        self.offsets.propose(command).await
    }

    fn raft_status(&self, group: RaftGroup) -> RaftGroupStatus {
        match group {
            RaftGroup::Meta => self.meta.status(),
            RaftGroup::Offsets => self.offsets.status(),
        }
    }

    fn quorum(&self, group: RaftGroup) -> QuorumStatus {
        match group {
            RaftGroup::Meta => self.meta.quorum(),
            RaftGroup::Offsets => self.offsets.quorum(),
        }
    }

    fn round_trips(&self) -> BTreeMap<u64, Duration> {
        let measured = self.meta.connections.round_trips().into_iter();
        let by_node = measured.map(|(member, time)| (node_of(member), time));
        by_node.collect()
    }

    async fn init_quorum(&self) -> Result<QuorumProgress, ControlError> {
        formation::init(self).await
    }

    async fn restore_quorum(&self, step: RestoreStep) -> Result<QuorumProgress, ControlError> {
        restoration::take_step(self, step).await
    }

    async fn change_quorum(
        &self,
        group: RaftGroup,
        change: QuorumChange,
    ) -> Result<QuorumProgress, ControlError> {
        match group {
            RaftGroup::Meta => change::change(self, &self.meta, change).await,
            RaftGroup::Offsets => change::change(self, &self.offsets, change).await,
        }
    }

    async fn supported_levels(&self) -> Vec<(u64, Option<Levels>)> {
        let members = levels::all_supported(self).await.into_iter();
        members
            .map(|(member, levels)| (node_of(member), levels))
            .collect()
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ControlError> {
        let _permit = self.scans.acquire().await;
        tokio::task::spawn_blocking(work).await.map_err(|error| {
            tracing::error!(%error, "a request's background task failed");
            ControlError::Unavailable
        })
    }
}
