//! The arguments of `millrace-controller`, and of the `millrace` commands that use the controllers.
//! The doc comments are its help text.

use super::credentials::CredentialArgs;
use super::serve::ServeArgs;
use crate::confirm::Confirmation;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};
use config_tables::balancer::Mode;
use control_api::handshake::Party;
use control_api::security::scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use controlplane::config::parse_node;
use controlplane::operator::parse_restore_time;
use dataplane::broker::object_store::StoreSettings;
use process_support::parse::{self, Addresses, SECONDS};
use std::path::PathBuf;

#[derive(Parser)]
#[command(
    name = "millrace-controller",
    version = process_support::process::BUILD,
    about = "Run a Millrace controller, or prepare a cluster that has no brokers yet"
)]
pub(super) struct CommandLine {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Run a controller until SIGTERM or SIGINT
    Serve(Box<ServeArgs>),
    /// Show the health of each controller and its Raft groups. Exits with 0 only if all are healthy
    Status(AskArgs),
    /// Show or change the cluster-wide broker configs
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Configs(ConfigsArgs),
    /// List, create or delete SCRAM users without a Kafka login, such as the first administrator
    #[command(subcommand)]
    User(UserCommand),
    /// Print the snapshots and Raft logs of a stopped controller, one line for each entry
    Dump(DumpArgs),
}

#[derive(Args)]
pub(crate) struct LossesArgs {
    /// Only the partitions of this topic
    #[arg(long, value_name = "TOPIC")]
    pub(super) topic: Option<String>,
    /// Acknowledge the listed losses
    #[arg(long)]
    pub(super) acknowledge: bool,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args)]
pub(super) struct RunningControllers {
    /// Addresses of the controllers
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...", value_parser = parse::addresses)]
    pub(super) controllers: Vec<Addresses>,
    #[command(flatten)]
    pub(super) credentials: CredentialArgs,
}

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// Restore one stopped controller in this data directory instead. Repeat the same command for each
    #[arg(long, value_name = "DIR", value_parser = parse::path())]
    pub(super) data: Option<PathBuf>,
    /// The metadata.image file of every broker, or a file of `millrace backup`
    #[arg(long, value_name = "FILE", num_args = 1.., required_unless_present = "from_bucket", value_parser = parse::path())]
    pub(super) metadata: Vec<PathBuf>,
    /// Take the committed offsets from this file of `millrace backup`, or this copy of a controller's directory
    #[arg(long, value_name = "PATH", value_parser = parse::path())]
    pub(super) offsets_from: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) running: Box<RunningControllers>,
    #[command(flatten)]
    pub(super) bucket: Box<BucketArgs>,
}

#[derive(Args)]
pub(super) struct BucketArgs {
    /// Restore a cluster that has lost all its disks from its object store
    #[arg(long, conflicts_with_all = ["metadata", "offsets_from"])]
    pub(super) from_bucket: bool,
    #[command(flatten)]
    pub(super) store: StoreSettings,
    /// Restore the last backup before this time, in the forms of `topic restore --at`, and give up everything after it
    #[arg(
        long,
        value_name = "TIME",
        requires = "from_bucket",
        allow_hyphen_values = true
    )]
    #[arg(value_parser = parse_restore_time)]
    pub(super) at: Option<i64>,
    /// How long to wait for the brokers to load their records, in seconds or with a unit. After a timeout they continue
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse::duration(SECONDS, 1..=u64::from(u32::MAX)))]
    pub(super) wait_seconds: u64,
    /// Leave the SCRAM users out, because the secret that encrypts them is lost
    #[arg(long, requires = "from_bucket")]
    pub(super) without_users: bool,
    /// Take the users and ACLs of the restored time instead of the newest. Access that was revoked since works again
    #[arg(long, requires = "from_bucket")]
    pub(super) earlier_access: bool,
    /// Restore a deleted topic although the newest ACLs of its name let clients read it that could not before
    #[arg(long, requires = "from_bucket", conflicts_with = "earlier_access")]
    pub(super) allow_new_readers: bool,
    /// Take the store at once, without watching for two snapshot intervals whether the old cluster still runs
    #[arg(long, requires = "from_bucket")]
    pub(super) no_wait: bool,
    /// Only read the whole backup, and show what would be restored. Exits with 0 only if that is every record up to its last cut
    #[arg(long, requires = "from_bucket")]
    pub(super) dry_run: bool,
}

