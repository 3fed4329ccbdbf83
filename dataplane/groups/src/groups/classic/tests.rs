//! What members of a group see of it.

use super::*;
use crate::messages::group::{GenerationMember, Opaque, Protocol};
use std::collections::BTreeMap;

mod histories;

const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 60_000;
const DELAY_MS: u64 = 3_000;

/// A group, a clock, and what was answered.
#[derive(Clone)]
struct World {
    group: ClassicGroup,
    now: Instant,
    config: GroupConfig,
    tickets: u64,
    ids: u64,
    joined: BTreeMap<Ticket, JoinAnswer>,
    synced: BTreeMap<Ticket, SyncAnswer>,
    stored: Vec<Generation>,
    /// Whether storing succeeds at once; otherwise a test says when and how.
    stores: bool,
}

fn name(text: &str) -> Name {
    Name::from(text)
}

fn opaque(text: &str) -> Opaque {
    Opaque::from(text.as_bytes())
}

fn from(id: &str, generation: i32) -> Sender {
    Sender {
        member_id: name(id),
        instance_id: None,
        generation,
    }
}

impl World {
    fn new() -> Self {
        World {
            group: ClassicGroup::new(0),
            now: Instant(1),
            config: GroupConfig {
                initial_rebalance_delay_ms: DELAY_MS,
                session_ms: 1..=u64::MAX,
                members_max: 10,
            },
            tickets: 0,
            ids: 0,
            joined: BTreeMap::new(),
            synced: BTreeMap::new(),
            stored: Vec::new(),
            stores: true,
        }
    }

    fn request(&mut self, id: &str) -> Join {
        self.ids += 1;
        Join {
            member_id: name(id),
            new_id: name(&format!("m{}", self.ids)),
            instance_id: None,
            client_id: "client".into(),
            client_host: "/127.0.0.1".into(),
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            protocol_type: name("consumer"),
            protocols: vec![protocol("range", "topics")],
            takes_id_first: false,
            may_skip_assignment: true,
        }
    }

    fn send(&mut self, join: Join) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.group.join(self.now, ticket, join, &self.config);
        self.take_effects();
        ticket
    }

    fn join(&mut self, id: &str) -> Ticket {
        let join = self.request(id);
        self.send(join)
    }

    fn sync(&mut self, id: &str, generation: i32, assignments: &[(&str, &str)]) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let assignments = assignments.iter();
        let sync = Sync {
            sender: from(id, generation),
            protocol_type: Some("consumer".into()),
            protocol: Some("range".into()),
            assignments: assignments
                .map(|(id, all)| (name(id), opaque(all)))
                .collect(),
        };
        self.group.sync(self.now, ticket, sync);
        self.take_effects();
        ticket
    }

    fn take_effects(&mut self) {
        loop {
            let effects = self.group.take_effects();
            if effects.is_empty() {
                return;
            }
            effects.into_iter().for_each(|effect| self.take(effect));
        }
    }

    fn take(&mut self, effect: Effect) {
        match effect {
            Effect::Join(ticket, answer) => {
                let before = self.joined.insert(ticket, answer);
                assert!(before.is_none(), "a ticket is answered once");
            }
            Effect::Sync(ticket, answer) => {
                let before = self.synced.insert(ticket, answer);
                assert!(before.is_none(), "a ticket is answered once");
            }
            Effect::Store(generation) => {
                let number = generation.number;
                self.stored.push(generation);
                if self.stores {
                    self.group.stored(self.now, number, Ok(()));
                }
            }
            Effect::StoreThenJoin(generation, ticket, joined) => {
                self.stored.push(generation);
                self.take(Effect::Join(ticket, Ok(joined)));
            }
        }
    }

    /// Lets time pass, and the group do what is due on the way.
    fn pass(&mut self, ms: u64) {
        let end = self.now.after_ms(ms);
        while self.group.wake_at() <= end {
            let due = self.group.wake_at();
            self.now = self.now.max(due);
            self.group.pass(self.now);
            self.take_effects();
            assert!(self.group.wake_at() > due, "nothing is due for ever");
        }
        self.now = end;
    }

    fn joined(&self, ticket: Ticket) -> Joined {
        self.joined[&ticket].clone().expect("it was let in")
    }

    fn refused(&self, ticket: Ticket) -> ErrorCode {
        self.joined[&ticket]
            .clone()
            .expect_err("it was refused")
            .error
    }

    fn assigned(&self, ticket: Ticket) -> String {
        let assignment = self.synced[&ticket].clone().expect("it is in").assignment;
        String::from_utf8(assignment.to_vec()).expect("tests assign text")
    }

    /// A stable group of `count` members, m1 the leader, in generation 1; each was assigned its own id.
    fn stable(count: usize) -> Self {
        let mut world = World::new();
        let joins: Vec<Ticket> = (0..count).map(|_| world.join("")).collect();
        world.pass(2 * DELAY_MS);
        let ids: Vec<String> = joins
            .iter()
            .map(|ticket| world.joined(*ticket).member_id.to_string())
            .collect();
        let all: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), id.as_str())).collect();
        for id in ids.iter().rev() {
            let assignments = if id == "m1" { all.as_slice() } else { &[] };
            world.sync(id, 1, assignments);
        }
        assert_eq!(world.group.describe().state, "Stable");
        world
    }
}

