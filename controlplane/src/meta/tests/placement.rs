//! Placement around stopped and cordoned brokers, and the replication factor of added partitions. Level 8 keeps its own rules.

use super::*;
use control_api::cordon::{CORDONED_LOG_DIRS, is_cordoned};
use control_api::partitions::{Reassignment, ReassignmentRefusal};

const BEFORE: Level = Level::REPLICA_REPORTS;

fn three_brokers(level: Level) -> Cluster {
    let mut cluster = Cluster::at(level);
    for id in 1..=3 {
        let broker = cluster.register(id, 1).unwrap();
        cluster.run(MetaCommand::UnfenceBroker(broker));
    }
    cluster
}

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn replicated(name: &str, replication_factor: i16) -> NewTopic {
    NewTopic {
        replication_factor,
        ..topic(name, 6)
    }
}

fn assigned(name: &str, replicas: &[i32]) -> NewTopic {
    NewTopic {
        assignment: vec![brokers(replicas)],
        ..topic(name, -1)
    }
}

fn alter_cordon(cluster: &mut Cluster, operation: fn(String, String) -> ConfigOperation) {
    let change = ConfigChange {
        resource: ConfigResource::Broker(Some(BrokerId(3))),
        operations: vec![operation(CORDONED_LOG_DIRS.into(), "*".into())],
        replace_all: false,
    };
    let response = cluster.run(MetaCommand::AlterConfigs {
        changes: vec![change],
        list_defaults: [(CORDONED_LOG_DIRS.into(), String::new())].into(),
    });
    assert_eq!(response, Response::Done(vec![Ok(())]));
}

fn reassign(
    cluster: &mut Cluster,
    topic: TopicId,
    replicas: &[i32],
) -> Result<(), ReassignmentRefusal> {
    let wanted = Reassignment {
        topic,
        partition: 0,
        replicas: Some(brokers(replicas)),
    };
    match cluster.run(MetaCommand::ReassignPartitions(vec![wanted])) {
        Response::PartitionsReassigned(results) => results[0],
        other => panic!("{other:?}"),
    }
}

/// Returns the replicas of the partition that was added.
fn add_partition(
    cluster: &mut Cluster,
    topic: TopicId,
    assignment: Vec<Vec<BrokerId>>,
) -> Result<Vec<BrokerId>, ControlError> {
    let count = cluster.state.image().topics[&topic].partitions.len() as i32 + 1;
    let new = NewPartitions {
        topic,
        count,
        assignment,
    };
    let mut record = one(cluster.run(MetaCommand::CreatePartitions(vec![new])))?;
    Ok(record.partitions.pop().unwrap().replicas)
}

#[test]
fn a_stopping_or_stopped_broker_gets_replicas_only_as_a_last_resort() {
    for has_stopped in [false, true] {
        let [mut before, mut cluster] = [BEFORE, Level::SECTIONS].map(|level| {
            let mut cluster = three_brokers(level);
            let third = cluster.broker(3);
            cluster.run(MetaCommand::ShutDownBroker(third));
            if has_stopped {
                cluster.run(MetaCommand::FenceBroker(third));
            }
            cluster
        });
        assert!(before.create(replicated("t", 3)).is_err());
        for record in cluster.create(replicated("t", 3)).unwrap().partitions {
            assert_eq!(record.replicas[2], BrokerId(3));
            assert_eq!(record.in_sync, record.replicas[..2]);
        }
        for record in cluster.create(replicated("u", 2)).unwrap().partitions {
            assert!(!record.replicas.contains(&BrokerId(3)));
        }
    }
}

#[test]
fn a_cordoned_broker_gets_no_replica_until_it_is_uncordoned() {
    let mut cluster = three_brokers(Level::SECTIONS);
    alter_cordon(&mut cluster, ConfigOperation::Set);
    let topic = cluster.create(replicated("t", 2)).unwrap();
    let mut replicas = topic.partitions.iter().flat_map(|it| &it.replicas);
    assert!(replicas.all(|id| *id != BrokerId(3)));
    let too_many = cluster.create(replicated("u", 3));
    assert!(matches!(
        too_many,
        Err(ControlError::InvalidReplicationFactor(_))
    ));
    let manual = cluster.create(assigned("u", &[3]));
    assert!(matches!(manual, Err(ControlError::InvalidAssignment(_))));
    assert!(add_partition(&mut cluster, topic.id, vec![brokers(&[1, 3])]).is_err());
    assert!(reassign(&mut cluster, topic.id, &[1, 3]).is_err());

    alter_cordon(&mut cluster, ConfigOperation::Subtract);
    assert_eq!(reassign(&mut cluster, topic.id, &[1, 3]), Ok(()));
    assert!(cluster.create(replicated("u", 3)).is_ok());
}

#[test]
fn removing_a_broker_removes_its_cordon() {
    let mut cluster = three_brokers(Level::SECTIONS);
    alter_cordon(&mut cluster, ConfigOperation::Set);
    let third = cluster.broker(3);
    cluster.run(MetaCommand::FenceBroker(third));
    assert!(is_cordoned(cluster.state.image(), third.id));
    cluster.run(MetaCommand::UnregisterBroker(third));
    assert!(!is_cordoned(cluster.state.image(), third.id));
}

#[test]
fn added_partitions_have_the_replication_factor_of_the_topic() {
    for (level, is_checked) in [(BEFORE, false), (Level::SECTIONS, true)] {
        let mut cluster = three_brokers(level);
        let topic = cluster.create(assigned("t", &[1, 2])).unwrap().id;
        let fewer = add_partition(&mut cluster, topic, vec![brokers(&[1])]);
        assert_eq!(fewer.is_err(), is_checked);
        reassign(&mut cluster, topic, &[1, 3]).unwrap();
        let during_reassignment = add_partition(&mut cluster, topic, Vec::new()).unwrap();
        assert_eq!(during_reassignment.len(), if is_checked { 2 } else { 3 });
    }
}
