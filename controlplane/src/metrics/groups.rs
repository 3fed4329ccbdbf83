//! The metrics of consumer groups and share groups, which only the leader of `offsets` exports.
//!
//! A first pass computes each group's totals. A second one reads the groups whose details fit the
//! limit again. A group has all its series of a metric or none, so a sum by group is never too low.

use super::budget::{Budget, Omitted, weight};
use super::group_ages::{AgeSeries, ScrapeTime};
use super::group_lag::{self, TopicLag};
use crate::brokers::lags::KnownEnds;
use crate::offsets::view::GroupView;
use crate::rules::Rules;
use control_api::image::MetadataImage;
use control_api::level::Level;
use process_support::scrapers::{Family, escape_label, partition_metrics};
use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

/// Every group keeps its totals, unless very many have long names.
const TOTALS_MAX: usize = Rules::of(Level::NEWEST).groups_max;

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
const TOTAL_LAG: Family = Family::gauge(
    "millrace_consumer_group_total_lag",
    "Sum of the group's lag over all its topics. Absent while the lag of one partition is unknown.",
);
const SHARE_TOTAL_LAG: Family = Family::gauge(
    "millrace_share_group_total_lag",
    "Sum of the share group's lag over all its topics. Absent while the lag of one partition is unknown.",
);

/// Appends the metrics. `first` is [`GroupView::first`], and the only step that needs the state lock.
pub(crate) fn render(
    page: &mut String,
    image: &MetadataImage,
    ends: &KnownEnds,
    first: impl Fn(Bound<&str>) -> Option<GroupView>,
    series_max: usize,
    time: ScrapeTime,
) -> Omitted {
    let mut ages = AgeSeries::default();
    let mut groups: Vec<Totals> = Vec::new();
    while let Some(view) = first(
        groups
            .last()
            .map_or(Bound::Unbounded, |it| Bound::Excluded(&*it.name)),
    ) {
        groups.push(Totals::of(&view, &group_lag::by_topic(&view, image, ends)));
    }
    // Abandoned groups have the most lag, and must not displace the running ones.
    groups.sort_by_key(|it| Reverse((it.members > Some(0), it.known_lag)));

    let partitions: usize = groups.iter().map(|it| it.partitions.weight).sum();
    let mut partition_budget = Budget(if partitions <= series_max {
        series_max
    } else {
        0
    });
    let mut topic_budget = Budget(series_max);
    let mut group_budget = Budget(TOTALS_MAX);
    let mut series = Series::default();
    let mut omitted = Omitted::default();
    for mut group in groups {
        let mut topics = Vec::new();
        if group.topics.weight <= topic_budget.0 || partition_budget.0 > 0 {
            // The group may have changed or been deleted since the first pass.
            let view = first(Bound::Included(&*group.name));
            let Some(view) = view.filter(|it| it.name == group.name) else {
                continue;
            };
            topics = group_lag::by_topic(&view, image, ends);
            group = Totals::of(&view, &topics);
            if group.topics.weight <= topic_budget.0 {
                ages.add(&group.label("consumergroup"), &view, &topics, ends, time);
            }
        }
        match group_budget.take(group.own.weight) {
            true => series.add_totals(&group),
            false => omitted.group += group.own.series,
        }
        match topic_budget.take(group.topics.weight) {
            true => series.add_topics(&group, &topics),
            false => omitted.group_topic += group.topics.series,
        }
        match group.partitions.series > 0 && partition_budget.take(group.partitions.weight) {
            true => series.add_partitions(&group, &topics),
            false => omitted.group_partition += group.partitions.series,
        }
    }
    series.write(page);
    ages.write(page);
    omitted
}

/// A group's totals, and the size of its series at each level of detail.
#[derive(Default)]
struct Totals {
    name: Arc<str>,
    is_share_group: bool,
    members: Option<usize>,
    lag: Option<i64>,
    /// Of the topics whose lag is known.
    known_lag: i64,
    own: Size,
    topics: Size,
    partitions: Size,
}

