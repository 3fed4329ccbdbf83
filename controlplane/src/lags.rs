//! How far consumer groups are behind, for `/metrics`, under the names that dashboards know.
//!
//! The leader of `offsets` shows them and nobody else, so that sums over all processes are right. It knows what was committed; where the logs end,
//! the brokers that lead them say every few seconds.

use crate::offsets::OffsetsState;
use crate::operator::lag_of;
use control_api::groups::LogEnd;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Partitions of groups that are shown one by one. With more of them only the sums are.
const PARTITIONS_MAX: usize = 50_000;

/// As brokers have said last. Nothing of it is kept for the next leader, who is told within seconds.
#[derive(Default)]
pub struct LogEnds(Mutex<HashMap<(TopicId, u32), Range<i64>>>);

#[derive(Default)]
struct Sum {
    offset: i64,
    lag: i64,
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

    /// Appends the text that Prometheus reads. A partition whose end is not known yet has an offset and no lag.
    pub fn render(&self, text: &mut String, image: &MetadataImage, offsets: &OffsetsState) {
        let mut ends = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ends.retain(|(topic, _), _| image.topics.contains_key(topic));
        let shows_each = offsets.offset_count() <= PARTITIONS_MAX;
        let mut lines: BTreeMap<&str, String> = BTreeMap::new();
        let mut line = |family: &'static str, labels: &str, value: i64| {
            let lines = lines.entry(family).or_default();
            let _ = writeln!(lines, "{family}{{{labels}}} {value}");
        };
        offsets.each_group(|group, members, committed| {
            let group = format!("consumergroup=\"{}\"", escaped(group));
            if let Some(members) = members {
                line("kafka_consumergroup_members", &group, members as i64);
            }
            let mut sums: BTreeMap<&str, Sum> = BTreeMap::new();
            for ((topic, partition), offset) in committed {
                let Some(name) = image.topics.get(&topic).map(|record| &record.name) else {
                    continue;
                };
                // Clients commit -1 to say that they have no position.
                if offset < 0 {
                    continue;
                }
                let log = ends.get(&(topic, partition));
                let lag = log.map(|log| lag_of(offset, log.clone()));
                let sum = sums.entry(name).or_default();
                sum.offset = sum.offset.saturating_add(offset);
                sum.lag = sum.lag.saturating_add(lag.unwrap_or(0));
                if shows_each {
                    // Names of topics need no escapes.
                    let labels = format!("{group},partition=\"{partition}\",topic=\"{name}\"");
                    line("kafka_consumergroup_current_offset", &labels, offset);
                    if let Some(lag) = lag {
                        line("kafka_consumergroup_lag", &labels, lag);
                    }
                }
            }
            for (name, sum) in sums {
                let labels = format!("{group},topic=\"{name}\"");
                line(
                    "kafka_consumergroup_current_offset_sum",
                    &labels,
                    sum.offset,
                );
                line("kafka_consumergroup_lag_sum", &labels, sum.lag);
            }
        });
        for (family, lines) in lines {
            let _ = write!(text, "# TYPE {family} gauge\n{lines}");
        }
    }
}

fn escaped(label: &str) -> String {
    label
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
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
        ends.render(&mut text, &image, &offsets);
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
        assert_eq!(text, expected);

        ends.hear(&[end(0, 8), end(0, 9)]);
        text.clear();
        ends.render(&mut text, &image, &offsets);
        let after_deletion = r#"kafka_consumergroup_lag_sum{consumergroup="a\"b",topic="t"} 1"#;
        assert_eq!(text.lines().last(), Some(after_deletion));
    }
}