fn protocol(name: &str, metadata: &str) -> Protocol {
    Protocol {
        name: Name::from(name),
        metadata: opaque(metadata),
    }
}

#[test]
fn members_that_come_together_share_one_generation_and_the_leader_assigns() {
    let mut world = World::new();
    let first = world.join("");
    world.pass(DELAY_MS - 1);
    let second = world.join("");
    // It has grown, so there is more time for others.
    world.pass(DELAY_MS - 1);
    assert!(world.joined.is_empty());
    world.pass(1);
    let (leader, follower) = (world.joined(first), world.joined(second));
    assert_eq!((leader.generation, follower.generation), (1, 1));
    assert_eq!((&*leader.leader, &*follower.leader), ("m1", "m1"));
    let members: Vec<&str> = leader
        .members
        .iter()
        .map(|member| &*member.member_id)
        .collect();
    assert_eq!(members, ["m1", "m2"]);
    assert!(follower.members.is_empty());
    assert_eq!(leader.protocol.as_deref(), Some("range"));

    let waits = world.sync("m2", 1, &[]);
    assert!(world.synced.is_empty());
    let leads = world.sync("m1", 1, &[("m1", "a"), ("m2", "b"), ("m9", "c")]);
    assert_eq!(
        (world.assigned(leads), world.assigned(waits)),
        ("a".into(), "b".into())
    );
    assert_eq!(world.group.describe().state, "Stable");
    let stored: Vec<(i32, usize)> = world
        .stored
        .iter()
        .map(|generation| (generation.number, generation.members.len()))
        .collect();
    assert_eq!(stored, [(1, 2)]);
}

#[test]
fn the_delay_of_an_empty_group_ends_with_its_rebalance_timeout() {
    let mut world = World::new();
    world.config.members_max = 100;
    let first = world.join("");
    for _ in 1..REBALANCE_MS / 1000 {
        world.pass(1000);
        world.join("");
    }
    assert!(world.joined.is_empty());
    world.pass(1000);
    assert_eq!(world.joined(first).members.len(), 60);
}

#[test]
fn no_assignment_is_given_before_it_is_stored() {
    let mut world = World::stable(2);
    world.stores = false;
    let rejoined = [world.join("m1"), world.join("m2")];
    assert_eq!(world.joined(rejoined[0]).generation, 2);
    let syncs = [
        world.sync("m2", 2, &[]),
        world.sync("m1", 2, &[("m2", "b")]),
    ];
    // Its client asks again; one answer is for the request that it still waits for.
    let again = world.sync("m1", 2, &[("m2", "c")]);
    assert_eq!(world.synced[&syncs[1]], Err(ErrorCode::RebalanceInProgress));
    assert!(!world.synced.contains_key(&syncs[0]));
    assert_eq!(world.group.heartbeat(world.now, &from("m2", 2)), Ok(()));
    // What became of an earlier generation is nobody's concern.
    world.group.stored(world.now, 1, Ok(()));
    assert_eq!(world.group.describe().state, "CompletingRebalance");
    world.group.stored(world.now, 2, Ok(()));
    world.take_effects();
    assert_eq!(
        (world.assigned(syncs[0]), world.assigned(again)),
        ("b".into(), "".into())
    );
}

