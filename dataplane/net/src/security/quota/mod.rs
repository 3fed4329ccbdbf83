//! Client quotas: produce and fetch byte rates, request time and partition mutations, by user and client id, over all connections.
//!
//! The connection loop measures a request's usage, calls `Quotas::record`, reports the throttle time in the response and mutes the
//! connection (KIP-219). `reservations.rs` has the checks before a request. This module only does the accounting; it never waits.

mod buckets;
mod connection_settings;
mod connections;
mod precedence;
mod reservations;
mod share_pause;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};

use control_api::image::MetadataImage;
use control_api::security::quota::QuotaKey;

use crate::io::Instant;
use crate::metrics::quotas::{QuotaMetrics, ThrottleMetrics};
use crate::security::principal::Principal;
use crate::task::token_bucket::TokenBucket;
use buckets::{BucketKey, BucketTable, DEBT_NANOS_MAX, SECOND_NANOS, cost_nanos};
use precedence::QuotaMap;

pub use connections::{Admission, ConnectionLimits, ConnectionPermit};
pub use reservations::{MutationQuota, Transfer};

/// The longest throttle time, and the most that one request or topic can cost.
const THROTTLE_NANOS_MAX: u64 = 3_600 * SECOND_NANOS;

/// Kafka's default: `controller.quota.window.num` windows of one second.
const MUTATION_BURST_NANOS: u64 = 11 * SECOND_NANOS;

/// A client that was idle may use this much time's worth of its quota at once: 2.5% of a run of ten seconds.
const BURST_NANOS: u64 = SECOND_NANOS / 4;

/// As in Kafka, so that a request quota does not make a consumer miss its heartbeats.
const REQUEST_THROTTLE_NANOS_MAX: u64 = SECOND_NANOS;

/// The usage of every client of this broker that has a quota.
#[derive(Default)]
pub struct Quotas {
    /// Buckets whose number a client cannot raise: one for each user, or for a client id that a quota names.
    configured: BucketTable,
    /// Buckets of quotas for the default client id. They are kept apart so that invented ids cannot evict a user's bucket.
    any_client_id: BucketTable,
}

#[derive(Clone, Copy)]
pub struct QuotaClient<'a> {
    pub principal: &'a Principal,
    pub client_id: &'a str,
    pub cache: &'a QuotaCache,
}

/// What one request used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub produced_bytes: u64,
    pub fetched_bytes: u64,
    pub cpu_nanos: u64,
}

/// The quotas that applied to a connection's last request.
#[derive(Clone, Default)]
pub struct QuotaCache {
    resolved: RefCell<Option<Box<Resolved>>>,
    /// The byte quota that has admitted the current request.
    reserved: Cell<Option<BucketKey>>,
    /// When the throttle time of the last admitted request ends, if it had one.
    paid_at: Cell<Option<(BucketKey, Instant)>>,
    throttles_mutations: Cell<bool>,
    share_pause: Cell<Option<SharePause>>,
    has_fetched_shares: Cell<bool>,
}

#[derive(Clone, Copy)]
struct SharePause {
    /// A change of the quota ends the pause.
    bucket: BucketKey,
    until: Instant,
}

impl QuotaCache {
    /// The current request's throttle time is to cover the debt of the mutation quota.
    pub fn throttle_for_mutations(&self) {
        self.throttles_mutations.set(true);
    }
}

#[derive(Clone)]
struct Resolved {
    quotas: QuotaMap,
    principal: Principal,
    client_id: String,
    limits: Limits,
}

#[derive(Clone, Copy)]
struct Limits {
    produce: Option<Limit>,
    fetch: Option<Limit>,
    request: Option<Limit>,
    mutation: Option<Limit>,
}

#[derive(Clone, Copy)]
struct Limit {
    /// Bytes, partitions, or nanoseconds of CPU time.
    per_second: f64,
    is_for_any_client_id: bool,
    bucket: BucketKey,
}

