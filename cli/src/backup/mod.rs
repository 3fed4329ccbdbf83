//! `millrace backup`, `restore` and `delete-backup`, and the restore of a topic.

pub(crate) mod args;
mod bucket_restore;
pub(crate) mod continuous;
mod quorum_backup;
mod quorum_restore;
mod replacement;
mod store_owner;
pub(crate) mod time_restore;

use self::args::{BackupArgs, DeleteBackupArgs, RestoreArgs};
use self::continuous::PlannedDeletion;
use crate::confirm::Confirmed;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::target::{Access, Sources, refuse_guess};
use anyhow::Result;
use std::process::ExitCode;
use std::time::Duration;

pub(crate) fn back_up(args: BackupArgs) -> Result<ExitCode> {
    on_runtime(quorum_restore::backup(args))
}

pub(crate) fn restore(command: Confirmed<RestoreArgs>, sources: &Sources) -> Result<ExitCode> {
    let Confirmed { args, confirmation } = command;
    refuse_guess(sources, Access::change_if(!args.bucket.dry_run))?;
    if args.bucket.from_bucket {
        on_runtime(bucket_restore::run(&args, confirmation)).map(show)
    } else {
        on_runtime(quorum_restore::restore(args, confirmation))
    }
}

pub(crate) fn delete(
    mut command: Confirmed<DeleteBackupArgs>,
    sources: &Sources,
) -> Result<ExitCode> {
    let cluster = check_target(&mut command.args.ask, sources, Access::Change)?;
    let confirm = |effect: &str| command.confirmation.ask(&cluster, effect);
    on_runtime(delete_backup(command.args, confirm))
}

/// `confirm` gets what the command is about to do.
async fn delete_backup(
    args: DeleteBackupArgs,
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let form = form(args.ask.json);
    let client = client(args.ask)?;
    let deletion = PlannedDeletion::new(&client, args.lost, args.topic.as_deref()).await?;
    confirm(&format!("deletes {}", deletion.description()))?;
    let wait = Duration::from_secs(args.wait.wait_seconds);
    deletion.run(&client, wait, form).await.map(show)
}
