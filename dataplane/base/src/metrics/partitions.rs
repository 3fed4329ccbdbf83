//! What is shown of every partition: a few numbers each, written by its shard once a second and made into metrics when they are scraped.
//!
//! A gauge of the library's own carries its description and labels, 600 bytes each; a broker may hold very many partitions, so here
//! each has its numbers alone. The table is locked when partitions come and go and while it is scraped, never on the path of a record.

use control_api::map::Map;
use process_support::scrapers::partition_metrics;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Gauge, LabelPair, Metric, MetricFamily, MetricType};
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The families that a scrape with `offsets=controller` takes from a controller instead.
pub(super) const OFFSET_FAMILIES: [&str; 2] = [
    "kafka_topic_partition_current_offset",
    "kafka_topic_partition_oldest_offset",
];

/// A replica's value in a family, if it has a series there.
type Value = fn(&PartitionMetrics) -> Option<i64>;

/// Name, help and value. What describes the partition and not the replica comes only from the leader, so that sums are right.
const FAMILIES: [(&str, &str, Value); 8] = [
    (
        OFFSET_FAMILIES[0],
        "High watermark of the partition. Only on its leader, and not with offsets=controller.",
        |it| it.on_leader(load(&it.high_watermark)),
    ),
    (
        OFFSET_FAMILIES[1],
        "Log start offset of the partition. Only on its leader, and not with offsets=controller.",
        |it| it.on_leader(load(&it.log_start)),
    ),
    (
        "kafka_cluster_partition_replicascount",
        "Replicas assigned to the partition. Only on its leader.",
        |it| it.on_leader(load(&it.replicas)),
    ),
    (
        "kafka_cluster_partition_atminisr",
        "1 if the partition's ISR has exactly min.insync.replicas members. Only on its leader.",
        |it| it.on_leader(i64::from(load(&it.in_sync_surplus) == 0)),
    ),
    (
        "kafka_cluster_partition_underminisr",
        "1 if the partition's ISR is smaller than min.insync.replicas. Only on its leader.",
        |it| it.on_leader(i64::from(load(&it.in_sync_surplus) < 0)),
    ),
    (
        "millrace_partition_high_watermark",
        "High watermark as this replica knows it. Consumers read below this offset.",
        |it| Some(load(&it.high_watermark)),
    ),
    (
        "kafka_log_log_logendoffset",
        "Log end offset of this replica.",
        |it| Some(load(&it.log_end)),
    ),
    (
        "kafka_log_log_size",
        "Bytes of record batches that this replica stores.",
        |it| Some(load(&it.log_bytes)),
    ),
];

/// What a partition's log says of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionOffsets {
    pub log_end: i64,
    pub log_start: i64,
    pub high_watermark: i64,
    pub log_bytes: i64,
}

/// One partition's numbers. Its shard writes them.
#[derive(Default)]
pub struct PartitionMetrics {
    log_end: AtomicI64,
    log_start: AtomicI64,
    high_watermark: AtomicI64,
    log_bytes: AtomicI64,
    /// 0 unless this broker leads the partition.
    replicas: AtomicI64,
    /// The size of the ISR minus `min.insync.replicas`.
    in_sync_surplus: AtomicI64,
}

impl PartitionMetrics {
    pub fn set(&self, offsets: PartitionOffsets) {
        for (number, value) in [
            (&self.log_end, offsets.log_end),
            (&self.log_start, offsets.log_start),
            (&self.high_watermark, offsets.high_watermark),
            (&self.log_bytes, offsets.log_bytes),
        ] {
            number.store(value, Ordering::Relaxed);
        }
    }

    pub fn set_leader(&self, replicas: usize, in_sync: usize, in_sync_min: usize) {
        let surplus = in_sync as i64 - in_sync_min as i64;
        self.in_sync_surplus.store(surplus, Ordering::Relaxed);
        self.replicas.store(replicas as i64, Ordering::Relaxed);
    }

    pub fn set_follower(&self) {
        self.replicas.store(0, Ordering::Relaxed);
    }

    fn on_leader(&self, value: i64) -> Option<i64> {
        (load(&self.replicas) > 0).then_some(value)
    }
}

fn load(number: &AtomicI64) -> i64 {
    number.load(Ordering::Relaxed)
}

/// A scrape copies it under the lock, in constant time.
type Table = Map<String, Map<i32, Arc<PartitionMetrics>>>;

/// The partitions of all shards. Clones share the table.
#[derive(Clone)]
pub struct PartitionFamilies {
    descriptions: Arc<[Desc]>,
    table: Arc<Mutex<Table>>,
}

