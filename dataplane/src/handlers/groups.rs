//! What the handlers of requests about groups share: questions to the shards that coordinate them and to the control plane, and what a
//! client is told.

use super::staleness::Staleness;
use crate::coordination::ownership::{check_coordinator, home_of};
use crate::io::Io;
use crate::messages::consumer_group::{ConsumerDescription, ConsumerDescriptions};
use crate::messages::group::{
    Change, ChangeAnswer, ChangeRefusal, Description, Descriptions, GroupQuestion, Name, Sender,
};
use crate::partition::placement::routes::ShardId;
use crate::request::access::Access;
use crate::request::context::RequestContext;
use crate::request::errors::control_error_code;
use crate::shard::calls::question::Answer;
use crate::shard::owner_reports;
use crate::shard::services::Services;
use crate::task::calls::{Call, CallId};
use crate::task::pace::Pace;
use control_api::calls::SummarizeGroups;
use control_api::groups::{GroupSummaries, GroupSummary};
use control_api::message::ControlError;
use control_api::owners::Subject;
use wire::ErrorCode;

/// Bytes of names that one question carries; more become several.
const QUESTION_BYTES_MAX: usize = 256 * 1024;

/// Of a group that has members.
pub(super) const NAME_BYTES_MAX: usize = 1024;

/// Names of a group's states and type, as the protocol has them.
pub(super) const EMPTY: &str = "Empty";
pub(super) const STABLE: &str = "Stable";
pub(super) const DEAD: &str = "Dead";
pub(super) const CLASSIC: &str = "classic";

/// Checks the API's permission on a group.
pub(super) fn authorize(access: &Access<'_>, group: &str) -> Result<(), ErrorCode> {
    match access.allows(group) {
        true => Ok(()),
        false => Err(ErrorCode::GroupAuthorizationFailed),
    }
}

/// Has the group's state charged to the client's principal. The client must be authorized.
pub(super) async fn report_owner<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    group: &str,
) {
    owner_reports::report(services, context.peer, Subject::Group(group)).await;
}

/// The groups on which the client has the API's permission, and the others.
pub(super) async fn split_by_permission<'a>(
    access: &Access<'_>,
    groups: impl Iterator<Item = &'a str>,
) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    let mut pace = Pace::default();
    for group in groups {
        if access.has_authorizer() {
            pace.step().await;
        }
        match access.allows(group) {
            true => allowed.push(group),
            false => denied.push(group),
        }
    }
    (allowed, denied)
}

/// Asks the shard that coordinates a group, if this broker does.
pub(super) async fn ask_coordinator<I: Io, A: Answer>(
    services: &Services<I>,
    group: &str,
    question: impl FnOnce(CallId<A>, String) -> GroupQuestion,
) -> Result<A, ErrorCode> {
    let home = coordinating_shard(services, group)?;
    let question = |call| question(call, group.to_owned());
    services.peers.ask_coordinator(home, question).await
}

fn coordinating_shard<I: Io>(services: &Services<I>, group: &str) -> Result<ShardId, ErrorCode> {
    Staleness::of_coordinator(services).check_coordinator()?;
    check_coordinator(&services.image(), services.broker, group)?;
    Ok(home_of(group, services.peers.count()))
}

/// As [`ask_coordinator`], for what only groups with members are asked: none of them has an empty name, or one that the control plane
/// does not take.
pub(super) async fn ask_about_members<I: Io, A: Answer>(
    services: &Services<I>,
    group: &str,
    question: impl FnOnce(CallId<A>, String) -> GroupQuestion,
) -> Result<A, ErrorCode> {
    match (1..=NAME_BYTES_MAX).contains(&group.len()) {
        true => ask_coordinator(services, group, question).await,
        false => Err(ErrorCode::InvalidGroupId),
    }
}

/// Has the group's coordinator change what the group has committed.
pub(super) async fn change<I: Io>(
    services: &Services<I>,
    group: &str,
    change: Change,
) -> Result<(), ErrorCode> {
    change_result(send_change(services, group, change).await?.await)
}

/// Sends a change without waiting for its result.
pub(super) async fn send_change<I: Io>(
    services: &Services<I>,
    group: &str,
    change: Change,
) -> Result<Call<ChangeAnswer>, ErrorCode> {
    let home = coordinating_shard(services, group)?;
    let question = |call| GroupQuestion::Change(call, group.to_owned(), Box::new(change));
    services.peers.send_to_coordinator(home, question).await
}

pub(super) fn change_result(changed: ChangeAnswer) -> Result<(), ErrorCode> {
    changed.map_err(|refusal| match refusal {
        ChangeRefusal::Now(error) => error,
        ChangeRefusal::Later(error) => error_code(&error),
    })
}

/// Who a request says that it comes from.
pub(super) fn sender(member_id: &str, instance_id: Option<&str>, generation: i32) -> Sender {
    Sender {
        member_id: Name::from(member_id),
        instance_id: instance_id.map(Name::from),
        generation,
    }
}

/// What the groups' coordinators know of them, in order: `None` of one that is not in memory.
pub(super) async fn describe<I: Io>(
    services: &Services<I>,
    names: &[&str],
) -> Vec<Result<Option<Description>, ErrorCode>> {
    let of = |Descriptions(described)| described;
    ask_coordinators(services, names, GroupQuestion::Describe, of).await
}