#[test]
fn what_cannot_be_stored_is_not_assigned() {
    let mut world = World::stable(2);
    world.stores = false;
    world.join("m1");
    world.join("m2");
    let syncs = [
        world.sync("m2", 2, &[]),
        world.sync("m1", 2, &[("m2", "b")]),
    ];
    let error = Err(ErrorCode::CoordinatorNotAvailable);
    world
        .group
        .stored(world.now, 2, Err(ErrorCode::CoordinatorNotAvailable));
    world.take_effects();
    for sync in syncs {
        assert_eq!(world.synced[&sync], error);
    }
    assert_eq!(world.group.describe().state, "PreparingRebalance");
    assert!(
        world
            .group
            .describe()
            .members
            .iter()
            .all(|member| member.assignment.is_empty())
    );
}

#[test]
fn a_member_that_goes_has_the_others_join_again() {
    let mut world = World::stable(3);
    let leaving = |id: &str| Leaving {
        member_id: name(id),
        instance_id: None,
    };
    let unknown = Err(ErrorCode::UnknownMemberId);
    let results = world
        .group
        .leave(world.now, &[leaving("m2"), leaving("m7")]);
    assert_eq!(results, [Ok(()), unknown]);
    let rebalancing = Err(ErrorCode::RebalanceInProgress);
    assert_eq!(
        world.group.heartbeat(world.now, &from("m1", 1)),
        rebalancing
    );
    // What was processed before may still be committed.
    assert_eq!(world.group.check_commit(world.now, &from("m1", 1)), Ok(()));
    let rejoined = world.join("m1");
    assert!(!world.joined.contains_key(&rejoined));
    world.join("m3");
    assert_eq!(world.joined(rejoined).members.len(), 2);
    let over = Err(ErrorCode::IllegalGeneration);
    assert_eq!(world.group.check_commit(world.now, &from("m1", 1)), over);
    assert_eq!(
        world.group.check_commit(world.now, &from("m1", 2)),
        rebalancing
    );
    assert_eq!(world.group.check_commit(world.now, &from("m2", 1)), unknown);
}

#[test]
fn a_silent_member_is_out_after_its_session_and_one_that_waits_is_not() {
    let mut world = World::stable(3);
    world.pass(SESSION_MS - 1);
    assert_eq!(world.group.heartbeat(world.now, &from("m1", 1)), Ok(()));
    assert_eq!(world.group.check_commit(world.now, &from("m2", 1)), Ok(()));
    world.pass(1);
    let members = |world: &World| world.group.members.which(|_| true);
    assert_eq!(members(&world), [name("m1"), name("m2")]);
    // The other one does not come back, and is waited for as long as it asked for, or until its session is over.
    let waits = world.join("m1");
    world.pass(SESSION_MS);
    assert_eq!(world.joined(waits).members.len(), 1);
    assert_eq!(members(&world), [name("m1")]);
}

#[test]
fn a_member_that_never_asks_for_its_assignment_is_out() {
    let mut world = World::stable(2);
    world.join("m1");
    world.join("m2");
    world.sync("m1", 2, &[("m2", "b")]);
    for _ in 0..REBALANCE_MS / 1000 {
        world.pass(1000);
        let _ = world.group.heartbeat(world.now, &from("m1", 2));
        let _ = world.group.heartbeat(world.now, &from("m2", 2));
    }
    assert_eq!(world.group.members.which(|_| true), [name("m1")]);
}

