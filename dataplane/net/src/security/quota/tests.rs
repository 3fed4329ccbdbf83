//! Quotas and connection limits under a fake clock.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use control_api::security::quota::{EntityName, QuotaEntity, QuotaValue};
use prometheus::Registry;

use super::*;

const DEFAULT: &str = "<default>";
const ABSENT: &str = "<absent>";

fn name(text: &str) -> Option<EntityName> {
    match text {
        ABSENT => None,
        DEFAULT => Some(EntityName::Default),
        _ => Some(EntityName::Named(text.to_owned())),
    }
}

fn entity(user: &str, client_id: &str) -> QuotaEntity {
    QuotaEntity {
        user: name(user),
        client_id: name(client_id),
        ip: None,
    }
}

fn produced(produced_bytes: u64) -> Usage {
    Usage {
        produced_bytes,
        ..Usage::default()
    }
}

struct Broker {
    image: MetadataImage,
    configs: BTreeMap<String, String>,
    quotas: Quotas,
    limits: ConnectionLimits,
    /// One cache for all clients, so that a stale entry shows.
    cache: QuotaCache,
    metrics: QuotaMetrics,
    now: Instant,
}

impl Broker {
    fn new() -> Broker {
        Broker {
            image: MetadataImage::default(),
            configs: BTreeMap::new(),
            quotas: Quotas::default(),
            limits: ConnectionLimits::exempting(Some("INTERNAL")),
            cache: QuotaCache::default(),
            metrics: QuotaMetrics::new(&Registry::new()).unwrap(),
            now: Instant(5 * SECOND_NANOS),
        }
    }

    fn set(&mut self, entity: QuotaEntity, key: QuotaKey, value: f64) {
        let quotas = &mut self.image.security.quotas;
        let mut values = quotas.get(&entity).cloned().unwrap_or_default();
        values.insert(key, QuotaValue::new(value));
        quotas.insert(entity, values);
    }

    fn set_produce(&mut self, user: &str, client_id: &str, rate: f64) {
        self.set(entity(user, client_id), QuotaKey::ProducerByteRate, rate);
    }

    fn set_ip_rate(&mut self, ip: &str, rate: f64) {
        let entity = QuotaEntity {
            ip: name(ip),
            ..QuotaEntity::default()
        };
        self.set(entity, QuotaKey::ConnectionCreationRate, rate);
    }

    fn configure(&mut self, key: &str, value: &str) {
        self.configs.insert(key.to_owned(), value.to_owned());
    }

    fn wait_ms(&mut self, ms: u32) {
        self.now = self.now.after_ms(ms.into());
    }

    fn record(&self, user: &str, client_id: &str, usage: Usage) -> u32 {
        let client = QuotaClient {
            principal: &Principal::user(user),
            client_id,
            cache: &self.cache,
        };
        (self.quotas).record(&self.image, client, usage, self.now, &self.metrics)
    }

    /// The permit and the listener's pause in milliseconds.
    fn connect(&self, listener: &str, ip: &str) -> Option<(ConnectionPermit, u64)> {
        let (ip, now) = (ip.parse().unwrap(), self.now);
        match (self.limits).admit(&self.image, &self.configs, listener, ip, now, &self.metrics) {
            Admission::Accept {
                permit,
                pause_until,
            } => Some((
                permit,
                pause_until.unwrap_or(now).nanos_since(now) / 1_000_000,
            )),
            Admission::Refuse => None,
        }
    }

    /// How many of 100 simultaneous connections are admitted. They are all closed afterwards.
    fn admitted(&self, listener: &str, ip: &str) -> usize {
        let open: Vec<_> = (0..100).map(|_| self.connect(listener, ip)).collect();
        open.iter().flatten().count()
    }
}

/// Kafka's order, with whether another user and whether another client id that match the same entity share its bucket.
const ORDER: [(&str, &str, bool, bool); 8] = [
    ("alice", "app", false, false),
    ("alice", DEFAULT, false, false),
    ("alice", ABSENT, false, true),
    (DEFAULT, "app", false, false),
    (DEFAULT, DEFAULT, false, false),
    (DEFAULT, ABSENT, false, true),
    (ABSENT, "app", true, false),
    (ABSENT, DEFAULT, true, false),
];

