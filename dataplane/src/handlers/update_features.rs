//! UpdateFeatures: raises the cluster's feature level (KIP-584). `transaction.version` follows that level and cannot be changed.

use super::admin::{self, Refusal, outcome};
use super::api_versions::{TRANSACTION_FEATURE, TRANSACTION_VERSION};
use super::audit;
use super::quorum;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::calls::RaiseFeatureLevel;
use control_api::level::{FEATURE_NAME, Level};
use wire::messages::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use wire::{Array, ErrorCode};

/// What a client calls raising; the others are ways of lowering.
const UPGRADE: i8 = 1;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &UpdateFeaturesRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let allowed =
        admin::check_cluster(&context.access).and(quorum::check_changes_are_enabled(services));
    if allowed.is_err() {
        let (error_code, error_message) = outcome(&allowed);
        let response = UpdateFeaturesResponse {
            error_code,
            error_message,
            ..Default::default()
        };
        return respond(answer, context.to, |writer, version| {
            response.encode(writer, version)
        });
    }
    let mut results = Vec::new();
    for update in request.feature_updates.iter().take(ADMIN_ITEMS_MAX) {
        let result = match wanted(services.image().feature_level, &update, context.version()) {
            Ok(level) => raise(services, level, context, request).await,
            Err(refusal) => Err(refusal),
        };
        results.push((update.feature, result));
    }
    if request
        .feature_updates
        .iter()
        .nth(ADMIN_ITEMS_MAX)
        .is_some()
    {
        results.clear();
        results.push(("", Err(Refusal::too_many_items())));
    }
    // All are made or none is, so there is one answer for all, as in Kafka.
    let failure = results.iter().find_map(|(_, result)| result.as_ref().err());
    let error_code = failure.map_or(ErrorCode::None, |refusal| refusal.code) as i16;
    let error_message = failure.map(|refusal| {
        let why = &refusal.message;
        format!(
            "The update failed for all features since the following feature had an error: {why}"
        )
    });
    if failure.is_some() {
        results.clear();
    }
    let results: Vec<UpdatableFeatureResult<'_>> = results
        .iter()
        .map(|(feature, result)| {
            let (error_code, error_message) = outcome(result);
            UpdatableFeatureResult {
                feature,
                error_code,
                error_message,
            }
        })
        .collect();
    let response = UpdateFeaturesResponse {
        error_code,
        error_message: error_message.as_deref(),
        results: Array::from(&results),
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

/// The level that an update asks for.
fn wanted(current: Level, update: &FeatureUpdateKey<'_>, version: i16) -> Result<Level, Refusal> {
    let refuse = |why: &str| {
        let (level, feature) = (update.max_version_level, update.feature);
        let text = format!("Invalid update version {level} for feature {feature}. {why}");
        Err(Refusal::new(ErrorCode::InvalidUpdateVersion, text))
    };
    if update.feature == TRANSACTION_FEATURE {
        return if update.max_version_level == TRANSACTION_VERSION {
            Ok(current)
        } else {
            refuse(&format!(
                "The feature cannot be changed. It is {TRANSACTION_VERSION}."
            ))
        };
    }
    if update.feature != FEATURE_NAME {
        return refuse("The controllers do not support this feature.");
    }
    let level = match u16::try_from(update.max_version_level) {
        Ok(level) if level > 0 => Level(level),
        _ => return refuse("The feature cannot be removed."),
    };
    let lowers = level < current || (version >= 1 && update.upgrade_type != UPGRADE);
    match lowers {
        true => refuse(
            "The feature cannot be downgraded, because data written at the current level would become unreadable.",
        ),
        false => Ok(level),
    }
}

async fn raise<I: Io>(
    services: &Services<I>,
    level: Level,
    context: &RequestContext<'_>,
    request: &UpdateFeaturesRequest<'_>,
) -> Result<(), Refusal> {
    let ask = RaiseFeatureLevel {
        level,
        validate_only: request.validate_only,
    };
    audit::call(services, &context.access, ask).await?;
    if !request.validate_only {
        let raised = |image: &control_api::image::MetadataImage| image.feature_level >= level;
        let wait_ms = context.ms_left(services.io.now());
        admin::catch_up(services, wait_ms, raised).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(feature: &str, level: i16, upgrade_type: i8) -> Result<Level, ErrorCode> {
        let update = FeatureUpdateKey {
            feature,
            max_version_level: level,
            upgrade_type,
            ..Default::default()
        };
        wanted(Level(2), &update, 1).map_err(|refusal| refusal.code)
    }

    #[test]
    fn the_transaction_version_can_be_set_only_to_what_it_is() {
        let accepted = |current, max_version_level| {
            let update = FeatureUpdateKey {
                feature: TRANSACTION_FEATURE,
                max_version_level,
                ..Default::default()
            };
            wanted(current, &update, 1).ok()
        };
        assert_eq!(accepted(Level::NEWEST, 2), Some(Level::NEWEST));
        for other in [0, 1, 3] {
            assert_eq!(accepted(Level::NEWEST, other), None);
        }
    }

    #[test]
    fn only_our_feature_is_raised_and_nothing_is_lowered() {
        let refused = Err(ErrorCode::InvalidUpdateVersion);
        assert_eq!(asked(FEATURE_NAME, 3, 1), Ok(Level(3)));
        assert_eq!(asked(FEATURE_NAME, 2, 1), Ok(Level(2)));
        assert_eq!(asked(FEATURE_NAME, 1, 1), refused);
        assert_eq!(asked(FEATURE_NAME, 1, 2), refused);
        assert_eq!(asked(FEATURE_NAME, 0, 3), refused);
        assert_eq!(asked(FEATURE_NAME, -1, 1), refused);
        assert_eq!(asked("metadata.version", 3, 1), refused);
    }
}
