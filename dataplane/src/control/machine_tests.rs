//! The control link's decisions, one by one.

use super::super::image_copy::DOUBT_PAUSE_MS;
use super::*;
use crate::limits::SHARD_SILENT_MS_MAX;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use control_api::ids::{LeaderEpoch, PartitionEpoch, Position, TopicId};
use control_api::image::{BrokerRecord, MetadataEvent, PartitionRecord, TopicRecord};
use std::collections::BTreeMap;

#[path = "rollback_tests.rs"]
mod rollback;

const BROKER: BrokerId = BrokerId(1);
const OURS: Incarnation = Incarnation([1; 16]);
const TOPIC: TopicId = TopicId([7; 16]);
const LEASE_MS: u32 = 500;

/// A machine, its clock, and what it asked for that no test has looked at yet.
struct Link {
    machine: Machine,
    now: Instant,
    effects: Vec<Effect>,
}

impl Link {
    fn new(stored: MetadataImage) -> Link {
        let now = Instant(0).after_ms(1_000_000);
        let machine = Machine::new(BROKER, OURS, stored, 1, now);
        let mut link = Link {
            machine,
            now,
            effects: Vec::new(),
        };
        link.tell(Event::Turn);
        link
    }

    /// One that is registered at index 10 and in service at 12.
    fn in_service() -> Link {
        let mut link = Link::new(MetadataImage::default());
        link.tell(Event::Registered(Ok(BrokerEpoch(10))));
        link.tell(delta(
            12,
            vec![MetadataEvent::BrokerChanged(record(OURS, 10))],
        ));
        link.applied(12);
        link.beaten(12);
        link.pass(TURN_MS);
        link
    }

    fn tell(&mut self, event: Event) {
        let effects = self.machine.step(self.now, event);
        self.effects.extend(effects);
    }

    /// The shard acts by the image of this index, and all its logs are open.
    fn applied(&mut self, index: u64) {
        let reached = Reached {
            applied: index,
            served: index,
        };
        self.tell(Event::Reached(ShardId(0), reached));
    }

    /// Time passes, and the machine runs, as its shard does.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(TURN_MS) {
            self.pass_alone(TURN_MS);
            self.tell(Event::Pulse(ShardId(0)));
        }
    }

    /// Time passes, and nothing but the machine runs.
    fn pass_alone(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(TURN_MS) {
            self.stop_for(TURN_MS);
            self.tell(Event::Turn);
        }
    }

    /// Time passes, and the machine does not run.
    fn stop_for(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
    }

    /// A heartbeat that is sent now is answered at once.
    fn beaten(&mut self, metadata_index: u64) {
        self.beaten_after(self.now, metadata_index);
    }

    fn beaten_after(&mut self, sent: Instant, metadata_index: u64) {
        self.tell(Event::Beat {
            sent,
            goodbye: false,
            answer: Ok(Beaten {
                fenced: false,
                may_shut_down: false,
                metadata_index,
                lease_ms: LEASE_MS,
                clock: None,
            }),
        });
    }

    fn unanswered(&mut self) {
        self.tell(Event::Beat {
            sent: self.now,
            goodbye: false,
            answer: Err(Failure::Unreachable),
        });
    }

    /// Its leaderships have been moved.
    fn let_go(&mut self) {
        self.tell(Event::Beat {
            sent: self.now,
            goodbye: false,
            answer: Ok(Beaten {
                fenced: false,
                may_shut_down: true,
                metadata_index: 12,
                lease_ms: LEASE_MS,
                clock: None,
            }),
        });
    }

    fn refuse(&mut self, error: ControlError) {
        self.tell(Event::Registered(Err(Failure::Refused(error))));
    }

    fn may_append(&self) -> bool {
        let mut effects = self.effects.iter().rev();
        let end = effects.find_map(|effect| match effect {
            Effect::LeaseUntil(end) => Some(*end),
            _ => None,
        });
        end.is_some_and(|end| self.now < end)
    }

    /// What the next heartbeat says that the broker has come to.
    fn claimed(&mut self) -> u64 {
        self.unanswered();
        self.effects.clear();
        self.pass(200);
        let mut effects = self.effects.iter();
        let claimed = effects.find_map(|effect| match effect {
            Effect::Beat(beat) => Some(beat.metadata_index),
            _ => None,
        });
        claimed.expect("heartbeats go on")
    }

    fn asked_for(&mut self, wanted: impl Fn(&Effect) -> bool) -> bool {
        std::mem::take(&mut self.effects).iter().any(wanted)
    }

    fn has_ended(&mut self) -> Option<Result<(), String>> {
        let mut effects = std::mem::take(&mut self.effects).into_iter();
        effects.find_map(|effect| match effect {
            Effect::End(result) => Some(result),
            _ => None,
        })
    }
}

