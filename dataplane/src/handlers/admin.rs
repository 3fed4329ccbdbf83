//! What the handlers of administrative requests share: refusals with a text for the client, questions to the control plane
//! with one result per item, and letting this broker's own metadata catch up with a change.

use super::audit;
use crate::io::Io;
use crate::limits::ADMIN_ITEMS_MAX;
use crate::partition::partitions::Partitions;
use crate::request::access::Access;
use crate::request::errors::control_error_code;
use crate::shard::services::Services;
use crate::task::select;
use config_tables::topic_config::enables_tiering;
use control_api::calls::{Call, TopicResults};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::security::acl::{Operation, ResourceType};
use wire::ErrorCode;

/// How long a change that is made may keep its answer waiting until this broker has seen it. Answered sooner than that, a
/// client could be told by its next request that what it created does not exist.
/// A client that says that it does not want to wait is made to wait the minimum, which is far more than it usually takes.
const CATCH_UP_MS_MIN: u64 = 500;
const CATCH_UP_MS_MAX: u64 = 5_000;

/// How long a topic that this broker does not know may take to become known: it may have been created through another
/// broker a moment ago.
const UNKNOWN_TOPIC_WAIT_MS: u64 = 200;

/// How long a change may take to be known to every shard, and new partitions to be led.
const READY_WAIT_MS: u64 = 2_000;

/// How long a broker that has just been started keeps what would need replicas: it may be the only one that can have them, and the control
/// plane does not count on it yet.
const SERVICE_WAIT_MS: u64 = 5_000;

/// The controllers get this long to respond however short the request's timeout is, so that a slow commit is not reported as a failure.
const CONTROLLER_WAIT_MS_MIN: u64 = 5_000;

/// Texts often quote the client, whose names may be longer than a response's strings can be.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Why one item of a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) code: ErrorCode,
    pub(super) message: String,
}

impl Refusal {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        while message.len() > MESSAGE_BYTES_MAX {
            message.pop();
        }
        Refusal { code, message }
    }

    pub(super) fn invalid_request(message: impl Into<String>) -> Self {
        Refusal::new(ErrorCode::InvalidRequest, message)
    }

    /// The code says it all, as in Kafka.
    pub(super) fn without_words(code: ErrorCode) -> Self {
        Refusal::new(code, "")
    }

    pub(super) fn unknown_topic() -> Self {
        Refusal::from(ControlError::UnknownTopic)
    }

    /// The client lacks a permission on a resource of this type.
    pub(super) fn denied(resource_type: ResourceType) -> Self {
        let (code, message) = denial(resource_type);
        Refusal::new(code, message)
    }

    /// For every item of a request with more than `ADMIN_ITEMS_MAX`.
    pub(super) fn too_many_items() -> Self {
        Refusal::new(
            ErrorCode::PolicyViolation,
            "Unable to perform excessively large batch operation.",
        )
    }
}

impl From<ControlError> for Refusal {
    fn from(error: ControlError) -> Self {
        let message = match &error {
            ControlError::UnknownTopic => "This server does not host this topic-partition.".into(),
            other => other.to_string(),
        };
        Refusal::new(control_error_code(&error), message)
    }
}

/// Kafka's error for a missing permission on a resource of this type, and its default message.
pub(super) fn denial(resource_type: ResourceType) -> (ErrorCode, &'static str) {
    match resource_type {
        ResourceType::Topic => (
            ErrorCode::TopicAuthorizationFailed,
            "Topic authorization failed.",
        ),
        ResourceType::Group => (
            ErrorCode::GroupAuthorizationFailed,
            "Group authorization failed.",
        ),
        ResourceType::Cluster => (
            ErrorCode::ClusterAuthorizationFailed,
            "Cluster authorization failed.",
        ),
        ResourceType::TransactionalId => (
            ErrorCode::TransactionalIdAuthorizationFailed,
            "Transactional Id authorization failed.",
        ),
        ResourceType::DelegationToken | ResourceType::User => (
            ErrorCode::DelegationTokenAuthorizationFailed,
            "Delegation Token authorization failed.",
        ),
    }
}

/// Checks the permission of an API that acts on the cluster.
pub(super) fn check_cluster(access: &Access<'_>) -> Result<(), Refusal> {
    let checked = access.check_cluster();
    checked.map_err(|message| Refusal::new(ErrorCode::ClusterAuthorizationFailed, message))
}

/// A result's error code and text, as responses carry them.
pub(super) fn outcome<T>(result: &Result<T, Refusal>) -> (i16, Option<&str>) {
    match result {
        Ok(_) => (ErrorCode::None as i16, None),
        Err(refusal) => {
            let message = Some(&*refusal.message).filter(|message| !message.is_empty());
            (refusal.code as i16, message)
        }
    }
}

/// Splits the items that are to be asked for from the refusals; [`merge`] puts the answers where the items were.
pub(super) fn split<P>(
    planned: impl IntoIterator<Item = Result<P, Refusal>>,
) -> (Vec<P>, Vec<Result<(), Refusal>>) {
    let mut asked = Vec::new();
    let verdicts = planned.into_iter();
    let verdicts = verdicts
        .map(|plan| plan.map(|item| asked.push(item)))
        .collect();
    (asked, verdicts)
}

