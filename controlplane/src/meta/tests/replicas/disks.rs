//! What controllers remember beside the metadata: who is eligible, which disks there are, what has failed, and which topics are gone.

mod published;
mod reports;

use super::*;
use crate::meta::configs::WRITE_CACHING_DEFAULT;
use control_api::ids::DiskId;
use control_api::message::{BrokerDisk, ConfigChange, ConfigOperation, ConfigResource};

/// Three brokers that have said what disks they have, and a topic of one partition on all of them.
fn with_topic(configs: &[(&str, &str)]) -> Cluster {
    with_topic_at(Level::NEWEST, configs)
}

fn with_topic_at(level: Level, configs: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::at(level);
    for id in 1..=3 {
        cluster.return_with(id, 1, disk(id));
    }
    // These tests are about a last replica, unless they ask for two.
    let configs = [("min.insync.replicas", "1")].iter().chain(configs);
    let configs = configs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    cluster
        .create(NewTopic {
            assignment: vec![[1, 2, 3].map(BrokerId).to_vec()],
            configs: configs.collect(),
            ..topic("t", -1)
        })
        .unwrap();
    cluster
}

fn disk(number: i32) -> BrokerDisk {
    BrokerDisk {
        id: DiskId([number as u8; 16]),
        lost_power: false,
    }
}

fn after_loss_of_power(id: i32) -> BrokerDisk {
    BrokerDisk {
        lost_power: true,
        ..disk(id)
    }
}

fn set(resource: ConfigResource, name: String, value: &str) -> MetaCommand {
    let change = ConfigChange {
        resource,
        operations: vec![ConfigOperation::Set(name, value.to_owned())],
        replace_all: false,
    };
    MetaCommand::AlterConfigs {
        changes: vec![change],
        list_defaults: BTreeMap::new(),
    }
}

impl Cluster {
    /// Another process of the broker registers, with this disk, and is put in service.
    fn return_with(&mut self, id: i32, process: u8, disk: BrokerDisk) {
        self.register_with(id, process, disk);
        let broker = self.broker(id);
        self.run(MetaCommand::UnfenceBroker(broker));
    }

    fn register_with(&mut self, id: i32, process: u8, disk: BrokerDisk) {
        let registered = self.run(MetaCommand::RegisterBroker(BrokerRegistration {
            disk: Some(disk),
            ..registration(id, process)
        }));
        assert!(matches!(registered, Response::Registered { .. }));
    }

    fn fence(&mut self, id: i32) {
        let broker = self.broker(id);
        self.run(MetaCommand::FenceBroker(broker));
    }

    fn unfence(&mut self, id: i32) {
        let broker = self.broker(id);
        self.run(MetaCommand::UnfenceBroker(broker));
    }

    /// In-sync set, eligible replicas and leader of the first partition.
    fn standing(&self) -> (Vec<i32>, Vec<i32>, Option<i32>) {
        let topic = self.state.image().topic("t").unwrap().id;
        let eligible = self.state.eligible(topic, 0);
        let (_, in_sync, leader, _) = self.first();
        (in_sync, eligible.iter().map(|id| id.0).collect(), leader)
    }

    fn fail(&mut self, id: i32) {
        let partitions = vec![(self.state.image().topic("t").unwrap().id, 0)];
        let broker = self.broker(id);
        let answer = self.run(MetaCommand::PartitionsFailed { broker, partitions });
        assert_eq!(answer, Response::Done(vec![Ok(())]));
    }
}

