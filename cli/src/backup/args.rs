//! The flags of these commands. The doc comments are their help text.

use crate::control::args::{AskArgs, WaitArgs};
use crate::control::credentials::CredentialArgs;
use crate::time::parse_restore_time;
use anyhow::{Result, ensure};
use clap::Args;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use dataplane::broker::object_store::StoreSettings;
use process_support::parse::{self, Addresses, SECONDS};
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct BackupArgs {
    /// Copy this data directory of a stopped controller instead
    #[arg(long, value_name = "DIR", value_parser = parse::path())]
    pub(crate) data: Option<PathBuf>,
    /// The file to create, or with --data the directory
    #[arg(long, value_name = "PATH", value_parser = parse::path())]
    pub(crate) to: PathBuf,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) running: RunningControllers,
}

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// Restore one stopped controller in this data directory instead. Repeat the same command for each
    #[arg(long, value_name = "DIR", value_parser = parse::path())]
    pub(crate) data: Option<PathBuf>,
    /// The metadata.image file of every broker, or a file of `millrace backup`
    #[arg(long, value_name = "FILE", num_args = 1.., required_unless_present = "from_bucket", value_parser = parse::path())]
    pub(crate) metadata: Vec<PathBuf>,
    /// Take the committed offsets from this file of `millrace backup`, or this copy of a controller's directory
    #[arg(long, value_name = "PATH", value_parser = parse::path())]
    pub(crate) offsets_from: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) running: Box<RunningControllers>,
    #[command(flatten)]
    pub(crate) bucket: Box<BucketArgs>,
}

#[derive(Args)]
pub(crate) struct BucketArgs {
    /// Restore a cluster that has lost all its disks from its object store
    #[arg(long, conflicts_with_all = ["metadata", "offsets_from"])]
    pub(crate) from_bucket: bool,
    #[command(flatten)]
    pub(crate) store: StoreSettings,
    /// Restore the last backup before this time, in the forms of `topic restore --at`, and give up everything after it
    #[arg(
        long,
        value_name = "TIME",
        requires = "from_bucket",
        allow_hyphen_values = true
    )]
    #[arg(value_parser = parse_restore_time)]
    pub(crate) at: Option<i64>,
    /// How long to wait for the brokers to load their records, in seconds or with a unit. After a timeout they continue
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse::duration(SECONDS, 1..=u64::from(u32::MAX)))]
    pub(crate) wait_seconds: u64,
    /// Leave the SCRAM users out, because the secret that encrypts them is lost
    #[arg(long, requires = "from_bucket")]
    pub(crate) without_users: bool,
    /// Take the users and ACLs of the restored time instead of the newest. Access that was revoked since works again
    #[arg(long, requires = "from_bucket")]
    pub(crate) earlier_access: bool,
    /// Restore a deleted topic although the newest ACLs of its name let clients read it that could not before
    #[arg(long, requires = "from_bucket", conflicts_with = "earlier_access")]
    pub(crate) allow_new_readers: bool,
    /// Take the store at once, without watching for two snapshot intervals whether the old cluster still runs
    #[arg(long, requires = "from_bucket")]
    pub(crate) no_wait: bool,
    /// Only read the whole backup, and show what would be restored. Exits with 0 only if that is every record up to its last cut
    #[arg(long, requires = "from_bucket")]
    pub(crate) dry_run: bool,
}

#[derive(Args)]
pub(crate) struct RunningControllers {
    /// Addresses of the controllers
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...", value_parser = parse::addresses)]
    pub(crate) controllers: Vec<Addresses>,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
}

#[derive(Args)]
pub(crate) struct DeleteBackupArgs {
    /// Delete only the copies of records that leaders have lost. The backup can keep running
    #[arg(long)]
    pub(crate) lost: bool,
    /// Only the lost copies of this topic
    #[arg(long, value_name = "TOPIC", requires = "lost")]
    pub(crate) topic: Option<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

impl RunningControllers {
    /// Empty controllers have no cluster id, so this client is held to none.
    pub(crate) fn client(&self) -> Result<ControlClient> {
        let addresses = Addresses::concat(&self.controllers);
        ensure!(
            !addresses.is_empty(),
            "give --controllers, or --data for a stopped controller"
        );
        let party = Party::client(self.credentials.load_for(&addresses)?, String::new());
        Ok(ControlClient::new(addresses, party, Role::Operator))
    }

    /// For the question before a change.
    pub(crate) fn describe(&self) -> String {
        let addresses = Addresses::concat(&self.controllers);
        format!("the controllers {}", addresses.join(","))
    }
}
