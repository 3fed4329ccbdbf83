//! Lists the brokers, and removes or admits one.

use super::security::listeners;
use crate::control::answers::{Answer, Answers, Form, print};
use crate::control::polling::{all_statuses, required_newest};
use crate::output::Table;
use anyhow::{Context, bail};
use control_api::balancing::BrokerState;
use control_api::calls::{AdmitBroker, Status, UnregisterBroker};
use control_api::client::{ClientError, ControlClient};
use control_api::cordon::is_cordoned;
use control_api::ids::BrokerId;
use control_api::image::{BrokerRecord, MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::security::SecuritySummary;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// A leader is there by then if there is to be one.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);

/// `last_beats`: how long ago each was heard.
pub(crate) fn table(
    image: &MetadataImage,
    security: &SecuritySummary,
    last_beats: &BTreeMap<i32, u64>,
) -> Table {
    let mut table = Table::new(&[
        "broker",
        "address",
        "rack",
        "version",
        "epoch",
        "state",
        "last_beat_ms",
        "leads",
        "replicas",
        "cordoned",
        "mode",
        "listeners",
    ]);
    for broker in image.brokers.values() {
        let led = partitions(image).filter(|one| one.leader == Some(broker.id));
        let held = partitions(image).filter(|one| one.replicas.contains(&broker.id));
        table.row([
            json!(broker.id.0),
            json!(format!("{}:{}", broker.host, broker.port)),
            json!(broker.rack),
            json!(broker.version),
            json!(broker.epoch.0),
            json!(state(broker)),
            json!(last_beats.get(&broker.id.0)),
            json!(led.count()),
            json!(held.count()),
            json!(is_cordoned(image, broker.id)),
            json!(BrokerState::of(image, broker.id).name()),
            json!(listeners(image, security, broker.id)),
        ]);
    }
    table
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = &PartitionRecord> {
    image.topics.values().flat_map(|topic| &topic.partitions)
}

fn state(broker: &BrokerRecord) -> &'static str {
    match (broker.fenced, broker.shutting_down) {
        (true, _) => "fenced",
        (false, true) => "shutting down",
        (false, false) => "live",
    }
}

/// Forgets a broker that is gone. Answers with what that leaves behind.
pub(crate) async fn remove_broker(client: &ControlClient, id: BrokerId) -> anyhow::Result<String> {
    let before = client.call(Status, ASK_TIME_MAX).await;
    let was_registered = before.is_ok_and(|it| it.image.brokers.contains_key(&id));
    match client
        .call(UnregisterBroker { broker: id }, ASK_TIME_MAX)
        .await
    {
        Ok(_) => {}
        // The client has repeated a request whose response was late.
        Err(ClientError::Refused(ControlError::UnknownBroker)) if was_registered => {}
        Err(error) => bail!("cannot remove broker {id}: {error}"),
    }
    let status = client.call(Status, ASK_TIME_MAX).await;
    let status =
        status.context("the broker was removed, but the check for offline partitions failed")?;
    let held = || partitions(&status.image).filter(|it| it.replicas.contains(&id));
    let alone = held().filter(|it| it.replicas == [id] && it.leader.is_none());
    let (alone, mut text) = (alone.count(), format!("removed broker {id}"));
    if alone > 0 {
        text += &format!(
            "; {alone} partitions have no other replica and stay offline until you admit it and it returns with its data"
        );
    }
    let others = held().count() - alone;
    if others > 0 {
        text += &format!("; the balancer replaces {others} of its replicas: see `balancer`");
    }
    Ok(text + "\n")
}

/// Lets a removed broker register again.
pub(crate) async fn admit_broker(client: &ControlClient, id: BrokerId) -> anyhow::Result<()> {
    let status = client.call(Status, ASK_TIME_MAX).await?;
    // Below this level a removed broker needs no admission.
    if status.feature_level < Level::SAFE_DEFAULTS {
        return Ok(());
    }
    let admitted = client.call(AdmitBroker { broker: id }, ASK_TIME_MAX).await;
    admitted.with_context(|| format!("cannot admit broker {id}"))
}

/// A row for each broker.
pub(crate) async fn list_brokers(
    client: &ControlClient,
    controllers: &[String],
    form: Form,
) -> anyhow::Result<Answer> {
    let answers = all_statuses(client, controllers).await;
    let newest = required_newest(&answers)?;
    let summary = crate::brokers::security::summary(client, &answers, newest).await;
    let summary = summary.context("cannot fetch the listeners")?;
    let table = table(&newest.image, &summary, &last_beats(&answers));
    Ok(print(&table, form))
}

/// By broker: how long ago the leader of `meta` heard from it.
fn last_beats(answers: &Answers) -> BTreeMap<i32, u64> {
    let nodes = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    let beats = nodes.flat_map(|node| &node.last_beats_ms);
    beats.map(|(id, age_ms)| (id.0, *age_ms)).collect()
}
