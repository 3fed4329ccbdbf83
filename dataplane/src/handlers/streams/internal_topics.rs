//! Creates the missing internal topics of a Streams group, with the permissions and the quota of the member that sent the heartbeat.

use crate::handlers::admin::{self, Refusal};
use crate::handlers::auto_create::UnderWay;
use crate::handlers::{audit, mutation_quota, new_topics};
use crate::io::Io;
use crate::request::context::RequestContext;
use crate::shard::Shard;
use crate::shard::services::Services;
use crate::task::lasting::lasting;
use crate::task::select;
use control_api::calls::CreateTopics;
use control_api::groups::topology::InternalTopic;
use control_api::ids::TopicId;
use control_api::message::{ControlError, NewTopic};
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use std::rc::Rc;

/// The creation goes on after this, and the next heartbeat sees its result.
const WAIT_MS_MAX: u64 = 1_000;
/// The next heartbeat creates the rest.
const TOPICS_MAX: usize = 100;
const FAILURES_SHOWN_MAX: usize = 3;

/// Returns what to append to the status, if some could not be created.
pub(crate) async fn create<I: Io>(
    shard: &Rc<Shard<I>>,
    under_way: &UnderWay,
    context: &RequestContext<'_>,
    missing: Vec<InternalTopic>,
) -> Option<String> {
    let (access, quota) = (
        &context.access,
        mutation_quota::of_client(&shard.services, context),
    );
    let may_create_any =
        access.may_silently(Operation::Create, ResourceType::Cluster, CLUSTER_NAME);
    let (mut denied, mut failures, mut topics) = (Vec::new(), Vec::new(), Vec::new());
    let missing = missing
        .into_iter()
        .filter(|it| !under_way.borrow().contains(&it.name));
    for topic in missing.take(TOPICS_MAX) {
        if !may_create_any && !access.may(Operation::Create, ResourceType::Topic, &topic.name) {
            denied.push(topic.name);
        } else if let Err(refusal) = topic
            .configs
            .iter()
            .try_for_each(|(name, value)| admin::check_store(&shard.partitions, name, value))
        {
            failures.push(format!("{} ({})", topic.name, refusal.message));
        } else if mutation_quota::try_charge(&shard.services, quota, mutations(topic.partitions)) {
            under_way.borrow_mut().insert(topic.name.clone());
            topics.push(new_topic(&shard.services, topic));
        } else {
            failures.push(format!(
                "{} (The throttling quota has been exceeded.)",
                topic.name
            ));
        }
    }
    let (owner, under_way) = (shard.clone(), under_way.clone());
    let actor = access.actor();
    let creating = lasting(&shard.io, async move {
        let results = owner
            .peers
            .call_controller_batch(CreateTopics {
                topics: topics.clone(),
                validate_only: false,
            })
            .await;
        let failures = topics.iter().zip(results).filter_map(|(topic, result)| {
            under_way.borrow_mut().remove(&topic.name);
            audit::log_implicit_topic(&actor, topic, &result);
            mutation_quota::refund_if_refused(
                &owner.services,
                quota,
                mutations(topic.partitions),
                &result,
            );
            let error = result
                .err()
                .filter(|error| *error != ControlError::TopicExists)?;
            Some(format!(
                "{} ({:.500})",
                topic.name,
                Refusal::from(error).message
            ))
        });
        Vec::from_iter(failures)
    });
    failures.extend(
        select::until(&shard.io, shard.io.now().after_ms(WAIT_MS_MAX), creating)
            .await
            .unwrap_or_default(),
    );
    failures.truncate(FAILURES_SHOWN_MAX);
    match (denied.is_empty(), failures.is_empty()) {
        (false, _) => Some(format!(
            "; Unauthorized to CREATE on topics {}.",
            denied.join(", ")
        )),
        (true, false) => Some(format!("; Creation failed: {}.", failures.join(", "))),
        (true, true) => None,
    }
}

fn mutations(partitions: i32) -> u64 {
    u64::try_from(partitions).unwrap_or(0)
}

fn new_topic<I: Io>(services: &Services<I>, topic: InternalTopic) -> NewTopic {
    NewTopic {
        name: topic.name,
        id: TopicId::random(|| services.io.random_u64()),
        partitions: topic.partitions,
        replication_factor: match topic.replication_factor {
            0 | -1 => new_topics::default_replication_factor(&services.image(), services.broker),
            factor => factor,
        },
        assignment: Vec::new(),
        configs: topic.configs,
    }
}
