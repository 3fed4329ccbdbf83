//! ElectLeaders: has partitions led by their first replicas, or, where nobody leads, by any replica that is there (KIP-460).

use super::admin::{self, Refusal, outcome};
use super::audit;
use super::partitions::{self, PartitionId};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use control_api::calls::ElectLeaders;
use control_api::image::MetadataImage;
use control_api::partitions::ElectionRefusal;
use wire::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

/// From this version on a request says which kind of election it wants, and an answer what is wrong with the whole.
const ELECTION_TYPE_VERSION: i16 = 1;

/// The numbers of Kafka's `ElectionType`.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A partition, and what became of its election.
type Elected<'a> = (&'a str, i32, Result<(), Refusal>);

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ElectLeadersRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let named = named(request);
    let allowed = admin::check_cluster(&context.access);
    if allowed.is_ok() {
        let topics = named.iter().flatten().map(|(topic, _)| *topic);
        admin::wait_for_topics(services, &topics.collect::<Vec<_>>()).await;
    }

    let image = services.image();
    let checked = allowed.and(Staleness::of(services).check_admin());
    let elected = match (&named, checked.and(is_unclean(request.election_type))) {
        (_, Err(refusal)) => Err(refusal),
        (Some(named), Ok(unclean)) => {
            elect(services, &context.access, &image, named, unclean).await
        }
        (None, Ok(unclean)) => elect_everywhere(services, &context.access, &image, unclean).await,
    };
    let (error, elected) = match elected {
        Ok(elected) => (ErrorCode::None, elected),
        Err(refusal) => {
            let named = named.into_iter().flatten();
            let refused = named.map(|(topic, number)| (topic, number, Err(refusal.clone())));
            (refusal.code, refused.collect())
        }
    };
    let done = || elected.iter().filter(|(_, _, result)| result.is_ok());
    let seen = |later: &MetadataImage| {
        done().all(|(topic, number, _)| {
            leader_epoch(later, topic, *number) != leader_epoch(&image, topic, *number)
        })
    };
    admin::catch_up(services, context.ms_left(services.io.now()), seen).await;
    admin::wait_until_ready(services, std::iter::empty()).await;

    let by_topic = || elected.chunk_by(|(one, _, _), (other, _, _)| one == other);
    let results = by_topic().map(|partitions| partitions.iter().map(partition_result).collect());
    let results: Vec<Vec<PartitionResult<'_>>> = results.collect();
    let topics = by_topic().zip(&results);
    let topics = topics.map(|(partitions, results)| ReplicaElectionResult {
        topic: partitions[0].0,
        partition_result: Array::from(results),
    });
    let asked = request.topic_partitions.iter().flatten();
    let without_partitions = asked.filter(|topic| topic.partitions.is_empty());
    let without_partitions = without_partitions.map(|topic| ReplicaElectionResult {
        topic: topic.topic,
        ..Default::default()
    });
    let topics: Vec<ReplicaElectionResult<'_>> = topics.chain(without_partitions).collect();
    let response = ElectLeadersResponse {
        error_code: match context.version() >= ELECTION_TYPE_VERSION {
            true => error as i16,
            false => ErrorCode::None as i16,
        },
        replica_election_results: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// The partitions that the request names; `None` asks for all there are.
fn named<'a>(request: &ElectLeadersRequest<'a>) -> Option<Vec<(&'a str, i32)>> {
    let topics = request.topic_partitions.as_ref()?;
    let named = topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.into_iter();
        partitions.map(move |partition| (topic.topic, partition))
    });
    Some(named.collect())
}

fn is_unclean(election_type: i8) -> Result<bool, Refusal> {
    match election_type {
        PREFERRED => Ok(false),
        UNCLEAN => Ok(true),
        other => Err(Refusal::invalid_request(format!(
            "Unknown election type {other}"
        ))),
    }
}

async fn elect<'a, I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    image: &MetadataImage,
    named: &[(&'a str, i32)],
    unclean: bool,
) -> Result<Vec<Elected<'a>>, Refusal> {
    if named.len() > ADMIN_ITEMS_MAX {
        return Err(Refusal::too_many_items());
    }
    let found = named
        .iter()
        .map(|(topic, number)| find(image, topic, *number));
    let (known, verdicts) = admin::split(found);
    let answers = match known.is_empty() {
        true => Vec::new(),
        false => ask(services, access, Some(known), unclean).await?,
    };
    let answers = answers.into_iter().map(|(_, answer)| answer).collect();
    let results = admin::merge(verdicts, answers);
    let elected = named.iter().zip(results);
    let elected = elected.map(|((topic, number), result)| (*topic, *number, result));
    Ok(elected.collect())
}

/// In all partitions that are not led as they should be.
async fn elect_everywhere<'a, I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    image: &'a MetadataImage,
    unclean: bool,
) -> Result<Vec<Elected<'a>>, Refusal> {
    let answers = ask(services, access, None, unclean).await?;
    let elected = answers.into_iter().filter_map(|((topic, number), answer)| {
        let topic = image.visible_topic(topic)?;
        let result = answer.map_err(Refusal::from);
        Some((&*topic.name, i32::try_from(number).ok()?, result))
    });
    Ok(elected.collect())
}

/// One answer for each partition that is named.
async fn ask<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    partitions: Option<Vec<PartitionId>>,
    unclean: bool,
) -> Result<Vec<(PartitionId, Result<(), ElectionRefusal>)>, Refusal> {
    let request = ElectLeaders {
        partitions,
        unclean,
    };
    let results = audit::call(services, access, request).await?.into_iter();
    Ok(results
        .map(|(topic, number, result)| ((topic, number), result))
        .collect())
}

fn find(image: &MetadataImage, topic: &str, partition: i32) -> Result<PartitionId, Refusal> {
    partitions::find(image, topic, partition).ok_or_else(|| {
        let text = match image.topic(topic) {
            Some(_) => format!("No such partition as {topic}-{partition}"),
            None => format!("No such topic as {topic}"),
        };
        Refusal::new(ErrorCode::UnknownTopicOrPartition, text)
    })
}

fn leader_epoch(image: &MetadataImage, topic: &str, partition: i32) -> Option<i32> {
    let id = partitions::find(image, topic, partition)?;
    partitions::record(image, id).map(|record| record.leader_epoch.0)
}

fn partition_result<'a>((_, number, result): &'a Elected<'_>) -> PartitionResult<'a> {
    let (error_code, error_message) = outcome(result);
    PartitionResult {
        partition_id: *number,
        error_code,
        error_message,
    }
}

impl From<ElectionRefusal> for Refusal {
    fn from(refusal: ElectionRefusal) -> Self {
        let (code, text) = match refusal {
            ElectionRefusal::UnknownPartition => return Refusal::unknown_topic(),
            ElectionRefusal::NotNeeded => (
                ErrorCode::ElectionNotNeeded,
                "Leader election not needed for topic partition.",
            ),
            ElectionRefusal::PreferredNotAvailable => (
                ErrorCode::PreferredLeaderNotAvailable,
                "The preferred leader was not available.",
            ),
            ElectionRefusal::NobodyAvailable => (
                ErrorCode::EligibleLeadersNotAvailable,
                "Eligible topic partition leaders are not available.",
            ),
        };
        Refusal::new(code, text)
    }
}