#[derive(Default)]
struct Size {
    /// In all metrics together.
    series: usize,
    /// In the largest metric.
    weight: usize,
}

impl Totals {
    fn of(view: &GroupView, topics: &[TopicLag<'_>]) -> Totals {
        let name_bytes = escape_label(&view.name).len();
        let lags = || topics.iter().map(|it| it.lag);
        let mut totals = Totals {
            name: view.name.clone(),
            is_share_group: view.is_share_group(),
            members: view.members(),
            lag: lags().reduce(group_lag::sum).flatten(),
            known_lag: lags().flatten().fold(0, i64::saturating_add),
            ..Totals::default()
        };
        totals.own = Size {
            series: usize::from(totals.members.is_some()) + usize::from(totals.lag.is_some()),
            weight: weight(name_bytes),
        };
        let has_offsets = !totals.is_share_group;
        for topic in topics {
            let weight = weight(name_bytes + topic.topic.name.len());
            totals.topics.weight += weight;
            totals.topics.series += usize::from(has_offsets) + usize::from(topic.lag.is_some());
            if has_offsets && partition_metrics() {
                let lags = topic.partitions.iter().filter(|it| it.lag.is_some());
                totals.partitions.weight += weight * topic.partitions.len();
                totals.partitions.series += topic.partitions.len() + lags.count();
            }
        }
        totals
    }

    fn label(&self, key: &str) -> String {
        format!("{key}=\"{}\"", escape_label(&self.name))
    }
}

/// Labels and values, as [`Family::write`] takes them.
type Samples = Vec<(String, i64)>;

#[derive(Default)]
struct Series {
    offset: Samples,
    offset_sum: Samples,
    lag: Samples,
    lag_sum: Samples,
    total_lag: Samples,
    members: Samples,
    share_lag: Samples,
    share_total_lag: Samples,
}

impl Series {
    fn add_totals(&mut self, group: &Totals) {
        let sample = |key, value: Option<i64>| value.map(|it| (group.label(key), it));
        self.members
            .extend(sample("consumergroup", group.members.map(|it| it as i64)));
        match group.is_share_group {
            true => self.share_total_lag.extend(sample("group", group.lag)),
            false => self.total_lag.extend(sample("consumergroup", group.lag)),
        }
    }