#[test]
fn the_most_specific_entity_applies() {
    let mut broker = Broker::new();
    // 8,400 bytes take a different whole number of milliseconds at each rate.
    let rate = |step: usize| 1000 * (step as u32 + 1);
    for (step, (user, client_id, ..)) in ORDER.into_iter().enumerate() {
        broker.set_produce(user, client_id, rate(step).into());
    }
    for (step, (user, client_id, ..)) in ORDER.into_iter().enumerate() {
        let throttle_ms = broker.record("alice", "app", produced(8400));
        assert_eq!(throttle_ms, 8_400_000 / rate(step) - 250, "step {step}");
        (broker.image.security.quotas).remove(&entity(user, client_id));
    }
    assert_eq!(broker.record("alice", "app", produced(8400)), 0);
}

#[test]
fn the_entity_decides_who_shares_a_quota() {
    for (user, client_id, across_users, across_ids) in ORDER {
        let mut broker = Broker::new();
        broker.set_produce(user, client_id, 1000.0);
        assert_eq!(broker.record("alice", "app", produced(2000)), 1750);
        let shared = (
            broker.record("bob", "app", produced(1)) > 0,
            broker.record("alice", "other", produced(1)) > 0,
        );
        assert_eq!(shared, (across_users, across_ids), "{user} {client_id}");
    }
}

#[test]
fn each_type_of_quota_is_resolved_and_charged_separately() {
    let mut broker = Broker::new();
    broker.set_produce("alice", "app", 1000.0);
    broker.set(entity("alice", ABSENT), QuotaKey::ConsumerByteRate, 1000.0);
    broker.set(entity(ABSENT, DEFAULT), QuotaKey::RequestPercentage, 10.0);
    let usage = |fetched_bytes, cpu_nanos| Usage {
        produced_bytes: 0,
        fetched_bytes,
        cpu_nanos,
    };
    assert_eq!(broker.record("alice", "app", produced(9000)), 8750);
    assert_eq!(broker.record("alice", "app", usage(0, 50_000_000)), 250);
    assert_eq!(broker.record("alice", "app", usage(1000, 10_000_000)), 750);
    assert_eq!(broker.metrics.produce.seconds.get(), 8.75);
    assert_eq!(broker.metrics.fetch.count.get(), 1);
    assert_eq!(broker.metrics.request.count.get(), 2);
}

#[test]
fn connections_that_obey_the_throttle_time_get_the_rate_together() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1e6);
    let (mut unmuted_at, mut total) = ([0; 8], 0);
    for ms in 0..10_000 {
        for at in unmuted_at.iter_mut().filter(|at| **at <= ms) {
            *at = ms + broker.record("alice", "app", produced(16_000));
            total += 16_000;
        }
        broker.wait_ms(1);
    }
    assert!((10_000_000..10_500_000).contains(&total), "{total}");
}

/// Each request is worth nine seconds of the quota, so twenty of them are worth far more than a connection is muted for.
#[test]
fn twenty_producers_share_the_rate_whether_they_obey_or_reconnect() {
    for obeys in [true, false] {
        let mut broker = Broker::new();
        broker.set_produce("alice", ABSENT, 1000.0);
        let mut producers = vec![(QuotaCache::default(), Instant(0)); 20];
        let mut requests = 0;
        for _ in 0..9_000 {
            let (image, now, metrics) = (&broker.image, broker.now, &broker.metrics);
            for (cache, next) in producers.iter_mut().filter(|(_, next)| *next <= now) {
                let client = QuotaClient {
                    principal: &Principal::user("alice"),
                    client_id: "app",
                    cache,
                };
                let turn =
                    broker
                        .quotas
                        .reserve(image, client, Transfer::Produce(9000), 0, now, metrics);
                if turn.is_none() {
                    assert_eq!(*next, Instant(0), "an established connection was refused");
                    continue;
                }
                requests += 1;
                let ms = broker
                    .quotas
                    .record(image, client, produced(9000), now, metrics);
                match obeys {
                    true => *next = now.after_ms(ms.into()),
                    false => *cache = QuotaCache::default(),
                }
            }
            broker.wait_ms(1000);
        }
        assert!((1000..=1021).contains(&requests), "{requests}");
        assert!(!obeys || producers.iter().all(|(_, next)| *next > Instant(0)));
    }
}

