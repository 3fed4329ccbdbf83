//! AlterPartitionReassignments: moves replicas of partitions to other brokers, or takes that back (KIP-455). The answer says that it has
//! begun; ListPartitionReassignments says what is still under way.

use super::admin::{self, Refusal, outcome};
use super::audit;
use super::list_partition_reassignments::ongoing;
use super::partitions;
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use control_api::calls::ReassignPartitions;
use control_api::cordon;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::partitions::{OngoingReassignment, Reassignment, ReassignmentRefusal};
use std::collections::HashSet;
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

/// A partition that a request names, with its topic.
type Named<'a> = (&'a str, ReassignablePartition<'a>);

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AlterPartitionReassignmentsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let topics: Vec<&str> = request.topics.iter().map(|topic| topic.name).collect();
    let named = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.into_iter();
        partitions.map(move |partition| (topic.name, partition))
    });
    let named: Vec<Named<'_>> = named.collect();
    let allowed = admin::check_cluster(&context.access);
    if allowed.is_ok() {
        admin::wait_for_topics(services, &topics).await;
    }

    let image = services.image();
    let factor_may_change = request.allow_replication_factor_change;
    let (whole, results) = match &allowed {
        // Kafka repeats a denial for every partition.
        Err(_) => (allowed.clone(), vec![allowed.clone(); named.len()]),
        Ok(()) => match begin(services, &context.access, &image, &named, factor_may_change).await {
            Ok(results) => (Ok(()), results),
            Err(refusal) => (Err(refusal), Vec::new()),
        },
    };
    let (error_code, error_message) = outcome(&whole);
    let results = &results[..];
    let done = || {
        named
            .iter()
            .zip(results)
            .filter(|(_, result)| result.is_ok())
    };
    let seen = |later: &MetadataImage| done().all(|(one, _)| shows(later, &image, one));
    admin::catch_up(services, context.ms_left(services.io.now()), seen).await;
    admin::wait_until_ready(services, std::iter::empty()).await;

    let answers = named.iter().zip(results).map(|((_, partition), result)| {
        let (error_code, error_message) = outcome(result);
        ReassignablePartitionResponse {
            partition_index: partition.partition_index,
            error_code,
            error_message,
        }
    });
    let answers: Vec<ReassignablePartitionResponse<'_>> = answers.collect();
    let mut rest = &answers[..];
    let responses = request.topics.iter().map(|topic| {
        let (own, others) = rest.split_at(topic.partitions.len().min(rest.len()));
        rest = others;
        ReassignableTopicResponse {
            name: topic.name,
            partitions: Array::from(own),
        }
    });
    let responses: Vec<ReassignableTopicResponse<'_>> = responses.collect();
    let response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: factor_may_change || allowed.is_err(),
        error_code,
        error_message,
        responses: Array::from(&responses),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// One result for each partition, or what is wrong with the whole request.
async fn begin<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    image: &MetadataImage,
    named: &[Named<'_>],
    factor_may_change: bool,
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    Staleness::of(services).check_admin()?;
    if named.len() > ADMIN_ITEMS_MAX {
        return Err(Refusal::too_many_items());
    }
    // What another operator changes between this look and the proposal is not seen.
    let under_way = match factor_may_change {
        true => None,
        false => Some(ongoing(services).await?),
    };
    let planned = named.iter().map(|(topic, partition)| {
        let wanted = reassignment(image, topic, partition)?;
        let same_factor = |under_way| check_factor(image, under_way, &wanted);
        under_way.as_deref().map_or(Ok(()), same_factor)?;
        Ok(wanted)
    });
    let (partitions, verdicts) = admin::split(planned);
    if partitions.is_empty() {
        return Ok(admin::merge::<_, Refusal>(verdicts, Vec::new()));
    }
    let request = ReassignPartitions {
        partitions: partitions.clone(),
    };
    let answers = audit::call(services, access, request).await?;
    let answers = partitions.iter().zip(answers);
    let answers = answers
        .map(|(wanted, answer)| answer.map_err(|refusal| in_kafkas_words(image, wanted, refusal)));
    Ok(admin::merge(verdicts, answers.collect()))
}

fn reassignment(
    image: &MetadataImage,
    topic: &str,
    partition: &ReassignablePartition<'_>,
) -> Result<Reassignment, Refusal> {
    let number = partition.partition_index;
    let Some((id, number)) = partitions::find(image, topic, number) else {
        let text = match image.topic(topic) {
            Some(_) => format!("Unable to find partition {topic}:{number}."),
            None => format!("Unable to find a topic named {topic}."),
        };
        return Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, text));
    };
    let replicas = partition.replicas.as_ref();
    Ok(Reassignment {
        topic: id,
        partition: number,
        replicas: replicas.map(|replicas| replicas.iter().map(BrokerId).collect()),
    })
}

