//! The settings of all brokers, and changes of them.

use super::answers::{Answer, Form, print};
use super::moves;
use super::table::Table;
use anyhow::Context;
use config_tables::topic_config::BROKER_KEYS;
use control_api::calls::AlterConfigs;
use control_api::client::ControlClient;
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use serde_json::json;
use std::time::Duration;

/// A new cluster takes so long to be formed.
const SET_TIME_MAX: Duration = Duration::from_secs(10);

/// A row for each key: what counts for brokers that have no value of their own.
pub async fn configs(client: &ControlClient, form: Form) -> anyhow::Result<Answer> {
    let image = moves::metadata(client).await?;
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
pub async fn set_configs(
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
    results.context("cannot change the configs")?.remove(0)?;
    Ok(())
}
