//! Shows a mirror's state: the output of `mirror status`, and its lines in `status`.

use crate::control::answers::TIME_MAX;
use crate::control::problems::some;
use crate::output::Table;
use control_api::calls::DescribeMirrors;
use control_api::client::ControlClient;
use control_api::handover::Handover;
use control_api::ids::TopicId;
use control_api::mirror::{MirrorState, MirrorStatus, MirroredTopicStatus, StopReason};
use process_support::printable::Printable;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Reports come every few seconds.
const STALE_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// `status` reports elsewhere that the controllers have no leader.
pub(crate) async fn find(client: &ControlClient) -> Findings {
    let mut findings = Findings::default();
    for status in client
        .call(DescribeMirrors, TIME_MAX)
        .await
        .unwrap_or_default()
    {
        let named = |text: String| format!("mirror {}: {}", status.name, Printable(&text));
        // A deletion at the source is routine, and says nothing about this cluster.
        let stopped = stopped(&status, |reason| reason != StopReason::Deleted);
        findings.problems.extend(stopped.into_iter().map(named));
        if status.mirror.is_paused && status.topics.iter().any(|it| !it.record.is_promoted()) {
            findings
                .warnings
                .push(named("paused, so its copies fall behind".to_owned()));
        }
        findings
            .warnings
            .extend(reported(&status).into_iter().map(named));
    }
    findings
}

pub(crate) fn problems(status: &MirrorStatus) -> Vec<String> {
    [stopped(status, |_| true), reported(status)].concat()
}

/// What the operator should know, although it blocks nothing.
pub(crate) fn notes(status: &MirrorStatus) -> Vec<String> {
    let lines = status.report.iter().flat_map(|it| &it.notes);
    lines.cloned().collect()
}

pub(crate) fn waiting(status: &MirrorStatus) -> Vec<String> {
    let lines = status.report.iter().flat_map(|it| &it.waiting);
    lines.cloned().collect()
}

fn stopped(status: &MirrorStatus, is_shown: fn(StopReason) -> bool) -> Vec<String> {
    let mut by_reason: BTreeMap<StopReason, Vec<String>> = BTreeMap::new();
    let mut lines = Vec::new();
    for topic in &status.topics {
        if topic.record.is_frozen && !topic.record.is_promoted() {
            let name = &topic.name;
            lines.push(format!(
                "the reversal of topic {name} is not finished; repeat `mirror reverse`"
            ));
            continue;
        }
        for (number, reason) in topic.record.stopped.iter().filter(|it| is_shown(*it.1)) {
            by_reason
                .entry(*reason)
                .or_default()
                .push(format!("{}-{number}", topic.name));
        }
    }
    lines.extend(by_reason.into_iter().map(|(reason, partitions)| {
        format!(
            "stopped ({}): {}: {}",
            reason.name(),
            some(&partitions),
            reason.explanation()
        )
    }));
    lines
}

fn reported(status: &MirrorStatus) -> Vec<String> {
    let mut lines = status
        .report
        .as_ref()
        .map(|it| it.problems.clone())
        .unwrap_or_default();
    if status.report_age_ms > STALE_MS {
        lines.push(format!(
            "no broker has reported for {} s",
            status.report_age_ms / 1000
        ));
    }
    lines
}

pub(crate) fn lags(status: &MirrorStatus) -> BTreeMap<TopicId, u64> {
    let progress = status.report.iter().flat_map(|it| &it.progress);
    let is_topic = |id: &TopicId| status.topics.binary_search_by_key(id, |it| it.id).is_ok();
    let lags = progress.flat_map(|it| it.lags.iter().copied());
    lags.filter(|(id, _)| is_topic(id)).collect()
}

fn state_of(status: &MirrorStatus, topic: &MirroredTopicStatus) -> &'static str {
    match topic.record.state {
        MirrorState::Promoted { .. } => "promoted",
        MirrorState::RolledBack { .. } => "rolled-back",
        _ if !topic.record.stopped.is_empty() => "failed",
        _ if status.mirror.is_paused => "paused",
        MirrorState::Draining(_) => "draining",
        MirrorState::Mirroring => "mirroring",
    }
}

