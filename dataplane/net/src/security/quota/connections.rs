//! Limits on the number and the rate of new connections: per IP address, per listener and per broker (KIP-402, KIP-612).
//!
//! The accept loops of all listeners share one `ConnectionLimits` on one shard. A connection may end on any shard, so it is counted by
//! a reference that its permit holds. The broker's `max.connections` is checked by the accept loop itself.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use control_api::image::MetadataImage;
use control_api::security::quota::QuotaKey;

use super::buckets::{BucketTable, DEBT_NANOS_MAX, SECOND_NANOS, cost_nanos};
use super::connection_settings::{CONNECTIONS, CONNECTIONS_PER_IP, ConnectionSettings};
use super::precedence::QuotaMap;
use crate::io::Instant;
use crate::metrics::quotas::QuotaMetrics;

/// A client opens several connections when it starts, so a whole second's worth may arrive at once.
const BURST_NANOS: u64 = SECOND_NANOS;

/// As in Kafka, a listener accepts at least one connection a second.
const PAUSE_NANOS_MAX: u64 = SECOND_NANOS;

const WARN_INTERVAL_MS: u64 = 10_000;

/// Addresses without connections are removed when the map has doubled, but not below this size.
const PRUNE_ADDRESSES_MIN: usize = 64;

pub enum Admission {
    Accept {
        permit: ConnectionPermit,
        /// The listener accepts no other connection before this time.
        pause_until: Option<Instant>,
    },
    /// Already counted and logged.
    Refuse,
}

/// Counts one connection for its listener and its address until the last clone is dropped. The default counts for nothing.
#[derive(Clone, Default)]
pub struct ConnectionPermit {
    _counts: Option<Arc<[Arc<()>; 2]>>,
}

#[derive(Default)]
pub struct ConnectionLimits {
    exempt_listener: Option<String>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// What `settings` was parsed from.
    configs: BTreeMap<String, String>,
    quotas: QuotaMap,
    settings: ConnectionSettings,
    /// Connections are counted without a limit too, so that a new limit includes those that are open.
    by_listener: BTreeMap<String, OpenConnections>,
    by_address: BTreeMap<IpAddr, OpenConnections>,
    prune_at_addresses: usize,
    /// Allocated when the first rate applies.
    rates: Option<Rates>,
    next_warning: Instant,
}

#[derive(Default)]
struct Rates {
    /// Of the broker and its listeners; apart from `addresses`, so that many addresses cannot evict them.
    configured: BucketTable,
    addresses: BucketTable,
}

/// Each open connection holds one strong reference.
#[derive(Default)]
struct OpenConnections(Weak<()>);

impl ConnectionLimits {
    /// Limits under which the broker-wide creation rate neither counts nor pauses `listener`. Kafka exempts the inter-broker listener
    /// if there is another one.
    pub fn exempting(listener: Option<&str>) -> ConnectionLimits {
        ConnectionLimits {
            exempt_listener: listener.map(str::to_owned),
            state: RefCell::default(),
        }
    }

