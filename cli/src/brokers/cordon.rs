//! Cordons and uncordons a broker by changing its `cordoned.log.dirs` (KIP-1066).

use anyhow::Context;
use control_api::calls::AlterConfigs;
use control_api::client::ControlClient;
use control_api::cordon::{ALL_LOG_DIRS, CORDONED_LOG_DIRS};
use control_api::ids::BrokerId;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use std::time::Duration;

/// Long enough for an election among the controllers.
const TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn set_cordoned(
    client: &ControlClient,
    broker: BrokerId,
    cordoned: bool,
) -> anyhow::Result<()> {
    let name = CORDONED_LOG_DIRS.to_owned();
    let (verb, operation) = match cordoned {
        true => (
            "cordon",
            ConfigOperation::Set(name, ALL_LOG_DIRS.to_owned()),
        ),
        false => ("uncordon", ConfigOperation::Delete(name)),
    };
    let changed = change_broker(client, broker, operation).await;
    changed.with_context(|| format!("cannot {verb} broker {broker}"))
}

pub(crate) async fn change_broker(
    client: &ControlClient,
    broker: BrokerId,
    operation: ConfigOperation,
) -> anyhow::Result<()> {
    let change = ConfigChange {
        resource: ConfigResource::Broker(Some(broker)),
        operations: vec![operation],
        replace_all: false,
    };
    let request = AlterConfigs {
        changes: vec![change],
        validate_only: false,
    };
    Ok(client.call(request, TIME_MAX).await?.remove(0)?)
}
