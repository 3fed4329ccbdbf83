//! Checks `control_api::recovery` in every reachable state of one partition with three replicas.
//!
//! `MILLRACE_MODEL=RECORDS,ELECTIONS,MESSAGES` sets larger bounds; see `docs/internals/recovery.md`.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

mod duty;
mod state;
mod world;

use control_api::recovery::Leadership;
use stateright::{Checker, HasDiscoveries, Model, Property};

use self::duty::Duty;
use self::state::{Id, MESSAGES_MAX, Message, RECORDS_MAX, REPLICAS, State};
use self::world::Action;

const SAFETY: &str = "no committed record is lost";
const PROGRESS: &str = "a leader is elected once the faults end";
const COVERAGE: &str = "a full log is recovered from reports";
/// A search that visits this many states, counting repeats, fails instead of filling the memory.
const VISITS_MAX: usize = 2_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Bounds {
    min_in_sync: u8,
    records: u8,
    /// `None` for any number.
    elections: Option<u8>,
    /// Requests to the controller that are delayed at the same time.
    messages: usize,
    backs_up: bool,
    notices_damage: bool,
    deletes: bool,
    elects_uncleanly: bool,
    /// Between 1 and 2. All damage is noticed then.
    changes_min_in_sync: bool,
    /// Each transfer of leadership and each removal of a replica counts as an election.
    transfers: bool,
    /// Between two and three replicas.
    reassigns: bool,
    /// It also fences several brokers at once.
    stops_cleanly: bool,
    without: Option<Rule>,
}

/// A rule is removed by misinforming or bypassing the functions under test, which have no switches.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    CommitChainEntryFirst,
    RankByValidEnd,
    RememberDeletedEpoch,
    DistrustRestarted,
    WaitForReports,
    ReportKnownLoss,
    ReportFencesLeaders,
    RestartVoidsReport,
    RequestNamesProcess,
    LongestLogWins,
    FollowerTruncates,
    JoinNamesProcess,
    JoinAfterEpochStart,
    CommitWaitsForProposed,
    RemovalKeepsHolders,
    SuccessorReachesFinalEnd,
    NothingFollowsFinalEnd,
    FinalEndIsOfLastLeader,
    OnlyJointFencesKeepHolders,
}

const SMALL: Bounds = Bounds {
    min_in_sync: 2,
    records: 1,
    elections: Some(1),
    messages: 0,
    backs_up: false,
    notices_damage: false,
    deletes: false,
    elects_uncleanly: false,
    changes_min_in_sync: false,
    transfers: false,
    reassigns: false,
    stops_cleanly: false,
    without: None,
};

impl Bounds {
    fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }
}