/// The same for groups of the consumer protocol. A classic group is not found, and one that is not in memory is empty.
pub(super) async fn describe_consumers<I: Io>(
    services: &Services<I>,
    names: &[&str],
) -> Vec<Result<ConsumerDescription, ErrorCode>> {
    let of = |ConsumerDescriptions(described)| described;
    ask_coordinators(services, names, GroupQuestion::DescribeConsumers, of).await
}

/// What the control plane has of these groups, in order.
pub(super) async fn stored<I: Io>(
    services: &Services<I>,
    names: Vec<String>,
) -> Vec<Result<GroupSummary, ErrorCode>> {
    let mut found = Vec::with_capacity(names.len());
    for part in portions(names, String::len) {
        found.extend(summarize(services, part).await);
    }
    found
}

async fn summarize<I: Io>(
    services: &Services<I>,
    names: Vec<String>,
) -> Vec<Result<GroupSummary, ErrorCode>> {
    let (count, groups) = (names.len(), names.clone());
    let known = match services
        .peers
        .call_controller(SummarizeGroups { groups })
        .await
    {
        Ok(GroupSummaries(known)) => known,
        Err(error) => return vec![Err(error_code(&error)); count],
    };
    let mut known = known.into_iter().peekable();
    let found = names
        .iter()
        .map(|name| known.next_if(|group| group.name == *name));
    found
        .map(|group| group.ok_or(ErrorCode::GroupIdNotFound))
        .collect()
}

/// The message of GROUP_ID_NOT_FOUND, as in Kafka.
pub(super) fn not_found(name: &str) -> String {
    match name.len() <= NAME_BYTES_MAX {
        true => format!("Group {name} not found."),
        false => "The group was not found.".to_owned(),
    }
}

/// Asks each shard of this broker about the groups that it coordinates; whether the broker does, they say.
pub(super) async fn ask_coordinators<I: Io, A: Answer, T>(
    services: &Services<I>,
    names: &[&str],
    question: impl Fn(CallId<A>, Vec<String>) -> GroupQuestion,
    of: impl Fn(A) -> Vec<Result<T, ErrorCode>>,
) -> Vec<Result<T, ErrorCode>> {
    if let Err(error) = Staleness::of_coordinator(services).check_coordinator() {
        return names.iter().map(|_| Err(error)).collect();
    }
    let shards = services.peers.count();
    let unknown = names
        .iter()
        .map(|_| Err(ErrorCode::CoordinatorNotAvailable));
    let mut found: Vec<Result<T, ErrorCode>> = unknown.collect();
    for home in (0..shards).map(ShardId) {
        let places = (0..names.len()).filter(|place| home_of(names[*place], shards) == home);
        let places: Vec<usize> = places.collect();
        if places.is_empty() {
            continue;
        }
        let own = places
            .iter()
            .map(|place| names[*place].to_owned())
            .collect();
        let question = |call| question(call, own);
        match services.peers.ask_coordinator(home, question).await {
            Ok(answer) => {
                let own = places.into_iter().zip(of(answer));
                own.for_each(|(place, one)| found[place] = one);
            }
            Err(error) => places
                .into_iter()
                .for_each(|place| found[place] = Err(error)),
        }
    }
    found
}

/// What a client of a group is told. It looks the coordinator up again and tries again after either of the first two.
pub(super) fn error_code(error: &ControlError) -> ErrorCode {
    match error {
        ControlError::Unavailable | ControlError::NotLeader { .. } => {
            ErrorCode::CoordinatorNotAvailable
        }
        // A later coordinator or generation is in the way. Who asks the coordinator again learns which.
        ControlError::FencedCommit => ErrorCode::NotCoordinator,
        // The transaction ended after it was verified. The retry is verified again, and learns why.
        ControlError::TransactionEnded => ErrorCode::CoordinatorLoadInProgress,
        other => control_error_code(other),
    }
}

/// Cuts a list so that each part's names come to about [`QUESTION_BYTES_MAX`] at most.
pub(super) fn portions<T>(items: Vec<T>, bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    /// What each takes beside its name, generously.
    const ITEM_BYTES: usize = 64;
    let mut portions: Vec<Vec<T>> = Vec::new();
    let mut room = 0;
    for item in items {
        let needed = ITEM_BYTES + bytes(&item);
        match portions.last_mut().filter(|_| needed <= room) {
            Some(portion) => portion.push(item),
            None => {
                portions.push(vec![item]);
                room = QUESTION_BYTES_MAX;
            }
        }
        room = room.saturating_sub(needed);
    }
    portions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_asked_for_in_order_and_some_at_a_time() {
        let names: Vec<String> = (0..3000)
            .map(|number| format!("{number:0>200}"))
            .chain(["x".repeat(QUESTION_BYTES_MAX * 2), "last".to_owned()])
            .collect();
        let parts = portions(names.clone(), String::len);
        assert!(parts.len() > 2);
        assert_eq!(parts.concat(), names);
        let small = parts.iter().filter(|part| part.len() > 1);
        for part in small {
            let bytes: usize = part.iter().map(String::len).sum();
            assert!(bytes <= QUESTION_BYTES_MAX);
        }
    }

    #[test]
    fn what_may_pass_sends_the_client_to_look_for_the_coordinator_again() {
        let code = error_code(&ControlError::Unavailable);
        assert_eq!(code, ErrorCode::CoordinatorNotAvailable);
        let code = error_code(&ControlError::FencedCommit);
        assert_eq!(code, ErrorCode::NotCoordinator);
    }
}
