//! Members that are stored and loaded in parts, and the offsets of topics that they do not subscribe to.

use super::super::*;
use crate::command::Expiry;
use control_api::codec;
use control_api::groups::parts::{ConsumerUpdate, ConsumersUpdate, GenerationAmendment, PageStart};
use control_api::groups::{
    CoordinatorClaim, GroupAction, GroupChange, PartitionOffset, StoredConsumer, StoredGeneration,
    StoredGroup, StoredMember,
};
use control_api::image::{MetadataImage, TopicRecord};

const GROUP: &str = "g";
const TOPICS: [&str; 3] = ["named", "matched", "dropped"];
const RETENTION_MS: i64 = 60_000;

struct Coordinator {
    state: OffsetsState,
    decisions: u64,
}

impl Coordinator {
    /// Of a group that has committed an offset for each topic at time 0.
    fn new() -> Self {
        let mut state = OffsetsState::default();
        state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::SECTIONS));
        let (shard, epoch) = (coordinator_shard(GROUP), 1);
        state.apply(&OffsetsCommand::ClaimCoordinators(vec![CoordinatorClaim {
            shard,
            epoch,
        }]));
        let mut coordinator = Coordinator {
            state,
            decisions: 0,
        };
        (0..3).for_each(|topic| coordinator.commit(topic, 0));
        coordinator
    }

    fn decide(&mut self, action: GroupAction) -> Result<(), ControlError> {
        self.decisions += 1;
        let (epoch, number, group) = (1, self.decisions, GROUP.to_owned());
        let by = Authority { epoch, number };
        let command = OffsetsCommand::ChangeGroups(vec![GroupChange { group, by, action }]);
        let command = codec::decode(&codec::encode_at(Level::SECTIONS, &command)).unwrap();
        let Response::Done(mut results) = self.state.apply(&command) else {
            panic!("changes are answered one by one")
        };
        // A snapshot has everything, and the sizes that are counted from it are those that were kept up to date.
        let snapshot = codec::encode_at(Level::SECTIONS, &self.state.to_image());
        let restored = OffsetsState::from_image(codec::decode(&snapshot).unwrap());
        assert_eq!(restored, self.state);
        results.remove(0)
    }

    fn commit(&mut self, topic: u8, timestamp_ms: i64) {
        let offset = PartitionOffset {
            topic: TopicId([topic; 16]),
            partition: 0,
            offset: i64::from(topic),
            leader_epoch: -1,
            metadata: String::new(),
            timestamp_ms,
            retention_ms: -1,
        };
        self.decide(GroupAction::Commit(vec![offset])).unwrap();
    }

    /// The group's members, from pages of one member each.
    fn load(&self) -> StoredMembers {
        let mut groups: Vec<StoredGroup> = Vec::new();
        let (mut next, mut pages) = (Some(PageStart::default()), 0);
        while let Some(start) = next {
            let page = self
                .state
                .group_page(&[coordinator_shard(GROUP)], &start, 0);
            let bytes = codec::encode_at(Level::SECTIONS, &Response::GroupPage(page));
            let Ok(Response::GroupPage(page)) = codec::decode(&bytes) else {
                panic!("a page is decoded as one")
            };
            (next, pages) = (page.append_to(&mut groups), pages + 1);
        }
        assert_eq!((groups.len(), groups[0].members.len()), (1, pages));
        groups.remove(0).members
    }

    fn find_expired(&self, now_ms: i64) -> Vec<OffsetsCommand> {
        let mut image = MetadataImage::default();
        for (number, name) in (0..).zip(TOPICS) {
            let topic = TopicRecord {
                id: TopicId([number; 16]),
                name: name.to_owned(),
                partitions: Vec::new(),
                configs: BTreeMap::new(),
            };
            image.topics.insert(topic.id, topic);
        }
        let retention_ms = RETENTION_MS;
        let found = self.state.unsubscribed(
            Expiry {
                now_ms,
                retention_ms,
            },
            &image,
        );
        found
            .into_iter()
            .map(OffsetsCommand::ExpireUnsubscribed)
            .collect()
    }

    /// The topics that have offsets after the commands.
    fn left_after(&mut self, commands: &[OffsetsCommand]) -> Vec<&'static str> {
        for command in commands {
            self.state.apply(command);
        }
        let offsets = self.state.fetch(GROUP, &OffsetSelection::All);
        offsets
            .iter()
            .map(|one| TOPICS[one.offset as usize])
            .collect()
    }

    fn left_at(&mut self, now_ms: i64) -> Vec<&'static str> {
        self.left_after(&self.find_expired(now_ms))
    }
}

fn classic(id: &str, instance_id: &str, metadata: &[u8]) -> StoredMember {
    StoredMember {
        id: id.into(),
        instance_id: Some(instance_id.into()),
        client_id: "c".into(),
        client_host: "/h".into(),
        session_ms: 1,
        rebalance_ms: 1,
        metadata: metadata.into(),
        assignment: [2].into(),
    }
}