fn record(incarnation: Incarnation, epoch: u64) -> BrokerRecord {
    BrokerRecord {
        id: BROKER,
        epoch: BrokerEpoch(epoch),
        incarnation,
        host: "localhost".into(),
        port: 9092,
        rack: None,
        version: String::new(),
        fenced: false,
        shutting_down: false,
        levels: control_api::level::Levels::supported(),
    }
}

fn topic() -> TopicRecord {
    TopicRecord {
        id: TOPIC,
        name: "t".into(),
        partitions: vec![PartitionRecord {
            replicas: vec![BROKER],
            in_sync: vec![BROKER],
            leader: Some(BROKER),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        }],
        configs: Default::default(),
    }
}

fn at(index: u64) -> Position {
    Position { term: 1, index }
}

fn delta(index: u64, events: Vec<MetadataEvent>) -> Event {
    let at = at(index);
    Event::Update(MetadataUpdate::Delta { at, events })
}

fn keep_alive(index: u64, digest: u64) -> Event {
    let at = at(index);
    Event::Update(MetadataUpdate::KeepAlive { at, digest })
}

fn stale() -> Event {
    Event::Beat {
        sent: Instant(0),
        goodbye: false,
        answer: Err(Failure::Refused(ControlError::StaleBrokerEpoch)),
    }
}

fn image_at(index: u64) -> MetadataImage {
    MetadataImage {
        index,
        term: 1,
        ..MetadataImage::default()
    }
}

#[test]
fn metadata_is_complete_once_it_has_reached_the_registration() {
    let mut link = Link::new(image_at(3));
    assert!(!link.machine.publication().complete);
    link.tell(Event::Registered(Ok(BrokerEpoch(10))));
    link.tell(keep_alive(3, image_at(3).digest()));
    // Changes that were made before the process was registered arrive one by one.
    for index in 4..10 {
        link.tell(delta(index, vec![MetadataEvent::NextProducerId(1)]));
        assert!(!link.machine.publication().complete, "at index {index}");
    }
    link.tell(delta(10, Vec::new()));
    assert!(link.machine.publication().complete);
}

#[test]
fn only_a_deletion_that_was_seen_deletes() {
    let mut link = Link::in_service();
    link.tell(delta(13, vec![MetadataEvent::TopicCreated(topic())]));
    link.tell(delta(14, vec![MetadataEvent::TopicDeleted(TOPIC)]));
    assert_eq!(link.machine.publication().deleted, [TOPIC]);
    assert!(link.machine.publication().deleted.is_empty(), "said once");

    link.tell(delta(15, vec![MetadataEvent::TopicCreated(topic())]));
    link.tell(Event::Update(MetadataUpdate::Snapshot(image_at(20))));
    let publication = link.machine.publication();
    assert!(publication.image.topics.is_empty());
    assert!(
        publication.deleted.is_empty(),
        "a snapshot says nothing of why"
    );
}

