//! ApiVersions: tells a client which APIs and versions this broker serves, as their handlers say.

use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::AnswerTo;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::level::{FEATURE_NAME, Level, Levels};
use wire::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use wire::{ApiKey, Array, ErrorCode};

/// Kafka's feature for the transaction protocol. Clients use KIP-890 when it is finalized at [`TRANSACTION_VERSION`].
pub(super) const TRANSACTION_FEATURE: &str = "transaction.version";
pub(super) const TRANSACTION_VERSION: i16 = 2;

/// The first version whose clients accept a supported feature with minimum 0 (KAFKA-17011).
const FEATURE_ZERO_VERSION: i16 = 4;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    served: &[(ApiKey, Versions)],
    context: &RequestContext<'_>,
    request: &ApiVersionsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let api_keys: Vec<ApiVersion> = served
        .iter()
        .map(|(api, versions)| api_version(*api, versions))
        .collect();
    // Before version 3 a client does not name itself.
    let named = is_software_name(request.client_software_name)
        && is_software_name(request.client_software_version);
    if named {
        let (name, version) = (
            request.client_software_name,
            request.client_software_version,
        );
        context.peer.set_software(name, version);
    }
    // What the controllers last said; the epoch is where in their log (KIP-584).
    let (level, epoch) = (services.image().feature_level, services.image().index);
    let (supported, finalized) = features(level, context.version());
    let refusal = match context.version() >= 3 && !named {
        true => Some(ErrorCode::InvalidRequest),
        false => misrouted(&services.image().cluster_id, services.broker.0, request),
    };
    let response = if refusal.is_none() {
        ApiVersionsResponse {
            api_keys: Array::from(&api_keys),
            supported_features: Array::from(&supported),
            finalized_features_epoch: i64::try_from(epoch).unwrap_or(i64::MAX),
            finalized_features: Array::from(&finalized),
            ..Default::default()
        }
    } else {
        ApiVersionsResponse {
            error_code: refusal.unwrap_or(ErrorCode::None) as i16,
            ..Default::default()
        }
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

/// What is wrong with a client that says whom it means to reach (KIP-1242). Its cluster and its broker come together or not at all.
fn misrouted(cluster_id: &str, broker: i32, request: &ApiVersionsRequest<'_>) -> Option<ErrorCode> {
    let meant = (request.cluster_id, request.node_id);
    match meant {
        (None, -1) => None,
        (None, _) | (_, -1) => Some(ErrorCode::InvalidRequest),
        (Some(cluster), node) if cluster == cluster_id && node == broker => None,
        (Some(_), _) => Some(ErrorCode::RebootstrapRequired),
    }
}

/// Answers a request of a version that is not served, whose body cannot be read: in version 0, which every client reads,
/// with the versions of ApiVersions that are served, so that the client can ask again (KIP-511).
pub(crate) fn unsupported(correlation_id: i32, answer: &mut Gather) -> Result<(), RequestError> {
    let to = AnswerTo {
        api: ApiKey::ApiVersions,
        version: 0,
        correlation_id,
    };
    let own_versions = [api_version(ApiKey::ApiVersions, &VERSIONS)];
    let response = ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion as i16,
        api_keys: Array::from(&own_versions),
        ..Default::default()
    };
    respond(answer, to, |writer, version| {
        response.encode(writer, version)
    })
}

/// The supported and the finalized features. `transaction.version` follows the feature level.
fn features(
    level: Level,
    version: i16,
) -> (
    Vec<SupportedFeatureKey<'static>>,
    Vec<FinalizedFeatureKey<'static>>,
) {
    let number = |level: Level| i16::try_from(level.0).unwrap_or(i16::MAX);
    let Levels { min, max } = Levels::supported();
    let supported = SupportedFeatureKey {
        name: FEATURE_NAME,
        min_version: number(min),
        max_version: number(max),
    };
    let finalized = FinalizedFeatureKey {
        name: FEATURE_NAME,
        max_version_level: number(level),
        min_version_level: number(level),
    };
    let known = level != Level::default();
    let mut supported = vec![supported];
    let mut finalized = Vec::from_iter(known.then_some(finalized));
    if version >= FEATURE_ZERO_VERSION {
        supported.push(SupportedFeatureKey {
            name: TRANSACTION_FEATURE,
            min_version: 0,
            max_version: TRANSACTION_VERSION,
        });
    }
    if known {
        finalized.push(FinalizedFeatureKey {
            name: TRANSACTION_FEATURE,
            max_version_level: TRANSACTION_VERSION,
            min_version_level: TRANSACTION_VERSION,
        });
    }
    (supported, finalized)
}

fn api_version(api: ApiKey, versions: &Versions) -> ApiVersion {
    ApiVersion {
        api_key: api as i16,
        min_version: *versions.start(),
        max_version: *versions.end(),
    }
}

/// Names and versions end up in metrics and logs, so KIP-511 allows letters and digits with dots and dashes in between.
fn is_software_name(name: &str) -> bool {
    let ends = [name.chars().next(), name.chars().next_back()];
    let inner = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-');
    name.chars().all(inner)
        && ends
            .iter()
            .all(|end| end.is_some_and(|end| end.is_ascii_alphanumeric()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_names_start_and_end_with_a_letter_or_digit() {
        for good in ["librdkafka", "2.3.0", "a", "apache-kafka-java"] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a.", "a b", "a_b", "é"] {
            assert!(!is_software_name(bad), "{bad}");
        }
    }

    #[test]
    fn the_transaction_version_is_finalized_once_the_feature_level_is_known() {
        let finalized = |level| {
            let mut all = features(level, 3).1.into_iter();
            all.find(|it| it.name == TRANSACTION_FEATURE)
                .map(|it| it.max_version_level)
        };
        assert_eq!(finalized(Level::default()), None);
        assert_eq!(finalized(Level::NEWEST), Some(2));
        let supported = |version| features(Level::NEWEST, version).0;
        assert!(supported(3).iter().all(|it| it.min_version > 0));
        assert!(supported(4).iter().any(|it| it.name == TRANSACTION_FEATURE));
    }

    #[test]
    fn who_means_another_broker_is_told_to_look_again() {
        let verdict = |cluster_id, node_id| {
            let request = ApiVersionsRequest {
                cluster_id,
                node_id,
                ..Default::default()
            };
            misrouted("ours", 1, &request)
        };
        assert_eq!(verdict(None, -1), None);
        assert_eq!(verdict(Some("ours"), 1), None);
        for (cluster, node) in [("ours", 2), ("theirs", 1), ("", 1)] {
            assert_eq!(
                verdict(Some(cluster), node),
                Some(ErrorCode::RebootstrapRequired)
            );
        }
        for (cluster, node) in [(Some("ours"), -1), (None, 1), (None, -5)] {
            assert_eq!(verdict(cluster, node), Some(ErrorCode::InvalidRequest));
        }
    }

    #[test]
    fn an_unknown_version_is_answered_in_version_0_with_the_known_ones() {
        let mut answer = Gather::default();
        unsupported(7, &mut answer).unwrap();
        // Length, correlation id, error code, one key: ApiVersions from 0 on. No throttle time.
        let mut expected = vec![0, 0, 0, 16, 0, 0, 0, 7, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0];
        expected.extend(VERSIONS.end().to_be_bytes());
        assert_eq!(answer.inline, expected);
    }
}
