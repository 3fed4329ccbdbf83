//! Floods of each kind of state beside an established application.

use super::*;
use crate::command::{ExpiredGroup, Expiry, OffsetsCommand};
use control_api::groups::{
    Authority, CoordinatorClaim, GroupAction, PartitionOffset, StoredGeneration, StoredMember,
};
use control_api::ids::TopicId;
use control_api::image::COORDINATOR_SHARDS;
use control_api::message::Response;
use control_api::share::ShareReset;
use control_api::transactions::record::{Ending, TransactionAction, TransactionChange};
use control_api::transactions::{Producer, StagedOffsets};

const MEMORY_BYTES: usize = 16 << 20;
const BUDGET_BYTES: usize = MEMORY_BYTES / 4;
const TOPIC: TopicId = TopicId([1; 16]);
const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

struct Leader {
    state: OffsetsState,
    reported: ReportedOwners,
    pending: PendingGrowth,
    memory_bytes: usize,
    number: u64,
}

impl Leader {
    fn new(level: Level) -> Leader {
        let mut state = OffsetsState::default();
        state.apply(&OffsetsCommand::RaiseFeatureLevel(level));
        let claims = (0..COORDINATOR_SHARDS).map(|shard| CoordinatorClaim { shard, epoch: 1 });
        state.apply(&OffsetsCommand::ClaimCoordinators(claims.collect()));
        Leader {
            state,
            reported: ReportedOwners::default(),
            pending: PendingGrowth::default(),
            memory_bytes: MEMORY_BYTES,
            number: 0,
        }
    }

    fn authority(&mut self) -> Authority {
        self.number += 1;
        let number = self.number;
        Authority { epoch: 1, number }
    }

    fn report(&mut self, subject: Subject<'_>, principal: &str) {
        let mut admission = Admission::new(
            &self.state,
            &mut self.reported,
            &self.pending,
            self.memory_bytes,
        );
        admission.note(OwnerReport::new(subject, principal));
        let owners = OffsetsCommand::change_groups(Vec::new(), admission.take_owner_changes());
        drop(admission);
        self.state.apply(&owners);
    }

    /// Returns whether the change was admitted.
    fn group(&mut self, name: &str, action: GroupAction) -> bool {
        let change = GroupChange {
            group: name.to_owned(),
            by: self.authority(),
            action,
        };
        let mut admission = Admission::new(
            &self.state,
            &mut self.reported,
            &self.pending,
            self.memory_bytes,
        );
        if admission.admit_group_change(&change).is_err() {
            return false;
        }
        let owners = OffsetsCommand::change_groups(Vec::new(), admission.take_owner_changes());
        drop(admission);
        let response = self
            .state
            .apply(&OffsetsCommand::ChangeGroups(vec![change]));
        assert_eq!(response, Response::Done(vec![Ok(())]));
        self.state.apply(&owners);
        true
    }

    fn transaction(&mut self, id: &str, action: TransactionAction) -> bool {
        let mut change = TransactionChange {
            id: id.to_owned(),
            by: self.authority(),
            now_ms: 0,
            finished_through: None,
            action,
        };
        let original = OffsetsCommand::ChangeTransactions(vec![change.clone()]);
        let growth = Growth::of_transaction(&self.state, &change);
        let mut admission = Admission::new(
            &self.state,
            &mut self.reported,
            &self.pending,
            self.memory_bytes,
        );
        admission.limit_transaction(&mut change, growth);
        let owners = OffsetsCommand::change_groups(Vec::new(), admission.take_owner_changes());
        drop(admission);
        let done = Response::Done(vec![Ok(())]);
        let is_done = self
            .state
            .apply(&OffsetsCommand::ChangeTransactions(vec![change]))
            == done;
        self.state.apply(&owners);
        if !is_done {
            assert_ne!(
                self.state.apply(&original),
                done,
                "a delayed copy must be refused too"
            );
        }
        is_done
    }

    /// Stages the offsets that [`Leader::start_billing`] has committed.
    fn stage_billing(&mut self) -> bool {
        assert!(self.transaction("billing", add(10)));
        let record = self.state.transactions().find(|it| it.id == "billing");
        let staged = StagedOffsets {
            transactional_id: "billing".to_owned(),
            producer: PRODUCER,
            number: record.unwrap().number,
            offsets: offsets(10, 12),
        };
        self.group("billing", GroupAction::Stage(Box::new(staged)))
    }