/// Otherwise each change costs every shard a look at every topic.
#[test]
fn a_change_names_the_topics_that_it_is_about() {
    let mut link = Link::in_service();
    assert_eq!(link.machine.publication().changed, Changed::Everything);
    let configs = BTreeMap::new();
    let topic_configs = MetadataEvent::TopicConfigsChanged {
        topic: TOPIC,
        configs: configs.clone(),
    };
    link.tell(delta(13, vec![MetadataEvent::TopicCreated(topic())]));
    link.tell(delta(14, vec![MetadataEvent::NextProducerId(7)]));
    link.tell(delta(15, vec![topic_configs.clone()]));
    let once = Changed::Topics([TOPIC].into());
    assert_eq!(link.machine.publication().changed, once);
    let nothing = Changed::Topics([].into());
    assert_eq!(link.machine.publication().changed, nothing, "said once");

    // Its configs are the defaults of every topic, whatever comes afterwards.
    let of_brokers = MetadataEvent::BrokerConfigsChanged {
        broker: None,
        configs,
    };
    link.tell(delta(16, vec![of_brokers]));
    link.tell(delta(17, vec![topic_configs]));
    assert_eq!(link.machine.publication().changed, Changed::Everything);
    let mut snapshot = image_at(20);
    snapshot.next_producer_id = 7;
    link.tell(Event::Update(MetadataUpdate::Snapshot(snapshot)));
    assert_eq!(link.machine.publication().changed, Changed::Everything);
}

#[test]
fn what_comes_again_changes_nothing() {
    let mut link = Link::in_service();
    link.tell(delta(13, vec![MetadataEvent::TopicCreated(topic())]));
    link.tell(delta(14, vec![MetadataEvent::TopicDeleted(TOPIC)]));
    link.machine.publication();
    link.tell(delta(13, vec![MetadataEvent::TopicCreated(topic())]));
    link.tell(Event::Update(MetadataUpdate::Snapshot(image_at(5))));
    assert_eq!(link.machine.image().index, 14);
    assert!(link.machine.image().topics.is_empty());
}

#[test]
fn a_stored_image_of_an_earlier_process_does_not_make_this_one_registered() {
    let earlier = Incarnation([9; 16]);
    let mut stored = image_at(3);
    stored.brokers.insert(BROKER, record(earlier, 2));
    let mut link = Link::new(stored);
    assert!(!link.machine.publication().registered);
    link.tell(Event::Registered(Ok(BrokerEpoch(10))));
    link.tell(keep_alive(3, link.machine.image().digest()));
    assert!(!link.machine.publication().registered);
    link.tell(delta(
        12,
        vec![MetadataEvent::BrokerChanged(record(OURS, 10))],
    ));
    assert!(link.machine.publication().registered);
}

#[test]
fn a_lease_begins_with_an_answer_and_with_the_metadata_of_that_moment() {
    let mut link = Link::new(MetadataImage::default());
    link.tell(Event::Registered(Ok(BrokerEpoch(10))));
    link.pass(100);
    link.beaten(12);
    link.pass(100);
    assert!(!link.may_append(), "the shards do not have index 12 yet");
    link.applied(11);
    link.pass(100);
    assert!(!link.may_append());
    link.applied(12);
    assert!(link.may_append());
}

/// It was claimed when it was sent to the shards, so a broker that recovered was in service before it served.
#[test]
fn a_heartbeat_claims_what_every_shard_has_its_logs_open_for() {
    let mut link = Link::new(MetadataImage::default());
    link.machine = Machine::new(BROKER, OURS, MetadataImage::default(), 2, link.now);
    link.tell(Event::Registered(Ok(BrokerEpoch(10))));
    link.tell(delta(
        12,
        vec![MetadataEvent::BrokerChanged(record(OURS, 10))],
    ));
    let mut reach = |shard, applied, served| {
        let reached = Reached { applied, served };
        link.tell(Event::Reached(ShardId(shard), reached));
        link.claimed()
    };
    assert_eq!(reach(0, 12, 12), 0, "the other shard has heard of nothing");
    assert_eq!(reach(1, 12, 7), 7);
    assert_eq!(reach(1, 12, 12), 12);
}

#[test]
fn heartbeats_that_nobody_answers_end_nothing() {
    let mut link = Link::in_service();
    for _ in 0..100 {
        assert!(link.may_append());
        link.unanswered();
        link.pass(200);
    }
}

