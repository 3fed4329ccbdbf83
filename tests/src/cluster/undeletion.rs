//! Deletes a topic under its clients and undeletes it. The model keeps the topic meanwhile, so every
//! check of its records, transactions and offsets applies across the deletion.

mod gaps;
pub mod purges;
mod remains;

use config_tables::deletion::RETENTION_MS;
use control_api::calls::{AssignName, DeleteTopics};
use control_api::ids::TopicId;
use control_api::message::ConfigResource;
use control_api::readers::ReaderPolicy;
use control_api::succession::NameAssignment;
use dataplane::io::Io;
use std::path::{Path, PathBuf};

use super::broker::DATA;
use super::by_id::Place;
use super::coverage::Effect;
use super::run::start_some;
use super::workload::Work;
use super::{Cluster, committed, host};
use crate::sim::CrashKind;

const WAIT_MS_MAX: u64 = 30_000;

pub fn set_retention(cluster: &Cluster, retention_ms: u64) {
    let value = retention_ms.to_string();
    cluster.set_configs(ConfigResource::Broker(None), &[(RETENTION_MS, &value)]);
}

/// Returns false while the controllers have no majority.
pub fn delete(cluster: &Cluster, topic: TopicId) -> bool {
    let topics = vec![topic];
    committed::call(cluster, DeleteTopics { topics }).is_some_and(|it| it[0].is_ok())
}

pub fn assignment(
    cluster: &Cluster,
    topic: TopicId,
    name: &str,
    replaced: Option<TopicId>,
) -> NameAssignment {
    NameAssignment {
        topic,
        name: name.to_owned(),
        token: TopicId::random(|| cluster.clients.random_u64()),
        replaced,
        configs: None,
        readers: ReaderPolicy::default(),
    }
}

pub fn try_undelete(cluster: &Cluster, topic: TopicId, new_name: &str) -> bool {
    let assignment = assignment(cluster, topic, new_name, None);
    // The name is not free while a broker may not know of the deletion.
    let Some(results) = committed::call(cluster, AssignName(assignment)) else {
        return false;
    };
    assert_eq!(results[0].as_ref().map(|it| it.id), Ok(topic));
    true
}

/// `meanwhile` runs while the topic is deleted, and with `true` whenever the undeletion must wait.
pub(super) fn delete_for_a_while(
    cluster: &mut Cluster,
    work: &Work,
    place: &Place,
    mut meanwhile: impl FnMut(&mut Cluster, bool),
) {
    work.pending_undeletion.set(Some(place.id));
    if delete(cluster, place.id) {
        work.undeleted.borrow_mut().insert(place.id);
        meanwhile(cluster, false);
        let deadline = cluster.clients.now().after_ms(WAIT_MS_MAX);
        while !try_undelete(cluster, place.id, &place.topic) {
            assert!(cluster.clients.now() < deadline, "{place} stays deleted");
            meanwhile(cluster, true);
        }
        cluster.coverage.count(Effect::TopicUndeleted);
        let control = cluster.control.borrow();
        let mut states = control.image().replica_states.values();
        if states.any(|it| !it.missed_markers.is_empty()) {
            cluster.coverage.count(Effect::MarkerMissedWhileDeleted);
        }
    }
    work.pending_undeletion.set(None);
}

/// Gives a loaded replacement its name, while a broker is killed.
pub(super) fn assign_amid_kills(cluster: &mut Cluster, topic: TopicId, name: &str) {
    let victim = cluster.pick(cluster.brokers().collect()).unwrap();
    cluster.pass(cluster.draw(1_000) >> cluster.draw(10));
    cluster.crash(victim, CrashKind::ProcessKilled);
    let deadline = cluster.clients.now().after_ms(WAIT_MS_MAX);
    while !try_undelete(cluster, topic, name) {
        assert!(cluster.clients.now() < deadline, "{name} stays hidden");
        start_some(cluster, 20);
        cluster.pass(50);
    }
    start_some(cluster, 1);
}

/// Ends the retention of all deleted topics. Every broker must then erase their files.
pub(super) fn check_erased(cluster: &Cluster) {
    let deleted = cluster.control.borrow().image().deleted_topics.clone();
    let retained = Vec::from_iter(deleted.all_retained().map(|it| it.record.id));
    set_retention(cluster, 0);
    let topics = Path::new(DATA).join("topics");
    let is_retained = |path: &PathBuf| {
        let text = path.to_string_lossy();
        path.starts_with(&topics) && retained.iter().any(|id| text.contains(&id.to_string()))
    };
    let deadline = cluster.clients.now().after_ms(WAIT_MS_MAX);
    for broker in cluster.brokers() {
        let paths = || cluster.simulation.paths(&host(broker));
        while let Some(path) = paths().into_iter().find(is_retained) {
            assert!(
                cluster.clients.now() < deadline,
                "broker {broker} keeps {}",
                path.display()
            );
            cluster.pass(200);
        }
    }
    cluster
        .coverage
        .add(Effect::RetainedTopicErased, retained.len() as u64);
}