    fn start_billing(&mut self) {
        self.report(Subject::Group("billing"), "User:billing");
        self.report(Subject::TransactionalId("billing"), "User:billing");
        assert!(self.group("billing", commit(10, 12)));
        assert!(self.transaction("billing", init(PRODUCER)));
    }

    /// An established application commits, rebalances and runs a transaction.
    fn check_billing(&mut self) {
        assert!(self.group("billing", commit(10, 12)));
        assert!(self.group("billing", generation(500)));
        assert!(self.stage_billing());
        assert!(self.transaction("billing", decide()));
    }

    /// Loading a snapshot counts everything again.
    fn check_accounts(&self) {
        let restored = OffsetsState::from_image(self.state.to_image());
        assert_eq!(restored, self.state);
        let owned = self.state.owners().map(|(_, usage)| usage);
        assert_eq!(
            owned.fold(Usage::default(), |sum, it| sum + it),
            self.state.usage()
        );
    }

    fn largest(&self) -> (String, bool) {
        let budget = Budget::new(&self.state, self.memory_bytes);
        let largest = largest_owners(&self.state, &budget, 3).remove(0);
        (
            largest.owner.short_name().to_owned(),
            largest.reached.is_some(),
        )
    }
}

fn offsets(count: u32, metadata_bytes: usize) -> Vec<PartitionOffset> {
    Vec::from_iter((0..count).map(|partition| PartitionOffset {
        topic: TOPIC,
        partition,
        offset: 1,
        leader_epoch: -1,
        metadata: "m".repeat(metadata_bytes),
        timestamp_ms: 0,
        retention_ms: -1,
    }))
}

fn commit(count: u32, metadata_bytes: usize) -> GroupAction {
    GroupAction::Commit(offsets(count, metadata_bytes))
}

fn generation(metadata_bytes: usize) -> GroupAction {
    let member = StoredMember {
        id: "member".to_owned(),
        instance_id: None,
        client_id: String::new(),
        client_host: String::new(),
        session_ms: 1,
        rebalance_ms: 1,
        metadata: vec![0; metadata_bytes].into(),
        assignment: Arc::default(),
    };
    GroupAction::Complete(StoredGeneration {
        number: 1,
        protocol_type: Some("consumer".to_owned()),
        protocol: None,
        leader: Some(member.id.clone()),
        members: vec![member],
        timestamp_ms: 0,
    })
}

fn shares(partitions: u32) -> GroupAction {
    GroupAction::ResetShares(Box::new(ShareReset {
        starts: Vec::from_iter((0..partitions).map(|partition| ((TOPIC, partition), 0))),
        deleted_topics: Vec::new(),
    }))
}

fn add(partitions: u32) -> TransactionAction {
    TransactionAction::Add(Vec::from_iter(
        (0..partitions).map(|partition| (TOPIC, partition)),
    ))
}

fn init(producer: Producer) -> TransactionAction {
    TransactionAction::Init {
        producer,
        previous: None,
        timeout_ms: 1,
    }
}

fn decide() -> TransactionAction {
    TransactionAction::Decide {
        ending: Ending::Committed,
        marker_epoch: 0,
        producer: PRODUCER,
        previous: None,
    }
}

/// Each adds a few KiB of one kind of state under a new name.
const FLOODS: [fn(&mut Leader, &str) -> bool; 5] = [
    |leader, name| leader.group(name, commit(30, 0)),
    |leader, name| leader.group(name, commit(1, 4_096)),
    |leader, name| leader.group(name, generation(4_096)),
    |leader, name| leader.group(name, shares(30)),
    |leader, name| {
        let id = 100 + leader.number as i64;
        leader.transaction(name, init(Producer { id, epoch: 0 }))
            && leader.transaction(name, add(60))
    },
];

#[test]
fn a_principal_that_floods_any_kind_of_state_leaves_room_for_other_principals() {
    for flood in FLOODS {
        let mut leader = Leader::new(Level::OWNERS);
        leader.start_billing();
        let admitted = (0..10 * BUDGET_BYTES / 4_096).filter(|number| {
            let name = format!("flood-{number}");
            leader.report(Subject::Group(&name), "User:flood");
            leader.report(Subject::TransactionalId(&name), "User:flood");
            flood(&mut leader, &name)
        });
        assert!((300..1_000).contains(&admitted.count()));
        assert_eq!(leader.largest(), ("User:flood".to_owned(), true));
        leader.check_billing();
        leader.report(Subject::Group("newcomer"), "User:newcomer");
        assert!(leader.group("newcomer", commit(500, 0)));
        leader.check_accounts();
    }
}

