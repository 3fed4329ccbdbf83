//! Shows or changes the configs of brokers or of a group.

use crate::output::{self, Format};
use crate::target::Access;
use crate::values::parse_pair;
use anyhow::{Context, Result, bail};
use clap::Args;
use config_tables::advice::{broker_warning, why_not_dynamic};
use controlplane::operator::Table;
use kafka_client::configs::{Config, Resource};
use kafka_client::error::code_of;
use kafka_client::{Client, ErrorCode};
use serde_json::json;

#[derive(Args)]
pub(crate) struct ConfigOptions {
    /// Set a config; repeatable. All changes apply together or not at all
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    set: Vec<(String, String)>,
    /// Restore the default of a config; repeatable
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Also show the configs that have their default value
    #[arg(long, conflicts_with_all = ["set", "unset"])]
    pub(crate) all: bool,
}

impl ConfigOptions {
    pub(crate) fn access(&self) -> Access {
        Access::change_if(!self.set.is_empty() || !self.unset.is_empty())
    }
}

pub(crate) async fn run(
    client: &mut Client,
    resource: Resource<'_>,
    options: &ConfigOptions,
    format: Format,
) -> Result<()> {
    let set = options.set.iter();
    let set = set.map(|(key, value)| (key.as_str(), Some(value.as_str())));
    let unset = options.unset.iter().map(|key| (key.as_str(), None));
    let changes: Vec<_> = set.chain(unset).collect();
    if changes.is_empty() {
        let mut table = Table::new(&["config", "value", "source"]);
        let configs = client.configs(resource).await;
        for it in configs.context("cannot describe the configs")? {
            if options.all || it.source != "default" {
                table.row([json!(it.name), json!(it.value), json!(it.source)]);
            }
        }
        return format.table(&table);
    }
    let mut before = Vec::new();
    if !options.unset.is_empty() {
        before = (client.configs(resource).await).context("cannot describe the configs")?;
    }
    let of_brokers = changes
        .iter()
        .filter(|_| matches!(resource, Resource::Broker(_)));
    if let Err(error) = client.alter_configs(resource, &changes).await {
        let reasons = of_brokers.filter_map(|(key, _)| why_not_dynamic(key));
        let reasons: Vec<_> = reasons.collect();
        let is_invalid = matches!(
            code_of(&error),
            Some(ErrorCode::InvalidConfig | ErrorCode::InvalidRequest)
        );
        if is_invalid && !reasons.is_empty() {
            bail!("{}", reasons.join("; "));
        }
        return Err(error.context("cannot change the configs"));
    }
    for warning in of_brokers.filter_map(|(key, value)| broker_warning(key, (*value)?)) {
        output::warn(format!("millrace: warning: {warning}"));
    }
    let mut table = Table::new(&["config", "status"]);
    for (key, value) in changes {
        let was_set = |it: &Config| it.name == key && !["default", "static"].contains(&it.source);
        let status = match value {
            Some(_) => "set",
            None if before.iter().any(was_set) => "unset",
            None => "was not set",
        };
        table.row([json!(key), json!(status)]);
    }
    format.table(&table)
}
