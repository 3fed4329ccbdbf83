//! Single rules that need a failing control plane or a clock. `tests/clients/test_group_rules.py` has the others.

use super::*;
use crate::limits::LARGE_GROUP_MEMBERS_MIN;
use control_api::groups::parts::PART_BYTES_MAX;

const ROOMY: ConsumerConfig = ConsumerConfig {
    members_max: usize::MAX,
    ..CONFIG
};

fn heartbeat(id: &str, epoch: i32, topics: &[String]) -> Beat {
    Beat {
        member_id: Name::from(id),
        instance_id: None,
        epoch,
        rack: None,
        client_id: "client".into(),
        client_host: "/host".into(),
        rebalance_ms: Some(REBALANCE_MS),
        topics: Some(topics.iter().cloned().collect()),
        regex: None,
        is_regex_invalid: false,
        viewer: None,
        assignor: None,
        owned: Some(Partitions::new()),
    }
}

fn one_topic() -> [String; 1] {
    ["t0".to_owned()]
}

fn long_names() -> Vec<String> {
    (0..1_000).map(|number| format!("{number:x<249}")).collect()
}

impl World {
    fn send(&mut self, beat: Beat) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.group.beat(self.now, ticket, beat, &ROOMY, &self.image);
        self.take_effects();
        ticket
    }

    /// The member's epoch, once everything is stored.
    fn ask(&mut self, beat: Beat) -> Result<i32, ErrorCode> {
        let ticket = self.send(beat);
        while self.under_way.is_some() {
            self.store(true);
        }
        self.answers[&ticket].clone().map(|beaten| beaten.epoch)
    }

    fn fail(&mut self, error: ErrorCode) {
        assert!(self.under_way.take().is_some());
        self.group.stored(self.now, Err(error));
        self.take_effects();
    }
}

#[test]
fn a_burst_of_joins_is_stored_in_parts_and_holds_up_no_unchanged_member() {
    let mut world = World::new(1);
    let names = long_names();
    let joins = (0..10).map(|number| world.send(heartbeat(&format!("m{number}"), 0, &names)));
    let joins: Vec<Ticket> = joins.collect();
    world.store(true);
    assert!(world.answers.contains_key(&joins[0]) && !world.answers.contains_key(&joins[9]));
    while let Some(part) = &world.under_way {
        assert!(part.bytes() <= PART_BYTES_MAX);
        world.store(true);
    }
    assert!(joins.iter().all(|ticket| world.answers[ticket].is_ok()));
    // A member that only moves to a new epoch does not repeat its names.
    world.send(heartbeat("m0", 1, &names));
    assert!(
        world
            .under_way
            .as_ref()
            .is_some_and(|part| part.bytes() < 1_000)
    );
    let unchanged = world.send(heartbeat("m9", 10, &names));
    assert!(world.answers[&unchanged].is_ok());
    world.store(true);
    assert!(
        world
            .stored
            .members
            .iter()
            .all(|member| member.topics.len() == 1_000)
    );
    assert!(
        world.group.bytes() < 2 * 1_000 * 249,
        "the names are held once"
    );
}

#[test]
fn a_member_that_can_never_be_stored_is_removed_and_the_others_go_on() {
    let mut world = World::new(1);
    let epoch = world.ask(heartbeat("old", 0, &one_topic())).unwrap();
    let new = world.send(heartbeat("new", 0, &long_names()));
    let old = world.send(heartbeat("old", epoch, &one_topic()));
    world.fail(NEVER_STORED);
    assert_eq!(world.answers[&new], Err(ErrorCode::GroupMaxSizeReached));
    world.store(true);
    assert!(world.answers[&old].is_ok());
    assert_eq!((world.group.len(), world.stored.members.len()), (1, 1));
}

#[test]
fn a_group_that_can_never_be_stored_stops_trying() {
    let mut world = World::new(1);
    world.send(heartbeat("m", 0, &one_topic()));
    world.fail(NEVER_STORED);
    world.fail(NEVER_STORED);
    assert!(world.under_way.is_none() && world.group.is_vacant());
}

#[test]
fn failures_of_the_control_plane_fence_no_member() {
    let mut world = World::new(1);
    let join = Beat {
        instance_id: Some(Name::from("instance")),
        ..heartbeat("static", 0, &one_topic())
    };
    world.send(join.clone());
    world.fail(ErrorCode::CoordinatorNotAvailable);
    let epoch = world.ask(join).unwrap();
    world.ask(heartbeat("static", epoch, &one_topic())).unwrap();
    // Its epoch rises three times, and it learns of none.
    for number in 0..3 {
        let id = format!("m{number}");
        world
            .ask(heartbeat(&id, 0, &["absent".to_owned()]))
            .unwrap();
        world.send(heartbeat("static", epoch, &one_topic()));
        world.fail(ErrorCode::CoordinatorNotAvailable);
    }
    assert_eq!(
        world.ask(heartbeat("static", epoch, &one_topic())),
        Ok(epoch + 3)
    );
}

#[test]
fn a_large_group_computes_one_assignment_for_a_burst_of_joins() {
    let mut world = World::new(1);
    let count = 2 * LARGE_GROUP_MEMBERS_MIN as i32;
    let joins =
        (0..count).map(|number| world.ask(heartbeat(&format!("m{number}"), 0, &one_topic())));
    let last = LARGE_GROUP_MEMBERS_MIN as i32 - 1;
    assert_eq!(joins.flatten().max(), Some(last));
    assert_eq!(world.group.state(), "Assigning");
    world.pass(ASSIGNMENT_INTERVAL_MS);
    assert_eq!(world.ask(heartbeat("m150", last, &one_topic())), Ok(count));
}
