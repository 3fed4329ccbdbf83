//! A report of log ends lists a partition twice if it has a log start: first that, then its end.

use crate::groups::LogEnd;
use crate::ids::TopicId;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct LogEndsV1(Vec<EntryV1>);

#[derive(Archive, Serialize, Deserialize)]
struct EntryV1 {
    topic: TopicId,
    partition: u32,
    offset: i64,
}

impl From<&Vec<LogEnd>> for LogEndsV1 {
    fn from(ends: &Vec<LogEnd>) -> Self {
        let entries = ends.iter().flat_map(|end| {
            let start = (end.log_start > 0).then_some(end.log_start);
            start.into_iter().chain([end.offset]).map(|offset| EntryV1 {
                topic: end.topic,
                partition: end.partition,
                offset,
            })
        });
        LogEndsV1(entries.collect())
    }
}

impl From<LogEndsV1> for Vec<LogEnd> {
    fn from(LogEndsV1(entries): LogEndsV1) -> Self {
        let partitions = entries.chunk_by(|a, b| a.topic == b.topic && a.partition == b.partition);
        let ends = partitions.filter_map(|entries| {
            let (end, earlier) = entries.split_last()?;
            Some(LogEnd {
                topic: end.topic,
                partition: end.partition,
                log_start: earlier.first().map_or(0, |it| it.offset),
                offset: end.offset,
                expiring_end: 0,
            })
        });
        ends.collect()
    }
}
