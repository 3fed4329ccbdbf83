//! How far consumer groups are behind, for `/metrics`, under the names that dashboards know.
//!
//! The leader of `offsets` shows them and nobody else, so that sums over all processes are right. It knows what was committed; where the logs end,
//! the brokers that lead them say every few seconds.

use crate::offsets::OffsetsState;
use crate::operator::lag_of;
use control_api::groups::LogEnd;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use process_support::scrapers::{Family, escape_label, partition_metrics};
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Mutex, Once, PoisonError};

/// The most series in a per-partition family. A larger family is left out.
const PARTITIONS_MAX: usize = 50_000;

const MEMBERS: Family = Family::gauge(
    "kafka_consumergroup_members",
    "Members of the consumer group.",
);
const OFFSET: Family = Family::gauge(
    "kafka_consumergroup_current_offset",
    "The group's committed offset for the partition.",
);
const OFFSET_SUM: Family = Family::gauge(
    "kafka_consumergroup_current_offset_sum",
    "Sum of the group's committed offsets for the topic.",
);
const LAG: Family = Family::gauge(
    "kafka_consumergroup_lag",
    "Records between the group's committed offset and the partition's high watermark. Absent while the partition is offline.",
);
const LAG_SUM: Family = Family::gauge(
    "kafka_consumergroup_lag_sum",
    "Sum of the group's lag over the partitions of the topic. Absent while the lag of one of them is unknown.",
);

const SHARE_LAG: Family = Family::gauge(
    "millrace_share_group_lag",
    "Offsets of the topic that the share group has not finished. Absent while the lag of one partition is unknown.",
);

/// From log start offset to high watermark, by topic and partition.
pub(crate) type KnownEnds = HashMap<(TopicId, u32), Range<i64>>;

/// As brokers have said last. Nothing of it is kept for the next leader, who is told within seconds.
#[derive(Default)]
pub struct LogEnds(Mutex<KnownEnds>);

#[derive(Default)]
struct Sum {
    offset: i64,
    lag: i64,
    /// A partition is offline or its leader has not reported yet, so `lag` is too low.
    is_partial: bool,
}

impl LogEnds {
    /// A partition that is listed twice in a row has its log start first. Brokers of earlier releases list only the end.
    pub fn hear(&self, ends: &[LogEnd]) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = |entry: &LogEnd| (entry.topic, entry.partition);
        for entries in ends.chunk_by(|one, other| place(one) == place(other)) {
            match entries {
                [end] => known.insert(place(end), 0..end.offset),
                [start, .., end] => known.insert(place(end), start.offset..end.offset),
                [] => None,
            };
        }
    }

    /// Forgets everything, so that this controller exports no outdated offsets if it leads again.
    pub(crate) fn clear(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// Forgets deleted topics and returns a copy, so that a scrape does not hold the lock.
    pub(crate) fn known(&self, image: &MetadataImage) -> KnownEnds {
        let mut ends = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ends.retain(|(topic, _), _| image.topics.contains_key(topic));
        ends.clone()
    }
}

/// Whether to export per-partition families of `count` series. Logs once if there are too many.
pub(crate) fn exports_partitions(count: usize, what: &str, warning: &Once) -> bool {
    if partition_metrics() && count > PARTITIONS_MAX {
        warning.call_once(|| {
            tracing::warn!(
                count,
                "the cluster has more than {PARTITIONS_MAX} {what}, so /metrics leaves out their per-partition series (docs/monitoring.md)"
            );
        });
    }
    partition_metrics() && count <= PARTITIONS_MAX
}

/// Appends the text that Prometheus reads. A partition whose end is not known yet has an offset and no lag.
pub(crate) fn render(
    page: &mut String,
    image: &MetadataImage,
    ends: &KnownEnds,
    offsets: &OffsetsState,
) {
    static WARNING: Once = Once::new();
    let shows_each = exports_partitions(offsets.offset_count(), "committed offsets", &WARNING);
    let (mut groups, mut topics, mut partitions) = (Vec::new(), Vec::new(), Vec::new());
    offsets.each_group(|group, members, committed| {
        let group = format!("consumergroup=\"{}\"", escape_label(group));
        let mut sums: BTreeMap<&str, Sum> = BTreeMap::new();
        for ((topic, partition), offset) in committed {
            let Some(record) = image.topics.get(&topic) else {
                continue;
            };
            let name = &record.name;
            // Clients commit -1 to say that they have no position.
            if offset < 0 {
                continue;
            }
            let metadata = record.partitions.get(partition as usize);
            // The last report of an offline partition may predate its last records.
            let is_offline = metadata.is_some_and(|it| it.leader.is_none());
            let log = ends.get(&(topic, partition)).filter(|_| !is_offline);
            let lag = log.map(|log| lag_of(offset, log.clone()));
            let sum = sums.entry(name).or_default();
            sum.offset = sum.offset.saturating_add(offset);
            sum.lag = sum.lag.saturating_add(lag.unwrap_or(0));
            sum.is_partial |= lag.is_none() && metadata.is_some();
            if shows_each {
                // Names of topics need no escapes.
                let labels = format!("{group},partition=\"{partition}\",topic=\"{name}\"");
                partitions.push((labels, offset, lag));
            }
        }
        for (name, sum) in sums {
            topics.push((format!("{group},topic=\"{name}\""), sum));
        }
        groups.extend(members.map(|members| (group, members)));
    });
    let lags = partitions
        .iter()
        .filter_map(|(at, _, lag)| Some((at, (*lag)?)));
    OFFSET.write(page, partitions.iter().map(|(at, offset, _)| (at, offset)));
    OFFSET_SUM.write(page, topics.iter().map(|(at, sum)| (at, sum.offset)));
    LAG.write(page, lags);
    let complete = topics.iter().filter(|(_, sum)| !sum.is_partial);
    LAG_SUM.write(page, complete.map(|(at, sum)| (at, sum.lag)));
    MEMBERS.write(page, groups);
    SHARE_LAG.write(page, share_lags(image, ends, offsets));
}

