//! The configs of a share group (KIP-932), and the values in force for one group. The bounds are Kafka's default bounds.

use crate::config_key::{ConfigKey, boolean, checked, int, string};
use crate::group_config::group_value;
use crate::topic_config::broker_value;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub const LOCK_DURATION_MS: &str = "share.record.lock.duration.ms";
const BY_DURATION: &str = "by_duration:";

#[rustfmt::skip]
pub(crate) const KEYS: [ConfigKey; 11] = [
    boolean("errors.deadletterqueue.copy.record.enable", "false", None)
        .documented("Whether a dead letter has the key and the value of its record."),
    checked("errors.deadletterqueue.topic.name", "", |name| !name.starts_with("__"), "DLQ topic name must not start with '__'")
        .documented("The topic that gets a share group's rejected and exhausted records. Empty for none."),
    int("share.assignment.interval.ms", "1000", 0, Some("group.share.assignment.interval.ms"))
        .at_most(15_000)
        .documented("Accepted but has no effect: partitions are assigned when a member sends a heartbeat.")
        .without_effect(),
    checked("share.auto.offset.reset", "latest", |it| OffsetReset::parse(it).is_some(), "The value must be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'")
        .documented("Where a share group starts in a partition: earliest, latest, or by_duration: with an ISO 8601 duration such as PT1H."),
    int("share.delivery.count.limit", "5", 2, Some("group.share.delivery.count.limit"))
        .at_most(10)
        .documented("Maximum number of deliveries of one record."),
    int("share.heartbeat.interval.ms", "5000", 5_000, Some("group.share.heartbeat.interval.ms"))
        .at_most(15_000)
        .documented("Heartbeat interval for members of a share group."),
    string("share.isolation.level", "read_uncommitted", &["read_committed", "read_uncommitted"], None)
        .documented("Whether a share group waits for open transactions and skips aborted ones."),
    int("share.partition.max.record.locks", "2000", 100, Some("group.share.partition.max.record.locks"))
        .at_most(4_000)
        .documented("Maximum distance from a partition's oldest unfinished record to its newest delivered one."),
    int(LOCK_DURATION_MS, "30000", 1_000, Some("group.share.record.lock.duration.ms"))
        .at_most(3_600_000)
        .documented("Time that a member has to acknowledge or renew a record before it is delivered again."),
    boolean("share.renew.acknowledge.enable", "true", None)
        .documented("Whether members may renew their locks."),
    int("share.session.timeout.ms", "45000", 45_000, Some("group.share.session.timeout.ms"))
        .at_most(60_000)
        .documented("A member of a share group is removed after this long without a heartbeat."),
];

/// `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    #[default]
    Latest,
    ByDuration {
        ms: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    pub session_ms: u64,
    pub heartbeat_ms: u64,
    pub members_max: usize,
    pub sessions_max: usize,
    pub offset_reset: OffsetReset,
    pub is_read_committed: bool,
    pub deliveries_max: i16,
    pub locks_max: i64,
    pub lock_ms: u64,
    pub may_renew: bool,
    pub dead_letters: Option<DeadLetterConfig>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterConfig {
    pub topic: String,
    pub copies_record: bool,
    /// The topic's name must start with this.
    pub prefix: String,
    pub creates_topic: bool,
}

impl ShareConfig {
    pub fn new(
        of_group: Option<&BTreeMap<String, String>>,
        of_broker: &BTreeMap<String, String>,
    ) -> ShareConfig {
        let value = |name| group_value(of_group, of_broker, name);
        let shared = |name| broker_value(of_broker, name);
        let topic = value("errors.deadletterqueue.topic.name");
        let mut lock_ms: u64 = number(value(LOCK_DURATION_MS));
        if of_group.is_some_and(|it| it.contains_key(LOCK_DURATION_MS)) {
            let bounds = lock_ms_bounds(of_broker);
            lock_ms = lock_ms.clamp(*bounds.start(), *bounds.end());
        }
        ShareConfig {
            session_ms: number(value("share.session.timeout.ms")),
            heartbeat_ms: number(value("share.heartbeat.interval.ms")),
            members_max: number(shared("group.share.max.size")),
            sessions_max: number(shared("group.share.max.share.sessions")),
            offset_reset: OffsetReset::parse(value("share.auto.offset.reset")).unwrap_or_default(),
            is_read_committed: value("share.isolation.level") == "read_committed",
            deliveries_max: number(value("share.delivery.count.limit")),
            locks_max: number(value("share.partition.max.record.locks")),
            lock_ms,
            may_renew: value("share.renew.acknowledge.enable") == "true",
            dead_letters: (!topic.is_empty()).then(|| DeadLetterConfig {
                topic: topic.to_owned(),
                copies_record: value("errors.deadletterqueue.copy.record.enable") == "true",
                prefix: shared("errors.deadletterqueue.topic.name.prefix").to_owned(),
                creates_topic: shared("errors.deadletterqueue.auto.create.topics.enable") == "true",
            }),
        }
    }
}

/// The lock durations that a group may choose. The ranges of the two keys keep it from being empty.
pub fn lock_ms_bounds(of_broker: &BTreeMap<String, String>) -> RangeInclusive<u64> {
    let value = |name| number(broker_value(of_broker, name));
    value("group.share.min.record.lock.duration.ms")
        ..=value("group.share.max.record.lock.duration.ms")
}

/// For a value that its key has accepted.
pub(crate) fn number<N: std::str::FromStr + Default>(value: &str) -> N {
    value.parse().unwrap_or_default()
}

impl OffsetReset {
    fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => {
                let ms = duration_ms(text.strip_prefix(BY_DURATION)?)?;
                Some(OffsetReset::ByDuration { ms })
            }
        }
    }
}

/// Parses `PnDTnHnMn.nS`, in either case. As in Java's `Duration`, there are no weeks, months or years.
fn duration_ms(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase();
    let text = text.trim_start_matches('+').strip_prefix('P')?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    if text.is_empty() || text.ends_with('T') {
        return None;
    }
    let time_units = [('H', 3_600.0), ('M', 60.0), ('S', 1.0)];
    let seconds = sum_of_units(days, &[('D', 86_400.0)])? + sum_of_units(time, &time_units)?;
    Some((seconds * 1_000.0) as u64)
}

fn sum_of_units(mut text: &str, units: &[(char, f64)]) -> Option<f64> {
    let mut seconds = 0.0;
    for (unit, length) in units {
        if let Some((amount, rest)) = text.split_once(*unit) {
            let is_valid = |it: char| it.is_ascii_digit() || (it == '.' && *unit == 'S');
            let amount = Some(amount).filter(|it| it.chars().all(is_valid))?;
            seconds += amount.parse::<f64>().ok()? * length;
            text = rest;
        }
    }
    text.is_empty().then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_java() {
        for (text, ms) in [("PT0S", 0), ("pt1h", 3_600_000), ("P1DT2M4.5S", 86_524_500)] {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
        for text in [
            "", "P", "PT", "P1DT", "1h", "-PT1H", "P1W", "P1M", "PT1.5H", "PT1S1H",
        ] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }

    #[test]
    fn an_invalid_value_that_an_earlier_release_stored_is_ignored() {
        let set = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let of_group = set("share.delivery.count.limit", "0");
        let of_broker = set("group.share.delivery.count.limit", "3");
        assert_eq!(
            ShareConfig::new(Some(&of_group), &of_broker).deliveries_max,
            3
        );
    }
}