#[test]
fn a_process_that_was_stopped_appends_only_after_a_new_answer() {
    let mut link = Link::in_service();
    link.stop_for(u64::from(LEASE_MS) - 1);
    assert!(link.may_append());
    link.stop_for(2);
    assert!(!link.may_append(), "its lease ran out while it was stopped");
    // The answer to a heartbeat that it sent before says nothing of now.
    link.beaten_after(Instant(link.now.0 - 600_000_000), 12);
    assert!(!link.may_append());
    link.pass(1_000);
    assert!(!link.may_append());
    link.unanswered();
    link.pass(1_000);
    assert!(!link.may_append(), "without an answer it stays so");
    link.beaten(15);
    link.pass(100);
    assert!(
        !link.may_append(),
        "it does not know what happened meanwhile"
    );
    link.applied(15);
    assert!(link.may_append());
}

#[test]
fn a_process_that_is_superseded_stops_and_says_why() {
    let other = record(Incarnation([2; 16]), 20);
    let by_metadata = delta(20, vec![MetadataEvent::BrokerChanged(other)]);
    for event in [stale(), by_metadata] {
        let mut link = Link::in_service();
        assert!(link.may_append());
        link.tell(event);
        assert!(!link.may_append());
        // A refusal alone may also come from restored controllers, so it must last.
        link.pass(REFUSED_MS_MAX);
        link.tell(stale());
        assert!(link.asked_for(|effect| matches!(effect, Effect::StopShards)));
        // Whatever still arrives does not bring it back.
        link.beaten(12);
        link.pass(1_000);
        assert!(!link.may_append());
        link.tell(Event::ShardStopped);
        let ended = link.has_ended();
        assert!(matches!(ended, Some(Err(_))), "{ended:?}");
    }
}

#[test]
fn a_process_waits_for_its_predecessors_session_and_not_for_ever() {
    let mut link = Link::new(MetadataImage::default());
    for _ in 0..8 {
        link.refuse(ControlError::DuplicateBroker);
        link.pass(1_000);
    }
    assert!(link.asked_for(|effect| matches!(effect, Effect::Register)));
    // A controller without a majority cannot tell.
    link.refuse(ControlError::Unavailable);
    for _ in 0..11 {
        assert_eq!(link.has_ended(), None);
        link.refuse(ControlError::DuplicateBroker);
        link.pass(1_000);
    }
    link.tell(Event::ShardStopped);
    assert!(matches!(link.has_ended(), Some(Err(_))));
}

#[test]
fn another_clusters_controllers_end_it_at_once() {
    let mut link = Link::new(MetadataImage::default());
    link.refuse(ControlError::WrongCluster("ours".into()));
    link.tell(Event::ShardStopped);
    let ended = link.has_ended();
    assert!(ended.is_some_and(|result| result.is_err_and(|reason| reason.contains("ours"))));
}

#[test]
fn a_controller_that_lags_behind_is_left() {
    let mut link = Link::in_service();
    link.beaten(40);
    link.effects.clear();
    link.pass(BEHIND_MS_MAX - 2 * TURN_MS);
    assert!(!link.asked_for(|effect| matches!(effect, Effect::Watch(_))));
    link.pass(4 * TURN_MS);
    assert!(link.asked_for(|effect| matches!(effect, Effect::Watch(Position { index: 12, .. }))));
}

#[test]
fn the_image_is_stored_soon_and_not_too_often() {
    let mut link = Link::in_service();
    link.pass(STORE_PAUSE_MS);
    assert!(link.asked_for(|effect| matches!(effect, Effect::Store(image) if image.index == 12)));
    link.tell(delta(13, vec![MetadataEvent::NextProducerId(1)]));
    link.pass(STORE_PAUSE_MS);
    let stores = |effect: &Effect| matches!(effect, Effect::Store(_));
    assert!(!link.asked_for(stores), "one at a time");
    link.tell(Event::Stored(None));
    link.pass(STORE_PAUSE_MS);
    assert!(link.asked_for(stores), "a failure is tried again");
    link.tell(Event::Stored(Some(13)));
    link.pass(STORE_PAUSE_MS * 4);
    assert!(!link.asked_for(stores), "nothing has changed");
}

