//! `millrace user`: the SCRAM credentials with which clients log in (KIP-554). The password is salted here and never sent.

use crate::client_options::ClientOptions;
use crate::output::{Format, Table};
use crate::password;
use crate::target::{Access, Sources};
use anyhow::{Context, Result, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, value_parser};
use control_api::security::scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use kafka_client::Client;
use kafka_client::error::{check, code_of};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use wire::messages::describe_user_scram_credentials::DescribeUserScramCredentialsRequest;
use wire::{Array, ErrorCode};

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Create a user, or change a user's password. The password comes from --password-file, from stdin or from a prompt
    Create(Create),
    /// List the users and their mechanisms
    #[command(alias = "ls")]
    List,
    /// Delete users. Their ACLs and their open connections stay
    Delete {
        /// The users to delete
        #[arg(required = true, value_name = "USER")]
        users: Vec<String>,
    },
}

#[derive(Args)]
struct Create {
    /// The user's name, without `User:`
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    user: String,
    /// A file that holds the password on one line
    #[arg(long, value_name = "FILE", value_parser = process_support::parse::path())]
    password_file: Option<PathBuf>,
    /// Store a credential only for SCRAM-SHA-256 or SCRAM-SHA-512, and delete the other. PLAIN works with either [default: both]
    #[arg(long, value_parser = parse_mechanism)]
    mechanism: Option<ScramMechanism>,
    /// The iterations of the password hash
    #[arg(long, value_name = "N", default_value_t = ITERATIONS_MIN, value_parser = value_parser!(u32).range(i64::from(ITERATIONS_MIN)..=i64::from(ITERATIONS_MAX)))]
    iterations: u32,
}

fn parse_mechanism(text: &str) -> Result<ScramMechanism, &'static str> {
    ScramMechanism::from_name(&text.to_uppercase()).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List => Access::Read,
        Command::Create(_) | Command::Delete { .. } => Access::Change,
    };
    match &command {
        Command::Create(options) => {
            password::check_user_name(&options.user)?;
            // Before connecting: a prompt can outlast a session.
            let password = password::read(options.password_file.as_deref())?;
            client.run(sources, access, async |client, _, format| {
                create(client, options, &password, format).await
            })
        }
        Command::List => client.run(sources, access, async |client, _, format| {
            list(client, format).await
        }),
        Command::Delete { users } => client.run(sources, access, async |client, _, format| {
            delete(client, users, format).await
        }),
    }
}

/// A request may change only one credential of a user. Each is replaced or deleted, so that no old password stays valid.
async fn create(
    client: &mut Client,
    options: &Create,
    password: &str,
    format: Format,
) -> Result<()> {
    let name = options.user.as_str();
    let (wanted, others): (Vec<_>, Vec<_>) = ScramMechanism::VALUES
        .into_iter()
        .partition(|it| options.mechanism.is_none_or(|only| only == *it));
    let failed = |mechanism| format!("cannot change the {mechanism} credential of user {name}");
    for &mechanism in &wanted {
        let salt = rand::random::<[u8; 32]>();
        let salted = mechanism.salted_password(password.as_bytes(), &salt, options.iterations);
        let upsertions = [ScramCredentialUpsertion {
            name,
            mechanism: mechanism.code(),
            iterations: options.iterations.try_into()?,
            salt: &salt,
            salted_password: &salted,
        }];
        let request = AlterUserScramCredentialsRequest {
            upsertions: Array::from(&upsertions),
            ..Default::default()
        };
        let altered = alter(client, &request).await;
        altered.with_context(|| failed(mechanism))?;
    }
    for mechanism in others {
        let deleted = delete_credential(client, name, mechanism).await;
        deleted.with_context(|| failed(mechanism))?;
    }
    let mechanisms: Vec<_> = wanted.iter().map(|it| it.name()).collect();
    let mut table = Table::new(&["user", "mechanisms", "status"]);
    table.row([json!(name), json!(mechanisms), json!("password set")]);
    format.table(&table)
}

async fn list(client: &mut Client, format: Format) -> Result<()> {
    let request = DescribeUserScramCredentialsRequest { users: None };
    let mut users: BTreeMap<String, BTreeMap<&str, i32>> = BTreeMap::new();
    let response = client.call_any(&request, |response| {
        check(response.error_code, response.error_message)?;
        for result in response.results.iter() {
            check(result.error_code, result.error_message)?;
            let credentials = result.credential_infos.iter().map(|info| {
                let mechanism = ScramMechanism::from_code(info.mechanism);
                (mechanism.map_or("UNKNOWN", |it| it.name()), info.iterations)
            });
            users.insert(result.user.to_owned(), credentials.collect());
        }
        Ok(())
    });
    response.await.context("cannot list the users")?;
    let mut table = Table::new(&["user", "mechanisms", "iterations"]);
    for (name, credentials) in users {
        let (mechanisms, iterations): (Vec<_>, Vec<_>) = credentials.into_iter().unzip();
        table.row([json!(name), json!(mechanisms), json!(iterations)]);
    }
    format.table(&table)
}

async fn delete(client: &mut Client, users: &[String], format: Format) -> Result<()> {
    let mut table = Table::new(&["user", "status"]);
    let mut failures = Vec::new();
    for name in users {
        match delete_user(client, name).await {
            Ok(()) => table.row([json!(name), json!("deleted")]),
            Err(error) => failures.push(error.context(format!("cannot delete user {name}"))),
        }
    }
    format.outcomes(&table, &failures)
}

async fn delete_user(client: &mut Client, name: &str) -> Result<()> {
    let mut existed = false;
    for mechanism in ScramMechanism::VALUES {
        existed |= delete_credential(client, name, mechanism).await?;
    }
    ensure!(existed, "the user does not exist");
    Ok(())
}

/// Returns whether the credential existed.
async fn delete_credential(
    client: &mut Client,
    name: &str,
    mechanism: ScramMechanism,
) -> Result<bool> {
    let mechanism = mechanism.code();
    let deletions = [ScramCredentialDeletion { name, mechanism }];
    let request = AlterUserScramCredentialsRequest {
        deletions: Array::from(&deletions),
        ..Default::default()
    };
    match alter(client, &request).await {
        Err(error) if code_of(&error) == Some(ErrorCode::ResourceNotFound) => Ok(false),
        altered => altered.map(|()| true),
    }
}

async fn alter(client: &mut Client, request: &AlterUserScramCredentialsRequest<'_>) -> Result<()> {
    let response = client.call_any(request, |response| {
        let mut results = response.results.iter();
        results.try_for_each(|result| check(result.error_code, result.error_message))
    });
    response.await
}
