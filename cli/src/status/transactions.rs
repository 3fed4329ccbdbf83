//! The transactions part of `status`.

use crate::control::answers::{Answers, TIME_MAX};
use control_api::calls::SummarizeTransactions;
use control_api::client::ControlClient;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::NodeStatus;
use control_api::transactions::TransactionSummary;
use control_api::transactions::config::TransactionConfig;
use controlplane::clock::seconds_since;
use controlplane::rules::Rules;
use serde_json::{Value, json};

/// Time to write the markers, after the longest timeout.
const MARKER_SECONDS: u64 = 60;

/// Asks the controller that has applied the most of `offsets`, so that it works without a quorum.
pub(crate) async fn summary(
    client: &ControlClient,
    answers: &Answers,
) -> anyhow::Result<TransactionSummary> {
    let applied = |node: &NodeStatus| {
        let offsets = node.groups.iter().find(|group| group.name == "offsets");
        offsets.map(|group| group.applied_index)
    };
    let nodes = answers.iter();
    let nodes = nodes.filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    let Some((address, _)) = nodes.max_by_key(|(_, node)| applied(node)) else {
        return Ok(TransactionSummary::default());
    };
    Ok(client
        .call_one(address, SummarizeTransactions, TIME_MAX)
        .await?)
}

pub(crate) fn warnings(summary: &TransactionSummary, image: &MetadataImage) -> Vec<String> {
    let brokers = image.broker_configs.keys().chain([&None]);
    let timeouts = brokers.map(|broker| TransactionConfig::of(image, *broker).timeout_ms_max);
    let stuck_seconds = timeouts.max().unwrap_or(0) as u64 / 1_000 + MARKER_SECONDS;
    let stuck = |oldest: &Option<(i64, String)>, advice: &str| {
        let (started_ms, id) = oldest.as_ref()?;
        let age = seconds_since(*started_ms);
        (age > stuck_seconds)
            .then(|| format!("stuck transaction: {id:?} began {age} s ago {advice}"))
    };
    let open = "and is still open; check the log of its coordinator";
    let unfinished = "and its markers are not flushed; check for offline partitions";
    let rules = Rules::of(Level::NEWEST);
    let nearly_full = |used: u64, most: usize, what: &str| {
        (used >= most as u64 / 10 * 9)
            .then(|| format!("transaction state nearly full: {used} of {most} {what}"))
    };
    let all = [
        stuck(&summary.oldest_open, open),
        stuck(&summary.oldest_unfinished, unfinished),
        nearly_full(
            summary.ids,
            rules.transactional_ids_max,
            "transactional ids",
        ),
        nearly_full(
            summary.bytes,
            rules.transaction_bytes_max - rules.transaction_bytes_reserved,
            "bytes",
        ),
    ];
    all.into_iter().flatten().collect()
}

pub(crate) fn to_json(summary: &TransactionSummary) -> Value {
    let oldest = |oldest: &Option<(i64, String)>| {
        let (started_ms, id) = oldest.as_ref()?;
        Some(json!({"transactional_id": id, "age_seconds": seconds_since(*started_ms)}))
    };
    json!({
        "ids": summary.ids,
        "open": summary.open,
        "unfinished": summary.unfinished,
        "staged_offsets": summary.staged_offsets,
        "oldest_open": oldest(&summary.oldest_open),
        "oldest_unfinished": oldest(&summary.oldest_unfinished),
    })
}

/// One line, or nothing for a cluster without transactional ids.
pub(crate) fn to_text(summary: &TransactionSummary) -> String {
    if summary.ids == 0 {
        return String::new();
    }
    let oldest = summary.oldest_open.as_ref();
    let oldest = oldest.map(|(ms, id)| format!(" (oldest: {id:?}, {} s)", seconds_since(*ms)));
    format!(
        "transactions: {} ids, {} open{}, {} with unflushed markers\n",
        summary.ids,
        summary.open,
        oldest.unwrap_or_default(),
        summary.unfinished
    )
}
