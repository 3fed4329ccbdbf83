//! The rules, applied to the state that a coordinator holds, with every proposed change committed at once.

use super::*;
use crate::io::Instant;
use crate::transactions::slot::{Duty, Pending, State};
use control_api::groups::Authority;
use control_api::ids::TopicId;
use control_api::transactions::PartitionId;
use control_api::transactions::calls::MarkerSafety;
use control_api::transactions::record::TransactionChange;

const TIMEOUT_MS: i32 = 60_000;
const TIMEOUT_MS_MAX: i32 = 900_000;
const ID_EXPIRATION_MS: i64 = 7 * 24 * 60 * 60 * 1_000;
const V1: bool = false;
const V2: bool = true;
const COMMIT: bool = true;
const ABORT: bool = false;
const FENCED: Step = Step::Refuse(ErrorCode::ProducerFenced);
const INVALID_STATE: Step = Step::Refuse(ErrorCode::InvalidTxnState);
const UNMAPPED: Step = Step::Refuse(ErrorCode::InvalidProducerIdMapping);
/// The id that a rotation gets.
const NEW: Producer = Producer { id: 2, epoch: 0 };

fn at(epoch: i16) -> Producer {
    Producer { id: 1, epoch }
}

fn partition(index: u32) -> PartitionId {
    (TopicId([7; 16]), index)
}

fn admitted(number: i32, missing: &[u32]) -> Step {
    let missing = missing.iter().copied().map(partition).collect();
    Step::Admitted(Admitted { number, missing })
}

fn request(producer: Producer, mode: AdmitMode, partitions: &[u32]) -> AdmitRequest {
    AdmitRequest {
        transactional_id: "t".into(),
        producer,
        partitions: partitions.iter().copied().map(partition).collect(),
        mode,
    }
}

#[derive(Default)]
struct Id {
    state: State,
    entries: u64,
}

impl Id {
    fn idle(epoch: i16) -> Id {
        let mut id = Id::default();
        id.commit(TransactionAction::Init {
            producer: at(epoch),
            previous: None,
            timeout_ms: TIMEOUT_MS,
        });
        id
    }

    fn open(epoch: i16) -> Id {
        let mut id = Id::idle(epoch);
        assert_eq!(id.add(at(epoch), &[0]), admitted(1, &[]));
        id
    }

    fn change(&self, action: TransactionAction) -> TransactionChange {
        TransactionChange {
            id: "t".into(),
            by: Authority {
                epoch: 1,
                number: self.entries,
            },
            now_ms: 1_000_000,
            finished_through: self.state.newly_finished(),
            action,
        }
    }

    fn commit(&mut self, action: TransactionAction) {
        self.entries += 1;
        self.state.apply(&self.change(action), Instant(0));
    }

    fn record(&self) -> &TransactionRecord {
        self.state.record.as_ref().expect("a record")
    }

    fn marker(&self) -> (Producer, bool) {
        let Marker {
            producer, commit, ..
        } = self.record().unfinished.last().expect("a marker").marker;
        (producer, commit)
    }

    fn markers_reach(&mut self, safety: MarkerSafety) {
        for decided in self.record().unfinished.clone() {
            for partition in decided.partitions {
                self.state
                    .markers
                    .reached(partition, decided.marker.number, safety);
            }
        }
    }