    /// Decides on a connection that was just accepted. `configs` are the broker's dynamic configs. A refused connection counts
    /// towards no limit.
    pub fn admit(
        &self,
        image: &MetadataImage,
        configs: &BTreeMap<String, String>,
        listener: &str,
        ip: IpAddr,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> Admission {
        let ip = ip.to_canonical();
        let mut state = self.state.borrow_mut();
        state.refresh(configs, &image.security.quotas);
        if let Err(setting) = state.check(listener, ip, now, metrics) {
            if now >= state.next_warning {
                state.next_warning = now.after_ms(WARN_INTERVAL_MS);
                tracing::warn!(%ip, listener, setting, "refusing connections over a limit");
            }
            return Admission::Refuse;
        }
        let is_exempt = self.exempt_listener.as_deref() == Some(listener);
        let broker_rate = state.settings.broker_rate.filter(|_| !is_exempt);
        let listener_rate = state.settings.listener(listener).rate;
        let for_broker = state.pause_nanos(None, broker_rate, now, metrics);
        let for_listener = state.pause_nanos(Some(listener), listener_rate, now, metrics);
        let pause_nanos = for_broker.max(for_listener);
        metrics.connection_creation.observe(pause_nanos);
        Admission::Accept {
            permit: state.permit(listener, ip),
            pause_until: (pause_nanos > 0).then(|| now.after_nanos(pause_nanos)),
        }
    }

    #[cfg(test)]
    pub(super) fn tracked_addresses(&self) -> usize {
        self.state.borrow().by_address.len()
    }
}

impl State {
    fn refresh(&mut self, configs: &BTreeMap<String, String>, quotas: &QuotaMap) {
        let same_quotas = self.quotas.ptr_eq(quotas) || self.quotas.is_empty() && quotas.is_empty();
        if !same_quotas || self.configs != *configs {
            self.settings = ConnectionSettings::parse(configs, quotas);
            self.configs = configs.clone();
            self.quotas = quotas.clone();
        }
    }

    /// Charges the address's rate if the connection is admitted. Otherwise counts the refusal and returns the setting that caused it.
    fn check(
        &mut self,
        listener: &str,
        ip: IpAddr,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> Result<(), &'static str> {
        let is_full = |open: Option<&OpenConnections>, limit: Option<u32>| {
            limit.is_some_and(|limit| open.map_or(0, OpenConnections::count) >= limit as usize)
        };
        let listener_limit = self.settings.listener(listener).connections;
        if is_full(self.by_listener.get(listener), listener_limit) {
            metrics.refused.listener_connections.inc();
            return Err(CONNECTIONS);
        }
        let address_limit = self.settings.ip_connections.get(ip);
        if is_full(self.by_address.get(&ip), address_limit) {
            metrics.refused.ip_connections.inc();
            return Err(CONNECTIONS_PER_IP);
        }
        if let Some(rate) = self.settings.ip_rate.get(ip) {
            let table = &self.rates.get_or_insert_default().addresses;
            let bucket = table.bucket(table.key((ip, rate.to_bits())), now, metrics);
            let cost = cost_nanos(1, rate);
            if bucket.debt_nanos(now) > BURST_NANOS.saturating_sub(cost) {
                metrics.refused.ip_rate.inc();
                return Err(QuotaKey::ConnectionCreationRate.name());
            }
            bucket.charge_up_to(cost, DEBT_NANOS_MAX, now);
        }
        Ok(())
    }

    /// Charges one connection to a listener's rate, or to the broker's.
    fn pause_nanos(
        &mut self,
        listener: Option<&str>,
        rate: Option<u32>,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> u64 {
        let Some(rate) = rate else {
            return 0;
        };
        let table = &self.rates.get_or_insert_default().configured;
        let bucket = table.bucket(table.key((listener, rate)), now, metrics);
        let cost = cost_nanos(1, f64::from(rate));
        let debt_nanos = bucket.charge_up_to(cost, DEBT_NANOS_MAX, now);
        debt_nanos.saturating_sub(BURST_NANOS).min(PAUSE_NANOS_MAX)
    }

    fn permit(&mut self, listener: &str, ip: IpAddr) -> ConnectionPermit {
        if self.by_address.len() >= self.prune_at_addresses {
            self.by_address.retain(|_, open| open.count() > 0);
            self.prune_at_addresses = PRUNE_ADDRESSES_MIN.max(2 * self.by_address.len());
        }
        let counts = [
            self.by_listener
                .entry(listener.to_owned())
                .or_default()
                .add(),
            self.by_address.entry(ip).or_default().add(),
        ];
        ConnectionPermit {
            _counts: Some(Arc::new(counts)),
        }
    }
}

impl OpenConnections {
    fn count(&self) -> usize {
        self.0.strong_count()
    }

    fn add(&mut self) -> Arc<()> {
        let reference = self.0.upgrade().unwrap_or_default();
        self.0 = Arc::downgrade(&reference);
        reference
    }
}
