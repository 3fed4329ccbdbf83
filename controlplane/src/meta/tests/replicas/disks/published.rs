//! What the metadata image says of a partition's adding, removing, eligible and failed replicas.

use super::*;

const MIN_TWO: [(&str, &str); 1] = [("min.insync.replicas", "2")];

/// Adding, removing, eligible and failed, as a broker sees them.
fn published(cluster: &Cluster) -> [Vec<i32>; 4] {
    let states = cluster.copy.replica_states.values();
    let state = states.last().cloned().unwrap_or_default();
    let lists = [state.adding, state.removing, state.eligible, state.failed];
    lists.map(|brokers| brokers.iter().map(|id| id.0).collect())
}

fn topic_id(cluster: &Cluster) -> TopicId {
    cluster.copy.topic_ids["t"]
}

fn reassign(cluster: &mut Cluster, replicas: [i32; 3]) {
    cluster.run(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic: topic_id(cluster),
        partition: 0,
        replicas: Some(replicas.map(BrokerId).into()),
    }]));
}

#[test]
fn a_reassignment_is_published_until_it_ends() {
    let mut cluster = with_topic(&[]);
    cluster.return_with(4, 1, disk(4));
    reassign(&mut cluster, [1, 2, 4]);
    assert_eq!(published(&cluster), [vec![4], vec![3], vec![], vec![]]);
    cluster.alter(1, cluster.wanted(&[1, 2, 3, 4])).unwrap();
    assert!(cluster.copy.replica_states.is_empty());
}

#[test]
fn an_eligible_replica_is_published_until_the_isr_is_large_enough() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.fence(2);
    cluster.fence(3);
    assert_eq!(published(&cluster), [vec![], vec![], vec![3], vec![]]);
    let topic = ConfigResource::Topic(topic_id(&cluster));
    cluster.run(set(topic, MIN_TWO[0].0.to_owned(), "1"));
    assert!(cluster.copy.replica_states.is_empty());
}

#[test]
fn a_failed_replica_outside_the_isr_is_published_until_its_broker_restarts() {
    let mut cluster = with_topic(&[]);
    cluster.alter(1, cluster.wanted(&[1, 2])).unwrap();
    let (broker, partitions) = (cluster.broker(3), vec![(topic_id(&cluster), 0)]);
    cluster.run(MetaCommand::PartitionsFailed { broker, partitions });
    assert_eq!(published(&cluster), [vec![], vec![], vec![], vec![3]]);
    cluster.fence(3);
    cluster.return_with(3, 2, disk(3));
    assert!(cluster.copy.replica_states.is_empty());
}

#[test]
fn raising_the_feature_level_publishes_what_is_known() {
    let mut cluster = with_topic_at(Level(9), &MIN_TWO);
    cluster.return_with(4, 1, disk(4));
    cluster.fence(2);
    cluster.fence(3);
    reassign(&mut cluster, [1, 3, 4]);
    assert!(cluster.copy.replica_states.is_empty());
    cluster.run(MetaCommand::RaiseFeatureLevel(Level::REPLICA_STATE));
    assert_eq!(published(&cluster), [vec![4], vec![2], vec![3], vec![]]);
    cluster.run(MetaCommand::DeleteTopics(vec![topic_id(&cluster)]));
    assert!(cluster.copy.replica_states.is_empty());
}