struct Search {
    bounds: Bounds,
    /// This hides which replica acts, so counterexamples are searched without it.
    uses_symmetry: bool,
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.bounds.initial_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.bounds.list_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = self.bounds.apply(*state, action).filter(|it| it != state)?;
        if !self.bounds.lacks(Rule::CommitChainEntryFirst) {
            world::drop_useless_views(&mut next);
        }
        world::drop_refused_messages(&mut next);
        next.renumber_epochs();
        Some(if self.uses_symmetry {
            next.representative()
        } else {
            next
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let safety = Property::always(SAFETY, |_, state| is_safe(state));
        let progress = Property::always(PROGRESS, |search: &Search, state| {
            recovers(&search.bounds, *state).is_some()
        });
        let coverage = Property::sometimes(COVERAGE, |search: &Search, state: &State| {
            let controller = state.controller;
            state.committed.end == search.bounds.records
                && controller.eligible == controller.restarted
                && controller.in_sync == [false; 3]
                && !Leadership::from(controller).candidates().is_empty()
        });
        match self.bounds.without {
            None => vec![safety, progress, coverage],
            // Replicas refuse to judge records that are newer than the chain, so they keep them and wait for ever.
            Some(Rule::CommitChainEntryFirst) => vec![progress],
            Some(_) => vec![safety],
        }
    }
}

fn is_safe(state: &State) -> bool {
    let leader = state.controller.view.leader;
    let has_all = |id: Id| {
        state.replicas[usize::from(id)]
            .log
            .has_all(&state.committed)
    };
    !state.has_lost_record && leader.is_none_or(has_all)
}

/// Runs a fixed schedule without faults, which must end with a leader that serves. stateright's `eventually` is unreliable on cycles.
fn recovers(bounds: &Bounds, mut state: State) -> Option<()> {
    let prepare = |state: State, id| {
        let state = bounds.apply(state, Action::Learn(id))?;
        match bounds.duty(&state, id) {
            Duty::Truncate(end) => bounds.apply(state, Action::Truncate(id, end as u8)),
            _ => Some(state),
        }
    };
    let send = |state, from, message| {
        let is_delayed = false;
        bounds.apply(
            state,
            Action::Send {
                from,
                message,
                is_delayed,
            },
        )
    };
    for slot in 0..MESSAGES_MAX {
        state = bounds.apply(state, Action::Deliver(slot)).unwrap_or(state);
    }
    if state.controller.view.leader.is_none() {
        let assigned = state.controller.replicas;
        for id in REPLICAS.into_iter().filter(|id| assigned[usize::from(*id)]) {
            state = prepare(state, id)?;
            matches!(bounds.duty(&state, id), Duty::Report(_)).then_some(())?;
            state = send(state, id, bounds.report(&state, id, state.controller.view))?;
        }
        let leadership = Leadership::from(state.controller);
        let election = match leadership.candidates().first() {
            Some(id) => Action::Elect(id.0 as Id),
            None if bounds.elects_uncleanly => {
                Action::ElectUncleanly(leadership.longest_logs()[0].0 as Id)
            }
            None => return None,
        };
        state = bounds.apply(state, election)?;
    }
    let leader = state.controller.view.leader?;
    state = prepare(state, leader)?;
    if let Duty::BeginEpoch(offset) = bounds.duty(&state, leader) {
        let (epoch, offset) = (state.controller.view.epoch, offset as u8);
        state = prepare(
            send(state, leader, Message::BeginEpoch { epoch, offset })?,
            leader,
        )?;
    }
    (bounds.duty(&state, leader) == Duty::Lead).then_some(())
}

fn search(bounds: Bounds, uses_symmetry: bool) -> impl Checker<Search> {
    let checker = Search {
        bounds,
        uses_symmetry,
    }
    .checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.target_state_count(VISITS_MAX).spawn_bfs().join();
    assert!(
        checker.state_count() < VISITS_MAX,
        "the search did not finish"
    );
    println!(
        "{} states, depth {}",
        checker.unique_state_count(),
        checker.max_depth()
    );
    checker
}

fn check(mut bounds: Bounds) {
    if let Ok(text) = std::env::var("MILLRACE_MODEL") {
        let fields = Vec::from_iter(text.split(','));
        let [records, elections, messages] = fields[..] else {
            panic!("MILLRACE_MODEL must be RECORDS,ELECTIONS,MESSAGES, for example 1,any,2");
        };
        bounds.records = records.parse().unwrap();
        bounds.elections = (elections != "any").then(|| elections.parse().unwrap());
        bounds.messages = messages.parse().unwrap();
        assert!(usize::from(bounds.records) <= RECORDS_MAX && bounds.messages <= MESSAGES_MAX);
    }
    let checker = search(bounds, true);
    for property in [SAFETY, PROGRESS] {
        if checker.discovery(property).is_some() {
            let actions = search(bounds, false)
                .discovery(property)
                .map(|it| it.into_actions());
            panic!("violated: {property}\n{actions:#?}");
        }
    }
    checker.assert_any_discovery(COVERAGE);
}

#[test]
fn a_holder_may_lose_a_suffix_unnoticed() {
    check(Bounds {
        messages: 1,
        ..SMALL
    });
}

#[test]
fn a_holder_may_start_on_an_older_copy() {
    check(Bounds {
        backs_up: true,
        ..SMALL
    });
}

#[test]
fn any_holder_may_notice_a_loss() {
    check(Bounds {
        notices_damage: true,
        ..SMALL
    });
}

#[test]
fn with_one_holder_a_noticed_loss_is_survived() {
    check(Bounds {
        min_in_sync: 1,
        notices_damage: true,
        ..SMALL
    });
}

#[test]
fn records_may_be_deleted() {
    check(Bounds {
        deletes: true,
        ..SMALL
    });
}

#[test]
fn min_in_sync_replicas_may_change() {
    check(Bounds {
        changes_min_in_sync: true,
        ..SMALL
    });
}

#[test]
fn an_unclean_election_loses_only_what_the_winner_lacks() {
    check(Bounds {
        elects_uncleanly: true,
        ..SMALL
    });
}

#[test]
fn leadership_may_move_within_the_isr() {
    check(Bounds {
        transfers: true,
        elections: Some(2),
        ..SMALL
    });
}

#[test]
fn replicas_may_be_removed_and_added() {
    check(Bounds {
        reassigns: true,
        elections: Some(2),
        ..SMALL
    });
}

#[test]
fn a_leader_may_stop_cleanly_and_any_replica_return_on_an_older_copy() {
    check(Bounds {
        stops_cleanly: true,
        backs_up: true,
        ..SMALL
    });
}

#[test]
fn every_rule_is_needed() {
    let base = Bounds {
        elections: None,
        ..SMALL
    };
    let delayed = Bounds {
        messages: 1,
        ..base
    };
    let deleting = Bounds {
        deletes: true,
        ..base
    };
    let one_holder = Bounds {
        min_in_sync: 1,
        notices_damage: true,
        ..base
    };
    let stopping = Bounds {
        stops_cleanly: true,
        ..base
    };
    for (rule, bounds) in [
        (Rule::SuccessorReachesFinalEnd, stopping),
        (Rule::NothingFollowsFinalEnd, stopping),
        (Rule::FinalEndIsOfLastLeader, stopping),
        (Rule::OnlyJointFencesKeepHolders, base),
        (Rule::CommitChainEntryFirst, delayed),
        (Rule::RankByValidEnd, base),
        (Rule::RememberDeletedEpoch, deleting),
        (Rule::DistrustRestarted, base),
        (Rule::WaitForReports, base),
        (Rule::ReportKnownLoss, one_holder),
        (Rule::ReportFencesLeaders, base),
        (Rule::RestartVoidsReport, base),
        (Rule::RequestNamesProcess, delayed),
        (Rule::LongestLogWins, base),
        (Rule::FollowerTruncates, base),
        (Rule::JoinNamesProcess, base),
        (Rule::JoinAfterEpochStart, base),
        (Rule::CommitWaitsForProposed, base),
        (
            Rule::RemovalKeepsHolders,
            Bounds {
                reassigns: true,
                ..base
            },
        ),
    ] {
        let without = Some(rule);
        let failures = search(Bounds { without, ..bounds }, true).discoveries();
        assert!(!failures.is_empty(), "{rule:?} is not needed");
    }
}
