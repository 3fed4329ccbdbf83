//! Metrics of the state that the controllers hold for applications, and of its largest owners.

use crate::admission::{Budget, largest_owners};
use crate::offsets::OffsetsState;
use crate::offsets::ownership::Owner;
use prometheus::{IntGaugeVec, Opts, Registry, TextEncoder};

const OWNERS_MAX: usize = 5;

/// Visits the whole state.
pub(crate) fn render(
    page: &mut String,
    state: &OffsetsState,
    memory_bytes: usize,
) -> prometheus::Result<()> {
    let budget = Budget::new(state, memory_bytes);
    let registry = Registry::new();
    let gauge = |name: &str, help: &str, labels: &[&str]| {
        let gauge = IntGaugeVec::new(Opts::new(name, help), labels)?;
        registry.register(Box::new(gauge.clone()))?;
        prometheus::Result::Ok(gauge)
    };
    let by_owner = |name: &str, help: &str| gauge(name, help, &["kind", "owner"]);
    let used = gauge(
        "millrace_controller_state_used",
        "Use of each limit on groups, offsets and transactions, in bytes or entries. Only on the leader of the offsets Raft group.",
        &["limit"],
    )?;
    let max = gauge(
        "millrace_controller_state_max",
        "The limits of millrace_controller_state_used.",
        &["limit"],
    )?;
    let total = state.usage();
    for limit in budget.limits() {
        (used.with_label_values(&[limit.name])).set((limit.measure)(&total) as i64);
        (max.with_label_values(&[limit.name])).set(limit.max as i64);
    }
    let bytes = by_owner(
        "millrace_controller_state_owner_bytes",
        "Memory of the state of each of the five largest owners, by kind: principal, group or transactional id. A principal is shown by its rank, such as #1.",
    )?;
    let at_limit = by_owner(
        "millrace_controller_state_owner_at_limit",
        "1 if the state of one of the five largest owners has little or no room to grow.",
    )?;
    // Of two names that are cut to the same label, the larger owner counts.
    let owners = largest_owners(state, &budget, OWNERS_MAX);
    for (position, large) in owners.iter().enumerate().rev() {
        // The page needs no login, so it must not tell who has one.
        let name = match large.owner {
            Owner::Principal(_) => format!("#{}", position + 1),
            Owner::Itself(_) => large.owner.short_name().to_owned(),
        };
        let labels = [large.owner.kind(), &name];
        (bytes.with_label_values(&labels)).set(large.usage.bytes() as i64);
        (at_limit.with_label_values(&labels)).set(large.reached.is_some().into());
    }
    TextEncoder::new().encode_utf8(&registry.gather(), page)
}