/// The text and the JSON form.
pub(crate) fn describe(status: &MirrorStatus) -> (String, Value) {
    let (mirror, lags) = (&status.mirror, lags(status));
    let mut topics = Vec::from_iter(&status.topics);
    topics.sort_by_key(|it| &it.name);
    let mut table = Table::new(&["topic", "partitions", "state", "lag"]);
    let mut stopped = Vec::new();
    let mut cuts = Vec::new();
    for topic in &topics {
        cuts.extend(
            Handover::of(&topic.record)
                .cuts
                .iter()
                .map(|(number, cut)| {
                    let source_epoch = (cut.source_epoch >= 0).then_some(cut.source_epoch);
                    json!({
                        "topic": topic.name,
                        "partition": number,
                        "offset": cut.end,
                        "source_epoch": source_epoch,
                    })
                }),
        );
        table.row([
            json!(topic.name),
            json!(topic.partitions),
            json!(state_of(status, topic)),
            json!(lags.get(&topic.id)),
        ]);
        let partitions = topic.record.stopped.iter();
        stopped.extend(partitions.map(|(number, reason)| json!({ "topic": topic.name, "partition": number, "reason": reason.name() })));
    }
    let report = status.report.clone().unwrap_or_default();
    let copies = topics
        .iter()
        .filter(|it| !it.record.is_promoted() && !it.record.is_deleted_at_source());
    let lag: Option<u64> = copies
        .map(|it| lags.get(&it.id))
        .try_fold(0_u64, |sum, lag| Some(sum.saturating_add(*lag?)));
    let lag = lag.filter(|_| report.progress.is_some());
    let lag_seconds = report.progress.as_ref().and_then(|it| it.lag_seconds);
    let lag_seconds = lag_seconds.map(|it| it.saturating_add(status.progress_age_ms / 1000));
    let lag_bytes = report.progress.as_ref().and_then(|it| it.lag_bytes);
    let seconds_left = report.progress.and_then(|it| it.seconds_left);
    let is_draining = topics
        .iter()
        .any(|it| matches!(it.record.state, MirrorState::Draining(_)));
    let waiting = if is_draining {
        waiting(status)
    } else {
        Vec::new()
    };
    let (source, problems) = (mirror.definition.bootstrap.join(","), problems(status));

    let mut text = format!("mirror {} from {}", status.name, Printable(&source));
    if mirror.is_paused {
        text.push_str(", paused");
    }
    if mirror.bytes_per_second > 0 {
        text.push_str(&format!(", at most {} bytes/s", mirror.bytes_per_second));
    }
    text.push_str(&match (lag, seconds_left) {
        (None, _) => "\nlag: not known yet".to_owned(),
        (Some(0), _) => "\nlag: 0 offsets".to_owned(),
        (Some(lag), None) => format!("\nlag: {lag} offsets, not falling"),
        (Some(lag), Some(seconds)) => format!("\nlag: {lag} offsets, about {seconds} s left"),
    });
    if lag.is_some() {
        text.push_str(&format!(
            " (measured {} s ago)",
            status.progress_age_ms / 1000
        ));
    }
    if let Some(seconds) = lag_seconds.filter(|_| lag != Some(0)) {
        text.push_str(&format!("\nbehind by at most {seconds} s"));
        text.extend(lag_bytes.map(|bytes| format!(" and about {bytes} bytes")));
    }
    text.push_str(&format!("\n\n{}", table.text()));
    let notes = notes(status);
    for (label, lines) in [
        ("problem", &problems),
        ("waiting", &waiting),
        ("note", &notes),
    ] {
        text.extend(
            lines
                .iter()
                .map(|line| format!("{label}: {}\n", Printable(line))),
        );
    }
    let json = json!({
        "name": status.name,
        "source": source,
        "source_cluster_id": mirror.source_cluster_id,
        "paused": mirror.is_paused,
        "bytes_per_second": mirror.bytes_per_second,
        "skip_expired": mirror.skips_expired,
        "lag": lag,
        "lag_age_ms": lag.map(|_| status.progress_age_ms),
        "lag_seconds": lag_seconds,
        "lag_bytes": lag_bytes,
        "seconds_left": seconds_left,
        "cuts": cuts,
        "notes": notes,
        "topics": table.json(),
        "stopped": stopped,
        "problems": problems,
        "waiting": waiting,
    });
    (text, json)
}
