//! The brokers, topics and partitions of the whole cluster, under kafka_exporter's names.
//!
//! Only the controller that exports consumer lag exports these, so that one scrape target has both.

use super::budget::{Omitted, weight};
use crate::brokers::lags::KnownEnds;
use control_api::image::{MetadataImage, PartitionRecord};
use process_support::scrapers::{Family, OffsetSource, escape_label, partition_metrics};

const BROKERS: Family = Family::gauge("kafka_brokers", "Brokers that are not fenced.");
const BROKER_INFO: Family = Family::gauge(
    "kafka_broker_info",
    "1 for each broker that is not fenced, with its id and advertised address.",
);
const PARTITIONS: Family = Family::gauge("kafka_topic_partitions", "Partitions of the topic.");
const CURRENT_OFFSET: Family = Family::gauge(
    "kafka_topic_partition_current_offset",
    "High watermark of the partition, as its leader reports every 5 seconds. Only with offsets=controller.",
);
const OLDEST_OFFSET: Family = Family::gauge(
    "kafka_topic_partition_oldest_offset",
    "Log start offset of the partition, as its leader reports every 5 seconds. Only with offsets=controller.",
);

type Value = fn(&PartitionRecord) -> i64;

const FROM_METADATA: [(Family, Value); 5] = [
    (
        Family::gauge(
            "kafka_topic_partition_leader",
            "Id of the partition's leader; -1 if it has none.",
        ),
        |record| record.leader.map_or(-1, |id| i64::from(id.0)),
    ),
    (
        Family::gauge(
            "kafka_topic_partition_leader_is_preferred",
            "1 if the partition's leader is its preferred replica.",
        ),
        |record| i64::from(record.leader.as_ref() == record.replicas.first()),
    ),
    (
        Family::gauge(
            "kafka_topic_partition_replicas",
            "Replicas assigned to the partition.",
        ),
        |record| record.replicas.len() as i64,
    ),
    (
        Family::gauge(
            "kafka_topic_partition_in_sync_replica",
            "Replicas in the partition's ISR.",
        ),
        |record| record.in_sync.len() as i64,
    ),
    (
        Family::gauge(
            "kafka_topic_partition_under_replicated_partition",
            "1 if an assigned replica is outside the ISR, including one that a reassignment is adding.",
        ),
        |record| i64::from(record.in_sync.len() < record.replicas.len()),
    ),
];

pub(crate) fn render(
    page: &mut String,
    image: &MetadataImage,
    ends: &KnownEnds,
    offsets: OffsetSource,
    series_max: usize,
    omitted: &mut Omitted,
) {
    BROKERS.write_one(page, image.live_brokers().count());
    let brokers = image.live_brokers().map(|broker| {
        let (host, port, id) = (escape_label(&broker.host), broker.port, broker.id.0);
        (format!("address=\"{host}:{port}\",id=\"{id}\""), 1)
    });
    BROKER_INFO.write(page, brokers);
    // Topic names need no escapes.
    let topics = || image.topics.values();
    let counts = topics().map(|it| (format!("topic=\"{}\"", it.name), it.partitions.len()));
    PARTITIONS.write(page, counts);

    let total: usize = topics().map(|topic| topic.partitions.len()).sum();
    if !partition_metrics() {
        return;
    }
    let weights = topics().map(|it| it.partitions.len() * weight(it.name.len()));
    if weights.sum::<usize>() > series_max {
        omitted.partition = total * FROM_METADATA.len();
        if offsets == OffsetSource::Controller {
            omitted.partition += 2 * ends.len();
        }
        return;
    }
    let mut partitions = Vec::with_capacity(total);
    for topic in topics() {
        for (number, record) in (0..).zip(&topic.partitions) {
            let labels = format!("partition=\"{number}\",topic=\"{}\"", topic.name);
            partitions.push((labels, record, ends.get(&(topic.id, number))));
        }
    }
    let all = || partitions.iter();
    for (family, value) in FROM_METADATA {
        family.write(page, all().map(|(at, record, _)| (at, value(record))));
    }
    if offsets == OffsetSource::Controller {
        let logs = || all().filter_map(|(at, _, log)| Some((at, (*log)?)));
        CURRENT_OFFSET.write(page, logs().map(|(at, log)| (at, log.offsets.end)));
        OLDEST_OFFSET.write(page, logs().map(|(at, log)| (at, log.offsets.start)));
    }
}