#[test]
fn who_leaves_a_set_that_is_too_small_may_lead_and_the_others_may_not() {
    let mut cluster = with_topic_at(LEGACY, &[("min.insync.replicas", "2")]);
    cluster.fence(3);
    assert_eq!(cluster.standing(), (vec![1, 2], vec![], Some(1)));
    cluster.fence(2);
    assert_eq!(cluster.standing(), (vec![1], vec![2], Some(1)));
    cluster.fence(1);
    assert_eq!(cluster.standing(), (vec![1], vec![2], None));
    cluster.unfence(3);
    assert_eq!(
        cluster.standing(),
        (vec![1], vec![2], None),
        "3 lacks something"
    );
    cluster.unfence(2);
    assert_eq!(cluster.standing(), (vec![2], vec![1], Some(2)));
    let wanted = cluster.wanted(&[2, 3]);
    cluster.alter(2, wanted).unwrap();
    assert_eq!(cluster.standing(), (vec![2, 3], vec![], Some(2)));
    // A leader that finds a follower late says so itself.
    let wanted = cluster.wanted(&[2]);
    cluster.alter(2, wanted).unwrap();
    assert_eq!(cluster.standing(), (vec![2], vec![3], Some(2)));
}

/// Its leader may go on alone as soon as it hears of that.
#[test]
fn nobody_is_eligible_any_more_once_fewer_are_enough() {
    let of_topic = ConfigResource::Topic(topic("t", 1).id);
    for resource in [of_topic, ConfigResource::Broker(None)] {
        let mut cluster = with_topic(&[]);
        // The topic's own value would hide the cluster's.
        cluster.run(MetaCommand::AlterConfigs {
            changes: vec![ConfigChange {
                resource: ConfigResource::Topic(topic("t", 1).id),
                operations: Vec::new(),
                replace_all: true,
            }],
            list_defaults: BTreeMap::new(),
        });
        let needed = |number| set(resource.clone(), "min.insync.replicas".to_owned(), number);
        cluster.run(needed("3"));
        cluster.fence(3);
        assert_eq!(cluster.standing(), (vec![1, 2], vec![3], Some(1)));
        cluster.run(needed("2"));
        assert_eq!(cluster.standing(), (vec![1, 2], vec![], Some(1)));
    }
}

#[test]
fn a_replica_whose_disk_was_exchanged_begins_anew() {
    let mut cluster = with_topic_at(LEGACY, &[("min.insync.replicas", "2")]);
    (1..=3).rev().for_each(|id| cluster.fence(id));
    assert_eq!(cluster.standing(), (vec![1], vec![2], None));
    cluster.return_with(1, 2, disk(9));
    assert_eq!(cluster.standing(), (vec![], vec![2], None));
    // Nor does what comes late, or twice, bring it back.
    cluster.register_with(1, 2, disk(9));
    cluster.return_with(2, 2, disk(2));
    assert_eq!(cluster.standing(), (vec![2], vec![], Some(2)));
    // In service it may be told again what disk it has.
    let wanted = cluster.wanted(&[1, 2]);
    cluster.alter(2, wanted).unwrap();
    cluster.register_with(1, 2, disk(9));
    assert_eq!(cluster.standing(), (vec![1, 2], vec![], Some(2)));
}

/// Somebody has to say that what it had is given up; then another leads that may have the most of it.
#[test]
fn with_the_last_complete_disk_gone_nobody_leads_before_that_is_wanted() {
    let mut cluster = with_topic_at(LEGACY, &[]);
    (1..=3).rev().for_each(|id| cluster.fence(id));
    cluster.return_with(1, 2, disk(9));
    cluster.unfence(2);
    assert_eq!(cluster.standing(), (vec![], vec![], None));
    let name = "unclean.leader.election.enable".to_owned();
    cluster.run(set(ConfigResource::Topic(topic("t", 1).id), name, "true"));
    assert_eq!(cluster.standing(), (vec![2], vec![], Some(2)));
    cluster.fence(2);
    assert_eq!(
        cluster.standing(),
        (vec![1], vec![], Some(1)),
        "there is no other"
    );
}

