//! Deleting and undeleting from feature level 13 on.

use super::*;
use crate::meta::protection::fingerprint;
use control_api::readers::ReaderPolicy;
use control_api::retained::{Deleter, Purge};
use control_api::succession::{NameAssignment, SuccessionReport};

fn with_broker() -> Cluster {
    let mut cluster = Cluster::at(Level::GUARDED_RESTORES);
    let broker = cluster.register(1, 1).unwrap();
    cluster.run(MetaCommand::UnfenceBroker(broker));
    cluster
}

fn numbered(name: &str, number: u16) -> NewTopic {
    let mut id = [7; 16];
    id[..2].copy_from_slice(&number.to_be_bytes());
    NewTopic {
        id: TopicId(id),
        ..topic(name, 1)
    }
}

fn deletion(topics: &[TopicId], principal: &str, client: &str) -> MetaCommand {
    MetaCommand::DeleteUnprotectedTopics {
        topics: topics.to_vec(),
        retained: topics.iter().copied().collect(),
        deleted_ms: 0,
        by: Deleter {
            principal: principal.to_owned(),
            client: client.to_owned(),
        },
    }
}

fn assignment(topic: TopicId, replaced: Option<TopicId>) -> MetaCommand {
    let assignment = NameAssignment {
        topic,
        name: "orders".to_owned(),
        token: TopicId([3; 16]),
        replaced,
        configs: None,
        readers: ReaderPolicy::default(),
    };
    MetaCommand::AssignName {
        assignment,
        now_ms: 0,
    }
}

fn setting(resource: ConfigResource, name: &str, value: &str) -> Vec<ConfigChange> {
    vec![ConfigChange {
        resource,
        operations: vec![ConfigOperation::Set(name.to_owned(), value.to_owned())],
        replace_all: false,
    }]
}

fn set(cluster: &mut Cluster, resource: ConfigResource, name: &str, value: &str) {
    cluster.run(MetaCommand::AlterConfigs {
        changes: setting(resource, name, value),
        list_defaults: BTreeMap::new(),
    });
}

/// Returns the deleted topic `orders`, and the live one that has its name since.
fn created_again(cluster: &mut Cluster) -> (TopicId, TopicId) {
    let old = cluster.create(numbered("orders", 0)).unwrap().id;
    cluster.run(deletion(&[old], "", ""));
    (old, cluster.create(numbered("orders", 1)).unwrap().id)
}

#[test]
fn the_deletions_of_others_do_not_end_the_retention_of_a_topic() {
    for (principal, client) in [("User:ci", "app"), ("User:alice", "tests")] {
        let mut cluster = with_broker();
        let orders = cluster.create(topic("orders", 1)).unwrap().id;
        cluster.run(deletion(&[orders], "User:alice", "app"));
        let others = Vec::from_iter((0..1_001).map(|it| numbered(&format!("t{it}"), it)));
        let ids = Vec::from_iter(others.iter().map(|it| it.id));
        cluster.run(MetaCommand::CreateTopics(others));
        cluster.run(deletion(&ids, principal, client));
        let image = cluster.state.image();
        assert!(image.deleted_topics.is_retained(orders));
        let deleted = &image.deleted_topics;
        assert_eq!(deleted.iter().count(), 1_000);
        assert!((deleted.iter()).all(|(_, it)| it.retained.is_some() && it.deletion.is_some()));
    }
}

#[test]
fn among_many_clients_with_few_deletions_the_oldest_topic_goes() {
    let mut cluster = with_broker();
    let topics = Vec::from_iter((0..1_001).map(|it| numbered(&format!("t{it}"), it)));
    let ids = Vec::from_iter(topics.iter().map(|it| it.id));
    cluster.run(MetaCommand::CreateTopics(topics));
    for (number, few) in ids.chunks(10).enumerate() {
        cluster.run(deletion(few, "", &number.to_string()));
    }
    let deleted = &cluster.state.image().deleted_topics;
    assert_eq!(
        ids[..10]
            .iter()
            .filter(|it| deleted.is_retained(**it))
            .count(),
        9
    );
}

#[test]
fn partitions_that_are_added_later_begin_in_the_epoch_of_the_succession() {
    let mut cluster = with_broker();
    let (old, live) = created_again(&mut cluster);
    cluster.run(assignment(old, Some(live)));
    cluster.run(MetaCommand::CreatePartitions(vec![NewPartitions {
        topic: old,
        count: 2,
        assignment: Vec::new(),
    }]));
    let first_epoch = cluster.state.image().successions[&old].first_epoch;
    assert_eq!(cluster.partition("orders", 1).leader_epoch, first_epoch);
}

