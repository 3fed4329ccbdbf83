//! What Kafka's `ReplicaManager` shows: replicas of this broker, over all of its shards.
//!
//! A gauge is the sum of what each shard has, so a shard adds what has changed of its part.

use super::health::HealthFamilies;
use prometheus::{GaugeVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};
use std::cell::Cell;

/// How the replicas of one shard stand. Names and help of the gauges are in the same order in [`COUNTS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    pub partitions: i64,
    pub led: i64,
    pub offline: i64,
    pub under_replicated: i64,
    pub under_min_in_sync: i64,
    pub at_min_in_sync: i64,
}

const GAUGES: usize = 6;

const COUNTS: [(&str, &str); GAUGES] = [
    ("partitioncount", "Replicas on this broker."),
    ("leadercount", "Partitions that this broker leads."),
    (
        "offlinereplicacount",
        "Replicas on this broker whose log cannot be opened or has failed.",
    ),
    (
        "underreplicatedpartitions",
        "Partitions that this broker leads whose ISR is smaller than their replication factor. Replicas that a reassignment is adding do not count.",
    ),
    (
        "underminisrpartitioncount",
        "Partitions that this broker leads whose ISR is smaller than min.insync.replicas.",
    ),
    (
        "atminisrpartitioncount",
        "Partitions that this broker leads whose ISR has exactly min.insync.replicas members.",
    ),
];

/// The families. Clones share them.
#[derive(Clone)]
pub struct ReplicaFamilies {
    counts: [IntGauge; GAUGES],
    pub in_sync_shrinks: IntCounter,
    pub in_sync_expands: IntCounter,
    pub cuts_below_watermark: IntCounter,
    pub rounds: IntCounter,
    pub health: HealthFamilies,
    pub lag_bytes: IntGaugeVec,
    pub lag_seconds: GaugeVec,
    pub slow: IntGaugeVec,
    pub shard_moves: IntCounterVec,
    pub active_shards: IntGauge,
    pub connection_failures: IntCounterVec,
    pub call_failures: IntCounterVec,
}

impl ReplicaFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<ReplicaFamilies> {
        let gauge = |(name, help): (&str, &str)| {
            let gauge = IntGauge::new(format!("kafka_server_replicamanager_{name}"), help)?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        let [a, b, c, d, e, f] = COUNTS.map(gauge);
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(format!("kafka_server_replicamanager_{name}"), help)?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let cuts_below_watermark = IntCounter::new(
            "millrace_replica_cuts_below_watermark_total",
            "Times that a follower on this broker truncated committed records because its leader lacks them.",
        )?;
        registry.register(Box::new(cuts_below_watermark.clone()))?;
        let rounds = IntCounter::new(
            "millrace_replica_linger_sends_total",
            "Messages to followers whose batches waited for replica.linger.ms.",
        )?;
        registry.register(Box::new(rounds.clone()))?;
        let labels = ["follower", "shard"];
        let bytes = Opts::new(
            "millrace_replica_lag_bytes",
            "Bytes that the follower has not yet confirmed, over all partitions that this shard leads.",
        );
        let seconds = Opts::new(
            "millrace_replica_lag_seconds",
            "Longest time since the follower was caught up, over all partitions that this shard leads.",
        );
        let lag_bytes = IntGaugeVec::new(bytes, &labels)?;
        registry.register(Box::new(lag_bytes.clone()))?;
        let lag_seconds = GaugeVec::new(seconds, &labels)?;
        registry.register(Box::new(lag_seconds.clone()))?;
        let slow = Opts::new(
            "millrace_replica_slow",
            "1 while this shard finds that broker much slower than the other replicas of the partitions that it leads.",
        );
        let slow = IntGaugeVec::new(slow, &["replica", "shard"])?;
        registry.register(Box::new(slow.clone()))?;
        let shard_moves = Opts::new(
            "millrace_shard_moves_total",
            "Moves of a replica to another shard of this broker, by outcome: moved or cancelled.",
        );
        let shard_moves = IntCounterVec::new(shard_moves, &["outcome"])?;
        for outcome in ["moved", "cancelled"] {
            shard_moves.with_label_values(&[outcome]);
        }
        registry.register(Box::new(shard_moves.clone()))?;
        let active_shards = IntGauge::new(
            "millrace_shards_active",
            "Shards that get partitions. It follows the load if --active-shards-min is set.",
        )?;
        registry.register(Box::new(active_shards.clone()))?;
        let failures = Opts::new(
            "millrace_replication_connection_failures_total",
            "Replication connections that could not be opened or that ended, by this broker's role, the other broker and the cause.",
        );
        let connection_failures = IntCounterVec::new(failures, &["role", "peer", "cause"])?;
        registry.register(Box::new(connection_failures.clone()))?;
        let failures = Opts::new(
            "millrace_broker_call_failures_total",
            "Transaction calls between brokers that got no response or were refused for overload, by cause.",
        );
        let call_failures = IntCounterVec::new(failures, &["cause"])?;
        call_failures.with_label_values(&["timeout"]);
        registry.register(Box::new(call_failures.clone()))?;
        Ok(ReplicaFamilies {
            counts: [a?, b?, c?, d?, e?, f?],
            slow,
            shard_moves,
            active_shards,
            in_sync_shrinks: counter(
                "isrshrinks_total",
                "Times that the ISR shrank for a partition that this broker leads.",
            )?,
            in_sync_expands: counter(
                "isrexpands_total",
                "Times that the ISR expanded for a partition that this broker leads.",
            )?,
            cuts_below_watermark,
            rounds,
            health: HealthFamilies::new(registry)?,
            lag_bytes,
            lag_seconds,
            connection_failures,
            call_failures,
        })
    }
}

/// One shard's part of the counts.
#[derive(Default)]
pub struct ReplicaShare(Cell<ReplicaCounts>);

impl ReplicaShare {
    pub fn set(&self, families: &ReplicaFamilies, counts: ReplicaCounts) {
        let before = self.0.replace(counts).in_order();
        let parts = counts.in_order().into_iter().zip(before);
        for (gauge, (now, before)) in families.counts.iter().zip(parts) {
            gauge.add(now - before);
        }
    }
}

impl ReplicaCounts {
    fn in_order(self) -> [i64; GAUGES] {
        [
            self.partitions,
            self.led,
            self.offline,
            self.under_replicated,
            self.under_min_in_sync,
            self.at_min_in_sync,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_is_the_sum_of_what_the_shards_have_now() {
        let registry = Registry::new();
        let families = ReplicaFamilies::new(&registry).unwrap();
        let (one, two) = (ReplicaShare::default(), ReplicaShare::default());
        let counts = |partitions, led| ReplicaCounts {
            partitions,
            led,
            ..Default::default()
        };
        one.set(&families, counts(5, 2));
        two.set(&families, counts(3, 3));
        one.set(&families, counts(4, 0));
        let shown = prometheus::TextEncoder::new().encode_to_string(&registry.gather());
        let shown = shown.unwrap();
        for line in [
            "kafka_server_replicamanager_partitioncount 7",
            "kafka_server_replicamanager_leadercount 3",
            "kafka_server_replicamanager_underreplicatedpartitions 0",
        ] {
            assert!(shown.contains(line), "{line} in {shown}");
        }
    }
}
