//! A broker whose controllers have lost metadata halts, and resumes when they have caught up.

use super::super::super::rollback::{RESTORE_INDEX_STEP, RETRY_PAUSE_MS};
use super::*;
use control_api::image::CoordinatorRecord;
use control_api::security::scram::{ScramCredential, ScramMechanism};

const INDEX: u64 = 20;

/// The image of a broker that registered at index 10 as `incarnation`.
fn ours(incarnation: Incarnation) -> MetadataImage {
    let mut image = image_at(0);
    let (owner, epoch) = (Some(BROKER), 4);
    let events = [
        MetadataEvent::FeatureLevelSet(Level::FIRST),
        MetadataEvent::BrokerChanged(record(incarnation, 10)),
        MetadataEvent::TopicCreated(topic()),
        partition(&[1], 5, 5),
        MetadataEvent::NextProducerId(2_000),
        MetadataEvent::CoordinatorChanged {
            shard: 0,
            record: CoordinatorRecord { owner, epoch },
        },
    ];
    image.apply(at(INDEX), &events);
    image
}

fn partition(replicas: &[i32], leader_epoch: i32, partition_epoch: i32) -> MetadataEvent {
    let replicas: Vec<_> = replicas.iter().copied().map(BrokerId).collect();
    MetadataEvent::PartitionChanged {
        topic: TOPIC,
        partition: 0,
        record: PartitionRecord {
            leader: replicas.first().copied(),
            in_sync: replicas.clone(),
            replicas,
            leader_epoch: LeaderEpoch(leader_epoch),
            partition_epoch: PartitionEpoch(partition_epoch),
        },
    }
}

/// Events that no log has after [`ours`].
fn regressions() -> [MetadataEvent; 7] {
    let (owner, epoch) = (None, 3);
    [
        MetadataEvent::NextProducerId(1_000),
        MetadataEvent::FeatureLevelSet(Level(0)),
        MetadataEvent::CoordinatorChanged {
            shard: 0,
            record: CoordinatorRecord { owner, epoch },
        },
        MetadataEvent::PartitionsAdded {
            topic: TOPIC,
            first: 0,
            records: Vec::new(),
        },
        partition(&[1], 4, 6),
        partition(&[1], 6, 4),
        partition(&[1, 2], 5, 5),
    ]
}

fn after(events: &[MetadataEvent], index: u64) -> MetadataImage {
    let mut image = ours(OURS);
    image.apply(at(index), events);
    image
}

fn snapshot(image: MetadataImage) -> Event {
    Event::Update(MetadataUpdate::Snapshot(image))
}

fn replacement() -> Event {
    Event::Update(MetadataUpdate::Replacement(image_at(500)))
}

impl Link {
    /// In service with [`ours`], on a stream that it has just opened.
    fn reconnected() -> Link {
        let mut link = Link::in_service();
        link.tell(snapshot(ours(OURS)));
        link.applied(INDEX);
        link.reconnect();
        assert!(link.may_append() && link.machine.publication().complete);
        link
    }

    fn reconnect(&mut self) {
        self.tell(Event::StreamEnded);
        self.pass(WATCH_PAUSE_MS);
    }

    #[track_caller]
    fn assert_halted(&mut self) {
        assert!(self.machine.view().ahead);
        assert_eq!(self.machine.image().index, INDEX, "it took their metadata");
        self.beaten(INDEX);
        assert!(!self.may_append());
        let publication = self.machine.publication();
        assert!(!publication.complete && !publication.registered);
        assert!(publication.deleted.is_empty());
        self.effects.clear();
        self.pass(1_000);
        assert!(!self.asked_for(|effect| matches!(effect, Effect::Beat(_)) || stops(effect)));
    }
}

#[test]
fn a_registration_within_the_stored_image_halts_the_broker() {
    for (epoch, halts) in [(INDEX - 1, true), (INDEX, true), (INDEX + 1, false)] {
        let mut link = Link::new(ours(Incarnation([9; 16])));
        link.tell(Event::Registered(Ok(BrokerEpoch(epoch))));
        assert_eq!(link.machine.view().ahead, halts);
        if halts {
            link.assert_halted();
        }
    }
}

#[test]
fn a_replacement_halts_the_broker_and_the_rest_of_its_stream_is_ignored() {
    let mut link = Link::reconnected();
    link.tell(stale());
    link.tell(replacement());
    link.tell(delta(501, vec![MetadataEvent::TopicDeleted(TOPIC)]));
    link.assert_halted();
    link.pass(RETRY_PAUSE_MS);
    assert!(link.asked_for(watches_from(INDEX)));
    link.tell(Event::WantsShutdown);
    assert!(link.asked_for(stops));
}