    fn add_topics(&mut self, group: &Totals, topics: &[TopicLag<'_>]) {
        let label = group.label(if group.is_share_group {
            "group"
        } else {
            "consumergroup"
        });
        for topic in topics {
            // Topic names need no escapes.
            let labels = format!("{label},topic=\"{}\"", topic.topic.name);
            if group.is_share_group {
                self.share_lag.extend(topic.lag.map(|lag| (labels, lag)));
            } else {
                self.lag_sum
                    .extend(topic.lag.map(|lag| (labels.clone(), lag)));
                self.offset_sum.push((labels, topic.offset_sum));
            }
        }
    }

    fn add_partitions(&mut self, group: &Totals, topics: &[TopicLag<'_>]) {
        let label = group.label("consumergroup");
        for topic in topics {
            let name = &topic.topic.name;
            for partition in &topic.partitions {
                let number = partition.number;
                let labels = format!("{label},partition=\"{number}\",topic=\"{name}\"");
                self.lag
                    .extend(partition.lag.map(|lag| (labels.clone(), lag)));
                self.offset.push((labels, partition.offset));
            }
        }
    }

    fn write(self, page: &mut String) {
        OFFSET.write(page, self.offset);
        OFFSET_SUM.write(page, self.offset_sum);
        LAG.write(page, self.lag);
        LAG_SUM.write(page, self.lag_sum);
        TOTAL_LAG.write(page, self.total_lag);
        MEMBERS.write(page, self.members);
        SHARE_LAG.write(page, self.share_lag);
        SHARE_TOTAL_LAG.write(page, self.share_total_lag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::brokers::lags::LogEnds;
    use crate::command::OffsetsCommand;
    use crate::offsets::OffsetsState;
    use crate::offsets::export::import;
    use control_api::groups::{
        Authority, CoordinatorClaim, GroupAction, GroupChange, LogEnd, PartitionOffset,
    };
    use control_api::ids::TopicId;
    use control_api::image::{TopicRecord, coordinator_shard};
    use control_api::level::Level;
    use control_api::message::CommittedOffset;
    use std::collections::BTreeMap;
    use std::time::Duration;

    const TOPIC: TopicId = TopicId([1; 16]);

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".into(),
            partitions: Vec::new(),
            configs: BTreeMap::new(),
        };
        image.topics.insert(TOPIC, topic);
        image
    }

    fn page(
        text: &mut String,
        image: &MetadataImage,
        ends: &LogEnds,
        offsets: &OffsetsState,
        series_max: usize,
    ) -> Omitted {
        render(
            text,
            image,
            &ends.known(image),
            |from| GroupView::first(offsets, from),
            series_max,
            ScrapeTime {
                uptime: Duration::from_secs(100),
                wall_clock_ms: 0,
            },
        )
    }

    #[test]
    fn the_groups_with_most_lag_keep_their_topics_and_long_names_count_for_more() {
        let long = "x".repeat(300);
        let committed = |offset| CommittedOffset {
            topic: TOPIC,
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata: String::new(),
            timestamp_ms: 0,
        };
        let groups = [("a", 8), ("b", 1), ("c", 2), (&long, 0)];
        let offsets = import(
            Level::NEWEST,
            groups.into_iter().map(|(name, at)| (name, committed(at))),
        );
        let ends = LogEnds::default();
        ends.hear(
            &[LogEnd {
                topic: TOPIC,
                partition: 0,
                log_start: 0,
                offset: 9,
                expiring_end: 0,
            }],
            Duration::ZERO,
        );
        let mut text = String::new();
        let omitted = page(&mut text, &image(), &ends, &offsets, 2);
        assert_eq!(
            omitted,
            Omitted {
                group_topic: 4,
                group_partition: 8,
                ..Omitted::default()
            }
        );
        let values = |name: &str| {
            let lines = text.lines().filter(|line| line.starts_with(name));
            Vec::from_iter(lines.filter_map(|line| line.rsplit(' ').next()))
        };
        assert_eq!(values("kafka_consumergroup_lag"), ["8", "7"]);
        assert_eq!(
            values("millrace_consumer_group_total_lag"),
            ["9", "8", "7", "1"]
        );
        assert_eq!(
            page(&mut text, &image(), &ends, &offsets, 6),
            Omitted::default()
        );
    }

    #[test]
    fn each_partition_has_its_lag_and_each_topic_the_sum() {
        let image = image();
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
            log_start: 0,
            offset,
            expiring_end: 6,
        };
        // What was committed may be ahead of what was heard.
        ends.hear(&[end(0, 9), end(1, 6), end(3, 9)], Duration::from_secs(40));
        let mut text = String::new();
        page(&mut text, &image, &ends, &offsets, 10);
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
# TYPE millrace_consumer_group_total_lag gauge
millrace_consumer_group_total_lag{consumergroup="a\"b"} 4
# TYPE millrace_group_lag_seconds gauge
millrace_group_lag_seconds{consumergroup="a\"b",topic="t"} 60
# TYPE millrace_group_oldest_unread_offset gauge
millrace_group_oldest_unread_offset{consumergroup="a\"b",topic="t"} 5
# TYPE millrace_group_expiring_records gauge
millrace_group_expiring_records{consumergroup="a\"b",topic="t"} 1
"#;
        let without_help = text.lines().filter(|line| !line.starts_with("# HELP"));
        assert!(without_help.eq(expected.lines()), "{text}");

        ends.hear(
            &[LogEnd {
                log_start: 8,
                ..end(0, 9)
            }],
            Duration::from_secs(45),
        );
        text.clear();
        page(&mut text, &image, &ends, &offsets, 10);
        let after_deletion = r#"kafka_consumergroup_lag_sum{consumergroup="a\"b",topic="t"} 1"#;
        assert!(text.lines().any(|line| line == after_deletion), "{text}");
    }
}
