//! The settings of all brokers, and changes of them.

use super::answers::{Answer, Form, print};
use super::problems::some;
use super::waiting;
use crate::output::Table;
use anyhow::{Context, ensure};
use config_tables::advice;
use config_tables::topic_config::{BATCH_BYTES_MAX, BROKER_KEYS};
use control_api::calls::AlterConfigs;
use control_api::client::ControlClient;
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::image::MetadataImage;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError};
use serde_json::json;
use std::time::Duration;

/// A new cluster takes so long to be formed.
const SET_TIME_MAX: Duration = Duration::from_secs(10);

/// A row for each key: what counts for brokers that have no value of their own.
pub(crate) async fn configs(client: &ControlClient, form: Form) -> anyhow::Result<Answer> {
    let image = waiting::metadata(client).await?;
    let set = image.broker_configs.get(&None);
    let mut table = Table::new(&["name", "value", "set", "documentation"]);
    for key in BROKER_KEYS.iter().filter(|it| it.name != CORDONED_LOG_DIRS) {
        let value = set.and_then(|set| set.get(key.name));
        let shown = value.map_or(key.default, String::as_str);
        table.row([
            json!(key.name),
            json!(shown),
            json!(value.is_some()),
            json!(key.documentation),
        ]);
    }
    Ok(print(&table, form))
}

/// Each NAME=VALUE; nothing behind the sign takes a setting back to its default. All are changed, or none is.
pub(crate) async fn set_configs(
    client: &ControlClient,
    settings: &[(String, String)],
) -> anyhow::Result<()> {
    let operations = settings.iter().map(|(name, value)| match value.is_empty() {
        true => ConfigOperation::Delete(name.clone()),
        false => ConfigOperation::Set(name.clone(), value.clone()),
    });
    let change = ConfigChange {
        resource: ConfigResource::Broker(None),
        operations: operations.collect(),
        replace_all: false,
    };
    let request = AlterConfigs {
        changes: vec![change],
        validate_only: false,
    };
    let results = client.call(request, SET_TIME_MAX).await;
    let result = results.context("cannot change the configs")?.remove(0);
    // The controllers decide, because they may know keys that this program does not.
    if let Err(ControlError::InvalidConfig(_)) = result {
        let names = settings.iter().map(|(name, _)| name.as_str());
        let reasons: Vec<_> = names.filter_map(advice::why_not_dynamic).collect();
        ensure!(reasons.is_empty(), "{}", reasons.join("; "));
    }
    Ok(result?)
}

/// A line for `status` if brokers or topics allow larger batches than a log takes.
pub(crate) fn batch_limit_warning(image: &MetadataImage) -> Option<String> {
    let brokers = image.broker_configs.iter().filter_map(|(id, configs)| {
        advice::broker_warning("message.max.bytes", configs.get("message.max.bytes")?)?;
        Some(id.map_or("all brokers".to_owned(), |id| format!("broker {id}")))
    });
    let topics = image.topics.values().filter_map(|topic| {
        advice::topic_warning("max.message.bytes", topic.configs.get("max.message.bytes")?)?;
        Some(format!("topic {}", topic.name))
    });
    let names: Vec<String> = brokers.chain(topics).collect();
    (!names.is_empty()).then(|| {
        format!(
            "batch limit: batches over {BATCH_BYTES_MAX} bytes are rejected, although these are configured for more: {}",
            some(&names)
        )
    })
}
