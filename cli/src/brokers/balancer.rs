//! Shows what the balancer does and why, and changes its mode, a broker's maintenance flag and the manual topics.

use super::cordon::change_broker;
use crate::control::answers::{Answer, Form, TIME_MAX};
use crate::control::configs::set_configs;
use crate::control::problems::{some, topic_name};
use crate::control::waiting::{ASK_TIME_MAX, metadata};
use crate::output::Table;
use anyhow::{Context, ensure};
use config_tables::balancer::{BalancerConfig, Mode};
use control_api::balancing::{
    BROKER_STATE, BalancerStatus, BlockedMove, BrokerState, MODE, MoveStatus,
};
use control_api::calls::{DescribeBalancer, SetManualTopic};
use control_api::client::ControlClient;
use control_api::cordon::is_cordoned;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::ConfigOperation;
use process_support::printable::Printable;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The balancer's part of `status`.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) text: String,
    pub(crate) json: Value,
    pub(crate) warning: Option<String>,
}

pub(crate) async fn summary(client: &ControlClient, image: &MetadataImage) -> Summary {
    let Ok(status) = client.call(DescribeBalancer, TIME_MAX).await else {
        return Summary {
            text: "balancer: the active controller did not report its state\n".to_owned(),
            ..Summary::default()
        };
    };
    Summary {
        text: headline(image, &status),
        json: json!({
            "mode": config(image).mode.name(),
            "moving": status.moving.len(),
            "proposed": status.proposed.len(),
            "blocked": status.blocked_count,
            "notes": status.notes,
        }),
        warning: (status.blocked_count > 0).then(|| {
            let (count, reasons) = (
                status.blocked_count,
                blocked_summary(image, &status.blocked),
            );
            format!("blocked: {count} replicas cannot leave their broker: {reasons}")
        }),
    }
}

/// It is healthy unless a move is blocked.
pub(crate) async fn balancer_status(client: &ControlClient, form: Form) -> anyhow::Result<Answer> {
    let image = metadata(client).await?;
    let status = client.call(DescribeBalancer, ASK_TIME_MAX).await;
    let status = status.context("cannot fetch the balancer's status")?;
    let mut blocked = Table::new(&["topic", "partition", "broker", "reason"]);
    for it in &status.blocked {
        blocked.row([
            json!(topic_name(&image, it.topic)),
            json!(it.partition),
            json!(it.broker.0),
            json!(it.obstacle.to_string()),
        ]);
    }
    let tables = [
        ("brokers", brokers_table(&image, &status)),
        ("moving", moves_table(&image, &status.moving)),
        ("proposed", moves_table(&image, &status.proposed)),
        ("blocked", blocked),
    ];
    let manual = status.manual_topics.iter();
    let mut manual: Vec<_> = manual.map(|id| topic_name(&image, *id)).collect();
    manual.sort_unstable();
    let text = match form {
        Form::Json => {
            let mut object = json!({
                "mode": config(&image).mode.name(),
                "notes": status.notes,
                "blocked_count": status.blocked_count,
                "manual_topics": manual,
            });
            for (name, table) in &tables {
                object[name] = table.json();
            }
            format!("{object:#}\n")
        }
        Form::Table => {
            let mut text = headline(&image, &status);
            if !manual.is_empty() {
                text += &format!("  {} manual topics: {}\n", manual.len(), some(&manual));
            }
            for (name, table) in tables.iter().filter(|(_, it)| !it.json()[0].is_null()) {
                text += &format!("\n{name}:\n{}", table.text());
            }
            text
        }
    };
    let healthy = status.blocked_count == 0;
    Ok(Answer { text, healthy })
}

pub(crate) async fn set_balancer_mode(client: &ControlClient, mode: Mode) -> anyhow::Result<()> {
    set_configs(client, &[(MODE.to_owned(), mode.name().to_owned())]).await
}

pub(crate) async fn set_maintenance(
    client: &ControlClient,
    broker: BrokerId,
    is_on: bool,
) -> anyhow::Result<()> {
    let image = metadata(client).await?;
    ensure!(
        BrokerState::of(&image, broker) != BrokerState::Decommission,
        "broker {broker} is being decommissioned; `brokers uncordon {broker}` cancels that"
    );
    let name = BROKER_STATE.to_owned();
    let operation = match is_on {
        true => ConfigOperation::Set(name, BrokerState::Maintenance.name().to_owned()),
        false => ConfigOperation::Delete(name),
    };
    let changed = change_broker(client, broker, operation).await;
    changed.with_context(|| format!("cannot change the maintenance flag of broker {broker}"))
}