#[test]
fn a_shutdown_moves_leaderships_first_and_says_goodbye_last() {
    let mut link = Link::in_service();
    link.tell(Event::WantsShutdown);
    link.pass(200);
    let wants = |effect: &Effect| matches!(effect, Effect::Beat(beat) if beat.wants_shutdown);
    assert!(link.asked_for(wants));
    link.let_go();
    assert!(link.may_append(), "what is under way is acknowledged");
    assert!(link.asked_for(stops));
    link.tell(Event::ShardStopped);
    assert!(link.asked_for(|effect| matches!(effect, Effect::Beat(beat) if beat.goodbye)));
    link.tell(Event::Beat {
        sent: link.now,
        goodbye: true,
        answer: Err(Failure::Unreachable),
    });
    assert_eq!(link.has_ended(), Some(Ok(())));
}

#[test]
fn a_broker_that_hands_over_to_others_says_for_a_while_who_they_are() {
    let mut link = Link::in_service();
    let other = BrokerRecord {
        id: BrokerId(BROKER.0 + 1),
        ..record(Incarnation([9; 16]), 5)
    };
    link.tell(delta(13, vec![MetadataEvent::BrokerChanged(other)]));
    link.tell(Event::WantsShutdown);
    link.let_go();
    link.pass(HAND_OVER_MS / 2);
    link.let_go();
    assert!(!link.asked_for(stops));
    link.pass(HAND_OVER_MS / 2 + TURN_MS);
    assert!(link.asked_for(stops), "later answers put nothing off");
}

fn stops(effect: &Effect) -> bool {
    matches!(effect, Effect::StopShards)
}

fn watches_from(index: u64) -> impl Fn(&Effect) -> bool {
    move |effect| matches!(effect, Effect::Watch(from) if from.index == index)
}

#[test]
fn an_image_that_is_not_the_controllers_is_replaced_by_a_snapshot() {
    let mut link = Link::in_service();
    link.effects.clear();
    let digest = link.machine.image().digest();
    link.tell(keep_alive(12, digest));
    link.tell(keep_alive(20, digest));
    assert_eq!(link.machine.image().position(), at(20));
    link.tell(delta(21, vec![MetadataEvent::TopicCreated(topic())]));
    let digest = link.machine.image().digest();
    link.tell(keep_alive(21, digest));
    // Of another place it says nothing.
    link.tell(keep_alive(19, digest + 1));
    assert_eq!(link.machine.view().divergences, 0);
    assert!(!link.asked_for(|effect| matches!(effect, Effect::Watch(_))));

    link.tell(keep_alive(21, digest + 1));
    assert!(link.asked_for(watches_from(0)));
    assert_eq!(link.machine.view().divergences, 1);
    // From a controller that has not come so far yet it is not taken.
    link.tell(Event::Update(MetadataUpdate::Snapshot(image_at(20))));
    link.pass(WATCH_PAUSE_MS);
    assert!(link.asked_for(watches_from(0)), "still in doubt");
    let mut theirs = image_at(21);
    theirs.next_producer_id = 5;
    let digest = theirs.digest();
    link.tell(Event::Update(MetadataUpdate::Snapshot(theirs.clone())));
    assert!(link.asked_for(|effect| matches!(effect, Effect::Publish)));
    assert_eq!(**link.machine.image(), theirs);
    link.tell(keep_alive(22, digest));
    link.tell(Event::StreamEnded);
    link.pass(WATCH_PAUSE_MS);
    assert!(link.asked_for(watches_from(22)), "in doubt no more");
    assert_eq!(link.machine.view().divergences, 1);
}

#[test]
fn snapshots_that_mend_nothing_are_not_taken_all_the_time() {
    let mut link = Link::in_service();
    link.effects.clear();
    let mut snapshots = 0;
    for _ in 0..DOUBT_PAUSE_MS / 250 {
        let (index, digest) = (
            link.machine.image().index,
            link.machine.image().digest() + 1,
        );
        link.tell(keep_alive(index, digest));
        if link.asked_for(watches_from(0)) {
            snapshots += 1;
            link.tell(Event::Update(MetadataUpdate::Snapshot(image_at(index))));
        }
        link.pass(250);
    }
    assert_eq!(snapshots, 1);
}