fn generation(leader: Option<&str>, members: Vec<StoredMember>) -> StoredGeneration {
    StoredGeneration {
        number: 4,
        protocol_type: Some("consumer".into()),
        protocol: Some("range".into()),
        leader: leader.map(str::to_owned),
        members,
        timestamp_ms: 0,
    }
}

fn amendment(number: i32, leader: &str, member: StoredMember) -> GroupAction {
    GroupAction::AmendGeneration(Box::new(GenerationAmendment {
        number,
        leader: Some(leader.into()),
        members: vec![member],
    }))
}

fn consumer(id: &str, epoch: i32) -> StoredConsumer {
    StoredConsumer {
        id: id.into(),
        instance_id: None,
        rack: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        rebalance_ms: 1,
        topics: ["named".into()].into(),
        regex: Some(r"m\w{6}".into()),
        assignor: None,
        epoch,
        previous_epoch: 0,
        assigned: vec![(TopicId([0; 16]), 0)],
        revoking: Vec::new(),
        assignment_epochs: vec![1],
    }
}

fn update(member: StoredConsumer, keeps_topics: bool) -> GroupAction {
    GroupAction::UpdateConsumers(Box::new(ConsumersUpdate {
        epoch: member.epoch,
        members: vec![ConsumerUpdate::new(member, keeps_topics)],
        removed: Vec::new(),
        timestamp_ms: 0,
    }))
}

#[test]
fn a_generation_is_partial_until_its_last_part_and_a_static_member_is_replaced_alone() {
    let mut group = Coordinator::new();
    let (first, second, back) = (
        classic("a", "1", b"x"),
        classic("b", "2", b"y"),
        classic("c", "2", b"zz"),
    );
    group
        .decide(GroupAction::Complete(generation(None, vec![first.clone()])))
        .unwrap();
    assert!(matches!(group.load(), StoredMembers::Classic(stored) if stored.is_partial()));
    assert_eq!(
        group.decide(amendment(3, "b", second.clone())),
        Err(ControlError::FencedCommit)
    );
    group.decide(amendment(4, "b", second)).unwrap();
    group.decide(amendment(4, "c", back.clone())).unwrap();
    assert_eq!(
        group.load(),
        StoredMembers::Classic(generation(Some("c"), vec![first, back]))
    );
}

#[test]
fn a_consumer_keeps_its_stored_topics_and_its_assignment_epochs() {
    let mut group = Coordinator::new();
    assert!(group.decide(update(consumer("a", 1), true)).is_err());
    group.decide(update(consumer("a", 1), false)).unwrap();
    group.decide(update(consumer("b", 2), false)).unwrap();
    group.decide(update(consumer("a", 2), true)).unwrap();
    let StoredMembers::Consumer(stored) = group.load() else {
        panic!("they speak the consumer protocol")
    };
    assert_eq!(stored.members, [consumer("a", 2), consumer("b", 2)]);
}

#[test]
fn offsets_expire_unless_a_name_or_a_pattern_subscribes_to_their_topic() {
    let mut group = Coordinator::new();
    group.decide(update(consumer("a", 1), false)).unwrap();
    assert_eq!(group.left_at(RETENTION_MS - 1), TOPICS);
    assert_eq!(group.left_at(RETENTION_MS), ["named", "matched"]);
}

#[test]
fn offsets_of_a_classic_group_expire_only_if_all_subscriptions_are_known() {
    let named = &b"\x00\x01\x00\x00\x00\x01\x00\x05named and more"[..];
    let whole = generation(Some("a"), vec![classic("a", "1", named)]);
    let unknown = [
        generation(None, vec![classic("a", "1", named)]),
        generation(Some("a"), vec![classic("a", "1", &named[..10])]),
        StoredGeneration {
            protocol_type: Some("connect".into()),
            ..whole.clone()
        },
    ];
    let mut group = Coordinator::new();
    for generation in unknown {
        group.decide(GroupAction::Complete(generation)).unwrap();
        assert_eq!(group.left_at(RETENTION_MS), TOPICS);
    }
    group.decide(GroupAction::Complete(whole)).unwrap();
    assert_eq!(group.left_at(RETENTION_MS), ["named"]);
}

#[test]
fn a_commit_or_a_change_of_members_between_search_and_proposal_keeps_the_offset() {
    let mut group = Coordinator::new();
    group.decide(update(consumer("a", 1), false)).unwrap();
    let found = group.find_expired(RETENTION_MS);
    group.decide(update(consumer("b", 2), false)).unwrap();
    assert_eq!(group.left_after(&found), TOPICS);
    let found = group.find_expired(RETENTION_MS);
    assert_eq!(found.len(), 1);
    group.commit(2, RETENTION_MS);
    assert_eq!(group.left_after(&found), TOPICS);
}