impl PartitionFamilies {
    pub fn new() -> prometheus::Result<PartitionFamilies> {
        let describe = |(name, help, _): (&str, &str, Value)| {
            let labels = vec!["topic".to_owned(), "partition".to_owned()];
            Desc::new(name.to_owned(), help.to_owned(), labels, HashMap::new())
        };
        let descriptions = FAMILIES.into_iter().map(describe);
        Ok(PartitionFamilies {
            descriptions: descriptions.collect::<prometheus::Result<_>>()?,
            table: Arc::default(),
        })
    }

    /// Shows a partition from now on.
    pub fn add(&self, topic: &str, partition: i32) -> Arc<PartitionMetrics> {
        self.with_table(|table| {
            let partitions = table.get_or_default(topic.to_owned());
            Arc::clone(partitions.get_or_default(partition))
        })
    }

    /// Takes a partition out of what is shown that is on other brokers now.
    pub fn forget(&self, topic: &str, partition: i32) {
        self.with_table(|table| {
            if let Some(partitions) = table.get_mut(topic) {
                partitions.remove(&partition);
            }
        });
    }

    /// Takes a deleted topic out of what is shown.
    pub fn forget_topic(&self, topic: &str) {
        self.with_table(|table| table.remove(topic));
    }

    fn with_table<R>(&self, act: impl FnOnce(&mut Table) -> R) -> R {
        // Every change of the table is a single step, so one that panicked half-way left it whole.
        act(&mut self.table.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Collector for PartitionFamilies {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        if !partition_metrics() {
            return Vec::new();
        }
        // A copy, so that a shard that opens a partition does not wait for the whole scrape.
        let table = self.with_table(|table| table.clone());
        let family = |(name, help, value): (&str, &str, Value)| {
            let mut family = MetricFamily::default();
            family.set_name(name.to_owned());
            family.set_help(help.to_owned());
            family.set_field_type(MetricType::GAUGE);
            family.set_metric(metrics(&table, value));
            family
        };
        FAMILIES.into_iter().map(family).collect()
    }
}

/// One number of every partition that has it.
fn metrics(table: &Table, value: Value) -> Vec<Metric> {
    let all = table.iter().flat_map(|(topic, partitions)| {
        partitions
            .iter()
            .filter_map(move |(partition, metrics)| Some((topic, partition, value(metrics)?)))
    });
    all.map(|(topic, partition, value)| {
        let mut gauge = Gauge::default();
        gauge.set_value(value as f64);
        // In order of the labels' names, as the library's own families have them.
        let labels = vec![
            label("partition", partition.to_string()),
            label("topic", topic.clone()),
        ];
        let mut metric = Metric::from_gauge(gauge);
        metric.set_label(labels);
        metric
    })
    .collect()
}

fn label(name: &str, value: String) -> LabelPair {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value);
    label
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus::{Encoder, Registry, TextEncoder};

    #[test]
    fn partitions_are_shown_until_their_topic_is_gone() {
        let families = PartitionFamilies::new().unwrap();
        let registry = Registry::new();
        registry.register(Box::new(families.clone())).unwrap();
        let shown = || {
            let mut text = Vec::new();
            TextEncoder::new()
                .encode(&registry.gather(), &mut text)
                .unwrap();
            String::from_utf8(text).unwrap()
        };
        assert_eq!(shown(), "");
        families.add("t", 3).set(PartitionOffsets {
            log_end: 7,
            log_start: 2,
            high_watermark: 6,
            log_bytes: 99,
        });
        assert!(!shown().contains("kafka_topic_partition"));
        families.add("t", 3).set_leader(3, 1, 2);
        families.add("other", 0);
        let text = shown();
        for line in [
            "# TYPE kafka_topic_partition_current_offset gauge",
            "kafka_topic_partition_current_offset{partition=\"3\",topic=\"t\"} 6",
            "kafka_log_log_logendoffset{partition=\"3\",topic=\"t\"} 7",
            "kafka_cluster_partition_underminisr{partition=\"3\",topic=\"t\"} 1",
            "kafka_cluster_partition_atminisr{partition=\"3\",topic=\"t\"} 0",
            "kafka_topic_partition_oldest_offset{partition=\"3\",topic=\"t\"} 2",
            "millrace_partition_high_watermark{partition=\"3\",topic=\"t\"} 6",
            "kafka_log_log_size{partition=\"3\",topic=\"t\"} 99",
            "kafka_log_log_size{partition=\"0\",topic=\"other\"} 0",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
        families.forget("other", 0);
        assert!(!shown().contains("other"));
        families.forget_topic("t");
        assert_eq!(shown(), "");
    }
}
