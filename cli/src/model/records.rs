//! Counts the records that a command is about to delete.
//!
//! A count is an upper bound, because transaction markers and compacted records have offsets too.

use crate::output::counted;
use anyhow::Result;
use kafka_client::Client;
use kafka_client::offsets::TopicPartition;
use std::fmt::{self, Display};

const NAMES_SHOWN_MAX: usize = 5;

#[derive(Default)]
pub(crate) struct RecordCount {
    pub(crate) records: u64,
    /// The partitions without a leader, whose records cannot be counted.
    pub(crate) offline_partitions: u64,
}

impl RecordCount {
    /// All records of the topics, which must exist.
    pub(crate) async fn of_topics(client: &mut Client, topics: &[&str]) -> Result<RecordCount> {
        let partitions: Vec<TopicPartition> = client.partitions(topics, &[]).await?;
        let ranges = client.log_ranges(&partitions).await?;
        let sizes = ranges.values().map(|it| it.end.abs_diff(it.start));
        Ok(RecordCount {
            records: sizes.fold(0, u64::saturating_add),
            offline_partitions: partitions.len().saturating_sub(ranges.len()) as u64,
        })
    }

    /// A failure to count must not keep an operator from repairing a cluster.
    pub(crate) fn describe(count: Result<RecordCount>) -> String {
        match count {
            Ok(count) => count.to_string(),
            Err(error) => format!("an unknown number of records ({error:#})"),
        }
    }
}

impl Display for RecordCount {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "up to {}", counted(self.records, "record"))?;
        if self.offline_partitions > 0 {
            let partitions = counted(self.offline_partitions, "offline partition");
            write!(formatter, " plus those of {partitions}")?;
        }
        Ok(())
    }
}

/// Such as `topic a`, or `7 topics (a, b, c, d, e, ...)`.
pub(crate) fn name_all(noun: &str, names: &[impl AsRef<str>]) -> String {
    let mut shown = Vec::from_iter(names.iter().take(NAMES_SHOWN_MAX).map(AsRef::as_ref));
    shown.extend((names.len() > NAMES_SHOWN_MAX).then_some("..."));
    match shown.as_slice() {
        [] => format!("no {noun}"),
        [only] => format!("{noun} {only}"),
        _ => format!("{} {noun}s ({})", names.len(), shown.join(", ")),
    }
}
