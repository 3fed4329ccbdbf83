//! The cluster's feature level: which programs support what, and raising it.

use crate::confirm::Confirmed;
use crate::control::answers::{Answer, Answers, Form, TIME_MAX, newest, print};
use crate::control::args::AskArgs;
use crate::control::polling::{all_statuses, required_newest};
use crate::control::{check_target, client, form, on_runtime, show};
use crate::output::Table;
use crate::target::{Access, Sources};
use anyhow::{Context, Result};
use clap::Args;
use control_api::calls::RaiseFeatureLevel;
use control_api::client::ControlClient;
use control_api::level::{FEATURE_NAME, Level};
use control_api::message::NodeStatus;
use process_support::parse::Addresses;
use serde_json::json;
use std::process::ExitCode;

/// Asking every controller takes its time.
const TRIES_PER_RAISE: u32 = 5;

pub(crate) async fn raise_level(client: &ControlClient, level: Level) -> anyhow::Result<()> {
    let request = RaiseFeatureLevel {
        level,
        validate_only: false,
    };
    let raised = client.call(request, TRIES_PER_RAISE * TIME_MAX).await;
    raised.context("cannot raise the feature level")
}

/// For `status`: the processes that keep the cluster at a level at which brokers do not serve.
pub(crate) fn outdated_level(answers: &Answers, newest: &NodeStatus) -> Option<String> {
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
pub(crate) fn describe(answers: &Answers, form: Form) -> Answer {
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

/// The feature levels of the cluster and its servers, after raising the cluster's if asked to.
pub(crate) async fn feature_levels(
    client: &ControlClient,
    controllers: &[String],
    raise: Option<Level>,
    form: Form,
) -> anyhow::Result<Answer> {
    if let Some(level) = raise {
        raise_level(client, level).await?;
    }
    let answers = all_statuses(client, controllers).await;
    required_newest(&answers)?;
    Ok(describe(&answers, form))
}

#[derive(Args)]
pub(crate) struct FeaturesArgs {
    /// Raise the cluster's feature level. This cannot be undone
    #[arg(long, value_name = "LEVEL")]
    raise: Option<u16>,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) fn run(mut command: Confirmed<FeaturesArgs>, sources: &Sources) -> Result<ExitCode> {
    let access = Access::change_if(command.args.raise.is_some());
    let cluster = check_target(&mut command.args.ask, sources, access)?;
    let args = command.confirm(&cluster, |it| {
        Some(format!(
            "raises the feature level to {}, so that earlier releases can no longer run",
            it.raise?
        ))
    })?;
    on_runtime(execute(args))
}

async fn execute(args: FeaturesArgs) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.ask.controllers);
    let form = form(args.ask.json);
    let raise = args.raise.map(Level);
    let answer = feature_levels(&client(args.ask)?, &controllers, raise, form).await?;
    Ok(show(answer))
}
