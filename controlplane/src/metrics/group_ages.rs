//! The metrics that show how old a group's unread records are, and whether it makes progress.

use super::group_lag::TopicLag;
use crate::brokers::lags::KnownEnds;
use crate::offsets::view::GroupView;
use process_support::scrapers::Family;
use std::cmp::Reverse;
use std::time::Duration;

/// A group without members counts as abandoned this long after its last use.
const ABANDONED_AFTER_MS: u64 = 6 * 3_600_000;
/// A consumer may stop before the marker that ends a transactional topic, and never read it.
const STUCK_LAG_MIN: i64 = 2;

const AGE: Family = Family::gauge(
    "millrace_group_lag_seconds",
    "Age of the oldest record of the topic that the consumer group or share group has not read. A lower bound, which starts anew when the leader of the controllers changes.",
);
const OLDEST_UNREAD: Family = Family::gauge(
    "millrace_group_oldest_unread_offset",
    "The group's position in the partition with the oldest unread record. Absent without a lag of two records, and six hours after the last member or commit.",
);
const EXPIRING: Family = Family::gauge(
    "millrace_group_expiring_records",
    "Unread records that are in the last tenth of their retention. It is 0 for tiered topics, and absent six hours after the last member or commit.",
);

/// The time of a scrape.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScrapeTime {
    pub(crate) uptime: Duration,
    pub(crate) wall_clock_ms: i64,
}

#[derive(Default)]
pub(super) struct AgeSeries {
    age: Vec<(String, u64)>,
    oldest_unread: Vec<(String, i64)>,
    expiring: Vec<(String, i64)>,
}

impl AgeSeries {
    /// `label` names the group.
    pub(super) fn add(
        &mut self,
        label: &str,
        group: &GroupView,
        topics: &[TopicLag<'_>],
        ends: &KnownEnds,
        time: ScrapeTime,
    ) {
        let is_recent = |ms: i64| ms.abs_diff(time.wall_clock_ms) < ABANDONED_AFTER_MS;
        let is_active = group.members() > Some(0) || group.used_ms().is_some_and(is_recent);
        for topic in topics.iter().filter(|it| it.lag.is_some()) {
            let mut age_max = 0;
            let mut oldest = None;
            let mut expiring = 0_i64;
            for partition in topic.partitions.iter().filter(|it| it.lag > Some(0)) {
                let log = &ends[&(topic.topic.id, partition.number)];
                let first = partition.offset.max(log.offsets.start);
                let age = log.age_seconds(first, time.uptime);
                age_max = age_max.max(age);
                expiring = expiring.saturating_add(log.expiring_end.saturating_sub(first).max(0));
                if partition.lag >= Some(STUCK_LAG_MIN) {
                    oldest = oldest.max(Some((age, Reverse(partition.number), partition.offset)));
                }
            }
            // Topic names need no escapes.
            let labels = format!("{label},topic=\"{}\"", topic.topic.name);
            if is_active {
                self.oldest_unread
                    .extend(oldest.map(|(.., it)| (labels.clone(), it)));
                self.expiring.push((labels.clone(), expiring));
            }
            self.age.push((labels, age_max));
        }
    }

    pub(super) fn write(self, page: &mut String) {
        AGE.write(page, self.age);
        OLDEST_UNREAD.write(page, self.oldest_unread);
        EXPIRING.write(page, self.expiring);
    }
}
