//! The flags that the commands share. The doc comments are their help text.

use super::credentials::CredentialArgs;
use clap::Args;
use control_api::handshake::Party;
use process_support::parse::{self, Addresses, SECONDS};

#[derive(Args, Clone)]
pub(crate) struct AskArgs {
    /// Addresses of the controllers
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...")]
    #[arg(required = true, value_parser = parse::addresses)]
    pub(crate) controllers: Vec<Addresses>,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
    /// The credentials and the cluster id, once `millrace` has checked its target.
    #[arg(skip)]
    pub(crate) checked: Option<Box<Party>>,
}

#[derive(Args)]
pub(crate) struct WaitArgs {
    /// How long to wait, in seconds or with a unit. After a timeout the finished steps stay, and you can repeat the command
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse::duration(SECONDS, 1..=86_400_u64))]
    pub(crate) wait_seconds: u64,
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// How long to wait, in seconds or with a unit. After a timeout the reassignment continues, and you can repeat the command
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse::duration(SECONDS, 1..=u64::MAX))]
    pub(crate) wait_seconds: u64,
}
