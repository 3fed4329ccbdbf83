//! Partitions with several replicas: where these go, who is in sync, who leads.

mod disks;

use super::*;
use control_api::ids::PartitionEpoch;
use control_api::partitions::{
    ElectionRefusal, InSyncChange, InSyncRefusal, Reassignment, ReassignmentRefusal,
};
use std::collections::BTreeSet;

/// Brokers from 1 on, one for each rack named, that replicate.
fn cluster(racks: &[&str]) -> Cluster {
    cluster_at(Level::TRIAL, racks)
}

/// The last feature level that elects by `legacy_election.rs`.
const LEGACY: Level = Level(9);

fn cluster_at(level: Level, racks: &[&str]) -> Cluster {
    let mut cluster = Cluster::at(level);
    for (id, rack) in (1..).zip(racks) {
        let broker = cluster.start(id, 1, rack);
        cluster.run(MetaCommand::UnfenceBroker(broker));
    }
    cluster
}

impl Cluster {
    fn start(&mut self, id: i32, process: u8, rack: &str) -> RegisteredBroker {
        self.run(MetaCommand::RegisterBroker(BrokerRegistration {
            rack: (!rack.is_empty()).then(|| rack.to_owned()),
            levels: Levels {
                min: Level::FIRST,
                max: Level::TRIAL,
            },
            ..registration(id, process)
        }));
        self.broker(id)
    }

    fn create_replicated(&mut self, partitions: i32, replication_factor: i16) -> TopicRecord {
        let new = NewTopic {
            replication_factor,
            ..topic("t", partitions)
        };
        self.create(new).unwrap()
    }

    /// Replicas, in-sync set, leader and leader epoch of the first partition.
    fn first(&self) -> (Vec<i32>, Vec<i32>, Option<i32>, i32) {
        let record = self.partition("t", 0);
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
        let leader = record.leader.map(|id| id.0);
        let (replicas, in_sync) = (ids(&record.replicas), ids(&record.in_sync));
        (replicas, in_sync, leader, record.leader_epoch.0)
    }

    /// What the leader of the first partition asks for now.
    fn wanted(&self, in_sync: &[i32]) -> InSyncChange {
        let record = self.partition("t", 0);
        InSyncChange {
            topic: self.state.image().topic("t").unwrap().id,
            partition: 0,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            in_sync: in_sync.iter().map(|id| self.broker(*id)).collect(),
        }
    }

