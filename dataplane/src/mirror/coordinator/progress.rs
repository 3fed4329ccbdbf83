//! Follows the lag over time: how long the copy still takes, and how recent the copies are.

use super::round::{Round, Topic};
use crate::io::{Instant, Io};
use crate::mirror::source::Source;
use control_api::ids::TopicId;
use control_api::mirror::{MirrorChange, Progress};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The time left follows from this many rounds.
const SAMPLES_MAX: usize = 12;
/// A topic's time is stored this often within its `delete.retention.ms`.
const NOTES_PER_RETENTION: u64 = 16;
/// The same for a topic that is not compacted. The source may compact it later.
const UNCOMPACTED_NOTE_MS: u64 = 3_600_000;
/// A copy that has what the source had this long ago is keeping up.
const KEEPING_UP_MS: i64 = 15_000;
/// A topic with lag that has not advanced for this long is a problem.
const STALL_MS: u64 = 30_000;
const NOTES_PER_CALL_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Tracker {
    lags: VecDeque<(Instant, u64)>,
    /// The topics that were keeping up in the last round.
    pub(super) keeping_up: BTreeSet<TopicId>,
    /// For each topic, a time and the source's ends at that time, until the copy reaches them.
    targets: BTreeMap<TopicId, (i64, Vec<Option<i64>>)>,
    /// For each topic with lag, the sum of its ends here, and since when that is so.
    positions: BTreeMap<TopicId, (i64, Instant)>,
}

impl Tracker {
    pub(super) async fn update<I: Io>(
        &mut self,
        source: &Source<I>,
        round: &Round,
        problems: &mut Vec<String>,
    ) -> Progress {
        for topic in round.topics.iter().filter(|it| it.record.is_promoted()) {
            if let Some(late) = topic.lag().filter(|it| *it > 0) {
                problems.push(format!("late writes: topic {} got {late} offsets at the source after its promotion; they are not copied", topic.name));
            }
        }
        self.report_stalls(source, round, problems);
        for notes in self.find_current(source, round).chunks(NOTES_PER_CALL_MAX) {
            if let Err(error) = source
                .change(MirrorChange::NoteCurrent(notes.to_vec()))
                .await
            {
                problems.push(format!("cannot store how recent the copies are: {error}"));
            }
        }
        Progress {
            lags: round
                .topics
                .iter()
                .filter_map(|it| Some((it.id, it.lag()?)))
                .collect(),
            seconds_left: self.seconds_left(source.shard.io.now(), round.lag(false)),
            ..Progress::default()
        }
    }

    fn report_stalls<I: Io>(
        &mut self,
        source: &Source<I>,
        round: &Round,
        problems: &mut Vec<String>,
    ) {
        let (now, old) = (source.shard.io.now(), std::mem::take(&mut self.positions));
        let Some((false, is_limited)) =
            source.with_record(|it| (it.is_paused, it.bytes_per_second > 0))
        else {
            return;
        };
        let is_behind = |it: &&Topic| {
            !it.record.is_promoted() && it.record.stopped.is_empty() && it.lag() != Some(0)
        };
        let mut stalled = Vec::new();
        for topic in round.topics.iter().filter(is_behind) {
            let sum = topic
                .local_ends
                .iter()
                .flatten()
                .fold(0_i64, |sum, end| sum.saturating_add(*end));
            let since = old
                .get(&topic.id)
                .filter(|it| it.0 == sum)
                .map_or(now, |it| it.1);
            self.positions.insert(topic.id, (sum, since));
            stalled.extend((now >= since.after_ms(STALL_MS)).then_some(&topic.name));
        }
        // Under a rate limit a topic may wait long for its turn.
        if !is_limited || stalled.len() == self.positions.len() {
            let causes = "a transaction is open at the source, or `millrace status` shows why";
            problems.extend(
                stalled
                    .iter()
                    .map(|name| format!("topic {name} has lag and does not advance; {causes}")),
            );
        }
    }

    /// Measured from the highest recent lag, so that a new topic does not hide the rate.
    fn seconds_left(&mut self, now: Instant, lag: u64) -> Option<u64> {
        if self.lags.len() == SAMPLES_MAX {
            self.lags.pop_front();
        }
        self.lags.push_back((now, lag));
        let (then, before) = self.lags.iter().max_by_key(|it| it.1)?;
        let nanos = u128::from(now.nanos_since(*then)) * u128::from(lag);
        u64::try_from(
            nanos
                .checked_div(u128::from(before - lag))?
                .div_ceil(1_000_000_000),
        )
        .ok()
    }

    fn find_current<I: Io>(&mut self, source: &Source<I>, round: &Round) -> Vec<(TopicId, i64)> {
        let (mut old, mut notes) = (std::mem::take(&mut self.targets), Vec::new());
        self.keeping_up.clear();
        for topic in round.topics.iter().filter(|it| !it.record.is_promoted()) {
            let route = source.shard.partitions.topic_with_id(topic.id);
            let compaction = route.and_then(|it| it.config.compaction);
            let note_ms = compaction.map(|it| it.delete_retention_ms / NOTES_PER_RETENTION);
            let latest = (round.started_ms, topic.source_ends.clone());
            let pending = old
                .remove(&topic.id)
                .filter(|it| it.1.iter().all(Option::is_some));
            let reached = [Some(&latest), pending.as_ref()]
                .into_iter()
                .flatten()
                .find(|it| topic.has_reached(&it.1));
            let reached_ms = reached.map(|it| it.0);
            if reached_ms.is_some_and(|ms| round.started_ms - ms <= KEEPING_UP_MS) {
                self.keeping_up.insert(topic.id);
            }
            let due_ms = topic
                .record
                .current_as_of_ms
                .saturating_add_unsigned(note_ms.unwrap_or(UNCOMPACTED_NOTE_MS));
            notes.extend(
                reached_ms
                    .filter(|ms| *ms > due_ms)
                    .map(|ms| (topic.id, ms)),
            );
            self.targets.insert(
                topic.id,
                pending.filter(|_| reached_ms.is_none()).unwrap_or(latest),
            );
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_fall_of_the_lag() {
        let mut tracker = Tracker::default();
        let lags = [(0, 1000), (5, 900), (10, 5000), (15, 4000), (20, 0)];
        let left = lags
            .map(|(seconds, lag)| tracker.seconds_left(Instant(0).after_ms(seconds * 1000), lag));
        assert_eq!(left, [None, Some(45), None, Some(20), Some(0)]);
    }
}