    fn name(&self) -> &'static str {
        self.state.describe(true).expect("a record").state
    }

    fn init(&mut self, current: Option<Producer>) -> Step {
        let State {
            record, markers, ..
        } = &self.state;
        match init(
            record.as_ref(),
            markers,
            TIMEOUT_MS,
            TIMEOUT_MS_MAX,
            current,
            Some(NEW.id),
        ) {
            Step::Propose(action @ TransactionAction::Init { producer, .. }) => {
                self.commit(action);
                Step::Producer(producer)
            }
            Step::Propose(action) => {
                self.commit(action);
                self.init(current)
            }
            step => step,
        }
    }

    fn admit(&mut self, producer: Producer, mode: AdmitMode, partitions: &[u32]) -> Step {
        let State {
            record, markers, ..
        } = &self.state;
        match admit(
            record.as_ref(),
            markers,
            &request(producer, mode, partitions),
            None,
            Level::NEWEST,
        ) {
            Step::Propose(action) => {
                self.commit(action);
                self.admit(producer, mode, partitions)
            }
            step => step,
        }
    }

    fn add(&mut self, producer: Producer, partitions: &[u32]) -> Step {
        self.admit(producer, AdmitMode::Add, partitions)
    }

    fn end(&mut self, producer: Producer, commit: bool, version: bool) -> Step {
        match end(
            self.state.record.as_ref(),
            producer,
            commit,
            version,
            Some(NEW.id),
        ) {
            Step::Propose(action) => {
                self.commit(action);
                Step::Producer(self.record().producer)
            }
            step => step,
        }
    }

    fn time_out(&mut self) {
        let Step::Propose(action) = time_out(self.record(), Some(NEW.id)) else {
            panic!("a timeout should abort");
        };
        self.commit(action);
    }
}

/// An ordinary bump, the last one, and the overflow: the epoch, and the producer after it.
fn bumps() -> [(i16, Producer); 3] {
    [(0, at(1)), (EPOCH_MAX - 1, at(EPOCH_MAX)), (EPOCH_MAX, NEW)]
}

#[test]
fn an_unknown_id_gets_a_new_producer_id_whatever_the_producer_had() {
    assert_eq!(Id::default().init(None), Step::Producer(NEW));
    let mut id = Id::default();
    assert_eq!(id.init(Some(at(5))), Step::Producer(NEW));
    assert_eq!(id.init(Some(at(5))), Step::Producer(NEW));
    assert_eq!((id.entries, id.name()), (1, "Empty"));
}

#[test]
fn the_timeout_must_be_positive_and_at_most_the_maximum() {
    let with = |timeout_ms| {
        init(
            None,
            &MarkerProgress::default(),
            timeout_ms,
            TIMEOUT_MS_MAX,
            None,
            None,
        )
    };
    for timeout_ms in [-1, 0, TIMEOUT_MS_MAX + 1] {
        assert_eq!(
            with(timeout_ms),
            Step::Refuse(ErrorCode::InvalidTransactionTimeout)
        );
    }
    assert_eq!(with(TIMEOUT_MS_MAX), Step::NeedsProducerId);
}

#[test]
fn init_bumps_the_epoch_and_its_retry_does_not() {
    for (epoch, next) in bumps() {
        let mut id = Id::idle(epoch);
        assert_eq!(id.init(Some(at(epoch))), Step::Producer(next));
        assert_eq!(id.init(Some(at(epoch))), Step::Producer(next));
        assert_eq!(id.entries, 2);

        let mut id = Id::idle(epoch);
        assert_eq!(id.init(None), Step::Producer(next));
        assert_eq!(id.init(Some(at(epoch))), FENCED);
    }
}

#[test]
fn a_stale_init_leaves_the_open_transaction_alone() {
    let mut id = Id::idle(4);
    id.init(Some(at(4)));
    id.add(at(5), &[0]);
    assert_eq!(id.init(Some(at(4))), Step::Producer(at(5)));
    for stale in [at(3), at(6), NEW] {
        assert_eq!(id.init(Some(stale)), FENCED);
    }
    assert_eq!(id.name(), "Ongoing");
}

#[test]
fn a_new_instance_aborts_the_open_transaction_and_waits_for_its_markers() {
    let after_overflow = Producer { epoch: 1, ..NEW };
    for (epoch, next) in [
        (0, at(2)),
        (EPOCH_MAX - 1, NEW),
        (EPOCH_MAX, after_overflow),
    ] {
        let mut id = Id::open(epoch);
        assert_eq!(id.init(None), Step::Hold);
        assert_eq!(
            (id.marker(), id.name()),
            ((at(epoch + 1), ABORT), "PrepareAbort")
        );
        assert_eq!(id.init(Some(at(epoch))), FENCED);
        assert!(matches!(id.end(at(epoch), ABORT, V2), Step::Refuse(_)));
        id.markers_reach(MarkerSafety::Visible);
        assert_eq!(id.init(None), Step::Producer(next));
    }
}

