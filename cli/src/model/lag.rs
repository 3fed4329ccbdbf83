//! How far a group of any type is behind.

use anyhow::Result;
use controlplane::lag_of;
use kafka_client::Client;
use kafka_client::offsets::TopicPartition;
use kafka_client::share_groups::SHARE;
use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) type Logs = BTreeMap<TopicPartition, Range<i64>>;

/// The partitions in which a group has a position.
pub(crate) struct Progress(BTreeMap<TopicPartition, Position>);

#[derive(Clone, Copy)]
enum Position {
    Committed(i64),
    /// Only the leader knows which records after the start offset are finished.
    Share {
        start: i64,
        lag: Option<i64>,
    },
}

impl Progress {
    /// `kind` is the group's type.
    pub(crate) async fn read(client: &mut Client, group: &str, kind: &str) -> Result<Progress> {
        if kind.eq_ignore_ascii_case(SHARE) {
            let offsets = client.share_offsets(group).await?.into_iter();
            let positions = offsets.map(|(key, it)| {
                let position = Position::Share {
                    start: it.start,
                    lag: it.lag,
                };
                (key, position)
            });
            return Ok(Progress(positions.collect()));
        }
        let offsets = client.committed(group).await?.into_iter();
        let positions = offsets.map(|(key, offset)| (key, Position::Committed(offset)));
        Ok(Progress(positions.collect()))
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.0.keys()
    }

    /// The committed offset, or a share group's start offset.
    pub(crate) fn offset(&self, partition: &TopicPartition) -> Option<i64> {
        match *self.0.get(partition)? {
            Position::Committed(offset) | Position::Share { start: offset, .. } => Some(offset),
        }
    }

    /// `None` without a position, or without a leader.
    pub(crate) fn lag(&self, partition: &TopicPartition, logs: &Logs) -> Option<i64> {
        match *self.0.get(partition)? {
            Position::Committed(offset) => Some(lag_of(offset, logs.get(partition)?.clone())),
            Position::Share { lag, .. } => lag,
        }
    }

    /// `None` if the group has a position in a partition without a leader.
    pub(crate) fn total_lag(&self, logs: &Logs) -> Option<i64> {
        let mut lags = self.partitions().map(|it| self.lag(it, logs));
        lags.try_fold(0_i64, |sum, lag| Some(sum.saturating_add(lag?)))
    }
}
