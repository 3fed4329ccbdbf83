//! Topics that come into being because a client asks for their metadata.

use super::audit;
use super::{admin, mutation_quota, new_topics};
use crate::io::Io;
use crate::security::quota::MutationQuota;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::services::Services;
use crate::task::lasting::lasting;
use crate::task::pace::Pace;
use crate::task::select;
use config_tables::topic_config::{broker_value, is_reserved_topic};
use control_api::audit::Actor;
use control_api::calls::CreateTopics;
use control_api::ids::TopicId;
use control_api::message::{ControlError, NewTopic};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;
use wire::ErrorCode;

/// How long the answer waits for the control plane. A client that gets no leader asks again soon, and the request made here
/// goes on meanwhile; while there is no majority, the topics that do exist are to be answered without much delay.
const CREATE_WAIT_MS: u64 = 300;

/// How long the answer waits for this broker to know the new topics, so that it can name their partitions at once. Kafka
/// answers without waiting and makes the client ask again.
const CREATED_WAIT_MS: u64 = 500;

/// Topics that a shard has under way at a time; the others are created when their client asks again.
const CREATED_TOPICS_MAX: usize = 1_000;

/// Whoever works on one call to the controllers or its outcome sends and answers no heartbeat meanwhile.
const TOPICS_PER_CALL_MAX: usize = 100;

/// The topics that this shard has asked the controllers for, and has no answer yet. Who names one of them too only waits.
pub(crate) type UnderWay = Rc<RefCell<HashSet<String>>>;

/// `auto.create.topics.enable`.
pub(super) fn is_enabled<I: Io>(services: &Services<I>) -> bool {
    let configs = configs_of_broker(&services.image(), services.broker);
    broker_value(&configs, "auto.create.topics.enable") == "true"
}

/// Creates topics with the defaults of the cluster, and says what to answer for each of those that are still unknown then.
pub(super) async fn create<'a, I: Io>(
    services: &Rc<Services<I>>,
    under_way: &UnderWay,
    actor: Actor,
    quota: Option<MutationQuota>,
    names: &[&'a str],
    pace: &mut Pace,
) -> HashMap<&'a str, ErrorCode> {
    let mut awaited = Vec::new();
    let mut errors: HashMap<&str, ErrorCode> = HashMap::with_capacity(names.len());
    for name in names.iter().copied() {
        pace.step().await;
        if !new_topics::is_topic_name(name) || is_reserved_topic(name) {
            errors.insert(name, ErrorCode::InvalidTopicException);
            continue;
        }
        errors.insert(name, ErrorCode::LeaderNotAvailable);
        if awaited.len() < CREATED_TOPICS_MAX {
            awaited.push(name);
        }
    }
    if awaited.is_empty() {
        return errors;
    }
    let asking = async {
        admin::wait_for_service(services).await;
        let asked = ask(
            services.clone(),
            under_way.clone(),
            actor,
            quota,
            claim(under_way, &awaited),
        );
        lasting(&services.io, asked).await
    };
    let deadline = services.io.now().after_ms(CREATE_WAIT_MS);
    let Some(failed) = select::until(&services.io, deadline, asking).await else {
        return errors;
    };
    errors.extend((awaited.iter()).filter_map(|name| Some((*name, *failed.get(*name)?))));
    awaited.retain(|name| !failed.contains_key(*name));
    let known = |image: &control_api::image::MetadataImage| {
        let mut awaited = awaited.iter();
        awaited.all(|name| image.topic_ids.contains_key(*name))
    };
    services
        .metadata
        .wait_for_image(CREATED_WAIT_MS, known)
        .await;
    errors
}

/// Those that were not under way, and are now.
fn claim(under_way: &UnderWay, names: &[&str]) -> Vec<String> {
    let mut under_way = under_way.borrow_mut();
    let room = CREATED_TOPICS_MAX - under_way.len();
    let names = names.iter().map(|name| (*name).to_owned());
    let new = names.filter(|name| under_way.insert(name.clone()));
    new.take(room).collect()
}