#[test]
fn how_it_stands_can_be_seen() {
    let link = Link::new(MetadataImage::default());
    let joining = link.machine.view();
    assert!(!joining.registered && joining.fenced && !joining.reachable);
    let mut link = Link::in_service();
    let serving = View {
        registered: true,
        fenced: false,
        reachable: true,
        metadata_index: 12,
        metadata_lag: 0,
        divergences: 0,
        shards_stuck: 0,
        ahead: false,
    };
    assert_eq!(link.machine.view(), serving);
    link.beaten(20);
    assert_eq!(link.machine.view().metadata_lag, 8);
    link.applied(20);
    assert_eq!(link.machine.view().metadata_lag, 0);
    link.unanswered();
    assert!(!link.machine.view().reachable);
    let mut fenced = record(OURS, 10);
    fenced.fenced = true;
    link.tell(delta(21, vec![MetadataEvent::BrokerChanged(fenced)]));
    assert!(link.machine.view().fenced);
}

fn raised_at(index: u64) -> Event {
    delta(
        index,
        vec![MetadataEvent::FeatureLevelSet(Level::SERVING_MIN)],
    )
}

/// The first time a broker speaks as every program understands it, and cannot say what disk it has.
#[test]
fn a_broker_claims_nothing_before_it_has_said_what_the_level_wants_to_know() {
    let mut link = Link::in_service();
    link.effects.clear();
    link.tell(raised_at(13));
    link.applied(13);
    let registers = |effect: &Effect| matches!(effect, Effect::Register);
    assert!(link.asked_for(registers));
    assert_eq!(link.claimed(), 0);
    assert!(!link.asked_for(registers), "one is on its way");
    link.tell(Event::Registered(Err(Failure::Unreachable)));
    link.pass(REGISTER_PAUSE_MS);
    assert!(link.asked_for(registers));
    link.tell(Event::Registered(Ok(BrokerEpoch(10))));
    assert_eq!(link.claimed(), 13);
    assert!(!link.asked_for(registers));
}

#[test]
fn controllers_hear_of_logs_that_have_failed() {
    let mut link = Link::in_service();
    let (topic, partition) = (TOPIC, 3);
    link.tell(Event::Failed(PartitionKey { topic, partition }));
    let tells = |effect: &Effect| matches!(effect, Effect::TellFailures { partitions, .. } if partitions[..] == [(TOPIC, 3)]);
    assert!(link.asked_for(tells));
}

#[test]
fn nothing_is_appended_and_no_heartbeat_sent_while_a_shard_is_stuck() {
    let is_beat = |effect: &Effect| matches!(effect, Effect::Beat(_));
    let mut link = Link::in_service();
    link.pass_alone(SHARD_SILENT_MS_MAX);
    assert!(link.may_append());
    let sent = link.now;
    link.pass_alone(TURN_MS);
    link.beaten_after(sent, 12);
    assert!(!link.may_append());
    link.effects.clear();
    link.pass_alone(1_000);
    // Nor is it excused by a pause of the whole process.
    link.stop_for(1_000);
    link.pass_alone(1_000);
    assert!(!link.asked_for(is_beat));
    assert_eq!(link.machine.view().shards_stuck, 1);
    link.pass(TURN_MS);
    assert!(!link.may_append() && link.asked_for(is_beat));
    link.beaten(12);
    assert!(link.may_append());
}

#[test]
fn a_shard_that_was_held_up_with_its_process_or_told_to_stop_is_not_stuck() {
    let mut link = Link::in_service();
    link.stop_for(2 * SHARD_SILENT_MS_MAX);
    link.pass_alone(1_000);
    link.tell(Event::WantsShutdown);
    link.let_go();
    link.pass_alone(2 * SHARD_SILENT_MS_MAX);
    assert_eq!(link.machine.view().shards_stuck, 0);
}

#[test]
fn a_pause_within_a_long_lease_makes_no_shard_stuck() {
    let mut link = Link::in_service();
    link.machine.lease_ms = 6 * SHARD_SILENT_MS_MAX;
    link.stop_for(2 * SHARD_SILENT_MS_MAX);
    link.pass_alone(TURN_MS);
    assert_eq!(link.machine.view().shards_stuck, 0);
    assert!(link.may_append());
}