#[test]
fn a_principal_that_floods_all_kinds_of_state_leaves_room_for_other_principals() {
    let mut leader = Leader::new(Level::OWNERS);
    leader.start_billing();
    for (kind, flood) in FLOODS.iter().enumerate().rev() {
        for number in 0..BUDGET_BYTES / 4_096 {
            let name = format!("flood-{kind}-{number}");
            leader.report(Subject::Group(&name), "User:flood");
            leader.report(Subject::TransactionalId(&name), "User:flood");
            flood(&mut leader, &name);
        }
    }
    assert!(leader.state.usage().lasting_bytes() < BUDGET_BYTES);
    assert!(leader.state.usage().transient_bytes() < BUDGET_BYTES / 2);
    leader.check_billing();
    leader.report(Subject::Group("newcomer"), "User:newcomer");
    assert!(leader.group("newcomer", generation(500)));
    assert!(leader.group("newcomer", commit(100, 0)));
}

#[test]
fn a_flood_of_small_owners_stops_only_new_owners() {
    for flood in FLOODS {
        let mut leader = Leader::new(Level::OWNERS);
        leader.start_billing();
        for number in 0..10 * BUDGET_BYTES / 4_096 {
            flood(&mut leader, &format!("flood-{number}"));
        }
        (0..).find(|number| !leader.group(&number.to_string(), commit(1, 0)));
        assert!(!has_room_for_groups(&leader.state, MEMORY_BYTES));
        assert!(leader.state.usage().lasting_bytes() < BUDGET_BYTES);
        assert!(leader.state.usage().transient_bytes() < BUDGET_BYTES * 3 / 4);
        leader.check_billing();
    }
}

#[test]
fn large_groups_without_a_login_leave_room_for_a_new_one_below_the_level_of_owners() {
    let mut leader = Leader::new(Level::SHARE_GROUPS);
    leader.start_billing();
    let names = Vec::from_iter((0..70).map(|number| format!("flood-{number}")));
    assert!(names.iter().all(|name| leader.group(name, commit(16, 0))));
    for name in &names {
        let mut sizes = [4_096, 1_024, 64, 4].into_iter();
        sizes.find(|metadata_bytes| leader.group(name, commit(16, *metadata_bytes)));
    }
    let used = leader.state.usage().bytes();
    assert!((BUDGET_BYTES * 3 / 4..BUDGET_BYTES).contains(&used));
    leader.check_billing();
    assert!(leader.group("newcomer", commit(1, 0)));
    assert_eq!(leader.state.principal_of(Subject::Group("billing")), None);
}

#[test]
fn applications_continue_when_the_memory_is_lowered_below_the_state() {
    let mut leader = Leader::new(Level::OWNERS);
    leader.start_billing();
    assert!(leader.group("large", commit(600, 4_096)));
    leader.memory_bytes /= 2;
    leader.check_billing();
    assert!(leader.group("large", commit(600, 4_096)));
    assert!(!leader.group("large", commit(601, 4_096)));
    assert!(leader.group("large", GroupAction::Delete));
    assert!(leader.group("large", commit(1, 0)));
}

#[test]
fn accounts_follow_every_change_and_end_with_their_state() {
    let mut leader = Leader::new(Level::OWNERS);
    leader.start_billing();
    leader.report(Subject::Group("queue"), "User:billing");
    let expiry = OffsetsCommand::ExpireOffsets {
        expiry: Expiry {
            now_ms: 10,
            retention_ms: 1,
        },
        groups: vec![ExpiredGroup {
            group: "billing".to_owned(),
            partitions: vec![(TOPIC, 0)],
        }],
    };
    let transfer = OwnerReport::new(Subject::Group("billing"), "User:other").to_ownership();
    let transfer = OffsetsCommand::change_groups(Vec::new(), vec![transfer]);
    let steps: [&dyn Fn(&mut Leader); 11] = [
        &|it| assert!(it.group("queue", shares(3))),
        &|it| drop(it.state.apply(&expiry)),
        &|it| assert!(it.stage_billing()),
        &|it| drop(it.state.apply(&transfer)),
        &|it| assert!(it.transaction("billing", decide())),
        &|it| assert!(it.group("billing", generation(100))),
        &|it| assert!(it.stage_billing()),
        &|it| drop(it.state.apply(&OffsetsCommand::ForgetTopics(vec![TOPIC]))),
        &|it| assert!(it.group("billing", GroupAction::Delete)),
        &|it| assert!(it.group("queue", GroupAction::Delete)),
        &|it| assert!(it.transaction("billing", TransactionAction::Expire)),
    ];
    for step in steps {
        let before = leader.state.clone();
        step(&mut leader);
        assert_ne!(leader.state, before);
        leader.check_accounts();
        assert!((leader.state.owners()).all(|(owner, _)| matches!(owner, Owner::Principal(_))));
    }
    assert_eq!(leader.state.owners().count(), 0);
}

