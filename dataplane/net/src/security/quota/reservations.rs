//! Decides before a request takes effect whether its client's quota allows it. A throttle time alone does not bind a client that
//! reconnects or ignores it.
//!
//! A connection that has waited out its last throttle time has paid for its last request, and may make another. All other requests
//! also go through the quota's admission bucket, which has the same rate and is charged in advance. That bucket is separate so that
//! the debt of many established connections does not lock out a new one.

use control_api::image::MetadataImage;

use super::buckets::{SECOND_NANOS, cost_nanos};
use super::{Limit, MUTATION_BURST_NANOS, QuotaClient, Quotas, THROTTLE_NANOS_MAX};
use crate::io::Instant;
use crate::metrics::quotas::QuotaMetrics;

/// The burst of an admission bucket: about Kafka's quota window.
pub(super) const ADMISSION_BURST_NANOS: u64 = 10 * SECOND_NANOS;

/// Up to this debt, throttle times alone enforce a request quota.
const REQUEST_DEBT_NANOS_MAX: u64 = 2 * SECOND_NANOS;

/// Bytes that a request is about to transfer.
#[derive(Clone, Copy)]
pub enum Transfer {
    Produce(u64),
    Fetch(u64),
}

/// A client's `controller_mutation_rate`.
#[derive(Clone, Copy)]
pub struct MutationQuota(Limit);

impl Quotas {
    /// When the transfer may start. `None`, and nothing is reserved, if that is more than `wait_ms_max` away.
    pub fn reserve(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
        transfer: Transfer,
        wait_ms_max: u64,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> Option<Instant> {
        let limits = self.limits(&image.security.quotas, client);
        let (limit, bytes) = match transfer {
            Transfer::Produce(bytes) => (limits.produce, bytes),
            Transfer::Fetch(bytes) => (limits.fetch, bytes),
        };
        let Some(limit) = limit else {
            return Some(now);
        };
        let turn = match client.cache.paid_at.take() {
            Some((bucket, at)) if bucket == limit.bucket && at <= now => now,
            Some(_) | None => {
                let table = self.table(limit.is_for_any_client_id);
                let bucket = table.bucket(limit.bucket.companion(), now, metrics);
                bucket.reserve(cost(limit, bytes), ADMISSION_BURST_NANOS, wait_ms_max, now)?
            }
        };
        client.cache.reserved.set(Some(limit.bucket));
        Some(turn)
    }

    /// How long it takes until the client's request quota allows another request.
    pub fn request_delay_nanos(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> u64 {
        let limit = self.limits(&image.security.quotas, client).request;
        let debt_nanos = limit.map_or(0, |it| self.bucket(it, now, metrics).debt_nanos(now));
        debt_nanos.saturating_sub(REQUEST_DEBT_NANOS_MAX)
    }

    pub fn mutation_quota(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
    ) -> Option<MutationQuota> {
        self.limits(&image.security.quotas, client)
            .mutation
            .map(MutationQuota)
    }

    /// As [`Quotas::reserve`], for creating or deleting partitions.
    pub fn reserve_mutations(
        &self,
        MutationQuota(limit): MutationQuota,
        partitions: u64,
        wait_ms_max: u64,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> Option<Instant> {
        let bucket = self.bucket(limit, now, metrics);
        bucket.reserve(
            cost(limit, partitions),
            MUTATION_BURST_NANOS,
            wait_ms_max,
            now,
        )
    }

    pub fn refund_mutations(
        &self,
        MutationQuota(limit): MutationQuota,
        partitions: u64,
        now: Instant,
        metrics: &QuotaMetrics,
    ) {
        self.bucket(limit, now, metrics)
            .refund(cost(limit, partitions));
    }
}

fn cost(limit: Limit, amount: u64) -> u64 {
    cost_nanos(amount, limit.per_second).min(THROTTLE_NANOS_MAX)
}
