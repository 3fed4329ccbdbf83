//! What brokers report of their credentials. It is kept only in the leader's memory.

use super::{Backend, Handlers, RaftGroup, SecurityReports};
use control_api::calls::{DescribeBrokerSecurity, Handler, Outcome, ReportSecurity};
use control_api::message::ControlError;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

/// Four of a broker's pauses between two reports.
const SHOWN_FOR: Duration = Duration::from_secs(20);

impl<B: Backend> Handler<ReportSecurity> for Handlers<B> {
    async fn handle(&self, call: ReportSecurity) -> Outcome<ReportSecurity> {
        self.0.require_leader(RaftGroup::Meta)?;
        if !(self.0).meta(|state| state.image().brokers.contains_key(&call.broker)) {
            return Err(ControlError::UnknownBroker);
        }
        recent(&self.0).insert(call.broker, (self.0.now(), call.security));
        Ok(())
    }
}

impl<B: Backend> Handler<DescribeBrokerSecurity> for Handlers<B> {
    async fn handle(&self, _: DescribeBrokerSecurity) -> Outcome<DescribeBrokerSecurity> {
        self.0.require_leader(RaftGroup::Meta)?;
        let reports = recent(&self.0);
        Ok(Vec::from_iter(
            reports.iter().map(|(id, (_, it))| (*id, it.clone())),
        ))
    }
}

fn recent<B: Backend>(backend: &B) -> MutexGuard<'_, SecurityReports> {
    let now = backend.now();
    let reports = backend.state().broker_security.lock();
    let mut reports = reports.unwrap_or_else(PoisonError::into_inner);
    reports.retain(|_, (at, _)| now < *at + SHOWN_FOR);
    reports
}