/// Returns those that could not be created.
async fn ask<I: Io>(
    services: Rc<Services<I>>,
    under_way: UnderWay,
    actor: Actor,
    quota: Option<MutationQuota>,
    names: Vec<String>,
) -> HashMap<String, ErrorCode> {
    let mut failed = HashMap::new();
    for names in names.chunks(TOPICS_PER_CALL_MAX) {
        let partitions = new_topics::default_partitions(&services.image(), services.broker);
        let replication_factor =
            new_topics::default_replication_factor(&services.image(), services.broker);
        let mutations = u64::try_from(partitions).unwrap_or(0);
        let is_allowed = |_: &&String| mutation_quota::try_charge(&services, quota, mutations);
        let (names, throttled) = names.split_at(names.iter().take_while(is_allowed).count());
        for name in throttled {
            services
                .metrics
                .families
                .quotas
                .controller_mutation
                .count
                .inc();
            under_way.borrow_mut().remove(name);
            failed.insert(name.clone(), ErrorCode::ThrottlingQuotaExceeded);
        }
        let topics = names.iter().map(|name| NewTopic {
            name: name.clone(),
            id: TopicId::random(|| services.io.random_u64()),
            partitions,
            replication_factor,
            assignment: Vec::new(),
            configs: BTreeMap::new(),
        });
        let topics = Vec::from_iter(topics);
        let request = CreateTopics {
            topics: topics.clone(),
            validate_only: false,
        };
        let results = services.peers.call_controller_batch(request).await;
        for (topic, result) in topics.iter().zip(results) {
            let name = &topic.name;
            audit::log_implicit_topic(&actor, topic, &result);
            under_way.borrow_mut().remove(name);
            mutation_quota::refund_if_refused(&services, quota, mutations, &result);
            let code = result.err().as_ref().and_then(failure);
            failed.extend(code.map(|code| (name.clone(), code)));
        }
    }
    failed
}

/// What a client is told about a topic that could not be created; `None` if it was created by someone else a moment ago.
/// LEADER_NOT_AVAILABLE makes it ask again soon.
fn failure(error: &ControlError) -> Option<ErrorCode> {
    Some(match error {
        ControlError::TopicExists => return None,
        ControlError::Unavailable | ControlError::NotLeader { .. } => ErrorCode::LeaderNotAvailable,
        ControlError::InvalidTopic(_) => ErrorCode::InvalidTopicException,
        ControlError::InvalidReplicationFactor(_) => ErrorCode::InvalidReplicationFactor,
        ControlError::PolicyViolation(_) => ErrorCode::PolicyViolation,
        ControlError::UnknownTopic
        | ControlError::InvalidPartitions(_)
        | ControlError::InvalidAssignment(_)
        | ControlError::InvalidConfig(_)
        | ControlError::InvalidRequest(_)
        | ControlError::DuplicateBroker
        | ControlError::StaleBrokerEpoch
        | ControlError::UnknownBroker
        | ControlError::RemovedBroker
        | ControlError::WrongCluster(_)
        | ControlError::FencedCommit
        | ControlError::UnsupportedVersion
        | ControlError::UnknownGroup
        | ControlError::UnknownCredential
        | ControlError::LimitReached(_)
        | ControlError::TransactionEnded
        | ControlError::UnsupportedLevel(_) => ErrorCode::UnknownTopicOrPartition,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_pass_makes_the_client_ask_again() {
        let again = Some(ErrorCode::LeaderNotAvailable);
        assert_eq!(failure(&ControlError::Unavailable), again);
        let refused = ControlError::InvalidTopic("collides".to_owned());
        let invalid = Some(ErrorCode::InvalidTopicException);
        assert_eq!(failure(&refused), invalid);
        assert_eq!(failure(&ControlError::TopicExists), None);
    }
}
