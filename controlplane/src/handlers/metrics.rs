//! The counters that the handlers increment.

use super::RaftGroup;
use control_api::balancing::{BalancerStatus, MoveReason};
use control_api::message::ControlError;
use control_api::transactions::packing::{UNKNOWN_ID, UNPACKED};
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

#[derive(Clone)]
pub struct HandlerMetrics {
    /// By group.
    pub proposals: IntCounterVec,
    pub offset_commits: IntCounter,
    refused_commits: IntCounterVec,
    transaction_changes: IntCounterVec,
    /// By cause.
    pub(super) removed_ids: IntCounterVec,
    /// By reason.
    pub fences: IntCounterVec,
    /// By reason.
    pub(super) balancer_moves: IntCounterVec,
    pub(super) balancer_refusals: IntCounter,
    pub(crate) relayed_requests: IntCounter,
    moving_partitions: IntGauge,
    blocked_replicas: IntGauge,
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
            removed_ids: counters(
                "millrace_controller_transactional_ids_removed_total",
                "Packed transactional ids that this controller removed, by cause: expired, or evicted to stay within their budget.",
                "cause",
                &["expired", "evicted"],
            )?,
            fences: counters(
                "millrace_controller_fences_total",
                "Brokers that this controller fenced, by reason: silent (the session ended) or left (the broker shut down).",
                "reason",
                &["silent", "left"],
            )?,
            balancer_moves: counters(
                "millrace_balancer_moves_total",
                "Moves that this controller's balancer started, by reason: dead_broker, decommission, missing_replica, racks, disk, replicas or leaders.",
                "reason",
                &MoveReason::ALL.map(MoveReason::name),
            )?,
            balancer_refusals: IntCounter::new(
                "millrace_balancer_refused_moves_total",
                "Planned moves that were refused, usually because the partition changed meanwhile. The balancer plans them again.",
            )?,
            relayed_requests: IntCounter::new(
                "millrace_controller_relayed_requests_total",
                "Requests that this controller forwarded for brokers that cannot reach the Raft leader.",
            )?,
            moving_partitions: IntGauge::new(
                "millrace_balancer_moving_partitions",
                "Partitions that the balancer or an operator is moving; 0 except on the active controller.",
            )?,
            blocked_replicas: IntGauge::new(
                "millrace_balancer_blocked_replicas",
                "Replicas that cannot leave a dead or decommissioned broker; 0 except on the active controller.",
            )?,
        })
    }

    pub(crate) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.proposals.clone()))?;
        registry.register(Box::new(self.offset_commits.clone()))?;
        registry.register(Box::new(self.refused_commits.clone()))?;
        registry.register(Box::new(self.transaction_changes.clone()))?;
        registry.register(Box::new(self.removed_ids.clone()))?;
        registry.register(Box::new(self.balancer_moves.clone()))?;
        registry.register(Box::new(self.balancer_refusals.clone()))?;
        registry.register(Box::new(self.moving_partitions.clone()))?;
        registry.register(Box::new(self.blocked_replicas.clone()))?;
        registry.register(Box::new(self.relayed_requests.clone()))?;
        registry.register(Box::new(self.fences.clone()))
    }

    pub(super) fn show_balancer(&self, status: Option<&BalancerStatus>) {
        (self.moving_partitions).set(status.map_or(0, |it| it.moving.len() as i64));
        (self.blocked_replicas).set(status.map_or(0, |it| it.blocked_count as i64));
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
                Ok(()) | Err(UNPACKED | UNKNOWN_ID) => "applied",
                Err(ControlError::LimitReached(_)) => "limit",
                Err(_) => "fenced",
            };
            self.transaction_changes.with_label_values(&[label]).inc();
        }
    }
}
