//! `millrace backup` and `millrace restore --metadata`, for running controllers or a stopped one.

use super::admin::report;
use super::args::{BackupArgs, RestoreArgs, RunningControllers};
use crate::confirm::Confirmation;
use crate::output;
use anyhow::{Result, ensure};
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use controlplane::operator;
use process_support::parse::Addresses;
use serde_json::json;
use std::process::ExitCode;

impl RunningControllers {
    /// Empty controllers have no cluster id, so this client is held to none.
    pub(super) fn client(&self) -> Result<ControlClient> {
        let addresses = Addresses::concat(&self.controllers);
        ensure!(
            !addresses.is_empty(),
            "give --controllers, or --data for a stopped controller"
        );
        let party = Party::client(self.credentials.load_for(&addresses)?, String::new());
        Ok(ControlClient::new(addresses, party, Role::Operator))
    }

    /// For the question before a change.
    pub(super) fn describe(&self) -> String {
        let addresses = Addresses::concat(&self.controllers);
        format!("the controllers {}", addresses.join(","))
    }
}

pub(super) async fn backup(args: BackupArgs) -> Result<ExitCode> {
    let done = match &args.data {
        Some(data) => controlplane::backup::directory::backup(data, &args.to).await?,
        None => operator::back_up_quorum(&args.running.client()?, &args.to).await?,
    };
    let object = json!({ "to": args.to.to_string_lossy(), "report": done });
    Ok(report(args.json, &done, &object))
}

pub(super) async fn restore(args: RestoreArgs, confirmation: Confirmation) -> Result<ExitCode> {
    let offsets_from = args.offsets_from.as_deref();
    let done = if let Some(data) = &args.data {
        let effect = format!("replaces the metadata in {}", data.display());
        confirmation.ask(&"this host", &effect)?;
        controlplane::backup::restore::restore(data, &args.metadata, offsets_from).await?
    } else {
        let client = args.running.client()?;
        let read = controlplane::backup::restore::read_states(&args.metadata, offsets_from);
        let (states, summary) = read.await?;
        if offsets_from.is_none() {
            output::warn(
                "warning: without --offsets-from, every group loses its committed offsets",
            );
        }
        operator::check_unformed(&client).await?;
        confirmation.ask(&args.running.describe(), &format!("restores {summary}"))?;
        operator::form_restored(&client, &states).await?;
        format!("restored {summary}")
    };
    let data = args.data.as_ref().map(|it| it.to_string_lossy());
    let object = json!({ "data": data, "report": done });
    Ok(report(args.json, &done, &object))
}
