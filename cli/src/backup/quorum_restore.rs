//! `millrace backup` and `millrace restore --metadata`, for running controllers or a stopped one.

use super::args::{BackupArgs, RestoreArgs};
use super::quorum_backup;
use crate::confirm::Confirmation;
use crate::control::report;
use crate::output;
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;

pub(crate) async fn backup(args: BackupArgs) -> Result<ExitCode> {
    let done = match &args.data {
        Some(data) => controlplane::backup::directory::backup(data, &args.to).await?,
        None => quorum_backup::back_up_quorum(&args.running.client()?, &args.to).await?,
    };
    let object = json!({ "to": args.to.to_string_lossy(), "report": done });
    Ok(report(args.json, &done, &object))
}

pub(crate) async fn restore(args: RestoreArgs, confirmation: Confirmation) -> Result<ExitCode> {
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
        quorum_backup::check_unformed(&client).await?;
        confirmation.ask(&args.running.describe(), &format!("restores {summary}"))?;
        quorum_backup::form_restored(&client, &states).await?;
        format!("restored {summary}")
    };
    let data = args.data.as_ref().map(|it| it.to_string_lossy());
    let object = json!({ "data": data, "report": done });
    Ok(report(args.json, &done, &object))
}