#[test]
fn a_producer_that_aborts_its_own_transaction_with_init_is_bumped_once() {
    for (epoch, next) in bumps() {
        let mut id = Id::open(epoch);
        assert_eq!(id.init(Some(at(epoch))), Step::Hold);
        id.markers_reach(MarkerSafety::Visible);
        assert_eq!(id.init(Some(at(epoch))), Step::Producer(next));
        assert_eq!(id.name(), "Empty");
    }
}

#[test]
fn only_new_partitions_and_new_transactions_need_an_entry() {
    for mode in [AdmitMode::Add, AdmitMode::AddImplicitly] {
        let mut id = Id::idle(0);
        for (partitions, entries) in [
            (&[][..], 2),
            (&[], 2),
            (&[0, 0, 1], 3),
            (&[1], 3),
            (&[1, 2], 4),
        ] {
            assert_eq!(id.admit(at(0), mode, partitions), admitted(1, &[]));
            assert_eq!(id.entries, entries);
        }
    }
}

#[test]
fn verify_reports_missing_partitions_and_adds_none() {
    let mut id = Id::idle(0);
    assert_eq!(id.admit(at(0), AdmitMode::Verify, &[]), INVALID_STATE);
    assert_eq!(id.admit(at(0), AdmitMode::Verify, &[0]), admitted(0, &[0]));
    id.add(at(0), &[0]);
    assert_eq!(id.admit(at(0), AdmitMode::Verify, &[]), admitted(1, &[]));
    assert_eq!(
        id.admit(at(0), AdmitMode::Verify, &[0, 1]),
        admitted(1, &[1])
    );
    assert_eq!(id.entries, 2);
}

#[test]
fn an_add_is_committed_at_once_but_answered_after_the_previous_marker() {
    let mut id = Id::open(0);
    id.end(at(0), COMMIT, V1);
    assert_eq!(id.add(at(0), &[0]), Step::Hold);
    assert_eq!(id.name(), "Ongoing");
    assert_eq!(id.admit(at(0), AdmitMode::Verify, &[0]), Step::Hold);
    assert_eq!(id.add(at(0), &[1]), admitted(2, &[]));
    id.markers_reach(MarkerSafety::Visible);
    assert_eq!(id.add(at(0), &[0]), admitted(2, &[]));
}

#[test]
fn a_leader_may_append_only_the_marker_of_a_commit_that_raised_the_epoch() {
    for (commit, bumps, expected) in [
        (COMMIT, V2, admitted(2, &[0])),
        (ABORT, V2, Step::Hold),
        (COMMIT, V1, Step::Hold),
    ] {
        let mut id = Id::open(0);
        id.end(at(0), commit, bumps);
        let producer = id.record().producer;
        let step = id.admit(producer, AdmitMode::AddImplicitly, &[0, 1]);
        assert_eq!(step, expected);
        assert_eq!(id.add(producer, &[0]), Step::Hold);
        let request = request(producer, AdmitMode::AddImplicitly, &[0]);
        let markers = &id.state.markers;
        let step = admit(Some(id.record()), markers, &request, None, Level(11));
        assert_eq!(step, Step::Hold);
    }
}

#[test]
fn a_leader_waits_while_two_markers_are_missing() {
    let mut id = Id::open(0);
    id.end(at(0), COMMIT, V2);
    id.admit(at(1), AdmitMode::AddImplicitly, &[0]);
    id.end(at(1), COMMIT, V2);
    assert_eq!(id.admit(at(2), AdmitMode::AddImplicitly, &[0]), Step::Hold);
    id.state
        .markers
        .reached(partition(0), 1, MarkerSafety::Visible);
    let step = id.admit(at(2), AdmitMode::AddImplicitly, &[0]);
    assert_eq!(step, admitted(3, &[0]));
}

#[test]
fn a_held_add_does_not_open_the_next_transaction() {
    let mut id = Id::open(0);
    id.end(at(0), ABORT, V1);
    let request = request(at(0), AdmitMode::Add, &[0]);
    assert_eq!(
        admit(
            Some(id.record()),
            &id.state.markers,
            &request,
            Some(1),
            Level::NEWEST
        ),
        INVALID_STATE
    );
}

