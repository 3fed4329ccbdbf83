//! `millrace quota`: the quotas of users, client ids and IP addresses (KIP-546).

use crate::client_options::ClientOptions;
use crate::output::{Format, Table};
use crate::target::{Access, Sources};
use crate::values::parse_pair;
use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use kafka_client::Client;
use kafka_client::error::check;
use process_support::parse::{self, BYTES};
use serde_json::json;
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::DescribeClientQuotasRequest;
use wire::messages::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};

/// Brokers accept the removal of any name, so only the command can catch a typo.
const QUOTAS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];
const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// List all quotas
    #[command(aliases = ["ls", "describe"])]
    List,
    /// Set quotas of a user, a client id, both together, or an IP address
    Set {
        #[command(flatten)]
        entity: Entity,
        /// A quota and its limit, such as producer_byte_rate=10MiB. Rates are per second
        #[arg(required = true, value_name = "QUOTA=LIMIT", value_parser = parse_limit)]
        limits: Vec<(String, f64)>,
    },
    /// Remove quotas
    Unset {
        #[command(flatten)]
        entity: Entity,
        /// The quotas to remove
        #[arg(required = true, value_name = "QUOTA", value_parser = QUOTAS)]
        quotas: Vec<String>,
    },
}

#[derive(Args)]
#[group(required = true, multiple = true)]
struct Entity {
    /// A user's name, without `User:`
    #[arg(long, conflicts_with = "default_user")]
    user: Option<String>,
    /// Every user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// A client id
    #[arg(long, conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Every client id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
    /// An IP address
    #[arg(long, conflicts_with = "default_ip")]
    ip: Option<String>,
    /// Every IP address that has no quota of its own
    #[arg(long)]
    default_ip: bool,
}

fn parse_limit(text: &str) -> Result<(String, f64), String> {
    let (key, value) = parse_pair(text)?;
    let limit = match value.trim().parse().ok().filter(|it: &f64| it.is_finite()) {
        Some(number) => number,
        None if key.ends_with("_byte_rate") => parse::size(BYTES, 0..=i64::MAX)(&value)
            .map_err(|why| format!("the limit is not a number or a size: {why}"))?
            as f64,
        None => return Err("the limit is not a number".to_owned()),
    };
    Ok((key, limit))
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List => Access::Read,
        Command::Set { .. } | Command::Unset { .. } => Access::Change,
    };
    client.run(sources, access, async |client, _, format| match &command {
        Command::List => list(client, format).await,
        Command::Set { entity, limits } => {
            let changes = limits.iter().map(|(key, value)| (key, Some(*value)));
            alter(client, entity, changes, format).await
        }
        Command::Unset { entity, quotas } => {
            alter(client, entity, quotas.iter().map(|key| (key, None)), format).await
        }
    })
}

async fn list(client: &mut Client, format: Format) -> Result<()> {
    let mut rows = BTreeMap::new();
    let request = DescribeClientQuotasRequest::default();
    let response = client.call_any(&request, |response| {
        check(response.error_code, response.error_message)?;
        for entry in response.entries.unwrap_or_default().iter() {
            let names = ENTITY_TYPES.map(|kind| {
                let part = entry.entity.iter().find(|it| it.entity_type == kind)?;
                Some(part.entity_name.unwrap_or("<default>").to_owned())
            });
            for it in entry.values.iter() {
                rows.insert((names.clone(), it.key.to_owned()), it.value);
            }
        }
        Ok(())
    });
    response.await.context("cannot list the quotas")?;
    let mut table = Table::new(&["user", "client_id", "ip", "quota", "limit"]);
    for (([user, client_id, ip], quota), limit) in rows {
        let limit = match limit == limit as i64 as f64 {
            true => json!(limit as i64),
            false => json!(limit),
        };
        table.row([
            json!(user),
            json!(client_id),
            json!(ip),
            json!(quota),
            limit,
        ]);
    }
    format.table(&table)
}

async fn alter<'a>(
    client: &mut Client,
    entity: &Entity,
    changes: impl Iterator<Item = (&'a String, Option<f64>)>,
    format: Format,
) -> Result<()> {
    entity
        .user
        .as_deref()
        .map_or(Ok(()), crate::password::check_user_name)?;
    let given = [
        (&entity.user, entity.default_user),
        (&entity.client_id, entity.default_client_id),
        (&entity.ip, entity.default_ip),
    ];
    let parts = ENTITY_TYPES.into_iter().zip(given);
    let parts = parts.filter(|(_, (name, is_default))| name.is_some() || *is_default);
    let parts = parts.map(|(entity_type, (name, _))| EntityData {
        entity_type,
        entity_name: name.as_deref(),
    });
    let operations = changes.map(|(key, value)| OpData {
        key,
        value: value.unwrap_or(0.0),
        remove: value.is_none(),
    });
    let (parts, operations): (Vec<_>, Vec<_>) = (parts.collect(), operations.collect());
    let entries = [EntryData {
        entity: Array::from(&parts),
        ops: Array::from(&operations),
    }];
    let request = AlterClientQuotasRequest {
        entries: Array::from(&entries),
        validate_only: false,
    };
    let response = client.call_any(&request, |response| {
        let mut results = response.entries.iter();
        results.try_for_each(|it| check(it.error_code, it.error_message))
    });
    response.await.context("cannot change the quotas")?;
    let mut table = Table::new(&["quota", "status"]);
    for it in &operations {
        table.row([
            json!(it.key),
            json!(if it.remove { "unset" } else { "set" }),
        ]);
    }
    format.table(&table)
}
