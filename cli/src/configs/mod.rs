//! Shows or changes the configs of brokers, of a topic or of a group.

mod consent;
mod retention;
mod transfer;
mod units;

pub(crate) use self::consent::{Consent, Doubts, find_loss};
pub(crate) use self::retention::decides_retention;
use self::units::Change;
pub(crate) use self::units::{Setting, parse_config};
use crate::confirm::Confirmation;
use crate::output::{self, Format, Table};
use crate::target::{Access, Identity};
use anyhow::{Context, Result, bail};
use clap::Args;
use config_tables::advice::{broker_warning, most_similar, topic_warning, why_not_dynamic};
use kafka_client::configs::{Config, Resource};
use kafka_client::error::code_of;
use kafka_client::{Client, ErrorCode};
use process_support::parse;
use serde_json::json;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct ConfigOptions {
    /// Set a config; repeatable. Times and sizes take units, such as 7d and 10MiB. All changes apply together or not at all
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_config)]
    set: Vec<Setting>,
    /// Restore the default of a config; repeatable
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Also show the configs that have their default value
    #[arg(long, conflicts_with_all = ["set", "unset"])]
    pub(crate) all: bool,
    /// Print the configs that are set here, as a file for --import. Inherited and sensitive values are left out
    #[arg(long, conflicts_with_all = ["set", "unset", "all", "import"])]
    export: bool,
    /// Set the configs in this file, and restore the defaults of all others; `-` is stdin. Without --execute, only show the changes
    #[arg(long, value_name = "FILE", conflicts_with_all = ["set", "unset", "all"], value_parser = parse::path())]
    import: Option<PathBuf>,
    /// Make the changes of --import
    #[arg(long, requires = "import")]
    execute: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl ConfigOptions {
    pub(crate) fn access(&self) -> Access {
        Access::change_if(!self.set.is_empty() || !self.unset.is_empty() || self.execute)
    }
}

pub(crate) async fn run(
    client: &mut Client,
    cluster: &Identity,
    resource: Resource<'_>,
    options: &ConfigOptions,
    format: Format,
) -> Result<()> {
    if options.export {
        return transfer::export(client, resource, format).await;
    }
    let consent = Consent {
        confirmation: options.confirmation,
        cluster,
    };
    if let Some(file) = &options.import {
        let consent = options.execute.then_some(consent);
        return transfer::import(client, resource, file, consent, format).await;
    }
    let changes = changes(&options.set, &options.unset);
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
    let were_set = which_are_set(client, resource, &options.unset).await?;
    alter(
        client,
        resource,
        &changes,
        consent,
        Doubts::of(&options.set),
    )
    .await?;
    let mut table = Table::new(&["config", "status"]);
    for (key, value) in changes {
        let status = match value {
            Some(_) => "set",
            None if were_set.contains(&key) => "unset",
            None => "was not set",
        };
        table.row([json!(key), json!(status)]);
    }
    format.table(&table)
}

pub(crate) fn changes<'a>(set: &'a [Setting], unset: &'a [String]) -> Vec<Change<'a>> {
    let set = set
        .iter()
        .map(|it| (it.key.as_str(), Some(it.value.as_str())));
    set.chain(unset.iter().map(|key| (key.as_str(), None)))
        .collect()
}

/// The keys that an unset would change. Brokers accept the removal of any key, so this also
/// rejects a key that no topic has.
pub(crate) async fn which_are_set<'a>(
    client: &mut Client,
    resource: Resource<'_>,
    keys: &'a [String],
) -> Result<Vec<&'a str>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let configs = client
        .configs(resource)
        .await
        .context("cannot describe the configs")?;
    let mut found = Vec::new();
    for key in keys {
        match configs.iter().find(|it| it.name == *key) {
            Some(config) if is_set_on(resource, config) => found.push(key.as_str()),
            None if matches!(resource, Resource::Topic(_)) => {
                match most_similar(key, configs.iter().map(|it| it.name.as_str())) {
                    Some(similar) => {
                        bail!("`{key}` is not a topic config; did you mean `{similar}`?")
                    }
                    None => bail!("`{key}` is not a topic config"),
                }
            }
            _ => {}
        }
    }
    Ok(found)
}

/// Whether the resource has the value itself, instead of inheriting it.
fn is_set_on(resource: Resource<'_>, config: &Config) -> bool {
    let own = match resource {
        Resource::Topic(_) => "topic",
        Resource::Group(_) => "group",
        Resource::Broker(Some(_)) => "broker",
        Resource::Broker(None) => "cluster",
    };
    config.source == own
}

/// Makes the changes. If they may delete records, it first validates them and asks.
pub(crate) async fn alter(
    client: &mut Client,
    resource: Resource<'_>,
    changes: &[Change<'_>],
    consent: Consent<'_>,
    doubts: Doubts,
) -> Result<()> {
    if changes.iter().any(|it| decides_retention(it.0)) {
        send(client, resource, changes, false).await?;
        consent.ask_about(doubts, find_loss(client, resource, changes).await)?;
    }
    send(client, resource, changes, true).await?;
    warn_about(resource, changes);
    Ok(())
}

/// Without `execute`, the broker only validates the changes.
async fn send(
    client: &mut Client,
    resource: Resource<'_>,
    changes: &[Change<'_>],
    execute: bool,
) -> Result<()> {
    let altered = match execute {
        true => client.alter_configs(resource, changes).await,
        false => client.validate_configs(resource, changes).await,
    };
    if let Err(error) = altered {
        let of_brokers = changes
            .iter()
            .filter(|_| matches!(resource, Resource::Broker(_)));
        let reasons = of_brokers.filter_map(|(key, _)| why_not_dynamic(key));
        let reasons: Vec<_> = reasons.collect();
        let is_invalid = matches!(
            code_of(&error),
            Some(ErrorCode::InvalidConfig | ErrorCode::InvalidRequest)
        );
        if is_invalid && !reasons.is_empty() {
            bail!("{}", reasons.join("; "));
        }
        return Err(error.context(match resource {
            Resource::Topic(name) => format!("cannot change the configs of topic {name}"),
            Resource::Broker(_) | Resource::Group(_) => "cannot change the configs".to_owned(),
        }));
    }
    Ok(())
}

fn warn_about(resource: Resource<'_>, changes: &[Change<'_>]) {
    let warnings = changes.iter().filter_map(|&(key, value)| match resource {
        Resource::Broker(_) => broker_warning(key, value?),
        Resource::Topic(_) => topic_warning(key, value?),
        Resource::Group(_) => None,
    });
    for warning in warnings {
        output::warn(format!("millrace: warning: {warning}"));
    }
}
