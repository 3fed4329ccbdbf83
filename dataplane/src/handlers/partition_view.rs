//! How one partition is described to a client: its leader, its replicas, and which are offline.

use crate::partition::cut_off_peers::CutOffPeer;
use crate::partition::routes::PartitionKey;
use crate::partition::successors::Successors;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use std::sync::Arc;
use wire::ErrorCode;

/// The leader of a partition that has none.
const NO_LEADER: i32 = -1;

/// The first version that tells a leader without the client's listener from no leader.
const LISTENER_NOT_FOUND_VERSION: i16 = 6;

/// What shapes the description of a partition.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) listener: &'a str,
    pub(super) version: i16,
    pub(super) successors: Option<&'a Successors>,
    pub(super) cut_off_peers: &'a [Arc<CutOffPeer>],
}

pub(super) struct PartitionAnswer {
    pub(super) error: ErrorCode,
    pub(super) number: i32,
    pub(super) leader: i32,
    pub(super) leader_epoch: i32,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    pub(super) offline: Vec<i32>,
}

pub(super) fn partition_answer(
    image: &MetadataImage,
    topic: TopicId,
    number: i32,
    record: &PartitionRecord,
    view: View<'_>,
) -> PartitionAnswer {
    let View {
        listener,
        version,
        successors,
        ..
    } = view;
    let cut_off = match record.leader {
        Some(_) => None,
        None => cut_off_leader(image, topic, record, view),
    };
    let is_unfenced = |id: &BrokerId| image.brokers.get(id).is_some_and(|broker| !broker.fenced);
    let is_live = |id: &BrokerId| {
        is_unfenced(id) && image.endpoint(*id, listener).is_some() || cut_off == Some(*id)
    };
    // Version 0 has no list of offline replicas: it names only those that a client can reach, and says so by an error.
    let shown = |id: &&BrokerId| version > 0 || is_live(id);
    let numbers =
        |ids: &[BrokerId]| -> Vec<i32> { ids.iter().filter(shown).map(|id| id.0).collect() };
    let replicas = numbers(&record.replicas);
    let in_sync = numbers(&record.in_sync);
    let hidden = replicas.len() < record.replicas.len() || in_sync.len() < record.in_sync.len();
    let key = PartitionKey {
        topic,
        partition: number,
    };
    let successor = successors.and_then(|it| it.after(key, record.leader_epoch));
    let successor = successor.filter(|it| is_live(&it.broker));
    let leader = successor
        .map(|it| it.broker)
        .or(record.leader.filter(is_live))
        .or(cut_off);
    let error = match leader {
        None if version >= LISTENER_NOT_FOUND_VERSION
            && record.leader.as_ref().is_some_and(is_unfenced) =>
        {
            ErrorCode::ListenerNotFound
        }
        None => ErrorCode::LeaderNotAvailable,
        Some(_) if hidden => ErrorCode::ReplicaNotAvailable,
        Some(_) => ErrorCode::None,
    };
    let state = image.replica_state(topic, number as u32);
    let has_failed = |id: &BrokerId| state.is_some_and(|it| it.failed.contains(id));
    let offline = (record.replicas.iter()).filter(|id| !is_live(id) || has_failed(id));
    PartitionAnswer {
        error,
        number,
        leader: leader.map_or(NO_LEADER, |leader| leader.0),
        leader_epoch: successor.map_or(record.leader_epoch, |it| it.epoch).0,
        replicas,
        in_sync,
        offline: offline.map(|id| id.0).collect(),
    }
}

