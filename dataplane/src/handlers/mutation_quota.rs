//! Applies `controller_mutation_rate` to the topics of CreateTopics, CreatePartitions and DeleteTopics (KIP-599).
//!
//! A topic is charged before the controllers are asked, so that concurrent requests see each other, and refunded if they refuse it.

use super::admin::Refusal;
use crate::io::Io;
use crate::request::context::RequestContext;
use crate::security::quota::MutationQuota;
use crate::shard::services::Services;
use control_api::message::ControlError;
use wire::ErrorCode;

/// A waiting request holds memory, so a longer `timeout_ms` does not extend the wait.
const WAIT_MS_MAX: u64 = 25_000;

/// What one request was charged.
#[derive(Default)]
pub(super) struct Charged {
    quota: Option<MutationQuota>,
    /// For each topic that goes to the controllers, in order.
    partitions: Vec<u64>,
}

pub(super) fn of_client<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
) -> Option<MutationQuota> {
    let client = context.peer.quota_client(context.client_id);
    services.with_image(|image| services.security.quotas.mutation_quota(image, client))
}

/// Charges each planned topic, or replaces it with a refusal if the quota is exhausted.
pub(super) async fn charge<I: Io, T>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    planned: &mut [Result<T, Refusal>],
    partitions_of: impl Fn(&T) -> u64,
) -> Charged {
    let mut charged = Charged::default();
    let Some(quota) = of_client(services, context) else {
        return charged;
    };
    charged.quota = Some(quota);
    let (quotas, metrics) = (&services.security.quotas, &services.metrics.families.quotas);
    let exceeded = ErrorCode::ThrottlingQuotaExceeded;
    // Older clients do not retry single topics. Their request waits for the quota, and is then accepted as a whole.
    let is_strict = exceeded.for_version(context.to.api, context.version()) == exceeded;
    let now = services.io.now();
    let mut wait_ms_max = match is_strict {
        true => 0,
        false => context.ms_left(now).min(WAIT_MS_MAX),
    };
    let (mut first_turn, mut has_refusal) = (None, false);
    for plan in planned {
        let Ok(partitions) = plan.as_ref().map(&partitions_of) else {
            continue;
        };
        if partitions > 0 {
            let Some(turn) = quotas.reserve_mutations(quota, partitions, wait_ms_max, now, metrics)
            else {
                *plan = Err(Refusal::new(
                    exceeded,
                    "The throttling quota has been exceeded.",
                ));
                has_refusal = true;
                continue;
            };
            first_turn.get_or_insert(turn);
            if !is_strict {
                wait_ms_max = u64::MAX;
            }
        }
        charged.partitions.push(partitions);
    }
    if has_refusal || (!is_strict && first_turn.is_some()) {
        context.peer.quota.throttle_for_mutations();
    }
    if let Some(turn) = first_turn.filter(|turn| *turn > now) {
        services.io.sleep_until(turn).await;
    }
    charged
}

impl Charged {
    /// Takes the controllers' result for each topic.
    pub(super) fn refund_refused<I: Io, T>(
        self,
        services: &Services<I>,
        results: &[Result<T, ControlError>],
    ) {
        for (partitions, result) in self.partitions.into_iter().zip(results) {
            refund_if_refused(services, self.quota, partitions, result);
        }
    }
}

/// Charges one topic, unless the quota is exhausted.
pub(super) fn try_charge<I: Io>(
    services: &Services<I>,
    quota: Option<MutationQuota>,
    partitions: u64,
) -> bool {
    let (quotas, metrics) = (&services.security.quotas, &services.metrics.families.quotas);
    let reserve =
        |quota| quotas.reserve_mutations(quota, partitions, 0, services.io.now(), metrics);
    quota.is_none_or(|quota| reserve(quota).is_some())
}

/// A change without a response stays charged, because it may still be made.
pub(super) fn refund_if_refused<I: Io, T>(
    services: &Services<I>,
    quota: Option<MutationQuota>,
    partitions: u64,
    result: &Result<T, ControlError>,
) {
    if let Some(quota) = quota
        && !matches!(result, Ok(_) | Err(ControlError::Unavailable))
    {
        let (quotas, metrics) = (&services.security.quotas, &services.metrics.families.quotas);
        quotas.refund_mutations(quota, partitions, services.io.now(), metrics);
    }
}
