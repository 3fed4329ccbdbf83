//! Counts what `millrace-controller configs set` would delete, and asks.

use crate::configs::{self, Consent, Doubts, Setting, decides_retention};
use crate::confirm::Confirmation;
use crate::control::broker_client::ask_brokers;
use anyhow::{Result, anyhow};
use config_tables::topic_config::broker_key;
use control_api::client::ControlClient;
use kafka_client::configs::Resource;

const TARGET: &str = "the cluster of --controllers";

/// Returns the settings with their units converted. An empty value restores the default.
pub(super) async fn confirm_configs(
    client: &ControlClient,
    settings: &[(String, String)],
    confirmation: Confirmation,
) -> Result<Vec<(String, String)>> {
    let parsed = settings
        .iter()
        .map(|(key, value)| Setting::new(key, value).map_err(|why| anyhow!("`{key}`: {why}")));
    let settings = parsed.collect::<Result<Vec<_>>>()?;
    let is_relevant = |it: &Setting| broker_key(&it.key).is_some() && decides_retention(&it.key);
    if settings.iter().any(is_relevant) {
        let (unset, set): (Vec<_>, Vec<_>) =
            settings.iter().cloned().partition(|it| it.value.is_empty());
        let unset = Vec::from_iter(unset.into_iter().map(|it| it.key));
        let counting = ask_brokers(client, async move |it| {
            configs::find_loss(it, Resource::Broker(None), &configs::changes(&set, &unset)).await
        });
        let consent = Consent {
            confirmation,
            cluster: &TARGET,
        };
        consent.ask_about(Doubts::of(&settings), counting.await)?;
    }
    Ok(settings.into_iter().map(|it| (it.key, it.value)).collect())
}
