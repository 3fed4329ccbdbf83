//! The cluster's feature level: which programs support what, and raising it.

use super::answers::{Answer, Answers, Form, TIME_MAX, newest, print};
use super::table::Table;
use anyhow::Context;
use control_api::calls::RaiseFeatureLevel;
use control_api::client::ControlClient;
use control_api::level::{FEATURE_NAME, Level};
use control_api::message::NodeStatus;
use serde_json::json;

/// Asking every controller takes its time.
const TRIES_PER_RAISE: u32 = 5;

pub(super) async fn raise(client: &ControlClient, level: Level) -> anyhow::Result<()> {
    let request = RaiseFeatureLevel {
        level,
        validate_only: false,
    };
    let raised = client.call(request, TRIES_PER_RAISE * TIME_MAX).await;
    raised.context("cannot raise the feature level")
}

/// For `status`: the processes that keep the cluster at a level at which brokers do not serve.
pub(super) fn outdated_level(answers: &Answers, newest: &NodeStatus) -> Option<String> {
    let level = newest.feature_level;
    let needed = Level::SERVING_MIN;
    if !level.is_outdated() {
        return None;
    }
    let mut awaited = Vec::new();
    for (address, answer) in answers {
        match answer {
            Ok(node) if node.levels.contain(needed) => {}
            Ok(node) => awaited.push(format!("controller {}", node.node)),
            Err(_) => awaited.push(format!("controller {address}")),
        }
    }
    let brokers = newest.image.brokers.values();
    let brokers = brokers.filter(|it| !it.levels.contain(needed));
    awaited.extend(brokers.map(|it| format!("broker {}", it.id)));
    let step = if awaited.is_empty() {
        format!("run `millrace features --raise {needed}` if this lasts")
    } else {
        format!("upgrade and start, or remove: {}", awaited.join(", "))
    };
    Some(format!(
        "outdated: the cluster is at feature level {level}, and brokers of this release serve from level {needed} on; {step}"
    ))
}

/// One row for each program.
pub(super) fn describe(answers: &Answers, form: Form) -> Answer {
    let mut table = Table::new(&["feature", "process", "version", "supports", "finalized"]);
    for (address, answer) in answers {
        let row = match answer {
            Ok(node) => [
                json!(FEATURE_NAME),
                json!(format!("controller {}", node.node)),
                json!(node.version),
                json!(node.levels.to_string()),
                json!(node.feature_level.0),
            ],
            Err(_) => [
                json!(FEATURE_NAME),
                json!(format!("controller at {address}")),
                json!(null),
                json!("unreachable"),
                json!(null),
            ],
        };
        table.row(row);
    }
    let image = newest(answers).map(|node| &node.image);
    for broker in image.iter().flat_map(|image| image.brokers.values()) {
        table.row([
            json!(FEATURE_NAME),
            json!(format!("broker {}", broker.id)),
            json!(broker.version),
            json!(broker.levels.to_string()),
            json!(image.map(|image| image.feature_level.0)),
        ]);
    }
    print(&table, form)
}
