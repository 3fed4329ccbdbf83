//! Checks the changes of a request against the budget of the `offsets` state.

use super::{Backend, Handlers, RaftGroup};
use crate::admission::{self, Admission, Budget, GrowthGuard};
use crate::offsets::OffsetsState;
use control_api::calls::Results;
use control_api::message::ControlError;
use control_api::owners::Ownership;
use std::collections::BTreeMap;
use std::sync::PoisonError;

/// `status` names this many owners.
const NAMED_OWNERS_MAX: usize = 3;

/// What becomes of one change.
pub(super) enum Verdict {
    Propose,
    Answer(Result<(), ControlError>),
}

pub(super) struct Admitted<T> {
    pub(super) changes: Vec<T>,
    pub(super) owner_changes: Vec<Ownership>,
    pub(super) answers: Answers,
}

pub(super) struct Answers {
    /// For each change of the request, its result unless it is proposed.
    known: Vec<Option<Result<(), ControlError>>>,
    _growth: GrowthGuard,
}

impl From<Result<(), ControlError>> for Verdict {
    fn from(admitted: Result<(), ControlError>) -> Verdict {
        match admitted {
            Ok(()) => Verdict::Propose,
            refused => Verdict::Answer(refused),
        }
    }
}

impl Answers {
    /// `applied` begins with the results of the proposed changes.
    pub(super) fn complete(self, applied: Results) -> Results {
        let mut applied = applied.into_iter();
        let results = self.known.into_iter();
        Vec::from_iter(results.filter_map(|known| known.or_else(|| applied.next())))
    }
}

impl<B: Backend> Handlers<B> {
    pub(super) fn admit<T>(
        &self,
        requested: Vec<T>,
        decide: impl Fn(&OffsetsState, &mut Admission<'_>, &mut T) -> Verdict,
    ) -> Result<Admitted<T>, ControlError> {
        let mut answers = Vec::with_capacity(requested.len());
        let mut changes = requested;
        let mut owner_changes = Vec::new();
        let growth = self.0.offsets(|state| {
            let reported = self.0.state().reported_owners.lock();
            let mut reported = reported.unwrap_or_else(PoisonError::into_inner);
            let pending = &self.0.state().pending_growth;
            let mut admission =
                Admission::new(state, &mut reported, pending, self.config().memory_bytes);
            changes.retain_mut(|change| {
                answers.push(match decide(state, &mut admission, change) {
                    Verdict::Propose => None,
                    Verdict::Answer(answer) => Some(answer),
                });
                matches!(answers.last(), Some(None))
            });
            owner_changes = admission.take_owner_changes();
            admission.into_growth()
        });
        // Only the leader's state is current enough for an answer without a proposal.
        if changes.len() < answers.len() {
            self.0.require_leader(RaftGroup::Offsets)?;
        }
        Ok(Admitted {
            changes,
            owner_changes,
            answers: Answers {
                known: answers,
                _growth: growth,
            },
        })
    }

    /// The largest owners that are at a limit, for `status`.
    pub(super) async fn owner_findings(&self) -> Result<BTreeMap<String, String>, ControlError> {
        let state = self.0.offsets(OffsetsState::clone);
        let budget = Budget::new(&state, self.config().memory_bytes);
        if !admission::is_scarce(&state, &budget) {
            return Ok(BTreeMap::new());
        }
        let find = move || {
            let largest = admission::largest_owners(&state, &budget, NAMED_OWNERS_MAX);
            let findings = largest.iter().filter_map(|large| {
                let limit = large.reached?;
                let percent = (limit.measure)(&large.usage) as f64 * 100.0 / limit.max as f64;
                let subject = format!("state: {} {}", large.owner.kind(), large.owner.short_name());
                let text = format!(
                    "has little or no room to grow, with {percent:.1}% of the controllers' limit on {}",
                    limit.name
                );
                Some((subject, text))
            });
            findings.collect()
        };
        self.0.run_blocking(find).await
    }
}