#[test]
fn an_only_replica_begins_empty_on_another_disk_and_below_level_4_nobody_looks() {
    let mut cluster = Cluster::at(Level::NEWEST);
    cluster.return_with(1, 1, disk(1));
    cluster.create(topic("t", 1)).unwrap();
    cluster.fence(1);
    cluster.return_with(1, 2, disk(2));
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));

    let mut cluster = Cluster::at(Level(3));
    (1..=2).for_each(|id| cluster.return_with(id, 1, disk(id)));
    cluster.create_replicated(1, 2);
    (1..=2).rev().for_each(|id| cluster.fence(id));
    cluster.return_with(1, 2, disk(9));
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
    assert_eq!(cluster.state.disk(BrokerId(1)), None);
}

/// A broker that does not know the cluster's level says only later what disk it has.
#[test]
fn a_disk_is_known_from_the_first_time_that_it_is_named() {
    let mut cluster = with_topic(&[]);
    cluster.fence(1);
    cluster.register(1, 2).unwrap();
    assert_eq!(cluster.state.disk(BrokerId(1)), Some(disk(1).id));
    cluster.register_with(1, 2, disk(1));
    cluster.unfence(1);
    // One that was unregistered may come back, and so may another disk in its place.
    cluster.fence(1);
    let gone = cluster.broker(1);
    cluster.run(MetaCommand::UnregisterBroker(gone));
    assert_eq!(cluster.state.disk(BrokerId(1)), Some(disk(1).id));
    let topic = cluster.state.image().topic("t").unwrap().id;
    cluster.run(MetaCommand::DeleteTopics(vec![topic]));
    cluster.fence(2);
    let gone = cluster.broker(2);
    cluster.run(MetaCommand::UnregisterBroker(gone));
    assert_eq!(
        cluster.state.disk(BrokerId(1)),
        None,
        "nothing counts on it"
    );
}

#[test]
fn after_a_loss_of_power_only_what_was_flushed_counts_unless_nobody_else_has_more() {
    for (level, write_caching) in [(7, true), (7, false), (8, true), (8, false)] {
        let caching = write_caching.to_string();
        let configs = [("min.insync.replicas", "2"), ("write.caching", &caching)];
        let mut cluster = with_topic_at(Level(level), &configs);
        (1..=3).rev().for_each(|id| cluster.fence(id));
        cluster.return_with(1, 2, after_loss_of_power(1));
        if !write_caching {
            assert_eq!(cluster.standing(), (vec![1], vec![2], Some(1)));
            continue;
        }
        assert_eq!(cluster.standing(), (vec![], vec![2], None));
        cluster.return_with(2, 2, after_loss_of_power(2));
        let expected = match level {
            7 => (vec![2], vec![], Some(2)),
            // Another replica may have flushed more: the longest log is elected once all have reported.
            _ => (vec![], vec![], None),
        };
        assert_eq!(cluster.standing(), expected);
    }
}

#[test]
fn a_broker_that_lost_power_may_lack_records_of_every_topic_if_any_broker_caches_writes_by_default()
{
    for (own, is_cached) in [(None, true), (Some("false"), false)] {
        let own = own.map(|own| ("write.caching", own));
        let configs = [("min.insync.replicas", "2")].into_iter().chain(own);
        let mut cluster = with_topic_at(LEGACY, &configs.collect::<Vec<_>>());
        let of_another = ConfigResource::Broker(Some(BrokerId(2)));
        let default = WRITE_CACHING_DEFAULT.to_owned();
        cluster.run(set(of_another, default, "true"));
        (1..=3).rev().for_each(|id| cluster.fence(id));
        cluster.return_with(1, 2, after_loss_of_power(1));
        let leader = cluster.standing().2;
        assert_eq!(leader, (!is_cached).then_some(1));
    }
}