#[derive(Args)]
pub(crate) struct DeleteBackupArgs {
    /// Delete only the copies of records that leaders have lost. The backup can keep running
    #[arg(long)]
    pub(super) lost: bool,
    /// Only the lost copies of this topic
    #[arg(long, value_name = "TOPIC", requires = "lost")]
    pub(super) topic: Option<String>,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct ReassignArgs {
    /// Name of the topic
    pub(super) name: String,
    /// Ids of the brokers that may hold the replicas
    #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true)]
    #[arg(value_parser = parse::number(0..=i32::MAX))]
    pub(super) brokers: Vec<i32>,
    /// New replication factor [default: unchanged]
    #[arg(long, value_name = "N", value_parser = parse::number(1..=u16::MAX))]
    pub(super) replicas: Option<u16>,
    #[command(flatten)]
    pub(super) wait: MoveArgs,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct BrokersArgs {
    #[command(subcommand)]
    pub(super) command: Option<BrokersCommand>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Subcommand)]
pub(super) enum BrokersCommand {
    /// List the brokers. This is the default
    #[command(alias = "ls")]
    List(AskArgs),
    /// Unregister a stopped broker, which stays out until it is admitted. The balancer replaces its replicas; partitions that have no other stay offline
    Remove {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Let a removed broker, or a new one with its id, join the cluster
    Admit {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Stop placing new replicas on a broker. It keeps the replicas that it has
    Cordon {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Allow new replicas on a cordoned or drained broker again. This cancels a drain
    #[command(alias = "recommission")]
    Uncordon {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Keep the balancer from replacing a broker's replicas while it is down, and from giving it more
    Maintenance {
        /// Id of the broker
        id: i32,
        /// End the maintenance
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Cordon a broker, have the controllers move its replicas away, and watch until it can be removed
    #[command(alias = "decommission")]
    Drain {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        wait: MoveArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Args)]
pub(crate) struct BalancerArgs {
    #[command(subcommand)]
    pub(super) command: Option<BalancerCommand>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Subcommand)]
pub(super) enum BalancerCommand {
    /// Show the load of each broker, and the running, proposed and blocked moves. Exits with 1 if a move is blocked
    Status(AskArgs),
    /// Switch the balancer on or off, or have it only show its plan. Moves in progress finish
    Mode {
        /// In every mode, it empties drained and removed brokers
        #[arg(value_parser = mode_parser())]
        mode: Mode,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Let the balancer move the replicas of topics that were assigned manually
    Include(TopicNames),
    /// Keep the replicas of topics where they are, unless their broker leaves
    Exclude(TopicNames),
}

#[derive(Args)]
pub(super) struct TopicNames {
    /// Names of the topics
    #[arg(required = true, value_name = "TOPIC")]
    pub(super) topics: Vec<String>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct BackupArgs {
    /// Copy this data directory of a stopped controller instead
    #[arg(long, value_name = "DIR", value_parser = parse::path())]
    pub(super) data: Option<PathBuf>,
    /// The file to create, or with --data the directory
    #[arg(long, value_name = "PATH", value_parser = parse::path())]
    pub(super) to: PathBuf,
    /// Print JSON instead of text
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) running: RunningControllers,
}

#[derive(Args)]
pub(crate) struct ReplicasArgs {
    /// Show only this topic, with its configs and moves. Exits with 0 only if all its replicas are in sync
    pub(super) topic: Option<String>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args)]
pub(super) struct MoveArgs {
    /// How long to wait, in seconds or with a unit. After a timeout the reassignment continues, and you can repeat the command
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse::duration(SECONDS, 1..=u64::MAX))]
    pub(super) wait_seconds: u64,
}

#[derive(Args)]
pub(super) struct ConfigsArgs {
    #[command(subcommand)]
    pub(super) command: Option<ConfigsCommand>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Subcommand)]
pub(super) enum ConfigsCommand {
    /// Change configs for all brokers, without a restart
    Set {
        /// A Kafka broker config and its new value. NAME= restores the default
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = parse_setting)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// Create a user, or change a user's password. The password comes from --password-file, from stdin or from a prompt
    Create {
        /// The user's name, without `User:`
        name: String,
        /// A file that holds the password on one line
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        password_file: Option<PathBuf>,
        /// Store a credential only for SCRAM-SHA-256 or SCRAM-SHA-512, and delete the other. PLAIN works with either [default: both]
        #[arg(long, value_parser = parse_mechanism)]
        mechanism: Option<ScramMechanism>,
        /// The iterations of the password hash
        #[arg(long, value_name = "N", default_value_t = ITERATIONS_MIN, value_parser = parse::number(ITERATIONS_MIN..=ITERATIONS_MAX))]
        iterations: u32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Delete a user. Its ACLs and its open connections stay
    Delete {
        /// The user's name
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// List the users and their mechanisms
    List(AskArgs),
}

#[derive(Subcommand)]
pub(super) enum QuorumCommand {
    /// Show each controller's role in both Raft groups, as their leaders see it
    Status(AskArgs),
    /// Form a new cluster from running controllers whose data directories are empty. It leaves an existing cluster as it is
    Init {
        /// Then create the user `admin` with the password in this file, unless the cluster has users
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        admin_password_file: Option<PathBuf>,
        /// Then create the schema registry's user `registry` and its ACLs, unless that user exists
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        registry_password_file: Option<PathBuf>,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Make a running controller a voter: a new one, one with an empty disk, or one with a new address
    Add {
        /// Id and address of the controller. ID=HOST:PORT also works
        #[arg(value_name = "ID@HOST:PORT", value_parser = parse_node)]
        controller: (u64, String),
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Remove a controller from the quorum. If it is running, it exits
    Remove {
        /// Id of the controller
        id: u64,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Transfer the leadership of both Raft groups to a controller
    Transfer {
        /// Id of the controller
        id: u64,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Args)]
pub(super) struct WaitArgs {
    /// How long to wait, in seconds or with a unit. After a timeout the finished steps stay, and you can repeat the command
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse::duration(SECONDS, 1..=86_400_u64))]
    pub(super) wait_seconds: u64,
}

#[derive(Args)]
pub(super) struct DumpArgs {
    /// A controller's data directory, or its `meta` or `offsets` subdirectory
    #[arg(value_parser = parse::path())]
    pub(super) path: PathBuf,
    /// Print one JSON object per line
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args)]
pub(crate) struct FeaturesArgs {
    /// Raise the cluster's feature level. This cannot be undone
    #[arg(long, value_name = "LEVEL")]
    pub(super) raise: Option<u16>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Args, Clone)]
pub(crate) struct AskArgs {
    /// Addresses of the controllers
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...")]
    #[arg(required = true, value_parser = parse::addresses)]
    pub(super) controllers: Vec<Addresses>,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) credentials: CredentialArgs,
    /// The credentials and the cluster id, once `millrace` has checked its target.
    #[arg(skip)]
    pub(super) checked: Option<Box<Party>>,
}

fn mode_parser() -> impl TypedValueParser<Value = Mode> {
    let find = |name: String| Mode::ALL.into_iter().find(|it| it.name() == name);
    PossibleValuesParser::new(Mode::ALL.map(Mode::name))
        .try_map(move |it| find(it).ok_or("unknown mode"))
}

fn parse_mechanism(text: &str) -> Result<ScramMechanism, &'static str> {
    ScramMechanism::from_name(&text.to_uppercase()).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}