#[test]
fn a_protection_that_comes_before_a_command_is_applied_refuses_it() {
    let mut cluster = with_broker();
    let (old, live) = created_again(&mut cluster);
    let resource = ConfigResource::Topic(live);
    let changes = setting(resource.clone(), "retention.ms", "1");
    let shortening = MetaCommand::AlterCheckedConfigs {
        fingerprint: fingerprint(cluster.state.image(), &changes),
        changes,
        list_defaults: BTreeMap::new(),
    };
    set(&mut cluster, resource, "deletion.protection", "true");
    let before = cluster.state.image().clone();
    assert_eq!(
        cluster.run(shortening),
        Response::Error(ControlError::Unavailable)
    );
    for command in [deletion(&[live], "", ""), assignment(old, Some(live))] {
        let refusal = one(cluster.run(command));
        assert!(matches!(refusal, Err(ControlError::PolicyViolation(_))));
    }
    assert_eq!(*cluster.state.image(), before);
}

#[test]
fn a_change_of_defaults_is_checked_again_after_a_change_of_a_protected_topic() {
    let mut cluster = with_broker();
    let resource = ConfigResource::Topic(cluster.create(topic("ledger", 1)).unwrap().id);
    set(
        &mut cluster,
        resource.clone(),
        "deletion.protection",
        "true",
    );
    let changes = setting(ConfigResource::Broker(None), "log.retention.ms", "60000");
    let checked = fingerprint(cluster.state.image(), &changes);
    cluster.create(topic("other", 1)).unwrap();
    assert_eq!(fingerprint(cluster.state.image(), &changes), checked);
    set(&mut cluster, resource, "retention.ms", "-1");
    assert_ne!(fingerprint(cluster.state.image(), &changes), checked);
}

#[test]
fn a_name_gets_another_log_only_from_the_topic_that_the_command_names() {
    let mut cluster = with_broker();
    let (old, live) = created_again(&mut cluster);
    let before = cluster.state.image().clone();
    assert_eq!(
        one(cluster.run(assignment(old, None))),
        Err(ControlError::TopicExists)
    );
    assert!(one(cluster.run(assignment(old, Some(TopicId([4; 16]))))).is_err());
    assert_eq!(*cluster.state.image(), before);

    for _ in 0..2 {
        assert_eq!(
            one(cluster.run(assignment(old, Some(live)))).unwrap().id,
            old
        );
        assert!(cluster.state.image().deleted_topics.is_retained(live));
    }
}

#[test]
fn groups_rejoin_only_after_the_former_log_has_reported_its_end() {
    let mut cluster = with_broker();
    let (old, live) = created_again(&mut cluster);
    cluster.run(assignment(old, Some(live)));
    let index = cluster.index;
    let mut report = |ends| {
        cluster.run(MetaCommand::AdvanceSuccession(SuccessionReport {
            topic: old,
            index,
            broker: BrokerId(1),
            ends,
            coordinator_shards: (0..COORDINATOR_SHARDS).collect(),
        }));
        let succession = &cluster.state.image().successions[&old];
        (succession.first_new_offset(0), succession.is_pending())
    };
    assert_eq!(report(Vec::new()), (0, true));
    assert_eq!(report(vec![((live, 0), Some(500))]), (500, true));
    assert_eq!(report(Vec::new()), (500, false));
}

#[test]
fn an_end_that_only_a_fenced_broker_knows_refuses_the_name_until_that_topic_is_purged() {
    let mut cluster = with_broker();
    let (old, live) = created_again(&mut cluster);
    cluster.run(MetaCommand::FenceBroker(cluster.broker(1)));
    assert!(one(cluster.run(assignment(old, Some(live)))).is_err());
    cluster.run(deletion(&[live], "", ""));
    assert!(one(cluster.run(assignment(old, None))).is_err());
    cluster.run(MetaCommand::PurgeTopics(Purge {
        topics: vec![live],
        index_max: u64::MAX,
        includes_tiers: true,
    }));
    one(cluster.run(assignment(old, None))).unwrap();
    assert!(
        cluster.state.image().has_pending_succession(old),
        "its groups must still rejoin"
    );
}
