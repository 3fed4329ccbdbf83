//! The brokers' recent failures. They are kept only in the leader's memory.

use super::reports::Failures;
use super::{Backend, Handlers, RaftGroup};
use crate::meta::MetaState;
use control_api::calls::{DescribeFailures, Handler, Outcome, ReportFailure, ResolveFailure};
use control_api::failures::FailureKind;
use control_api::ids::BrokerId;
use control_api::message::ControlError;
use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

/// Longer than a broker waits for a response, so that a store which hangs is shown without a break.
const SHOWN_FOR: Duration = Duration::from_secs(90);
const TEXT_CHARS_MAX: usize = 600;

impl<B: Backend> Handler<ReportFailure> for Handlers<B> {
    async fn handle(&self, call: ReportFailure) -> Outcome<ReportFailure> {
        self.0.require_leader(RaftGroup::Meta)?;
        if !(self.0).meta(|state| state.image().brokers.contains_key(&call.broker)) {
            return Err(ControlError::UnknownBroker);
        }
        let subject = subject_of(call.broker, call.kind);
        let text = call.text.chars().take(TEXT_CHARS_MAX).collect();
        self.failures().insert(subject, (self.0.now(), text));
        Ok(())
    }
}

impl<B: Backend> Handler<ResolveFailure> for Handlers<B> {
    async fn handle(&self, call: ResolveFailure) -> Outcome<ResolveFailure> {
        self.0.require_leader(RaftGroup::Meta)?;
        self.failures().remove(&subject_of(call.broker, call.kind));
        Ok(())
    }
}

impl<B: Backend> Handler<DescribeFailures> for Handlers<B> {
    async fn handle(&self, _: DescribeFailures) -> Outcome<DescribeFailures> {
        self.0.require_leader(RaftGroup::Meta)?;
        let of_brokers = self.0.meta(|state| self.broker_findings(state));
        let of_owners = self.owner_findings().await?;
        let (now, failures) = (self.0.now(), self.failures());
        let described = failures.iter().map(|(subject, (at, text))| {
            let seconds = now.saturating_sub(*at).as_secs();
            (subject.clone(), format!("{seconds} s ago: {text}"))
        });
        Ok(described.chain(of_brokers).chain(of_owners).collect())
    }
}

/// The phrase under which `status` shows a report.
fn subject_of(broker: BrokerId, kind: FailureKind) -> String {
    match kind {
        FailureKind::ObjectStore => format!("object store: a request of broker {broker} failed"),
        FailureKind::UnreliableStore => "object store: tested".to_owned(),
        FailureKind::BackupLate => "backup: was late".to_owned(),
        FailureKind::BackupCatchingUp => "backup: was catching up".to_owned(),
        FailureKind::BackupIncomplete => "backup: was incomplete".to_owned(),
        FailureKind::BackupFailed => "backup: a round failed".to_owned(),
        FailureKind::BackupLoadFailed => format!("backup: a load of broker {broker} failed"),
        FailureKind::BackupLoadLostRecords => "backup: a restore lost records".to_owned(),
        FailureKind::Mirror => format!("mirror: a fetch of broker {broker} failed"),
        FailureKind::DeadLetters => format!("dead letters: broker {broker} could not write some"),
        FailureKind::RefusedConnection => format!("limit: broker {broker} refused a connection"),
        FailureKind::RefusedRequest => format!("limit: broker {broker} refused a request"),
        FailureKind::SlowClient => format!("limit: broker {broker} disconnected a slow client"),
        FailureKind::MemoryPressure => format!("limit: broker {broker} was short of memory"),
    }
}

impl<B: Backend> Handlers<B> {
    /// What this controller has noticed by itself, by subject.
    fn broker_findings(&self, state: &MetaState) -> BTreeMap<String, String> {
        let now = self.0.now();
        let sessions = self.0.state().sessions();
        let mut findings = BTreeMap::new();
        let silence = sessions.cluster_silence(state.image(), now);
        if let Some(silence) = silence.filter(|it| *it >= self.config().session_timeout) {
            let text = format!("no broker has sent a heartbeat for {} s", silence.as_secs());
            findings.insert("silent:".to_owned(), text);
        }
        for broker in sessions.relayed(now) {
            let text = "reaches the active controller only through another controller";
            findings.insert(format!("relayed: broker {broker}"), text.to_owned());
        }
        for broker in state.failed_disks() {
            let text = "gets no new replicas until it restarts, because a log has failed";
            findings.insert(format!("failed disk: broker {broker}"), text.to_owned());
        }
        findings
    }

    fn failures(&self) -> MutexGuard<'_, Failures> {
        let (now, failures) = (self.0.now(), self.0.state().failures.lock());
        let mut failures = failures.unwrap_or_else(PoisonError::into_inner);
        failures.retain(|_, (at, _)| now < *at + SHOWN_FOR);
        failures
    }
}
