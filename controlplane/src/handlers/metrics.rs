//! The counters that the handlers increment.

use super::RaftGroup;
use control_api::message::ControlError;
use prometheus::{IntCounter, IntCounterVec, Opts, Registry};

#[derive(Clone)]
pub struct HandlerMetrics {
    /// By group.
    pub proposals: IntCounterVec,
    pub offset_commits: IntCounter,
    refused_commits: IntCounterVec,
    transaction_changes: IntCounterVec,
    /// By reason.
    pub fences: IntCounterVec,
}

impl HandlerMetrics {
    pub(super) fn new() -> prometheus::Result<Self> {
        let counters = |name: &str, help: &str, label: &str, values: &[&str]| {
            let counters = IntCounterVec::new(Opts::new(name, help), &[label])?;
            for value in values {
                counters.with_label_values(&[value]);
            }
            prometheus::Result::Ok(counters)
        };
        Ok(HandlerMetrics {
            proposals: counters(
                "millrace_raft_proposals_total",
                "Commands that this controller proposed for brokers and operators.",
                "group",
                &[],
            )?,
            offset_commits: IntCounter::new(
                "millrace_controller_offset_commits_total",
                "Offset commits that this controller committed as the leader.",
            )?,
            refused_commits: counters(
                "millrace_controller_offset_commits_refused_total",
                "Offset commits that this controller rejected, by reason: limit (too many groups or offsets), fenced or invalid.",
                "reason",
                &["limit", "fenced", "invalid"],
            )?,
            transaction_changes: counters(
                "millrace_controller_transaction_changes_total",
                "Changes of transaction state that this controller proposed, by result: applied, fenced or limit.",
                "result",
                &["applied", "fenced", "limit"],
            )?,
            fences: counters(
                "millrace_controller_fences_total",
                "Brokers that this controller fenced, by reason: silent (the session ended) or left (the broker shut down).",
                "reason",
                &["silent", "left"],
            )?,
        })
    }

    pub(crate) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.proposals.clone()))?;
        registry.register(Box::new(self.offset_commits.clone()))?;
        registry.register(Box::new(self.refused_commits.clone()))?;
        registry.register(Box::new(self.transaction_changes.clone()))?;
        registry.register(Box::new(self.fences.clone()))
    }

    pub(super) fn count_proposal(&self, group: RaftGroup) {
        let name = match group {
            RaftGroup::Meta => "meta",
            RaftGroup::Offsets => "offsets",
        };
        self.proposals.with_label_values(&[name]).inc();
    }

    pub fn count_refused_commits(&self, results: &[Result<(), ControlError>]) {
        for error in results.iter().filter_map(|result| result.as_ref().err()) {
            let reason = match error {
                ControlError::LimitReached(_) => "limit",
                ControlError::FencedCommit | ControlError::TransactionEnded => "fenced",
                _ => "invalid",
            };
            self.refused_commits.with_label_values(&[reason]).inc();
        }
    }

    pub(super) fn count_transaction_changes(&self, results: &[Result<(), ControlError>]) {
        for result in results {
            let label = match result {
                Ok(()) => "applied",
                Err(ControlError::LimitReached(_)) => "limit",
                Err(_) => "fenced",
            };
            self.transaction_changes.with_label_values(&[label]).inc();
        }
    }
}
