//! A mirror's report lists its notes, with a prefix, among what it waits for. Its lag in seconds and
//! in bytes are the lags of two invented topics.

use super::mirrored_topic::MirroredTopicV1;
use crate::ids::TopicId;
use crate::mirror::{Mirror, MirrorReport, MirrorStatus, MirroredTopicStatus, Progress};
use rkyv::{Archive, Deserialize, Serialize};

const NOTE_PREFIX: &str = "note: ";
const LAG_SECONDS: TopicId = TopicId([0xff; 16]);
const LAG_BYTES: TopicId = TopicId([0xfe; 16]);

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct NamedReportV1 {
    name: String,
    report: ReportV1,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct MirrorsV1(Vec<StatusV1>);

#[derive(Archive, Serialize, Deserialize)]
struct ReportV1 {
    progress: Option<ProgressV1>,
    problems: Vec<String>,
    waiting: Vec<String>,
}

#[derive(Archive, Serialize, Deserialize)]
struct ProgressV1 {
    lags: Vec<(TopicId, u64)>,
    seconds_left: Option<u64>,
}

#[derive(Archive, Serialize, Deserialize)]
struct StatusV1 {
    name: String,
    mirror: Mirror,
    topics: Vec<TopicStatusV1>,
    report: Option<ReportV1>,
    report_age_ms: u64,
    progress_age_ms: u64,
}

#[derive(Archive, Serialize, Deserialize)]
struct TopicStatusV1 {
    id: TopicId,
    name: String,
    partitions: u32,
    record: MirroredTopicV1,
}

impl From<(&String, &MirrorReport)> for NamedReportV1 {
    fn from((name, report): (&String, &MirrorReport)) -> Self {
        NamedReportV1 {
            name: name.clone(),
            report: report.into(),
        }
    }
}

impl From<NamedReportV1> for (String, MirrorReport) {
    fn from(old: NamedReportV1) -> Self {
        (old.name, old.report.into())
    }
}

impl From<&Vec<MirrorStatus>> for MirrorsV1 {
    fn from(mirrors: &Vec<MirrorStatus>) -> Self {
        let old = mirrors.iter().map(|status| StatusV1 {
            name: status.name.clone(),
            mirror: status.mirror.clone(),
            topics: status.topics.iter().map(TopicStatusV1::from).collect(),
            report: status.report.as_ref().map(ReportV1::from),
            report_age_ms: status.report_age_ms,
            progress_age_ms: status.progress_age_ms,
        });
        MirrorsV1(old.collect())
    }
}

impl From<MirrorsV1> for Vec<MirrorStatus> {
    fn from(MirrorsV1(old): MirrorsV1) -> Self {
        let mirrors = old.into_iter().map(|status| MirrorStatus {
            name: status.name,
            mirror: status.mirror,
            topics: status.topics.into_iter().map(Into::into).collect(),
            report: status.report.map(MirrorReport::from),
            report_age_ms: status.report_age_ms,
            progress_age_ms: status.progress_age_ms,
        });
        mirrors.collect()
    }
}

impl From<&MirroredTopicStatus> for TopicStatusV1 {
    fn from(topic: &MirroredTopicStatus) -> Self {
        TopicStatusV1 {
            id: topic.id,
            name: topic.name.clone(),
            partitions: topic.partitions,
            record: (&topic.record).into(),
        }
    }
}

impl From<TopicStatusV1> for MirroredTopicStatus {
    fn from(old: TopicStatusV1) -> Self {
        MirroredTopicStatus {
            id: old.id,
            name: old.name,
            partitions: old.partitions,
            record: old.record.into(),
        }
    }
}

impl From<&MirrorReport> for ReportV1 {
    fn from(report: &MirrorReport) -> Self {
        let notes = report.notes.iter().map(|it| format!("{NOTE_PREFIX}{it}"));
        ReportV1 {
            progress: report.progress.as_ref().map(ProgressV1::from),
            problems: report.problems.clone(),
            waiting: report.waiting.iter().cloned().chain(notes).collect(),
        }
    }
}

impl From<ReportV1> for MirrorReport {
    fn from(old: ReportV1) -> Self {
        let mut report = MirrorReport {
            progress: old.progress.map(Progress::from),
            problems: old.problems,
            ..MirrorReport::default()
        };
        for line in old.waiting {
            match line.strip_prefix(NOTE_PREFIX) {
                Some(note) => report.notes.push(note.to_owned()),
                None => report.waiting.push(line),
            }
        }
        report
    }
}

impl From<&Progress> for ProgressV1 {
    fn from(progress: &Progress) -> Self {
        let mut lags = progress.lags.clone();
        lags.extend(progress.lag_seconds.map(|it| (LAG_SECONDS, it)));
        lags.extend(progress.lag_bytes.map(|it| (LAG_BYTES, it)));
        ProgressV1 {
            lags,
            seconds_left: progress.seconds_left,
        }
    }
}

impl From<ProgressV1> for Progress {
    fn from(old: ProgressV1) -> Self {
        let mut progress = Progress {
            seconds_left: old.seconds_left,
            ..Progress::default()
        };
        for (topic, lag) in old.lags {
            match topic {
                LAG_SECONDS => progress.lag_seconds = Some(lag),
                LAG_BYTES => progress.lag_bytes = Some(lag),
                _ => progress.lags.push((topic, lag)),
            }
        }
        progress
    }
}
