//! The clocks of the servers, which only the leader of `meta` compares.

use super::{Backend, Handlers, RaftGroup};
use crate::brokers::clock_tracker::ClockTracker;
use control_api::calls::{DescribeClocks, Handler, Outcome, ReportClock};
use control_api::clock::{ClockBounds, ClockStatus, Server};
use control_api::message::ControlError;
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

impl<B: Backend> Handler<ReportClock> for Handlers<B> {
    async fn handle(&self, call: ReportClock) -> Outcome<ReportClock> {
        self.0.require_leader(RaftGroup::Meta)?;
        let members = self.0.quorum(RaftGroup::Meta).members;
        if !members.iter().any(|it| it.node == call.controller) {
            let text = format!("controller {} is not in the quorum", call.controller);
            return Err(ControlError::InvalidRequest(text));
        }
        Ok(self.exchange_clocks(Server::Controller(call.controller), call.clock_ms))
    }
}

impl<B: Backend> Handler<DescribeClocks> for Handlers<B> {
    async fn handle(&self, _: DescribeClocks) -> Outcome<DescribeClocks> {
        self.clock_status()
    }
}

impl<B: Backend> Handlers<B> {
    /// Records a server's clock, and returns the cluster's.
    pub(super) fn exchange_clocks(&self, server: Server, clock_ms: i64) -> Option<ClockBounds> {
        let now_ms = self.now_ms();
        let own = (self.own_server(), self.0.host_clock_ms());
        let mut tracker = self.clock_tracker();
        for (server, clock_ms) in [(server, clock_ms), own] {
            if let Some(jump_ms) = tracker.record(server, clock_ms, now_ms) {
                tracing::warn!(%server, jump_ms, "a server's clock has jumped");
            }
        }
        tracker.bounds(|| self.clock_voters(), now_ms)
    }

    pub(super) fn clock_bounds(&self) -> Option<ClockBounds> {
        self.exchange_clocks(self.own_server(), self.0.host_clock_ms())
    }

    pub(crate) fn clock_status(&self) -> Result<ClockStatus, ControlError> {
        self.0.require_leader(RaftGroup::Meta)?;
        Ok((self.clock_tracker()).status(self.own_server(), self.now_ms()))
    }

    fn clock_voters(&self) -> BTreeSet<Server> {
        let members = self.0.quorum(RaftGroup::Meta).members.into_iter();
        let voters = members.filter(|it| it.votes);
        let mut servers = BTreeSet::from_iter(voters.map(|it| Server::Controller(it.node)));
        self.0.meta(|state| {
            // Stopping brokers must not give the majority to a wrong clock.
            servers.extend(state.image().brokers.keys().map(|id| Server::Broker(*id)));
        });
        servers
    }

    fn own_server(&self) -> Server {
        Server::Controller(self.config().node)
    }

    fn now_ms(&self) -> i64 {
        self.0.now().as_millis() as i64
    }

    fn clock_tracker(&self) -> MutexGuard<'_, ClockTracker> {
        let tracker = self.0.state().clock_tracker.lock();
        tracker.unwrap_or_else(PoisonError::into_inner)
    }
}