    fn alter(
        &mut self,
        leader: i32,
        change: InSyncChange,
    ) -> Result<PartitionEpoch, InSyncRefusal> {
        let broker = self.broker(leader);
        let changes = vec![change];
        match self.run(MetaCommand::AlterPartitions { broker, changes }) {
            Response::PartitionsAltered(results) => results[0],
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn replicas_are_spread_over_racks_and_brokers() {
    let mut cluster = cluster(&["a", "a", "b", "b", "c", "c"]);
    let topic = cluster.create_replicated(60, 3);
    let rack = |id: &BrokerId| (id.0 - 1) / 2;
    let (mut led, mut held, mut pairs) = ([0; 7], [0; 7], BTreeSet::new());
    for record in &topic.partitions {
        let racks: BTreeSet<_> = record.replicas.iter().map(rack).collect();
        assert_eq!(racks.len(), 3, "{:?}", record.replicas);
        assert_eq!(record.in_sync, record.replicas);
        assert_eq!(record.leader, Some(record.replicas[0]));
        led[record.replicas[0].0 as usize] += 1;
        for id in &record.replicas {
            held[id.0 as usize] += 1;
        }
        pairs.insert((record.replicas[0], record.replicas[1]));
    }
    assert_eq!(led[1..], [10; 6]);
    assert!(
        held[1..].iter().all(|held| (25..=35).contains(held)),
        "{held:?}"
    );
    assert!(
        pairs.len() >= 18,
        "who takes over from a broker is not always the same one: {pairs:?}"
    );
}

#[test]
fn replicas_go_to_fenced_brokers_only_where_there_are_too_few_others() {
    let mut cluster = cluster(&["", "", ""]);
    let gone = cluster.broker(3);
    cluster.run(MetaCommand::FenceBroker(gone));
    let two = cluster.create_replicated(6, 2);
    let third = BrokerId(3);
    assert!(
        two.partitions
            .iter()
            .all(|one| !one.replicas.contains(&third))
    );
    let new = NewTopic {
        replication_factor: 3,
        ..topic("u", 6)
    };
    for record in cluster.create(new).unwrap().partitions {
        assert_eq!((record.replicas.len(), record.replicas[2]), (3, third));
        assert!(!record.in_sync.contains(&third) && record.in_sync.len() == 2);
    }
    let refused = cluster.create(NewTopic {
        replication_factor: 4,
        ..topic("v", 1)
    });
    assert!(matches!(
        refused,
        Err(ControlError::InvalidReplicationFactor(_))
    ));
}

#[test]
fn an_assignment_has_as_many_replicas_for_each_partition() {
    let mut cluster = cluster(&["", "", ""]);
    let with = |assignment: &[&[i32]]| {
        let brokers = |ids: &&[i32]| ids.iter().map(|id| BrokerId(*id)).collect();
        NewTopic {
            assignment: assignment.iter().map(brokers).collect(),
            ..topic("t", -1)
        }
    };
    let refused = cluster.create(with(&[&[1, 2], &[3]]));
    assert!(matches!(refused, Err(ControlError::InvalidAssignment(_))));
    cluster.create(with(&[&[3, 1], &[2, 3]])).unwrap();
    assert_eq!(cluster.first(), (vec![3, 1], vec![3, 1], Some(3), 0));
}

/// Below the level that has them, whatever the brokers could do.
#[test]
fn one_replica_is_all_there_is_at_the_first_levels() {
    for level in [Level(1), Level(2)] {
        let mut cluster = Cluster::at(level);
        for id in 1..=3 {
            let broker = cluster.start(id, 1, "");
            cluster.run(MetaCommand::UnfenceBroker(broker));
        }
        let refused = cluster.create(NewTopic {
            replication_factor: 2,
            ..topic("t", 1)
        });
        assert!(matches!(
            refused,
            Err(ControlError::InvalidReplicationFactor(_))
        ));
        // Nor for the time of a move.
        let topic = cluster.create_replicated(1, 1).id;
        let moved = Reassignment {
            topic,
            partition: 0,
            replicas: Some(vec![BrokerId(2)]),
        };
        let answer = cluster.run(MetaCommand::ReassignPartitions(vec![moved]));
        let refused = vec![Err(ReassignmentRefusal::InvalidReplicas)];
        assert_eq!(answer, Response::PartitionsReassigned(refused));
    }
}

#[test]
fn who_is_fenced_is_in_sync_no_more_unless_it_is_the_last() {
    let mut cluster = cluster_at(LEGACY, &["", "", ""]);
    cluster.create_replicated(1, 3);
    let [one, two, three] = [1, 2, 3].map(|id| cluster.broker(id));
    cluster.run(MetaCommand::FenceBroker(two));
    assert_eq!(cluster.first(), (vec![1, 2, 3], vec![1, 3], Some(1), 0));
    cluster.run(MetaCommand::FenceBroker(one));
    assert_eq!(cluster.first(), (vec![1, 2, 3], vec![3], Some(3), 1));
    cluster.run(MetaCommand::FenceBroker(three));
    assert_eq!(cluster.first(), (vec![1, 2, 3], vec![3], None, 2));
    // The others lack what it has.
    cluster.run(MetaCommand::UnfenceBroker(one));
    assert_eq!(cluster.first(), (vec![1, 2, 3], vec![3], None, 2));
    cluster.run(MetaCommand::UnfenceBroker(three));
    assert_eq!(cluster.first(), (vec![1, 2, 3], vec![3], Some(3), 3));
}

#[test]
fn who_wants_to_stop_hands_over_as_soon_as_somebody_is_in_sync() {
    let mut cluster = cluster(&["", ""]);
    cluster.create_replicated(1, 2);
    let [one, two] = [1, 2].map(|id| cluster.broker(id));
    cluster.run(MetaCommand::FenceBroker(two));
    cluster.run(MetaCommand::UnfenceBroker(two));
    cluster.run(MetaCommand::ShutDownBroker(one));
    assert_eq!(cluster.first(), (vec![1, 2], vec![1], Some(1), 0));
    let wanted = cluster.wanted(&[1, 2]);
    let gone = Err(InSyncRefusal::FencedLeaderEpoch);
    assert_eq!(cluster.alter(1, wanted.clone()), gone);
    assert_eq!(cluster.first(), (vec![1, 2], vec![2], Some(2), 1));
    assert_eq!(cluster.alter(1, wanted), gone, "asked again");
}

#[test]
fn a_change_is_refused_for_the_first_thing_that_is_not_so() {
    let mut cluster = cluster(&["", "", "", ""]);
    cluster.create_replicated(1, 3);
    let two = cluster.broker(2);
    cluster.run(MetaCommand::FenceBroker(two));
    let asked = cluster.wanted(&[1, 2, 3]);
    assert_eq!(
        cluster.alter(1, asked.clone()),
        Err(InSyncRefusal::Ineligible(BrokerId(2)))
    );
    cluster.run(MetaCommand::UnfenceBroker(two));
    let with = |change: fn(&mut InSyncChange)| {
        let mut asked = asked.clone();
        change(&mut asked);
        asked
    };
    let refusals = [
        (
            with(|one| one.partition = 1),
            InSyncRefusal::UnknownPartition,
        ),
        (
            with(|one| one.topic = TopicId([1; 16])),
            InSyncRefusal::UnknownPartition,
        ),
        (
            with(|one| one.leader_epoch = LeaderEpoch(1)),
            InSyncRefusal::FencedLeaderEpoch,
        ),
        (
            with(|one| one.partition_epoch = PartitionEpoch(0)),
            InSyncRefusal::PartitionChanged,
        ),
        (
            with(|one| one.in_sync = one.in_sync[1..].to_vec()),
            InSyncRefusal::WithoutLeader,
        ),
        // Another process had caught up.
        (
            with(|one| one.in_sync[1].epoch = BrokerEpoch(1)),
            InSyncRefusal::Ineligible(BrokerId(2)),
        ),
        // It is no replica.
        (
            with(|one| one.in_sync[1].id = BrokerId(4)),
            InSyncRefusal::Ineligible(BrokerId(4)),
        ),
    ];
    for (change, refusal) in refusals {
        assert_eq!(cluster.alter(1, change), Err(refusal));
    }
    assert_eq!(
        cluster.alter(3, asked.clone()),
        Err(InSyncRefusal::NotLeader)
    );
    let taken = cluster.alter(1, asked.clone());
    assert_eq!(taken, Ok(PartitionEpoch(asked.partition_epoch.0 + 1)));
    assert_eq!(cluster.first().1, [1, 2, 3]);
    assert_eq!(
        cluster.alter(1, asked),
        taken,
        "asked again, it is the same success"
    );
}

/// One that was superseded says nothing about any partition any more.
#[test]
fn changes_of_an_earlier_process_are_refused_together() {
    let mut cluster = cluster(&["", ""]);
    cluster.create_replicated(1, 2);
    let changes = vec![cluster.wanted(&[1])];
    let broker = RegisteredBroker {
        epoch: BrokerEpoch(1),
        ..cluster.broker(1)
    };
    let answer = cluster.run(MetaCommand::AlterPartitions { broker, changes });
    assert_eq!(answer, Response::Error(ControlError::StaleBrokerEpoch));
}

#[test]
fn another_leads_only_where_the_topic_allows_it_and_then_alone() {
    let mut cluster = cluster_at(LEGACY, &["", ""]);
    let unclean = (
        "unclean.leader.election.enable".to_owned(),
        "true".to_owned(),
    );
    let new = NewTopic {
        replication_factor: 2,
        configs: [unclean].into(),
        ..topic("t", 1)
    };
    cluster.create(new).unwrap();
    let [one, two] = [1, 2].map(|id| cluster.broker(id));
    cluster.run(MetaCommand::FenceBroker(two));
    cluster.run(MetaCommand::UnfenceBroker(two));
    cluster.run(MetaCommand::FenceBroker(one));
    assert_eq!(cluster.first(), (vec![1, 2], vec![2], Some(2), 1));
}

#[test]
fn a_brokers_own_setting_decides_whether_it_is_elected_uncleanly() {
    for (of_all, own, leader) in [("true", "false", None), ("false", "true", Some(2))] {
        let mut cluster = cluster_at(LEGACY, &["", ""]);
        cluster.create_replicated(1, 2);
        let change = |(broker, value): (Option<BrokerId>, &str)| ConfigChange {
            resource: ConfigResource::Broker(broker),
            operations: vec![ConfigOperation::Set(
                "unclean.leader.election.enable".into(),
                value.into(),
            )],
            replace_all: false,
        };
        cluster.run(MetaCommand::AlterConfigs {
            changes: [(None, of_all), (Some(BrokerId(2)), own)]
                .map(change)
                .into(),
            list_defaults: Default::default(),
        });
        let [one, two] = [1, 2].map(|id| cluster.broker(id));
        cluster.run(MetaCommand::FenceBroker(two));
        cluster.run(MetaCommand::UnfenceBroker(two));
        cluster.run(MetaCommand::FenceBroker(one));
        assert_eq!(cluster.leaders("t"), [leader]);
    }
}

#[test]
fn replicas_move_once_the_new_ones_are_in_sync() {
    let mut cluster = cluster(&["", "", "", ""]);
    cluster.create_replicated(1, 2);
    let topic = cluster.state.image().topic("t").unwrap().id;
    let reassign = |cluster: &mut Cluster, replicas: Option<&[i32]>| {
        let ids = |replicas: &[i32]| replicas.iter().map(|id| BrokerId(*id)).collect();
        let wanted = Reassignment {
            topic,
            partition: 0,
            replicas: replicas.map(ids),
        };
        match cluster.run(MetaCommand::ReassignPartitions(vec![wanted])) {
            Response::PartitionsReassigned(results) => results[0],
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        reassign(&mut cluster, None),
        Err(ReassignmentRefusal::NotUnderWay)
    );
    for bad in [&[][..], &[3, 3], &[9]] {
        let refused = Err(ReassignmentRefusal::InvalidReplicas);
        assert_eq!(reassign(&mut cluster, Some(bad)), refused, "{bad:?}");
    }
    assert_eq!(reassign(&mut cluster, Some(&[3, 4])), Ok(()));
    let both = (vec![3, 4, 1, 2], vec![1, 2], Some(1), 0);
    assert_eq!(cluster.first(), both);
    let before = cluster.partition("t", 0).partition_epoch;
    assert_eq!(reassign(&mut cluster, Some(&[3, 4])), Ok(()));
    assert_eq!(
        cluster.partition("t", 0).partition_epoch,
        before,
        "asked again"
    );
    let [under_way] = &cluster.state.reassignments()[..] else {
        panic!("one moves")
    };
    let ids = |ids: [i32; 2]| ids.map(BrokerId).to_vec();
    assert_eq!(
        (&under_way.adding, &under_way.removing),
        (&ids([3, 4]), &ids([1, 2]))
    );

    // One of the new ones is not enough, and taking it back gives up neither of the old ones. Whoever does not know yet that it is none any
    // more is in an earlier leader epoch.
    let wanted = cluster.wanted(&[1, 2, 3]);
    cluster.alter(1, wanted).unwrap();
    assert_eq!(cluster.first().0, [3, 4, 1, 2]);
    assert_eq!(reassign(&mut cluster, None), Ok(()));
    assert_eq!(cluster.first(), (vec![1, 2], vec![1, 2], Some(1), 1));
    assert_eq!(cluster.state.reassignments(), []);

    reassign(&mut cluster, Some(&[3, 1])).unwrap();
    let wanted = cluster.wanted(&[1, 2, 3]);
    cluster.alter(1, wanted).unwrap();
    assert_eq!(cluster.first(), (vec![3, 1], vec![3, 1], Some(1), 2));
    // Who is to go hands over.
    reassign(&mut cluster, Some(&[3])).unwrap();
    assert_eq!(cluster.first(), (vec![3], vec![3], Some(3), 3));
}

#[test]
fn what_moves_goes_with_its_topic_and_stays_in_a_snapshot() {
    // The cluster is at the trial level, and a snapshot of an unsupported level is refused.
    control_api::level::try_later_level(true);
    let mut cluster = cluster(&["", ""]);
    let topic = cluster.create_replicated(1, 1).id;
    let wanted = Reassignment {
        topic,
        partition: 0,
        replicas: Some(vec![BrokerId(2)]),
    };
    cluster.run(MetaCommand::ReassignPartitions(vec![wanted]));
    let stored = control_api::codec::encode_at(Level::NEWEST, &cluster.state);
    let read = control_api::codec::decode::<MetaState>(&stored).unwrap();
    assert_eq!(read, cluster.state);
    assert_eq!(cluster.state.reassignments().len(), 1);
    cluster.run(MetaCommand::DeleteTopics(vec![topic]));
    assert_eq!(cluster.state.reassignments(), []);
}

#[test]
fn the_first_replica_leads_again_when_that_is_asked_for() {
    let mut cluster = cluster_at(LEGACY, &["", ""]);
    cluster.create_replicated(2, 2);
    let topic = cluster.state.image().topic("t").unwrap().id;
    let elect = |cluster: &mut Cluster, partition: Option<u32>, unclean| {
        let partitions = partition.map(|number| vec![(topic, number)]);
        match cluster.run(MetaCommand::ElectLeaders {
            partitions,
            unclean,
        }) {
            Response::LeadersElected(results) => results,
            other => panic!("{other:?}"),
        }
    };
    let refused = |number, refusal| vec![(topic, number, Err(refusal))];
    assert_eq!(elect(&mut cluster, None, false), []);
    assert_eq!(
        elect(&mut cluster, Some(0), false),
        refused(0, ElectionRefusal::NotNeeded)
    );
    assert_eq!(
        elect(&mut cluster, Some(9), false),
        refused(9, ElectionRefusal::UnknownPartition)
    );
    let one = cluster.broker(1);
    cluster.run(MetaCommand::FenceBroker(one));
    assert_eq!(cluster.leaders("t"), [Some(2), Some(2)]);
    let away = refused(0, ElectionRefusal::PreferredNotAvailable);
    assert_eq!(elect(&mut cluster, Some(0), false), away);
    cluster.run(MetaCommand::UnfenceBroker(one));
    assert_eq!(elect(&mut cluster, None, false), away, "it is not in sync");
    let wanted = cluster.wanted(&[1, 2]);
    cluster.alter(2, wanted).unwrap();
    assert_eq!(led_by_another(cluster.state.image()), [(topic, 0)]);
    assert_eq!(elect(&mut cluster, None, false), [(topic, 0, Ok(()))]);
    assert_eq!(led_by_another(cluster.state.image()), []);
    assert_eq!(cluster.first(), (vec![1, 2], vec![1, 2], Some(1), 2));

    // What only an unclean election gets going again.
    let two = cluster.broker(2);
    cluster.run(MetaCommand::FenceBroker(one));
    cluster.run(MetaCommand::FenceBroker(two));
    assert_eq!(
        elect(&mut cluster, Some(0), true),
        refused(0, ElectionRefusal::NobodyAvailable)
    );
    cluster.run(MetaCommand::UnfenceBroker(one));
    assert_eq!(cluster.first(), (vec![1, 2], vec![2], None, 4));
    assert_eq!(elect(&mut cluster, Some(0), true), [(topic, 0, Ok(()))]);
    assert_eq!(cluster.first(), (vec![1, 2], vec![1], Some(1), 5));
    let counted = Elections {
        in_sync: 3,
        eligible: 0,
        unclean: 1,
    };
    assert_eq!(cluster.state.elections(), counted);
}