/// One result per item of the request, in its order.
pub(super) fn merge<T, E: Into<Refusal>>(
    verdicts: Vec<Result<(), Refusal>>,
    answers: Vec<Result<T, E>>,
) -> Vec<Result<T, Refusal>> {
    let mut answers = answers.into_iter();
    let results = verdicts.into_iter().map(|verdict| {
        verdict?;
        let answer = answers
            .next()
            .expect("every requested item should have a result");
        answer.map_err(Into::into)
    });
    results.collect()
}

/// Waits until the control plane counts on this broker, or a moment if it does not.
pub(super) async fn wait_for_service<I: Io>(services: &Services<I>) {
    let deadline = services.io.now().after_ms(SERVICE_WAIT_MS);
    services
        .metadata
        .wait_until(deadline, || services.metadata.is_registered())
        .await;
}

/// Changes `items` topics, but gives up after the request's `timeout_ms`, if that is positive. The change may still be made then.
pub(super) async fn ask_topics_within<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    call: impl Call<Reply = TopicResults>,
    items: usize,
    timeout_ms: i32,
) -> TopicResults {
    let asking = audit::call_batch(services, access, call);
    let Ok(timeout_ms @ 1..) = u64::try_from(timeout_ms) else {
        return asking.await;
    };
    let deadline = services
        .io
        .now()
        .after_ms(timeout_ms.max(CONTROLLER_WAIT_MS_MIN));
    let results = select::until(&services.io, deadline, asking).await;
    results.unwrap_or_else(|| vec![Err(ControlError::Unavailable); items])
}

/// Waits until this broker has seen a change that was made, at most about as long as the client waits.
pub(super) async fn catch_up<I: Io>(
    services: &Services<I>,
    wait_ms: u64,
    seen: impl Fn(&MetadataImage) -> bool,
) {
    let wait_ms = wait_ms.clamp(CATCH_UP_MS_MIN, CATCH_UP_MS_MAX);
    services.metadata.wait_for_image(wait_ms, seen).await;
}

/// Waits until every shard has seen what this one has, and serves what it is to lead of these topics: a client hears of the leader
/// as soon as a topic exists and goes there at once, while logs are still being made.
pub(super) async fn wait_until_ready<I: Io>(
    services: &Services<I>,
    topics: impl Iterator<Item = TopicId>,
) {
    services
        .readiness
        .on_every_shard(topics, READY_WAIT_MS)
        .await;
}

/// Waits a moment for topics that this broker does not know yet.
pub(super) async fn wait_for_topics<I: Io>(services: &Services<I>, names: &[&str]) {
    let known = |image: &MetadataImage| {
        let mut names = names.iter();
        names.all(|name| image.topic_ids.contains_key(*name))
    };
    services
        .metadata
        .wait_for_image(UNKNOWN_TOPIC_WAIT_MS, known)
        .await;
}

/// As [`wait_for_topics`], for those on which the client may do `operation`. To wait for others would reveal that they do not exist.
pub(super) async fn wait_for_permitted_topics<'a, I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    operation: Operation,
    names: impl Iterator<Item = &'a str>,
) {
    let names = names.take(ADMIN_ITEMS_MAX);
    let names = names.filter(|name| access.may_silently(operation, ResourceType::Topic, name));
    wait_for_topics(services, &names.collect::<Vec<_>>()).await;
}

/// Rejects `remote.storage.enable=true` on a broker without an object store, as Kafka does.
pub(super) fn check_store<I: Io>(
    partitions: &Partitions<I>,
    name: &str,
    value: &str,
) -> Result<(), Refusal> {
    if !enables_tiering(name, value) || partitions.remote.store.is_configured() {
        return Ok(());
    }
    let text = "Tiered storage is disabled: this broker was started without --tiered-store.";
    Err(Refusal::new(ErrorCode::InvalidConfig, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_come_back_in_the_places_of_their_items() {
        let refused = || Refusal::invalid_request("no");
        let (asked, verdicts) = split([Ok('a'), Err(refused()), Ok('c')]);
        assert_eq!(asked, ['a', 'c']);
        let merged = merge(verdicts, vec![Ok(1), Err(ControlError::UnknownTopic)]);
        assert_eq!(
            merged,
            [Ok(1), Err(refused()), Err(Refusal::unknown_topic())]
        );
    }

    #[test]
    fn a_text_that_quotes_a_long_name_is_cut_between_characters() {
        let refusal = Refusal::invalid_request("é".repeat(40_000) + "x");
        assert_eq!(refusal.message, "é".repeat(MESSAGE_BYTES_MAX / 2));
        let odd = Refusal::invalid_request("x".to_owned() + &"é".repeat(40_000));
        assert_eq!(odd.message.len(), MESSAGE_BYTES_MAX - 1);
    }

    #[test]
    fn a_success_has_no_text() {
        assert_eq!(outcome(&Ok(())), (0, None));
        let refusal: Result<(), _> = Err(Refusal::invalid_request("why"));
        assert_eq!(outcome(&refusal), (42, Some("why")));
    }
}
