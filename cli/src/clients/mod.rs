//! `millrace clients`: who is connected to the brokers, and what each client has done.

pub(crate) mod owners;
pub(crate) mod survey;
pub(crate) mod usage;

use self::survey::{Application, Connection, Survey};
use crate::client_options::ClientOptions;
use crate::control::credentials::CredentialArgs;
use crate::output::{self, Format, Table, shorten};
use crate::target::{Access, Sources};
use crate::values::parse_principal;
use anyhow::Result;
use clap::Args;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use control_api::inspection::StateOwner;
use control_api::security::acl::ResourceType;
use kafka_client::error::Refusal;
use kafka_client::usage::UsedPermission;
use process_support::parse::{self, Addresses};
use process_support::printable::Printable;
use serde_json::{Value, json};

const NAME_WIDTH_MAX: usize = 64;

#[derive(Args)]
pub(crate) struct Arguments {
    /// List each connection, instead of one row for each principal, client id and software
    #[arg(long)]
    connections: bool,
    /// Only the connections to this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Only the connections of this principal, such as User:alice or just alice
    #[arg(long, value_parser = parse_principal)]
    principal: Option<String>,
    /// Only the connections with this client id
    #[arg(long)]
    client_id: Option<String>,
    /// List the largest owners of groups, offsets and transactions instead. Needs --controllers
    #[arg(long, conflicts_with_all = ["connections", "broker", "principal", "client_id"])]
    owners: bool,
    /// Addresses of the controllers, for --owners
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...", value_parser = parse::addresses)]
    controllers: Vec<Addresses>,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    client: ClientOptions,
}

/// A broker that does not respond fails the command, after the others were shown.
pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments {
        connections: lists_connections,
        broker,
        principal,
        client_id,
        owners: lists_owners,
        controllers,
        credentials,
        client,
    } = arguments;
    if lists_owners {
        return list_owners(
            &Addresses::concat(&controllers),
            &credentials,
            client.format(),
        );
    }
    client.run(sources, Access::Read, async |client, _, format| {
        let mut brokers = client.metadata(Some(&[])).await?.brokers;
        if let Some(id) = broker {
            brokers.retain(|other, _| *other == id);
            anyhow::ensure!(!brokers.is_empty(), "broker {id} is down or does not exist");
        }
        let mut survey = Survey::take(client, &brokers).await;
        survey.connections.retain(|Connection { info, .. }| {
            (principal.is_none() || info.principal == principal)
                && (client_id.is_none() || info.client_id == client_id)
        });
        if lists_connections {
            let table = connection_table(&survey.connections, format);
            return format.outcomes(&table, &survey.failures);
        }
        // The brokers that did not respond have been reported.
        brokers.retain(|id, _| survey.connections.iter().any(|it| it.broker == *id));
        let used = usage::collect(client, &brokers)
            .await
            .unwrap_or_else(|error| {
                output::note(&format!("warning: {error:#}"));
                Vec::new()
            });
        let table = application_table(&survey::applications(&survey.connections), &used, format);
        format.outcomes(&table, &survey.failures)
    })
}

fn list_owners(controllers: &[String], credentials: &CredentialArgs, format: Format) -> Result<()> {
    anyhow::ensure!(!controllers.is_empty(), "--owners needs --controllers");
    let party = Party::client(credentials.load_for(controllers)?, String::new());
    let client = ControlClient::new(controllers.to_vec(), party, Role::Operator);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let owners = (runtime.enable_all().build()?).block_on(owners::largest(&client, controllers))?;
    format.outcomes(&owner_table(&owners, format), &[])
}

fn owner_table(owners: &[StateOwner], format: Format) -> Table {
    let mut table = Table::new(&[
        "kind",
        "owner",
        "bytes",
        "groups",
        "offsets",
        "share_partitions",
        "transactional_ids",
        "reached_limit",
    ]);
    for owner in owners {
        table.row([
            json!(owner.kind),
            name_cell(Some(&owner.name), format),
            json!(owner.bytes),
            json!(owner.groups),
            json!(owner.offsets),
            json!(owner.share_partitions),
            json!(owner.transactional_ids),
            json!(owner.reached_limit),
        ]);
    }
    table
}

fn connection_table(connections: &[Connection], format: Format) -> Table {
    let mut table = Table::new(&[
        "broker",
        "address",
        "listener",
        "principal",
        "client_id",
        "software",
        "age_seconds",
        "idle_seconds",
        "requests",
        "received_bytes",
        "sent_bytes",
        "throttled_ms",
        "errors",
        "last_error",
    ]);
    for Connection { broker, info } in connections {
        table.row([
            json!(broker),
            json!(info.address),
            json!(info.listener),
            json!(info.principal),
            name_cell(info.client_id.as_deref(), format),
            name_cell(info.software().as_deref(), format),
            json!(info.age_ms / 1000),
            json!(info.idle_ms / 1000),
            json!(info.requests),
            json!(info.received_bytes),
            json!(info.sent_bytes),
            json!(info.throttled_ms),
            json!(info.errors),
            error_name(info.last_error),
        ]);
    }
    table
}

fn application_table(
    applications: &[Application],
    used: &[UsedPermission],
    format: Format,
) -> Table {
    let [topics, groups] =
        [ResourceType::Topic, ResourceType::Group].map(|it| usage::names(used, it));
    let mut table = Table::new(&[
        "principal",
        "client_id",
        "software",
        "hosts",
        "connections",
        "requests",
        "received_bytes",
        "sent_bytes",
        "throttled_ms",
        "errors",
        "last_error",
        "topics",
        "groups",
    ]);
    for application in applications {
        let principal = application.name.principal.as_deref().unwrap_or_default();
        let client_id = application.name.client_id.as_deref().unwrap_or_default();
        let list = |names: &usage::Names<'_>| {
            let names = names.get(&(principal, client_id)).into_iter().flatten();
            let names = Vec::from_iter(names.copied());
            match format {
                Format::Json => json!(names),
                Format::Text => name_cell(
                    (!names.is_empty()).then_some(names.join(",").as_str()),
                    format,
                ),
            }
        };
        table.row([
            json!(application.name.principal),
            name_cell(application.name.client_id.as_deref(), format),
            name_cell(application.name.software.as_deref(), format),
            json!(application.hosts.len()),
            json!(application.connections),
            json!(application.requests),
            json!(application.received_bytes),
            json!(application.sent_bytes),
            json!(application.throttled_ms),
            json!(application.errors),
            error_name(application.last_error),
            list(&topics),
            list(&groups),
        ]);
    }
    table
}

/// One client's long name must not make the table unreadable.
fn name_cell(name: Option<&str>, format: Format) -> Value {
    match (name, format) {
        (Some(name), Format::Text) => json!(shorten(Printable(name).to_string(), NAME_WIDTH_MAX)),
        _ => json!(name),
    }
}

fn error_name(code: i16) -> Value {
    json!((code != 0).then(|| Refusal(code).to_string()))
}