/// Refuses another number of replicas than the partition has, or will have when what is under way is done (KIP-860).
fn check_factor(
    image: &MetadataImage,
    under_way: &[OngoingReassignment],
    wanted: &Reassignment,
) -> Result<(), Refusal> {
    let id = (wanted.topic, wanted.partition);
    let moving = under_way
        .iter()
        .find(|one| (one.topic, one.partition) == id);
    let now = match moving {
        Some(moving) => moving.replicas.len() - moving.removing.len(),
        None => partitions::record(image, id).map_or(0, |record| record.replicas.len()),
    };
    match &wanted.replicas {
        Some(replicas) if replicas.len() != now => Err(Refusal::new(
            ErrorCode::InvalidReplicationFactor,
            format!(
                "The replication factor is changed from {now} to {}",
                replicas.len()
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

/// Whether metadata has what was begun: another state of the partition than before, or the replicas that it is to have.
fn shows(later: &MetadataImage, before: &MetadataImage, (topic, wanted): &Named<'_>) -> bool {
    let Some(id) = partitions::find(later, topic, wanted.partition_index) else {
        return true;
    };
    let (later, before) = (
        partitions::record(later, id),
        partitions::record(before, id),
    );
    let has_wanted = |replicas: &Array<'_, i32>| {
        later.is_some_and(|record| {
            let there = record.replicas.iter().map(|id| id.0);
            there.take(replicas.len()).eq(replicas.iter())
        })
    };
    later.map(|record| record.partition_epoch) != before.map(|record| record.partition_epoch)
        || wanted.replicas.as_ref().is_some_and(has_wanted)
}

fn in_kafkas_words(
    image: &MetadataImage,
    wanted: &Reassignment,
    refusal: ReassignmentRefusal,
) -> Refusal {
    match refusal {
        ReassignmentRefusal::UnknownPartition => Refusal::unknown_topic(),
        ReassignmentRefusal::NotUnderWay => {
            Refusal::without_words(ErrorCode::NoReassignmentInProgress)
        }
        ReassignmentRefusal::InvalidReplicas => {
            let replicas = wanted.replicas.as_deref().unwrap_or_default();
            Refusal::new(
                ErrorCode::InvalidReplicaAssignment,
                why_invalid(image, replicas),
            )
        }
    }
}

/// What is wrong with replicas that the control plane has refused.
fn why_invalid(image: &MetadataImage, replicas: &[BrokerId]) -> String {
    const ASSIGNMENT: &str = "The manual partition assignment includes";
    let mut seen = HashSet::new();
    let twice = replicas.iter().find(|id| !seen.insert(**id));
    let unknown = replicas.iter().find(|id| !image.brokers.contains_key(id));
    match (unknown, twice) {
        _ if replicas.is_empty() => format!("{ASSIGNMENT} an empty replica list."),
        (Some(id), _) => format!("{ASSIGNMENT} broker {id}, but no such broker is registered."),
        (None, Some(id)) => format!("{ASSIGNMENT} the broker {id} more than once."),
        (None, None) => match replicas.iter().find(|id| cordon::is_cordoned(image, **id)) {
            Some(id) => cordon::assignment_error(*id),
            None => "Too many replicas: the replicas being removed count toward the limit until the new ones are in sync."
                .to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch, TopicId};
    use control_api::image::{PartitionRecord, TopicRecord};

    const TOPIC: TopicId = TopicId([7; 16]);

    fn brokers(ids: &[i32]) -> Vec<BrokerId> {
        ids.iter().copied().map(BrokerId).collect()
    }

    /// One topic, "t", of one partition.
    fn image(replicas: &[i32]) -> MetadataImage {
        let partition = PartitionRecord {
            replicas: brokers(replicas),
            in_sync: brokers(replicas),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        };
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".to_owned(),
            partitions: vec![partition],
            configs: Default::default(),
        };
        let mut image = MetadataImage::default();
        image.topic_ids.insert("t".to_owned(), TOPIC);
        image.topics.insert(TOPIC, topic);
        image
    }

    fn wanted(replicas: Option<&[i32]>) -> Reassignment {
        Reassignment {
            topic: TOPIC,
            partition: 0,
            replicas: replicas.map(brokers),
        }
    }

    /// 1 and 2 make room for 3 and 4.
    #[test]
    fn the_factor_is_that_of_what_is_under_way() {
        let image = image(&[3, 4, 1, 2]);
        let moving = OngoingReassignment {
            topic: TOPIC,
            partition: 0,
            replicas: brokers(&[3, 4, 1, 2]),
            adding: brokers(&[3, 4]),
            removing: brokers(&[1, 2]),
        };
        let code = |under_way: &[_], replicas: Option<&[i32]>| {
            let checked = check_factor(&image, under_way, &wanted(replicas));
            checked.map_err(|refusal| refusal.code)
        };
        let changed = Err(ErrorCode::InvalidReplicationFactor);
        let moving = [moving];
        assert_eq!(code(&moving, Some(&[5, 6])), Ok(()));
        assert_eq!(code(&moving, Some(&[5, 6, 7, 8])), changed);
        assert_eq!(code(&[], Some(&[5, 6, 7, 8])), Ok(()));
        assert_eq!(code(&[], None), Ok(()), "taking it back changes nothing");
    }

    #[test]
    fn unknown_topics_and_partitions_are_told_apart() {
        let image = image(&[1]);
        let text = |topic, partition_index| {
            let partition = ReassignablePartition {
                partition_index,
                replicas: None,
            };
            let found = reassignment(&image, topic, &partition);
            found.map_err(|refusal| refusal.message)
        };
        assert_eq!(text("t", 0), Ok(wanted(None)));
        assert_eq!(text("t", 1).unwrap_err(), "Unable to find partition t:1.");
        assert_eq!(text("t", -1).unwrap_err(), "Unable to find partition t:-1.");
        assert_eq!(text("u", 0).unwrap_err(), "Unable to find a topic named u.");
    }
}