#[test]
fn a_group_without_an_owner_gets_the_first_principal_that_is_reported() {
    let mut leader = Leader::new(Level::OWNERS);
    let group = Subject::Group("billing");
    assert!(leader.group("billing", commit(1, 0)));
    leader.report(group, "User:billing");
    leader.report(group, "User:operator");
    assert!(leader.group("billing", commit(2, 0)));
    assert_eq!(leader.state.principal_of(group), Some("User:billing"));
    leader.check_accounts();
}

#[test]
fn requests_in_flight_do_not_take_the_same_room() {
    let mut leader = Leader::new(Level::OWNERS);
    let half = Growth {
        lasting: Usage::of_offsets(1, BUDGET_BYTES / 2),
        ..Growth::default()
    };
    let mut admit = |group| {
        let reported = &mut leader.reported;
        let mut admission = Admission::new(&leader.state, reported, &leader.pending, MEMORY_BYTES);
        let admitted = admission.admit(Subject::Group(group), half);
        admitted.map(|()| admission.into_growth())
    };
    let first = admit("first").unwrap();
    assert!(admit("second").is_err());
    drop(first);
    assert!(admit("second").is_ok());
}

#[test]
fn a_share_group_expires_only_by_the_command_of_an_earlier_release() {
    use control_api::groups::roster::{RosterKind, RosterUpdate};

    let emptied = || {
        GroupAction::UpdateRoster(Box::new(RosterUpdate {
            kind: RosterKind::Share,
            epoch: 2,
            topology: None,
            members: Vec::new(),
            removed: Vec::new(),
            topics: vec![(TOPIC, 3)],
            timestamp_ms: 1_000,
        }))
    };
    let expire = |leader: &mut Leader, now_ms| {
        let expiry = Expiry {
            now_ms,
            retention_ms: 500,
        };
        assert!(leader.state.expired(expiry).is_empty());
        let groups = Vec::from(
            ["abandoned", "reset"].map(|name| crate::command::ExpiredGroup {
                group: name.to_owned(),
                partitions: Vec::new(),
            }),
        );
        (leader.state).apply(&OffsetsCommand::ExpireOffsets { expiry, groups });
        leader.state.usage().share_partitions
    };
    let mut leader = Leader::new(Level::SHARE_GROUPS);
    assert!(leader.group("abandoned", emptied()));
    assert_eq!(expire(&mut leader, 9_000), 3);
    (leader.state).apply(&OffsetsCommand::RaiseFeatureLevel(Level::SHARE_EXPIRY));
    assert!(leader.group("reset", emptied()) && leader.group("reset", shares(3)));
    assert_eq!(expire(&mut leader, 1_499), 6);
    assert_eq!(expire(&mut leader, 1_500), 3);
    assert!(leader.state.knows("reset") && !leader.state.knows("abandoned"));
}

#[test]
fn an_address_that_floods_small_groups_leaves_room_for_others_and_for_its_own_old_groups() {
    let mut leader = Leader::new(Level::OWNERS);
    let mut start = |name: &str, principal: &str| {
        leader.report(Subject::Group(name), principal);
        leader.group(name, commit(30, 0))
    };
    let refused = (0..BUDGET_BYTES).find(|it| !start(&format!("flood-{it}"), "Address:192.0.2.1"));
    assert!(refused.is_some());
    assert!(start("newcomer", "Address:192.0.2.2"));
    assert!(leader.group("flood-0", commit(60, 0)));
    assert_eq!(leader.largest(), ("Address:192.0.2.1".to_owned(), true));

    leader.report(Subject::Group("newcomer"), "User:billing");
    leader.report(Subject::Group("newcomer"), "Address:192.0.2.2");
    let owner = leader.state.principal_of(Subject::Group("newcomer"));
    assert_eq!(owner, Some("User:billing"));
}