#[test]
fn partitions_and_unfinished_transactions_are_bounded() {
    let mut id = Id::idle(0);
    let all: Vec<u32> = (0..=PARTITIONS_MAX as u32).collect();
    assert_eq!(id.add(at(0), &all[1..]), admitted(1, &[]));
    assert_eq!(id.add(at(0), &[0]), Step::Refuse(LIMIT_REACHED));

    let mut id = Id::idle(0);
    for number in 1..=UNFINISHED_MAX as i32 {
        assert_eq!(id.add(at(0), &[0]), admitted(number, &[]));
        id.end(at(0), COMMIT, V1);
        id.markers_reach(MarkerSafety::Visible);
    }
    assert_eq!(
        (id.add(at(0), &[1]), id.name()),
        (Step::Hold, "CompleteCommit")
    );
    id.markers_reach(MarkerSafety::Flushed);
    assert_eq!(
        id.add(at(0), &[1]),
        admitted(UNFINISHED_MAX as i32 + 1, &[])
    );
    assert!(id.record().unfinished.is_empty());
}

#[test]
fn end_without_a_bump_may_be_repeated_with_the_same_outcome() {
    for (commit, epoch) in [(COMMIT, 0), (ABORT, 0), (COMMIT, EPOCH_MAX)] {
        assert_eq!(Id::idle(epoch).end(at(epoch), commit, V1), INVALID_STATE);
        let mut id = Id::open(epoch);
        assert_eq!(id.end(at(epoch), commit, V1), Step::Producer(at(epoch)));
        assert_eq!(id.end(at(epoch), commit, V1), Step::Producer(at(epoch)));
        assert_eq!(id.end(at(epoch), !commit, V1), INVALID_STATE);
        assert_eq!((id.marker(), id.entries), ((at(epoch), commit), 3));
    }
}

#[test]
fn end_with_a_bump_may_be_repeated_until_the_next_transaction() {
    for (epoch, next) in bumps() {
        for commit in [COMMIT, ABORT] {
            let mut id = Id::open(epoch);
            assert_eq!(id.end(at(epoch), commit, V2), Step::Producer(next));
            assert_eq!(id.end(at(epoch), commit, V2), Step::Producer(next));
            assert_eq!(id.end(at(epoch), !commit, V2), INVALID_STATE);
            assert_eq!((id.marker(), id.entries), ((at(epoch + 1), commit), 3));
            assert_eq!(id.add(next, &[1]), admitted(2, &[]));
            assert_eq!(id.end(at(epoch), commit, V2), FENCED);
        }
    }
}

#[test]
fn end_with_a_bump_may_abort_but_not_commit_an_empty_transaction() {
    for (epoch, next) in bumps() {
        let mut id = Id::idle(epoch);
        assert_eq!(id.end(at(epoch), COMMIT, V2), INVALID_STATE);
        assert_eq!(id.end(at(epoch), ABORT, V2), Step::Producer(next));
        assert_eq!(id.end(at(epoch), ABORT, V2), Step::Producer(next));
        assert_eq!((id.name(), id.entries), ("CompleteAbort", 2));
    }
}

#[test]
fn an_epoch_that_init_bumped_is_no_retry_of_end() {
    let mut id = Id::idle(0);
    id.init(Some(at(0)));
    assert_eq!(id.end(at(0), ABORT, V2), FENCED);
}

#[test]
fn other_epochs_are_fenced_and_other_ids_unmapped() {
    for (producer, error) in [(at(4), FENCED), (at(6), FENCED), (NEW, UNMAPPED)] {
        let mut id = Id::open(5);
        for mode in [AdmitMode::Add, AdmitMode::AddImplicitly, AdmitMode::Verify] {
            assert_eq!(id.admit(producer, mode, &[0]), error);
        }
        for version in [V1, V2] {
            assert_eq!(id.end(producer, COMMIT, version), error);
        }
    }
    assert_eq!(Id::default().add(at(0), &[0]), UNMAPPED);
    assert_eq!(Id::default().end(at(0), ABORT, V2), UNMAPPED);
}

