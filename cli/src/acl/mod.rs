//! `millrace acl`: its subcommands and their output.

mod file;
pub(crate) mod selection;
mod suggest;

use self::selection::Selection;
use crate::client_options::ClientOptions;
use crate::input;
use crate::output::{Format, Table};
use crate::target::{Access, Sources};
use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use control_api::security::acl::Acl;
use kafka_client::Client;
use serde_json::json;
use std::path::PathBuf;

/// Well below the 10,000 records that a Kafka controller writes for one request.
const REQUEST_ACLS_MAX: usize = 500;
const COLUMNS: [&str; 7] = [
    "principal",
    "host",
    "permission",
    "operation",
    "resource_type",
    "pattern_type",
    "resource_name",
];

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Create an ACL for each combination of the principals, hosts, operations and resources
    #[command(alias = "add")]
    Create(Selection),
    /// List the ACLs that match the flags. An omitted flag matches everything
    #[command(alias = "ls")]
    List(Selection),
    /// Delete the ACLs that `create` makes with the same flags, and print those that existed
    #[command(alias = "remove")]
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// Instead, delete every ACL that `list` shows with the same flags
        #[arg(long)]
        matching: bool,
    },
    /// Print the fewest ACLs that allow what a client has done since the brokers started, as JSON for `import`
    Suggest(suggest::Suggest),
    /// Create the ACLs in a file from `suggest` or `list --json`. Other ACLs stay
    Import {
        /// The file, or - for stdin
        file: PathBuf,
    },
}

#[derive(Clone, Copy)]
enum Change {
    Create,
    Delete,
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List(_) | Command::Suggest(_) => Access::Read,
        Command::Create(_) | Command::Delete { .. } | Command::Import { .. } => Access::Change,
    };
    let (change, acls) = match command {
        Command::Create(selection) => {
            selection.check_wildcards()?;
            (Change::Create, selection.acls()?)
        }
        Command::Import { file } => {
            let acls = input::parse_file(&file, file::parse)?;
            ensure!(!acls.is_empty(), "the file has no ACLs");
            (Change::Create, acls)
        }
        Command::Suggest(suggest) => {
            return client.run(sources, access, async |client, _, _| {
                Format::Json.table(&table(&suggest.acls(client).await?))
            });
        }
        Command::List(selection) => {
            return client.run(sources, access, async |client, _, format| {
                format.table(&table(&matching_acls(client, &selection).await?))
            });
        }
        Command::Delete {
            selection,
            matching,
        } if matching => {
            ensure!(
                selection.is_narrow(),
                "--matching needs a principal or a resource"
            );
            return client.run(sources, access, async |client, _, format| {
                let acls = matching_acls(client, &selection).await?;
                apply(client, Change::Delete, &acls, format).await
            });
        }
        Command::Delete { selection, .. } => {
            let acls = selection.acls();
            let acls =
                acls.map_err(|why| anyhow!("{why}; or use --matching to delete by a filter"));
            (Change::Delete, acls?)
        }
    };
    client.run(sources, access, async |client, _, format| {
        apply(client, change, &acls, format).await
    })
}

async fn matching_acls(client: &mut Client, selection: &Selection) -> Result<Vec<Acl>> {
    let acls = client.acls().await?.into_iter();
    Ok(acls.filter(|acl| selection.matches(acl)).collect())
}

/// Prints the ACLs that were created or deleted, also if others failed.
async fn apply(client: &mut Client, change: Change, acls: &[Acl], format: Format) -> Result<()> {
    let (mut changed, mut failures) = (Vec::new(), Vec::new());
    for chunk in acls.chunks(REQUEST_ACLS_MAX) {
        let (verb, results) = match change {
            Change::Create => ("create", client.create_acls(chunk).await),
            Change::Delete => ("delete", client.delete_acls(chunk).await),
        };
        let results = match results.with_context(|| format!("cannot {verb} the ACLs")) {
            Ok(results) => results,
            Err(error) => {
                failures.push(error);
                break;
            }
        };
        for (acl, result) in chunk.iter().zip(results) {
            match result {
                Ok(true) => changed.push(acl.clone()),
                Ok(false) => {}
                Err(error) => failures.push(error.context(format!("cannot {verb} the ACL {acl}"))),
            }
        }
    }
    if changed.is_empty() && failures.is_empty() {
        failures.push(anyhow!(
            "no ACL matches; `millrace acl list` shows the ACLs"
        ));
    }
    format.outcomes(&table(&changed), &failures)
}

fn table(acls: &[Acl]) -> Table {
    let mut table = Table::new(&COLUMNS);
    for Acl { pattern, entry } in acls {
        table.row([
            json!(entry.principal),
            json!(entry.host),
            json!(entry.permission.name()),
            json!(entry.operation.name()),
            json!(pattern.resource_type.name()),
            json!(pattern.pattern_type.name()),
            json!(pattern.name),
        ]);
    }
    table
}