/// Changes nothing if one of the topics does not exist.
pub(crate) async fn set_manual_topics(
    client: &ControlClient,
    names: &[String],
    is_manual: bool,
) -> anyhow::Result<()> {
    let image = metadata(client).await?;
    let find = |name: &String| {
        let topic = image.topic(name);
        topic.with_context(|| format!("topic {name} does not exist"))
    };
    for record in names.iter().map(find).collect::<anyhow::Result<Vec<_>>>()? {
        let topic = record.id;
        let changed = client.call(SetManualTopic { topic, is_manual }, ASK_TIME_MAX);
        (changed.await).with_context(|| format!("cannot change topic {}", record.name))?;
    }
    Ok(())
}

/// Each obstacle with some of its partitions.
pub(crate) fn blocked_summary(image: &MetadataImage, blocked: &[BlockedMove]) -> String {
    let mut by_obstacle: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for it in blocked {
        let name = format!("{}-{}", topic_name(image, it.topic), it.partition);
        let names = by_obstacle.entry(it.obstacle.to_string()).or_default();
        names.push(format!("{name} on broker {}", it.broker));
    }
    let parts = by_obstacle.iter();
    let parts: Vec<_> = parts
        .map(|(why, it)| format!("{} ({why})", some(it)))
        .collect();
    parts.join(", ")
}

fn headline(image: &MetadataImage, status: &BalancerStatus) -> String {
    let (mode, count) = (config(image).mode, status.moving.len());
    let mut text = format!("balancer {}: {count} partitions moving", mode.name());
    if count > 0 {
        let mib = |of: fn(&MoveStatus) -> u64| {
            status.moving.iter().map(|it| of(it) as f64).sum::<f64>() / f64::from(1 << 20)
        };
        let (copied, total) = (mib(|it| it.copied_bytes), mib(|it| it.total_bytes));
        text += &format!(", {copied:.0} of {total:.0} MiB copied");
    }
    if !status.proposed.is_empty() {
        let count = status.proposed.len();
        text += &format!("; `balancer mode on` would start {count} moves first");
    }
    let notes = status.notes.iter();
    let notes: String = notes.map(|it| format!("  {}\n", Printable(it))).collect();
    format!("{text}\n{notes}")
}

fn brokers_table(image: &MetadataImage, status: &BalancerStatus) -> Table {
    let mut table = Table::new(&[
        "broker",
        "state",
        "shards",
        "replicas",
        "leaders",
        "disk_percent",
        "down_seconds",
    ]);
    let mut counts: BTreeMap<BrokerId, (usize, usize)> = BTreeMap::new();
    for record in image.topics.values().flat_map(|topic| &topic.partitions) {
        for id in &record.replicas {
            let (replicas, leaders) = counts.entry(*id).or_default();
            *replicas += 1;
            *leaders += usize::from(record.leader == Some(*id));
        }
    }
    for broker in &status.brokers {
        let (replicas, leaders) = counts.get(&broker.id).copied().unwrap_or_default();
        let state = match BrokerState::of(image, broker.id) {
            BrokerState::Active if is_cordoned(image, broker.id) => "cordoned",
            state => state.name(),
        };
        let percent = |it: control_api::balancing::DiskUse| {
            (it.used as f64 * 100.0 / it.capacity.max(1) as f64).ceil() as u64
        };
        table.row([
            json!(broker.id.0),
            json!(state),
            json!(Some(broker.shards.len()).filter(|it| *it > 0)),
            json!(replicas),
            json!(leaders),
            json!(broker.disk.map(percent)),
            json!(broker.down_ms.map(|ms| ms / 1_000)),
        ]);
    }
    table
}

fn moves_table(image: &MetadataImage, moves: &[MoveStatus]) -> Table {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "from",
        "to",
        "reason",
        "copied_bytes",
        "total_bytes",
    ]);
    let ids = |brokers: &[BrokerId]| Vec::from_iter(brokers.iter().map(|id| id.0));
    for it in moves {
        table.row([
            json!(topic_name(image, it.topic)),
            json!(it.partition),
            json!(ids(&it.from)),
            json!(ids(&it.to)),
            json!(it.reason.map_or("operator", |reason| reason.name())),
            json!(it.copied_bytes),
            json!(it.total_bytes),
        ]);
    }
    table
}

fn config(image: &MetadataImage) -> BalancerConfig {
    BalancerConfig::resolve(image.broker_configs.get(&None))
}