#[test]
fn a_client_under_its_quota_is_not_throttled_and_saves_only_the_burst() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1000.0);
    for _ in 0..100 {
        assert_eq!(broker.record("alice", "app", produced(250)), 0);
        broker.wait_ms(250);
    }
    broker.wait_ms(3_600_000);
    assert_eq!(broker.record("alice", "app", produced(251)), 1);
}

#[test]
fn shards_lose_no_usage() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1000.0);
    broker.record("alice", "app", produced(1));
    let (quotas, image, metrics) = (&broker.quotas, &broker.image, &broker.metrics);
    let now = broker.now;
    let shard = || {
        let client = QuotaClient {
            principal: &Principal::user("alice"),
            client_id: "app",
            cache: &QuotaCache::default(),
        };
        for _ in 0..5000 {
            quotas.record(image, client, produced(1), now, metrics);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(shard);
        }
    });
    assert_eq!(broker.record("alice", "app", produced(1)), 20_002 - 250);
}

#[test]
fn a_changed_quota_applies_at_once_and_other_changes_forgive_nothing() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1000.0);
    assert_eq!(broker.record("alice", "app", produced(20_000)), 19_750);
    broker.set_produce("bob", ABSENT, 1.0);
    assert_eq!(broker.record("alice", "app", produced(1)), 19_751);
    broker.set_produce("alice", ABSENT, 1e6);
    assert_eq!(broker.record("alice", "app", produced(20_000)), 0);
    broker.set_produce("alice", ABSENT, 100.0);
    assert_eq!(broker.record("alice", "app", produced(100)), 750);
}

#[test]
fn throttle_times_are_bounded() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1.0);
    let smallest = f64::MIN_POSITIVE;
    broker.set(entity("bob", ABSENT), QuotaKey::RequestPercentage, smallest);
    let most = Usage {
        produced_bytes: u64::MAX,
        fetched_bytes: u64::MAX,
        cpu_nanos: u64::MAX,
    };
    for _ in 0..3 {
        assert_eq!(broker.record("alice", "app", most), 3_599_750);
        assert_eq!(broker.record("bob", "app", most), 1000);
    }
    broker.wait_ms(3_600_000);
    assert_eq!(broker.record("alice", "app", produced(1)), 750);
}

#[test]
fn invented_client_ids_neither_free_a_user_nor_throttle_others() {
    let mut broker = Broker::new();
    broker.set_produce("alice", ABSENT, 1000.0);
    broker.set_produce(ABSENT, DEFAULT, 1000.0);
    assert_eq!(broker.record("alice", "app", produced(1000)), 750);
    for id in 0..50_000 {
        let throttle_ms = broker.record("mallory", &id.to_string(), produced(20_000));
        assert_eq!(throttle_ms, 19_750);
    }
    assert!(broker.metrics.evictions.get() >= 50_000 - 32_768);
    assert_eq!(broker.record("bob", "new", produced(100)), 0);
    assert_eq!(broker.record("alice", "invented", produced(1000)), 1750);
}

#[test]
fn an_empty_client_id_has_the_default_quota() {
    let mut broker = Broker::new();
    broker.set_produce(ABSENT, DEFAULT, 1000.0);
    assert_eq!(broker.record("alice", "", produced(1000)), 750);
}

#[test]
fn a_fetch_is_limited_to_the_burst() {
    let mut broker = Broker::new();
    let rates = [("a", 4000.0), ("b", 1.0), ("c", 1e18)];
    for (user, rate) in rates {
        broker.set(entity(user, ABSENT), QuotaKey::ConsumerByteRate, rate);
    }
    let limits = ["a", "b", "c", "d"].map(|user| {
        let client = QuotaClient {
            principal: &Principal::user(user),
            client_id: "app",
            cache: &broker.cache,
        };
        broker.quotas.fetch_bytes_max(&broker.image, client)
    });
    assert_eq!(limits, [Some(1000), Some(1), Some(i32::MAX), None]);
}