/// The partition's only replica, if the controllers have fenced it but it is still serving.
fn cut_off_leader(
    image: &MetadataImage,
    topic: TopicId,
    record: &PartitionRecord,
    view: View<'_>,
) -> Option<BrokerId> {
    let mut peers = view.cut_off_peers.iter();
    let peer = peers.find(|it| record.replicas == [it.broker.id])?;
    let broker = image.brokers.get(&peer.broker.id)?;
    let is_serving = broker.fenced
        && broker.epoch == peer.broker.epoch
        && peer.topics.binary_search(&topic).is_ok()
        && image.endpoint(broker.id, view.listener).is_some();
    is_serving.then_some(broker.id)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use control_api::ids::{BrokerEpoch, Incarnation, LeaderEpoch, PartitionEpoch};
    use control_api::image::{BrokerRecord, TopicRecord};

    pub(in crate::handlers) const TOPIC: TopicId = TopicId([7; 16]);

    pub(in crate::handlers) fn view(version: i16) -> View<'static> {
        let listener = "PLAINTEXT";
        View {
            listener,
            version,
            successors: None,
            cut_off_peers: &[],
        }
    }

    fn broker(id: i32, fenced: bool) -> BrokerRecord {
        BrokerRecord {
            id: BrokerId(id),
            epoch: BrokerEpoch(1),
            incarnation: Incarnation([0; 16]),
            host: "localhost".to_owned(),
            port: 9092,
            rack: None,
            version: String::new(),
            fenced,
            shutting_down: false,
            levels: control_api::level::Levels::supported(),
        }
    }

    /// Broker 1 lives, broker 2 is fenced; one topic on both.
    pub(in crate::handlers) fn image(leader: Option<i32>) -> MetadataImage {
        let mut image = MetadataImage::default();
        for broker in [broker(1, false), broker(2, true)] {
            image.brokers.insert(broker.id, broker);
        }
        let partition = PartitionRecord {
            replicas: vec![BrokerId(1), BrokerId(2)],
            in_sync: vec![BrokerId(1)],
            leader: leader.map(BrokerId),
            leader_epoch: LeaderEpoch(3),
            partition_epoch: PartitionEpoch(4),
        };
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".to_owned(),
            partitions: vec![partition],
            configs: Default::default(),
        };
        image.topic_ids.insert("t".to_owned(), TOPIC);
        image.topics.insert(TOPIC, topic);
        image
    }

    #[test]
    fn a_replica_on_a_fenced_broker_is_offline() {
        let image = image(Some(1));
        let partition = partition_answer(
            &image,
            TOPIC,
            0,
            &image.topics[&TOPIC].partitions[0],
            view(9),
        );
        assert_eq!(partition.error, ErrorCode::None);
        assert_eq!((partition.leader, partition.leader_epoch), (1, 3));
        assert_eq!(
            (partition.replicas, partition.offline),
            (vec![1, 2], vec![2])
        );
    }

    #[test]
    fn a_replica_whose_log_has_failed_is_offline() {
        let mut image = image(Some(1));
        let state = control_api::replica_state::ReplicaState {
            failed: vec![BrokerId(1)],
            ..Default::default()
        };
        image.replica_states.insert((TOPIC, 0), state);
        let record = &image.topics[&TOPIC].partitions[0];
        let offline = |number| partition_answer(&image, TOPIC, number, record, view(9)).offline;
        assert_eq!((offline(0), offline(1)), (vec![1, 2], vec![2]));
    }

    #[test]
    fn a_leader_without_the_listener_is_offline() {
        let image = image(Some(1));
        let record = &image.topics[&TOPIC].partitions[0];
        for (version, error) in [
            (5, ErrorCode::LeaderNotAvailable),
            (6, ErrorCode::ListenerNotFound),
        ] {
            let listener = "SSL";
            let partition = partition_answer(
                &image,
                TOPIC,
                0,
                record,
                View {
                    listener,
                    version,
                    successors: None,
                    cut_off_peers: &[],
                },
            );
            assert_eq!((partition.error, partition.leader), (error, NO_LEADER));
            assert_eq!(partition.offline, [1, 2]);
        }
    }

    #[test]
    fn a_cut_off_broker_leads_only_as_the_same_process_and_the_sole_replica_of_the_same_topic() {
        let image = image(None);
        let leader = |replicas: &[i32], epoch, topic| {
            let mut record = image.topics[&TOPIC].partitions[0].clone();
            record.replicas = replicas.iter().copied().map(BrokerId).collect();
            let peer = CutOffPeer {
                broker: control_api::ids::RegisteredBroker {
                    id: BrokerId(2),
                    epoch: BrokerEpoch(epoch),
                },
                topics: vec![topic],
                expires: crate::io::Instant(1),
            };
            let view = View {
                cut_off_peers: &[Arc::new(peer)],
                ..view(9)
            };
            partition_answer(&image, TOPIC, 0, &record, view).leader
        };
        assert_eq!(leader(&[2], 1, TOPIC), 2);
        assert_eq!(leader(&[2, 1], 1, TOPIC), NO_LEADER);
        assert_eq!(leader(&[2], 0, TOPIC), NO_LEADER);
        assert_eq!(leader(&[2], 1, TopicId([8; 16])), NO_LEADER);
    }

    #[test]
    fn version_0_leaves_out_replicas_that_cannot_be_reached() {
        let image = image(Some(1));
        let partition = partition_answer(
            &image,
            TOPIC,
            0,
            &image.topics[&TOPIC].partitions[0],
            view(0),
        );
        assert_eq!(partition.error, ErrorCode::ReplicaNotAvailable);
        assert_eq!(partition.replicas, [1]);
    }

    #[test]
    fn a_partition_that_no_live_broker_leads_has_no_leader() {
        for leader in [None, Some(2)] {
            let image = image(leader);
            let partition = partition_answer(
                &image,
                TOPIC,
                0,
                &image.topics[&TOPIC].partitions[0],
                view(9),
            );
            assert_eq!(partition.error, ErrorCode::LeaderNotAvailable);
            assert_eq!(partition.leader, NO_LEADER);
        }
    }
}