fn share_lags(
    image: &MetadataImage,
    ends: &KnownEnds,
    offsets: &OffsetsState,
) -> Vec<(String, i64)> {
    let mut samples = Vec::new();
    for group in offsets.shares().groups() {
        let mut sums: BTreeMap<&str, Option<i64>> = BTreeMap::new();
        for summary in offsets.shares().summaries(group, None) {
            let (topic, partition) = summary.partition;
            let Some(topic) = image.topics.get(&topic).filter(|_| summary.start >= 0) else {
                continue;
            };
            let metadata = topic.partitions.get(partition as usize);
            let log = ends.get(&summary.partition);
            let log = log.filter(|_| metadata.is_some_and(|it| it.leader.is_some()));
            let lag = log.and_then(|log| Some(summary.lag(log.end)?.min(log.end - log.start)));
            let sum = sums.entry(&topic.name).or_insert(Some(0));
            *sum = sum.zip(lag).map(|(sum, lag)| sum.saturating_add(lag));
        }
        let group = escape_label(group);
        let sample = |(topic, sum): (&str, Option<i64>)| {
            Some((format!("group=\"{group}\",topic=\"{topic}\""), sum?))
        };
        samples.extend(sums.into_iter().filter_map(sample));
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::OffsetsCommand;
    use control_api::groups::{
        Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset,
    };
    use control_api::image::{TopicRecord, coordinator_shard};
    use control_api::level::Level;

    const TOPIC: TopicId = TopicId([1; 16]);

    #[test]
    fn each_partition_has_its_lag_and_each_topic_the_sum() {
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".into(),
            partitions: Vec::new(),
            configs: BTreeMap::new(),
        };
        image.topics.insert(TOPIC, topic);
        let group = "a\"b";
        let shard = coordinator_shard(group);
        let offset = |partition, offset| PartitionOffset {
            topic: TOPIC,
            partition,
            offset,
            leader_epoch: -1,
            metadata: String::new(),
            timestamp_ms: 0,
            retention_ms: -1,
        };
        let mut offsets = OffsetsState::default();
        let claim = CoordinatorClaim { shard, epoch: 1 };
        let change = GroupChange {
            group: group.into(),
            by: Authority {
                epoch: 1,
                number: 1,
            },
            action: GroupAction::Commit(vec![
                offset(0, 5),
                offset(1, 7),
                offset(2, 1),
                offset(3, -1),
            ]),
        };
        for command in [
            OffsetsCommand::RaiseFeatureLevel(Level::GROUPS),
            OffsetsCommand::ClaimCoordinators(vec![claim]),
            OffsetsCommand::ChangeGroups(vec![change]),
        ] {
            offsets.apply(&command);
        }
        let ends = LogEnds::default();
        let end = |partition, offset| LogEnd {
            topic: TOPIC,
            partition,
            offset,
        };
        // What was committed may be ahead of what was heard.
        ends.hear(&[end(0, 9), end(1, 6), end(3, 9)]);
        let mut text = String::new();
        render(&mut text, &image, &ends.known(&image), &offsets);
        let expected = r#"# TYPE kafka_consumergroup_current_offset gauge
kafka_consumergroup_current_offset{consumergroup="a\"b",partition="0",topic="t"} 5
kafka_consumergroup_current_offset{consumergroup="a\"b",partition="1",topic="t"} 7
kafka_consumergroup_current_offset{consumergroup="a\"b",partition="2",topic="t"} 1
# TYPE kafka_consumergroup_current_offset_sum gauge
kafka_consumergroup_current_offset_sum{consumergroup="a\"b",topic="t"} 13
# TYPE kafka_consumergroup_lag gauge
kafka_consumergroup_lag{consumergroup="a\"b",partition="0",topic="t"} 4
kafka_consumergroup_lag{consumergroup="a\"b",partition="1",topic="t"} 0
# TYPE kafka_consumergroup_lag_sum gauge
kafka_consumergroup_lag_sum{consumergroup="a\"b",topic="t"} 4
"#;
        let without_help = text.lines().filter(|line| !line.starts_with("# HELP"));
        assert!(without_help.eq(expected.lines()), "{text}");

        ends.hear(&[end(0, 8), end(0, 9)]);
        text.clear();
        render(&mut text, &image, &ends.known(&image), &offsets);
        let after_deletion = r#"kafka_consumergroup_lag_sum{consumergroup="a\"b",topic="t"} 1"#;
        assert_eq!(text.lines().last(), Some(after_deletion));
    }
}