#[test]
fn an_address_is_limited_over_all_listeners_until_the_last_clone_of_a_permit_is_dropped() {
    let mut broker = Broker::new();
    let before_the_limit = broker.connect("A", "10.0.0.1");
    broker.configure("max.connections.per.ip", "2");
    let _second = broker.connect("B", "::ffff:10.0.0.1").unwrap();
    let clone = before_the_limit.clone();
    drop(before_the_limit);
    assert!(broker.connect("A", "10.0.0.1").is_none());
    assert_eq!(broker.metrics.refused.ip_connections.get(), 1);
    assert_eq!(broker.admitted("A", "10.0.0.2"), 2);
    drop(clone);
    assert_eq!(broker.admitted("A", "10.0.0.1"), 1);
    broker.configs.clear();
    assert_eq!(broker.admitted("A", "10.0.0.1"), 100);
}

#[test]
fn overrides_replace_the_limit_of_an_address() {
    let mut broker = Broker::new();
    broker.configure("max.connections.per.ip", "2");
    let overrides = "10.0.0.1:5, 10.0.0.2:0,[0:0::1]:3,::2:4,a-host:9,10.0.0.3:x,";
    broker.configure("max.connections.per.ip.overrides", overrides);
    let addresses = ["10.0.0.1", "10.0.0.2", "::1", "::2", "10.0.0.3"];
    let admitted = addresses.map(|ip| broker.admitted("A", ip));
    assert_eq!(admitted, [5, 0, 3, 4, 2]);
}

#[test]
fn a_listener_has_its_own_limit() {
    let mut broker = Broker::new();
    broker.configure("listener.name.client.max.connections", "3");
    let _open = broker.connect("CLIENT", "10.0.0.1").unwrap();
    assert_eq!(broker.admitted("CLIENT", "10.0.0.2"), 2);
    assert_eq!(broker.admitted("OTHER", "10.0.0.2"), 100);
    assert_eq!(broker.metrics.refused.listener_connections.get(), 98);
}

#[test]
fn connections_over_the_rate_of_an_address_are_refused_and_not_charged() {
    let mut broker = Broker::new();
    broker.set_ip_rate(DEFAULT, 10.0);
    broker.set_ip_rate("0:0::1", 1.0);
    let admitted = ["10.0.0.1", "10.0.0.2", "::1"].map(|ip| broker.admitted("A", ip));
    assert_eq!(admitted, [10, 10, 1]);
    assert_eq!(broker.metrics.refused.ip_rate.get(), 279);
    broker.wait_ms(500);
    assert_eq!(broker.admitted("A", "10.0.0.1"), 5);
    broker.image.security.quotas = QuotaMap::default();
    assert_eq!(broker.admitted("A", "10.0.0.1"), 100);
}

#[test]
fn the_creation_rates_pause_a_listener_for_at_most_a_second() {
    let mut broker = Broker::new();
    broker.configure("max.connection.creation.rate", "4");
    broker.configure("listener.name.slow.max.connection.creation.rate", "2");
    let pause_ms = |listener| broker.connect(listener, "10.0.0.1").unwrap().1;
    assert_eq!(["SLOW"; 3].map(pause_ms), [0, 0, 500]);
    assert_eq!(["INTERNAL"; 5].map(pause_ms), [0; 5]);
    assert_eq!(["A"; 6].map(pause_ms), [0, 250, 500, 750, 1000, 1000]);
    broker.configure("max.connection.creation.rate", "0");
    assert_eq!(broker.connect("A", "10.0.0.1").unwrap().1, 1000);
    broker.configure("max.connection.creation.rate", "1000");
    assert_eq!(broker.connect("A", "10.0.0.1").unwrap().1, 0);
}

#[test]
fn addresses_without_connections_are_forgotten() {
    let mut broker = Broker::new();
    broker.configure("max.connections.per.ip", "1");
    let _open = broker.connect("A", "10.0.0.1").unwrap();
    for number in 0..1000 {
        let ip = IpAddr::from(Ipv4Addr::from_bits(number)).to_string();
        assert!(broker.connect("A", &ip).is_some());
    }
    assert!(broker.limits.tracked_addresses() <= 64);
    assert!(broker.connect("A", "10.0.0.1").is_none());
}