impl Quotas {
    /// Charges `usage` to the client's quotas and returns `throttle_time_ms`, the longest that any of them asks for.
    /// A quota that the request did not use does not throttle it.
    pub fn record(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
        usage: Usage,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> u32 {
        let limits = self.limits(&image.security.quotas, client);
        let charge = |limit: Option<Limit>, used: u64, nanos_max: u64, series: &ThrottleMetrics| {
            let Some(limit) = limit.filter(|_| used > 0) else {
                return 0;
            };
            let cost = cost_nanos(used, limit.per_second);
            let bucket = self.bucket(limit, now, metrics);
            let debt_nanos = bucket.charge_up_to(cost, nanos_max.max(DEBT_NANOS_MAX), now);
            let throttle_nanos = debt_nanos.saturating_sub(BURST_NANOS).min(nanos_max);
            series.observe(throttle_nanos);
            throttle_nanos
        };
        let produce = charge(
            limits.produce,
            usage.produced_bytes,
            THROTTLE_NANOS_MAX,
            &metrics.produce,
        );
        let fetch = charge(
            limits.fetch,
            usage.fetched_bytes,
            THROTTLE_NANOS_MAX,
            &metrics.fetch,
        );
        let request = charge(
            limits.request,
            usage.cpu_nanos,
            REQUEST_THROTTLE_NANOS_MAX,
            &metrics.request,
        );
        let transfer = produce.max(fetch);
        if let Some(bucket) = client.cache.reserved.take().filter(|_| transfer > 0) {
            client
                .cache
                .paid_at
                .set(Some((bucket, now.after_nanos(transfer))));
        }
        let throttles_mutations = client.cache.throttles_mutations.take();
        let mutation = limits.mutation.filter(|_| throttles_mutations);
        let debt_nanos = mutation.map_or(0, |it| self.bucket(it, now, metrics).debt_nanos(now));
        let mutation = debt_nanos
            .saturating_sub(MUTATION_BURST_NANOS)
            .min(THROTTLE_NANOS_MAX);
        metrics.controller_mutation.observe(mutation);
        transfer.max(request).max(mutation).div_ceil(1_000_000) as u32
    }

    /// An upper bound for the `max_bytes` of this client's Fetch requests, if it has a fetch quota; at least 1.
    /// A response is charged after it is built, so without this bound a single one could be worth minutes of the quota.
    pub fn fetch_bytes_max(&self, image: &MetadataImage, client: QuotaClient<'_>) -> Option<i32> {
        let limit = self.limits(&image.security.quotas, client).fetch?;
        let burst_bytes = limit.per_second * BURST_NANOS as f64 / SECOND_NANOS as f64;
        Some((burst_bytes as i32).max(1))
    }

    fn limits(&self, quotas: &QuotaMap, client: QuotaClient<'_>) -> Limits {
        let mut cached = client.cache.resolved.borrow_mut();
        if let Some(resolved) = cached.as_deref()
            && resolved.quotas.ptr_eq(quotas)
            && resolved.client_id == client.client_id
            && resolved.principal == *client.principal
        {
            return resolved.limits;
        }
        let cpu_nanos_per_percent = (SECOND_NANOS / 100) as f64;
        let limit = |key, unit| self.limit(quotas, client, key, unit);
        let limits = Limits {
            produce: limit(QuotaKey::ProducerByteRate, 1.0),
            fetch: limit(QuotaKey::ConsumerByteRate, 1.0),
            request: limit(QuotaKey::RequestPercentage, cpu_nanos_per_percent),
            mutation: limit(QuotaKey::ControllerMutationRate, 1.0),
        };
        *cached = Some(Box::new(Resolved {
            quotas: quotas.clone(),
            principal: client.principal.clone(),
            client_id: client.client_id.to_owned(),
            limits,
        }));
        limits
    }

    /// `unit` converts the quota's value into the unit of `Usage` per second.
    fn limit(
        &self,
        quotas: &QuotaMap,
        client: QuotaClient<'_>,
        key: QuotaKey,
        unit: f64,
    ) -> Option<Limit> {
        let found = precedence::find(quotas, key, client.principal.name(), client.client_id)?;
        // The value is part of the bucket's name, so a changed quota starts without the debt of the old one.
        let name = (
            key as u8,
            found.value.to_bits(),
            found.user,
            found.client_id,
        );
        Some(Limit {
            per_second: found.value * unit,
            is_for_any_client_id: found.is_for_any_client_id,
            bucket: self.table(found.is_for_any_client_id).key(name),
        })
    }

    fn bucket(&self, limit: Limit, now: Instant, metrics: &QuotaMetrics) -> &TokenBucket {
        let table = self.table(limit.is_for_any_client_id);
        table.bucket(limit.bucket, now, metrics)
    }

    fn table(&self, is_for_any_client_id: bool) -> &BucketTable {
        if is_for_any_client_id {
            &self.any_client_id
        } else {
            &self.configured
        }
    }
}