#[test]
fn a_delta_or_snapshot_that_goes_back_halts_the_broker() {
    let repeated_ids = MetadataEvent::NextProducerId(2_000);
    let repeated_topic = MetadataEvent::TopicCreated(topic());
    let only_deltas = [repeated_ids, repeated_topic, partition(&[2], 9, 9)];
    for event in regressions().into_iter().chain(only_deltas) {
        let mut link = Link::reconnected();
        link.tell(delta(21, vec![event]));
        link.assert_halted();
    }
    let unseen = MetadataEvent::BrokerChanged(record(Incarnation([9; 16]), 15));
    for event in regressions().into_iter().chain([unseen]) {
        let mut link = Link::reconnected();
        link.tell(snapshot(after(&[event], 500)));
        link.assert_halted();
    }
}

#[test]
fn a_snapshot_with_a_topic_that_was_seen_deleted_halts_the_broker() {
    let mut link = Link::reconnected();
    link.tell(keep_alive(INDEX, ours(OURS).digest()));
    link.tell(delta(21, vec![MetadataEvent::TopicDeleted(TOPIC)]));
    link.machine.publication();
    link.reconnect();
    link.tell(snapshot(after(&[], 500)));
    assert!(link.machine.view().ahead);
}

#[test]
fn deltas_of_a_log_that_reused_the_position_never_reach_the_shards() {
    let mut link = Link::reconnected();
    let events = vec![MetadataEvent::NextProducerId(3_000)];
    let mut theirs = after(&events, 21);
    theirs.apply(at(21), &[MetadataEvent::TopicDeleted(TOPIC)]);
    link.tell(delta(21, events));
    link.tell(keep_alive(21, theirs.digest()));
    assert!(link.asked_for(watches_from(0)));
    link.tell(snapshot(theirs));
    link.assert_halted();
}

#[test]
fn a_lagging_or_deposed_controller_halts_nothing() {
    let mut link = Link::reconnected();
    link.beaten(5);
    link.tell(keep_alive(5, 77));
    link.tell(delta(6, regressions().to_vec()));
    link.tell(snapshot(image_at(7)));
    link.reconnect();
    let events = vec![partition(&[2, 1], 5, 6), partition(&[2], 6, 7)];
    let theirs = after(&events, 21);
    link.tell(delta(21, events));
    link.reconnect();
    assert!(link.asked_for(watches_from(21)), "staged deltas are kept");
    link.tell(keep_alive(21, theirs.digest()));
    assert_eq!(**link.machine.image(), theirs);
    assert!(!link.machine.view().ahead && link.may_append());
}

#[test]
fn a_halted_broker_registers_again_once_the_controllers_have_caught_up() {
    let without_topic = [MetadataEvent::TopicDeleted(TOPIC)];
    let restored = snapshot(after(&without_topic, RESTORE_INDEX_STEP + 30));
    let lost_log = keep_alive(INDEX, ours(OURS).digest());
    for caught_up in [restored, lost_log] {
        let mut link = Link::reconnected();
        link.tell(replacement());
        link.reconnect();
        // The outdated controllers have written on and compacted their log.
        link.tell(snapshot(after(&without_topic, 500)));
        link.assert_halted();
        link.reconnect();
        link.tell(caught_up);
        assert!(!link.machine.view().ahead);
        assert!(link.asked_for(|effect| matches!(effect, Effect::Register)));
        let index = link.machine.image().index;
        link.tell(Event::Registered(Ok(BrokerEpoch(10))));
        link.applied(index);
        link.beaten(index);
        assert!(link.may_append() && link.machine.publication().complete);
    }
}

#[test]
fn a_halted_broker_does_not_take_a_user_from_outdated_controllers() {
    let mechanism = ScramMechanism::Sha256;
    let credential = ScramCredential::from_salted_password(mechanism, vec![1], 4096, b"x");
    let user = MetadataEvent::UserChanged {
        name: "deleted".into(),
        credentials: [(mechanism, credential)].into(),
    };
    let mut link = Link::reconnected();
    link.tell(replacement());
    link.reconnect();
    link.tell(snapshot(after(&[user], 500)));
    link.assert_halted();
}

#[test]
fn the_earlier_process_in_a_log_that_is_back_does_not_supersede_a_halted_broker() {
    let stored = ours(Incarnation([9; 16]));
    let mut link = Link::new(stored.clone());
    link.tell(Event::Registered(Ok(BrokerEpoch(7))));
    link.tell(keep_alive(21, stored.digest()));
    assert!(!link.machine.view().ahead && !link.asked_for(stops));
}