#[test]
fn a_timed_out_producer_cannot_commit_and_recovers_with_abort_or_init() {
    for (epoch, next) in bumps() {
        let mut id = Id::open(epoch);
        id.time_out();
        assert_eq!(id.marker(), (at(epoch + 1), ABORT));
        assert_eq!(id.add(at(epoch), &[0]), FENCED);
        assert_eq!(id.end(at(epoch), COMMIT, V1), FENCED);
        assert_eq!(id.end(at(epoch), ABORT, V1), FENCED);
        assert_eq!(id.end(at(epoch), COMMIT, V2), FENCED);
        assert_eq!(id.end(at(epoch), ABORT, V2), Step::Producer(next));
        id.markers_reach(MarkerSafety::Visible);
        assert_eq!(id.init(Some(at(epoch))), Step::Producer(next));
        assert_eq!(id.add(next, &[0]), admitted(2, &[]));
    }
}

#[test]
fn every_overflow_waits_for_a_producer_id() {
    let (markers, last) = (MarkerProgress::default(), at(EPOCH_MAX));
    for id in [Id::idle(EPOCH_MAX), Id::open(EPOCH_MAX)] {
        let record = Some(id.record());
        assert_eq!(
            init(record, &markers, TIMEOUT_MS, TIMEOUT_MS_MAX, None, None),
            Step::NeedsProducerId
        );
        assert_eq!(end(record, last, ABORT, V2, None), Step::NeedsProducerId);
    }
    assert_eq!(
        time_out(Id::open(EPOCH_MAX).record(), None),
        Step::NeedsProducerId
    );
}

#[test]
fn an_id_times_out_then_finishes_then_expires() {
    let after = |ms: i64| Instant(0).after_ms(ms as u64);
    let mut id = Id::open(0);
    assert_eq!(
        id.state.next_duty(),
        Some((after(TIMEOUT_MS.into()), Duty::TimeOut))
    );
    id.time_out();
    id.markers_reach(MarkerSafety::Visible);
    assert_eq!(id.state.next_duty(), None);
    id.markers_reach(MarkerSafety::Flushed);
    assert_eq!(id.state.next_duty(), Some((after(500), Duty::Finish)));
    assert!(!id.record().is_idle());
    id.commit(TransactionAction::Finish);
    assert!(id.record().is_idle());
    let idle_ms =
        |clock_ms| crate::transactions::slot::idle_ms(id.record(), clock_ms, ID_EXPIRATION_MS);
    assert_eq!(
        [i64::MIN, 1_000_007, i64::MAX].map(idle_ms),
        [0, 7, ID_EXPIRATION_MS - 600_000]
    );
    id.commit(TransactionAction::Expire);
    assert_eq!(id.state.record, None);
}

#[test]
fn a_loaded_transaction_keeps_a_bounded_timeout_whatever_the_wall_clock_says() {
    let id = Id::open(0);
    for (wall_clock_ms, left_ms) in [(1_020_000, 40_000), (i64::MIN, 60_000), (i64::MAX, 5_000)] {
        let state = State::loaded(id.record().clone(), Instant(0), wall_clock_ms);
        assert_eq!(
            state.next_duty(),
            Some((Instant(0).after_ms(left_ms), Duty::TimeOut))
        );
    }
}

#[test]
fn adds_are_merged_until_the_change_is_sent() {
    let mut id = Id::idle(0);
    for is_sent in [false, true] {
        let change = id.change(TransactionAction::Add(vec![partition(0)]));
        id.state.pending = Some(Pending {
            change,
            is_sent,
            outcome: Default::default(),
        });
        assert_eq!(id.state.merge(&[partition(1)]).is_some(), !is_sent);
        let added = (0..if is_sent { 1 } else { 2 }).map(partition).collect();
        let action = id.state.pending.take().map(|pending| pending.change.action);
        assert_eq!(action, Some(TransactionAction::Add(added)));
    }
}
