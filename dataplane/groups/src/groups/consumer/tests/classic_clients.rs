//! Clients that speak the classic protocol in a group of the consumer protocol.

use super::{CONFIG, Client, REBALANCE_MS, World};
use crate::groups::classic;
use crate::groups::group::{Effect, Group};
use crate::groups::subscription::{assignment, encode_assignment, known};
use crate::messages::group::{Join, JoinAnswer, Leaving, Name, Protocol, Sender, Sync, Ticket};
use wire::ErrorCode;

#[derive(Clone, Debug)]
pub(super) struct ClassicClient {
    /// Whether it gives up everything before it joins, as all assignors but the cooperative ones want.
    is_eager: bool,
    pub(super) must_join: bool,
    pub(super) must_sync: bool,
}

impl ClassicClient {
    /// Half of all, and of each kind as many.
    pub(super) fn by_chance(number: usize) -> Option<Self> {
        (number < 2).then_some(ClassicClient {
            is_eager: number == 0,
            must_join: true,
            must_sync: false,
        })
    }
}

impl World {
    pub(super) fn speak_classic(&mut self, client: &mut Client) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let sender = Sender {
            member_id: client.id.clone().unwrap_or_default(),
            instance_id: client.instance_id.clone(),
            generation: client.epoch,
        };
        let Some(classic) = &mut client.classic else {
            return;
        };
        if classic.must_join {
            if classic.is_eager {
                client.reads.clear();
                client.told = None;
            }
            client.waits = Some(ticket);
            let join = self.join_of(client);
            self.group
                .join(self.now, ticket, join, &CONFIG, &self.image);
            self.take_effects();
        } else if classic.must_sync {
            let sync = Sync {
                sender,
                protocol_type: None,
                protocol: None,
                assignments: Vec::new(),
            };
            self.group.sync(self.now, ticket, &sync, &self.image);
            self.take_effects();
            match &self.syncs[&ticket] {
                Ok(synced) => {
                    classic.must_sync = false;
                    client.told = Some(known(
                        &assignment(&synced.assignment, None).unwrap(),
                        &self.image,
                    ));
                }
                Err(error) => client.refused(*error),
            }
        } else if let Err(error) = self.group.heartbeat(self.now, &sender, &self.image) {
            client.refused(error);
        }
    }

    fn join_of(&self, client: &Client) -> Join {
        let topics = b"\x00\x01\x00\x00\x00\x02\x00\x02t0\x00\x02t1\xff\xff\xff\xff";
        // An assignment has partitions between its version and its end.
        let owned = encode_assignment(0, &client.reads, &self.image);
        let metadata = [&topics[..], &owned[2..owned.len() - 4]].concat();
        Join {
            member_id: client.id.clone().unwrap_or_default(),
            new_id: Name::from(format!("m{}", self.tickets)),
            instance_id: client.instance_id.clone(),
            client_id: "client".into(),
            client_host: "/host".into(),
            session_ms: CONFIG.session_ms,
            rebalance_ms: REBALANCE_MS,
            protocol_type: Name::from("consumer"),
            protocols: vec![Protocol {
                name: Name::from("range"),
                metadata: metadata.into(),
            }],
            takes_id_first: true,
            may_skip_assignment: true,
        }
    }

    /// One with an instance id does not say that it goes.
    pub(super) fn leave_classic(&mut self, client: Client) {
        if let (Some(member_id), None) = (client.id, client.instance_id) {
            let instance_id = None;
            let leaving = Leaving {
                member_id,
                instance_id,
            };
            self.group.leave_classic(&[leaving]);
            self.take_effects();
        }
    }
}

impl Client {
    pub(super) fn hear_joined(&mut self, answer: &JoinAnswer) {
        self.waits = None;
        match answer {
            Ok(joined) => {
                self.id = Some(joined.member_id.clone());
                self.epoch = joined.generation;
                if let Some(classic) = &mut self.classic {
                    classic.must_join = false;
                    classic.must_sync = true;
                }
            }
            Err(refusal) if refusal.error == ErrorCode::MemberIdRequired => {
                self.id = Some(refusal.member_id.clone());
            }
            Err(refusal) => self.refused(refusal.error),
        }
    }

    fn refused(&mut self, error: ErrorCode) {
        let Some(classic) = &mut self.classic else {
            return;
        };
        classic.must_join = true;
        classic.must_sync = false;
        match error {
            ErrorCode::RebalanceInProgress | ErrorCode::CoordinatorNotAvailable => {}
            // It was taken for dead, or is another's by now.
            _ => {
                *self = Client {
                    instance_id: self.instance_id.take(),
                    classic: self.classic.take(),
                    ..Client::default()
                };
            }
        }
    }
}

/// Its answer was dropped with the group that had made it, and the client waited for minutes.
#[test]
fn who_joins_just_before_its_group_goes_back_to_the_classic_protocol_is_answered() {
    let world = World::new(1);
    let (now, join) = (world.now, world.join_of(&world.clients[0]));
    let mut group = world.group;
    group.join(now, Ticket(1), join, &CONFIG, &world.image);
    group.take_effects();
    group.stored(now, Ok(()));
    let mut group = Group::Consumer(group);
    let effects = group.end_step(now, &world.image, |_| true);
    assert!(matches!(group, Group::Classic(_)));
    assert!(matches!(
        effects[..],
        [Effect::Consumer(super::Effect::Classic(
            classic::Effect::Join(Ticket(1), Ok(_))
        ))]
    ));
}

/// That happens when `group.consumer.migration.policy` forbids the downgrade.
#[test]
fn a_classic_member_joins_again_when_no_other_member_is_left_to_have_the_assignment_computed() {
    let mut world = World::new(1);
    let member_id = Name::from("classic");
    let mut join = world.join_of(&world.clients[1]);
    join.member_id = member_id.clone();
    world
        .group
        .join(world.now, Ticket(100), join, &CONFIG, &world.image);
    let sender = Sender {
        member_id,
        instance_id: None,
        generation: world.group.epoch(),
    };
    assert_eq!(
        world.group.heartbeat(world.now, &sender, &world.image),
        Ok(())
    );
    // As when the last member of the consumer protocol leaves.
    world.group.epoch += 1;
    let told = world.group.heartbeat(world.now, &sender, &world.image);
    assert_eq!(told, Err(ErrorCode::RebalanceInProgress));
}
