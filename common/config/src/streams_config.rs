//! The configs of a Streams group (KIP-1071), and the values in force for one group. The bounds are Kafka's default bounds.

use crate::config_key::{ConfigKey, checked, int, string};
use crate::group_config::group_value;
use crate::share_config::number;
use crate::topic_config::broker_value;
use std::collections::{BTreeMap, BTreeSet};

#[rustfmt::skip]
pub(crate) const KEYS: [ConfigKey; 7] = [
    int("streams.assignment.interval.ms", "1000", 0, Some("group.streams.assignment.interval.ms"))
        .at_most(15_000)
        .documented("Accepted but has no effect: tasks are assigned when a member sends a heartbeat.")
        .without_effect(),
    string("streams.assignor.name", "sticky", &["sticky"], Some("group.streams.assignors"))
        .documented("The task assignor of a Streams group."),
    int("streams.heartbeat.interval.ms", "5000", 5_000, Some("group.streams.heartbeat.interval.ms"))
        .at_most(15_000)
        .documented("Heartbeat interval for members of a Streams group."),
    int("streams.initial.rebalance.delay.ms", "3000", 0, Some("group.streams.initial.rebalance.delay.ms"))
        .documented("Time that an empty Streams group waits for more members before it assigns tasks."),
    int("streams.num.standby.replicas", "0", 0, Some("group.streams.num.standby.replicas"))
        .at_most(2)
        .documented("Number of standby replicas of each stateful task."),
    checked("streams.rack.aware.assignment.tags", "", are_distinct, "The tag keys must be distinct")
        .of_several()
        .before(Some("group.streams.rack.aware.assignment.tags"))
        .documented("Client tags whose values should differ between the replicas of a task."),
    int("streams.session.timeout.ms", "45000", 45_000, Some("group.streams.session.timeout.ms"))
        .at_most(60_000)
        .documented("A member of a Streams group is removed after this long without a heartbeat."),
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsConfig {
    pub session_ms: u64,
    pub heartbeat_ms: u64,
    pub members_max: usize,
    pub initial_delay_ms: u64,
    pub standby_replicas: usize,
    pub rack_tags: Vec<String>,
}

impl StreamsConfig {
    pub fn new(
        of_group: Option<&BTreeMap<String, String>>,
        of_broker: &BTreeMap<String, String>,
    ) -> StreamsConfig {
        let value = |name| group_value(of_group, of_broker, name);
        let rack_tags = tags(value("streams.rack.aware.assignment.tags"));
        StreamsConfig {
            session_ms: number(value("streams.session.timeout.ms")),
            heartbeat_ms: number(value("streams.heartbeat.interval.ms")),
            members_max: number(broker_value(of_broker, "group.streams.max.size")),
            initial_delay_ms: number(value("streams.initial.rebalance.delay.ms")),
            standby_replicas: number(value("streams.num.standby.replicas")),
            rack_tags: rack_tags.map(str::to_owned).collect(),
        }
    }
}

fn tags(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

fn are_distinct(list: &str) -> bool {
    let mut seen = BTreeSet::new();
    tags(list).all(|tag| seen.insert(tag))
}