#[test]
fn a_client_comes_back_with_the_id_that_it_is_given() {
    let mut world = World::stable(1);
    let mut new = world.request("");
    new.takes_id_first = true;
    let promised = new.new_id.clone();
    let ticket = world.send(new);
    let refusal = JoinRefusal::new(ErrorCode::MemberIdRequired, &promised);
    assert_eq!(world.joined[&ticket], Err(refusal));
    // Nothing is disturbed by that.
    assert_eq!(world.group.describe().state, "Stable");
    world.join(&promised);
    assert_eq!(world.group.describe().state, "PreparingRebalance");
    let rejoined = world.join("m1");
    assert_eq!(world.joined(rejoined).members.len(), 2);
    let unknown = world.join("m77");
    assert_eq!(world.refused(unknown), ErrorCode::UnknownMemberId);
}

#[test]
fn an_id_that_nobody_comes_back_with_is_forgotten() {
    let mut world = World::new();
    let mut new = world.request("");
    new.takes_id_first = true;
    world.send(new);
    assert!(!world.group.is_vacant());
    world.pass(SESSION_MS);
    assert!(world.group.promised.is_empty() && !world.group.is_vacant());
    world.pass(EMPTY_GROUP_MS_MAX);
    assert!(world.group.is_vacant());
    assert_eq!((world.group.bytes(), world.group.wake_at()), (0, NEVER));
}

#[test]
fn an_instance_that_begins_anew_keeps_its_place_without_a_rebalance() {
    let mut world = World::stable(1);
    let instance = |world: &mut World| {
        let mut join = world.request("");
        join.instance_id = Some(name("i"));
        world.send(join)
    };
    instance(&mut world);
    world.join("m1");
    world.sync("m1", 2, &[("m1", "a"), ("m2", "b")]);
    world.sync("m2", 2, &[]);
    let again = instance(&mut world);
    let again = world.joined(again);
    assert_eq!(world.group.describe().state, "Stable");
    let id = again.member_id.to_string();
    assert_eq!((again.generation, again.skip_assignment), (2, false));
    let sync = world.sync(&id, 2, &[]);
    assert_eq!(world.assigned(sync), "b");
    let stored = world.stored.last().expect("it is stored");
    assert!(stored.members.iter().any(|member| *member.member_id == *id));
    // Whoever still goes by the old id learns that.
    let old = Sender {
        instance_id: Some(name("i")),
        ..from("m2", 2)
    };
    let fenced = Err(ErrorCode::FencedInstanceId);
    assert_eq!(world.group.heartbeat(world.now, &old), fenced);
    assert_eq!(world.group.check_commit(world.now, &old), fenced);
}

#[test]
fn an_instance_that_led_is_told_whether_it_has_anything_to_assign() {
    for may_skip in [true, false] {
        let mut world = World::new();
        let instance = |world: &mut World| {
            let mut join = world.request("");
            join.instance_id = Some(name("i"));
            join.may_skip_assignment = may_skip;
            world.send(join)
        };
        instance(&mut world);
        world.pass(DELAY_MS);
        world.sync("m1", 1, &[("m1", "a")]);
        let again = instance(&mut world);
        let again = world.joined(again);
        let is_leader = again.leader == again.member_id;
        assert_eq!((is_leader, again.skip_assignment), (may_skip, may_skip));
        assert_eq!(again.members.len(), usize::from(may_skip));
    }
}

#[test]
fn the_protocol_is_one_that_all_know_and_most_prefer() {
    let mut world = World::new();
    let with = |world: &mut World, names: &[&str]| {
        let mut join = world.request("");
        join.protocols = names.iter().map(|name| protocol(name, "t")).collect();
        world.send(join)
    };
    let first = with(&mut world, &["range", "sticky", "own"]);
    with(&mut world, &["sticky", "range"]);
    with(&mut world, &["sticky", "other", "range"]);
    let strange = with(&mut world, &["other"]);
    assert_eq!(world.refused(strange), ErrorCode::InconsistentGroupProtocol);
    let mut connect = world.request("");
    connect.protocol_type = name("connect");
    let connect = world.send(connect);
    assert_eq!(world.refused(connect), ErrorCode::InconsistentGroupProtocol);
    world.pass(2 * DELAY_MS);
    assert_eq!(world.joined(first).protocol.as_deref(), Some("sticky"));
}