#[test]
fn another_leads_for_a_log_that_has_failed_until_its_broker_is_started_again() {
    let mut cluster = with_topic_at(LEGACY, &[]);
    cluster.fail(1);
    assert_eq!(cluster.standing(), (vec![2, 3], vec![], Some(2)));
    let before = cluster.first();
    cluster.fail(1);
    assert_eq!(cluster.first(), before, "said again");
    // What it had stored until then may still look like everything.
    let wanted = cluster.wanted(&[1, 2, 3]);
    let refused = Err(InSyncRefusal::Ineligible(BrokerId(1)));
    assert_eq!(cluster.alter(2, wanted), refused);
    cluster.fail(2);
    // Clients of the last one are told of the error.
    let epoch = cluster.partition("t", 0).partition_epoch;
    cluster.fail(3);
    assert_eq!(cluster.standing(), (vec![3], vec![], Some(3)));
    assert_eq!(cluster.partition("t", 0).partition_epoch, epoch);
    cluster.fence(1);
    cluster.return_with(1, 2, disk(1));
    let wanted = cluster.wanted(&[1, 3]);
    let handed_over = Err(InSyncRefusal::FencedLeaderEpoch);
    assert_eq!(cluster.alter(3, wanted), handed_over);
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
}

/// The request was given up and made again, and the topic was deleted, before the first one came.
#[test]
fn a_topic_that_was_deleted_is_not_made_again_by_a_request_that_comes_late() {
    for level in [Level(3), Level(4)] {
        let mut cluster = Cluster::at(level);
        cluster.return_with(1, 1, disk(1));
        let id = cluster.create(topic("t", 1)).unwrap().id;
        cluster.run(MetaCommand::DeleteTopics(vec![id]));
        let late = cluster.create(topic("t", 1));
        match level {
            Level(3) => assert!(late.is_ok(), "as before"),
            _ => assert!(matches!(late, Err(ControlError::InvalidRequest(_)))),
        }
    }
}

#[test]
fn only_the_topics_are_remembered_that_were_deleted_last() {
    let mut known = unpublished::Unpublished::default();
    let topics = [1, 2, 3].map(|number| TopicId([number; 16]));
    topics.iter().for_each(|id| known.forget_topic(*id, 2));
    assert_eq!(known.deleted, &topics[1..]);
    known.forget_topic(topics[0], 0);
    assert!(known.deleted.is_empty());
}

/// After a full stop the brokers register before the level is raised, and no partition has a chain.
#[test]
fn a_holder_that_restarted_before_the_raise_does_not_lead_without_a_comparison() {
    let mut cluster = with_topic_at(LEGACY, &[("min.insync.replicas", "2")]);
    (1..=3).rev().for_each(|id| cluster.fence(id));
    assert_eq!(cluster.standing(), (vec![1], vec![2], None));
    (1..=3).for_each(|id| cluster.register_with(id, 2, disk(id)));
    cluster.run(MetaCommand::RaiseFeatureLevel(Level::SERVING_MIN));
    (1..=3).for_each(|id| cluster.unfence(id));
    assert_eq!(cluster.standing(), (vec![], vec![2, 1], None));
}

/// Brokers say then what disks they have, without being started again, and what is stored until then is read by the program before.
#[test]
fn a_cluster_that_is_raised_to_level_4_learns_of_disks_while_they_serve() {
    let mut cluster = Cluster::at(Level(3));
    (1..=2).for_each(|id| cluster.return_with(id, 1, disk(id)));
    cluster.create_replicated(1, 2);
    let stored = control_api::codec::encode_at(Level(3), &cluster.state);
    assert_eq!(stored[1], 2, "the version that level 3 has");
    let read = control_api::codec::decode::<MetaState>(&stored).unwrap();
    assert_eq!(read, cluster.state);
    cluster.run(MetaCommand::RaiseFeatureLevel(Level(4)));
    (1..=2).for_each(|id| cluster.register_with(id, 1, after_loss_of_power(id)));
    assert_eq!(cluster.standing(), (vec![1, 2], vec![], Some(1)));
    (1..=2).rev().for_each(|id| cluster.fence(id));
    cluster.return_with(1, 2, disk(9));
    assert_eq!(cluster.standing(), (vec![], vec![], None));
}
