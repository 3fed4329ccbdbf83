//! Whether the `offsets` state may grow by a change.
//!
//! The leader decides before it proposes, because the answer depends on its memory. A change that
//! adds nothing is never refused.

mod budget;
mod pending;
mod reported;

pub(crate) use self::budget::{Budget, Limit};
pub(crate) use self::pending::{GrowthGuard, PendingGrowth};
pub(crate) use self::reported::ReportedOwners;
use crate::limits::MEMORY_PER_LASTING_BYTE;
use crate::offsets::growth::Growth;
use crate::offsets::ownership::Owner;
use crate::offsets::usage::Usage;
use crate::offsets::{OffsetsState, REFUSED_PARTITIONS};
use control_api::groups::{GroupAction, GroupChange};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::owners::{OwnerReport, Ownership, Subject, is_address};
use control_api::transactions::record::{TransactionAction, TransactionChange};
use std::collections::HashMap;
use std::sync::Arc;

/// Decides on the changes of one request.
pub(crate) struct Admission<'a> {
    state: &'a OffsetsState,
    reported: &'a mut ReportedOwners,
    budget: Budget,
    /// Includes the changes that were admitted so far, also in other requests.
    total: Usage,
    growth: GrowthGuard,
    /// The same by the kind and name of each owner that had to be measured.
    owned: HashMap<(&'static str, String), Usage>,
    owner_changes: Vec<Ownership>,
}

/// One of the owners that take the largest part of a limit.
pub(crate) struct LargeOwner<'a> {
    pub(crate) owner: Owner<'a>,
    pub(crate) usage: Usage,
    /// The limit that refuses its growth, or is about to.
    pub(crate) reached: Option<Limit>,
}

impl<'a> Admission<'a> {
    pub(crate) fn new(
        state: &'a OffsetsState,
        reported: &'a mut ReportedOwners,
        pending: &PendingGrowth,
        memory_bytes: usize,
    ) -> Self {
        Admission {
            state,
            reported,
            budget: Budget::new(state, memory_bytes),
            total: state.usage() + pending.total(),
            growth: pending.guard(),
            owned: HashMap::new(),
            owner_changes: Vec::new(),
        }
    }

    pub(crate) fn note(&mut self, report: OwnerReport<'_>) {
        self.reported.insert(report);
        // The first owner stays, or any client that may read a group could take it over.
        // A principal replaces an address as the owner.
        let stored = self.state.principal_of(report.subject);
        let is_free = stored.is_none_or(|it| is_address(it) && !is_address(report.principal));
        if self.state.has(report.subject) && is_free {
            self.store(report);
        }
    }

    pub(crate) fn admit(
        &mut self,
        subject: Subject<'_>,
        growth: Growth,
    ) -> Result<(), ControlError> {
        if growth == Growth::default() {
            return Ok(());
        }
        let stored = self.state.principal_of(subject);
        let principal = stored.map(Arc::from).or_else(|| self.reported.get(subject));
        let added = growth.lasting + growth.transient;
        if !self.budget.is_ample(&(self.total + added)) {
            let owner = self.state.owner(subject, principal.as_deref());
            let owned = self.owned.entry((owner.kind(), owner.name().to_owned()));
            let owned = owned.or_insert_with(|| self.state.usage_of(owner));
            if let Some(limit) = self.budget.exceeded_by(self.total, *owned, growth) {
                return Err(ControlError::LimitReached(format!(
                    "the controllers' limit on {} leaves no room for more state of {} {:?}",
                    limit.name,
                    owner.kind(),
                    owner.short_name()
                )));
            }
            *owned = *owned + added;
        }
        self.total = self.total + added;
        self.growth.add(added);
        if let (Some(principal), None) = (principal, stored) {
            self.store(OwnerReport::new(subject, &principal));
        }
        Ok(())
    }

    pub(crate) fn admit_group_change(&mut self, change: &GroupChange) -> Result<(), ControlError> {
        // Most commits fit even if all their offsets are new, which saves looking each one up.
        if let GroupAction::Commit(offsets) = &change.action
            && self.state.knows(&change.group)
        {
            let metadata_bytes = offsets.iter().map(|it| it.metadata.len()).sum();
            let total = self.total + Usage::of_offsets(offsets.len(), metadata_bytes);
            if self.budget.is_ample(&total) {
                self.total = total;
                return Ok(());
            }
        }
        let growth = Growth::of_group(self.state, change);
        self.admit(Subject::Group(&change.group), growth)
    }

    /// Turns a change that may not be made into one that `apply` refuses.
    pub(crate) fn limit_transaction(&mut self, change: &mut TransactionChange, growth: Growth) {
        let is_refused = self
            .admit(Subject::TransactionalId(&change.id), growth)
            .is_err();
        if is_refused
            && self.state.feature_level() >= Level::OWNERS
            && let TransactionAction::Add(partitions) = &mut change.action
        {
            *partitions = REFUSED_PARTITIONS.to_vec();
        }
    }

    /// The owners to store. They must follow the changes that create the subjects.
    pub(crate) fn take_owner_changes(&mut self) -> Vec<Ownership> {
        std::mem::take(&mut self.owner_changes)
    }

    /// To be kept until the changes are applied.
    pub(crate) fn into_growth(self) -> GrowthGuard {
        self.growth
    }

    fn store(&mut self, report: OwnerReport<'_>) {
        if self.state.feature_level() >= Level::OWNERS {
            self.owner_changes.push(report.to_ownership());
        }
    }
}

/// The memory that a controller should have for this state.
pub(crate) fn memory_bytes(state: &OffsetsState) -> usize {
    let usage = state.usage();
    (usage.lasting_bytes() + usage.id_bytes + usage.packed_bytes) * MEMORY_PER_LASTING_BYTE
}

/// Whether a new owner may start a group with ten offsets.
pub(crate) fn has_room_for_groups(state: &OffsetsState, memory_bytes: usize) -> bool {
    let growth = Growth {
        lasting: Usage::of_new_group("group") + Usage::of_offsets(10, 0),
        ..Growth::default()
    };
    let budget = Budget::new(state, memory_bytes);
    (budget.exceeded_by(state.usage(), Usage::default(), growth)).is_none()
}

/// The largest first. This visits the whole state.
pub(crate) fn largest_owners<'a>(
    state: &'a OffsetsState,
    budget: &Budget,
    count: usize,
) -> Vec<LargeOwner<'a>> {
    let part = |usage: &Usage| budget.largest_part(usage);
    let total = state.usage();
    let packed = state.packed_ids().owners();
    let most_packed = packed.map(|(_, it)| it.packed_bytes).max().unwrap_or(0);
    let mut largest: Vec<LargeOwner<'a>> = Vec::new();
    for (owner, usage) in state.owners() {
        let own_part = part(&usage);
        if largest.len() == count && largest.last().is_none_or(|it| part(&it.usage) >= own_part) {
            continue;
        }
        let place = largest.partition_point(|it| part(&it.usage) >= own_part);
        let reached = (budget.reached_by(&total, &usage))
            .or_else(|| budget.evicts(&total, &usage, most_packed))
            .copied();
        largest.insert(
            place,
            LargeOwner {
                owner,
                usage,
                reached,
            },
        );
        largest.truncate(count);
    }
    largest
}

/// Whether an owner may be close to a limit. Takes constant time.
pub(crate) fn is_scarce(state: &OffsetsState, budget: &Budget) -> bool {
    let total = state.usage();
    !budget.is_ample(&total) || budget.evicts_soon(&total)
}

#[cfg(test)]
mod tests;