#[test]
fn a_full_group_refuses_those_who_come_last() {
    let mut world = World::stable(3);
    world.config.members_max = 3;
    let refused = world.join("");
    assert_eq!(world.refused(refused), ErrorCode::GroupMaxSizeReached);
    assert_eq!(world.group.describe().state, "Stable");
    // With a lower limit, those stay who join again first.
    world.config.members_max = 2;
    let kept = [world.join("m1"), world.join("m3")];
    let out = world.join("m2");
    assert_eq!(world.refused(out), ErrorCode::GroupMaxSizeReached);
    assert_eq!(world.joined(kept[0]).members.len(), 2);
}

#[test]
fn only_an_empty_group_takes_commits_of_who_is_in_no_generation() {
    let mut world = World::new();
    let nobody = from("", -1);
    assert_eq!(world.group.check_commit(world.now, &nobody), Ok(()));
    assert_eq!(
        world.group.check_commit(world.now, &from("m1", 1)),
        Err(ErrorCode::UnknownMemberId)
    );
    let mut world = World::stable(1);
    let unknown = Err(ErrorCode::UnknownMemberId);
    assert_eq!(world.group.check_commit(world.now, &nobody), unknown);
    world.stores = false;
    world.pass(SESSION_MS);
    assert!(world.group.is_empty() && !world.group.is_vacant());
    world
        .group
        .stored(world.now, world.group.generation(), Ok(()));
    assert!(world.group.is_vacant());
    assert_eq!(world.group.check_commit(world.now, &nobody), Ok(()));
    assert_eq!(
        world
            .stored
            .last()
            .map(|last| (last.number, last.members.len())),
        Some((2, 0))
    );
}

#[test]
fn a_transactional_commit_needs_the_generation_but_not_the_assignment() {
    let mut world = World::stable(1);
    world.join("m1");
    let rebalancing = Err(ErrorCode::RebalanceInProgress);
    assert_eq!(
        world.group.check_commit(world.now, &from("m1", 2)),
        rebalancing
    );
    let check = |id, generation| {
        world
            .group
            .check_transactional_commit(&from(id, generation))
    };
    assert_eq!(check("m1", 2), Ok(()));
    assert_eq!(check("m1", 1), Err(ErrorCode::IllegalGeneration));
    assert_eq!(check("m1", -1), Err(ErrorCode::IllegalGeneration));
    assert_eq!(check("m9", 2), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_stored_generation_goes_on_under_the_next_coordinator() {
    let before = World::stable(2);
    let mut world = World::new();
    let stored = before.stored.last().expect("it was stored").clone();
    world.group = ClassicGroup::restored(world.now, stored.clone());
    assert_eq!(world.group.completed(), stored);
    assert_eq!(world.group.heartbeat(world.now, &from("m2", 1)), Ok(()));
    let sync = world.sync("m2", 1, &[]);
    assert_eq!(world.assigned(sync), "m2");
    // Who died with the coordinator is noticed.
    world.pass(SESSION_MS - 1);
    assert_eq!(world.group.heartbeat(world.now, &from("m1", 1)), Ok(()));
    world.pass(1);
    assert_eq!(world.group.members.which(|_| true), [name("m1")]);
}

#[test]
fn an_empty_generation_is_restored_as_an_empty_group() {
    let none: Vec<GenerationMember> = Vec::new();
    let group = ClassicGroup::restored(
        Instant(1),
        Generation {
            number: 7,
            protocol_type: Some(name("consumer")),
            protocol: None,
            leader: None,
            members: none,
        },
    );
    assert!(group.is_vacant());
    assert_eq!(group.generation(), 7);
}

#[test]
fn whoever_waits_is_told_when_another_broker_coordinates_the_group() {
    let mut world = World::stable(2);
    let joining = world.join("m1");
    let effects = world.group.clone().resign(ErrorCode::NotCoordinator);
    let refusal = JoinRefusal::new(ErrorCode::NotCoordinator, &name("m1"));
    assert_eq!(effects, [Effect::Join(joining, Err(refusal))]);
    world.join("m2");
    let syncing = world.sync("m2", 2, &[]);
    let effects = world.group.resign(ErrorCode::NotCoordinator);
    assert_eq!(
        effects,
        [Effect::Sync(syncing, Err(ErrorCode::NotCoordinator))]
    );
}
