//! Runs the commands that use the controllers, and prints their results.

use super::args::{
    AskArgs, BalancerArgs, BalancerCommand, BrokersArgs, BrokersCommand, ConfigsCommand,
    DeleteBackupArgs, FeaturesArgs, LossesArgs, MoveArgs, QuorumCommand, ReassignArgs,
    ReplicasArgs, TopicNames, UserCommand,
};
use super::deletions;
use crate::output::{self, StdoutClosed};
use crate::password;
use crate::setup::ADMINISTRATOR;
use crate::target::{self, Access, Identity, Sources};
use anyhow::Context;
use config_tables::advice::broker_warning;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use control_api::ids::BrokerId;
use control_api::level::Level;
use control_api::message::QuorumChange;
use control_api::security::scram::ScramMechanism;
use controlplane::operator::{self, Answer, Form, Move, PlannedDeletion};
use process_support::parse::Addresses;
use process_support::printable::printable_lines;
use rustix::fs::Mode;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

pub(crate) fn on_runtime<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // The Raft log and the snapshots hold SCRAM keys.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(work)
}

pub(super) async fn losses(args: LossesArgs) -> anyhow::Result<ExitCode> {
    let form = form(args.ask.json);
    let client = client(args.ask)?;
    let answer = operator::losses(&client, args.topic.as_deref(), args.acknowledge, form).await?;
    Ok(show(answer))
}

pub(super) async fn features(args: FeaturesArgs) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.ask.controllers);
    let form = form(args.ask.json);
    let raise = args.raise.map(Level);
    let answer = operator::feature_levels(&client(args.ask)?, &controllers, raise, form).await?;
    Ok(show(answer))
}

pub(super) async fn replicas(args: ReplicasArgs) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.ask.controllers);
    let form = form(args.ask.json);
    let client = client(args.ask)?;
    Ok(show(match args.topic {
        Some(topic) => operator::describe_topic(&client, &topic, form).await?,
        None => operator::list_partitions(&client, &controllers, form).await?,
    }))
}

pub(super) async fn brokers(args: BrokersArgs) -> anyhow::Result<ExitCode> {
    match args.command.unwrap_or(BrokersCommand::List(args.ask)) {
        BrokersCommand::List(ask) => {
            let controllers = Addresses::concat(&ask.controllers);
            let form = form(ask.json);
            let answer = operator::list_brokers(&client(ask)?, &controllers, form).await?;
            Ok(show(answer))
        }
        BrokersCommand::Remove { id, ask } => {
            let json = ask.json;
            let done = operator::remove_broker(&client(ask)?, BrokerId(id)).await?;
            let object = json!({ "broker": id, "removed": true, "report": done.trim_end() });
            Ok(report(json, done.trim_end(), &object))
        }
        BrokersCommand::Admit { id, ask } => {
            let json = ask.json;
            operator::admit_broker(&client(ask)?, BrokerId(id)).await?;
            let object = json!({ "broker": id, "admitted": true });
            Ok(report(json, &format!("broker {id} may join"), &object))
        }
        BrokersCommand::Cordon { id, ask } => cordon(id, true, ask).await,
        BrokersCommand::Uncordon { id, ask } => cordon(id, false, ask).await,
        BrokersCommand::Maintenance { id, off, ask } => {
            let json = ask.json;
            operator::set_maintenance(&client(ask)?, BrokerId(id), !off).await?;
            let text = format!(
                "broker {id} is {} maintenance",
                if off { "out of" } else { "in" }
            );
            Ok(report(
                json,
                &text,
                &json!({ "broker": id, "maintenance": !off }),
            ))
        }
        BrokersCommand::Drain { id, wait, ask } => {
            let wanted = Move::Drain(BrokerId(id));
            let json = ask.json;
            let moved = move_replicas(&client(ask)?, &wanted, &wait).await?;
            match json {
                true => println!("{:#}", json!({ "broker": id, "moved": moved })),
                false => {
                    println!("broker {id} has no replicas left; {moved} partitions were moved")
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

pub(super) async fn status(
    args: AskArgs,
    shows_raft: bool,
    registry: Option<&str>,
) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.controllers);
    let form = form(args.json);
    let mut status = operator::ClusterStatus::read(&client(args)?, &controllers).await?;
    crate::schema::readiness::add_to(&mut status, registry).await?;
    Ok(show(status.answer(form, shows_raft)))
}

/// `confirm` gets what the command is about to do.
pub(super) async fn delete_backup(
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

/// Prints the result of a change that has succeeded.
pub(super) fn report(is_json: bool, text: &str, object: &Value) -> ExitCode {
    show(Answer {
        text: match is_json {
            true => format!("{object:#}\n"),
            false => format!("{text}\n"),
        },
        healthy: true,
    })
}

/// For a change that prints nothing as text.
fn report_json(is_json: bool, object: &Value) -> ExitCode {
    match is_json {
        true => report(true, "", object),
        false => ExitCode::SUCCESS,
    }
}

/// Its exit status says whether all is well.
pub(super) fn show(answer: Answer) -> ExitCode {
    if let Err(error) = output::write(printable_lines(&answer.text).as_bytes())
        && !error.is::<StdoutClosed>()
    {
        output::report(&error);
        return ExitCode::FAILURE;
    }
    match answer.healthy {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

async fn cordon(id: i32, cordoned: bool, ask: AskArgs) -> anyhow::Result<ExitCode> {
    let json = ask.json;
    operator::set_cordoned(&client(ask)?, BrokerId(id), cordoned).await?;
    let text = format!(
        "broker {id} is {}cordoned",
        if cordoned { "" } else { "not " }
    );
    Ok(report(
        json,
        &text,
        &json!({ "broker": id, "cordoned": cordoned }),
    ))
}

pub(super) async fn reassign(args: ReassignArgs) -> anyhow::Result<ExitCode> {
    let wanted = Move::Topic {
        name: args.name.clone(),
        brokers: args.brokers.into_iter().map(BrokerId).collect(),
        replicas: args.replicas.map(usize::from),
    };
    let (form, client) = (form(args.ask.json), client(args.ask)?);
    move_replicas(&client, &wanted, &args.wait).await?;
    show(operator::describe_topic(&client, &args.name, form).await?);
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn balancer(args: BalancerArgs) -> anyhow::Result<ExitCode> {
    match args.command.unwrap_or(BalancerCommand::Status(args.ask)) {
        BalancerCommand::Status(ask) => {
            let form = form(ask.json);
            Ok(show(operator::balancer_status(&client(ask)?, form).await?))
        }
        BalancerCommand::Mode { mode, ask } => {
            let json = ask.json;
            operator::set_balancer_mode(&client(ask)?, mode).await?;
            let text = format!("the balancer's mode is {}", mode.name());
            Ok(report(json, &text, &json!({ "mode": mode.name() })))
        }
        BalancerCommand::Include(names) => set_manual(names, false).await,
        BalancerCommand::Exclude(names) => set_manual(names, true).await,
    }
}

async fn set_manual(names: TopicNames, is_manual: bool) -> anyhow::Result<ExitCode> {
    let json = names.ask.json;
    operator::set_manual_topics(&client(names.ask)?, &names.topics, is_manual).await?;
    let verb = if is_manual {
        "does not move"
    } else {
        "may move"
    };
    let text = format!("the balancer {verb} {}", names.topics.join(", "));
    let object = json!({ "topics": names.topics, "manual": is_manual });
    Ok(report(json, &text, &object))
}

/// With its progress on stderr.
async fn move_replicas(
    client: &ControlClient,
    wanted: &Move,
    wait: &MoveArgs,
) -> anyhow::Result<usize> {
    let time = Duration::from_secs(wait.wait_seconds);
    operator::move_replicas(client, wanted, time, |text| eprintln!("{text}")).await
}

pub(super) async fn configs(
    command: Option<ConfigsCommand>,
    ask: AskArgs,
) -> anyhow::Result<ExitCode> {
    match command {
        None => {
            let form = form(ask.json);
            Ok(show(operator::configs(&client(ask)?, form).await?))
        }
        Some(ConfigsCommand::Set {
            settings,
            confirmation,
            ask,
        }) => {
            let json = ask.json;
            let client = client(ask)?;
            let settings = deletions::confirm_configs(&client, &settings, confirmation).await?;
            operator::set_configs(&client, &settings).await?;
            let set = settings.iter().filter(|(_, value)| !value.is_empty());
            for warning in set.filter_map(|(name, value)| broker_warning(name, value)) {
                eprintln!("warning: {warning}");
            }
            let names = Vec::from_iter(settings.iter().map(|(name, _)| name));
            Ok(report_json(json, &json!({ "changed": names })))
        }
    }
}

pub(super) async fn user(command: UserCommand) -> anyhow::Result<ExitCode> {
    match command {
        UserCommand::Create {
            name,
            password_file,
            mechanism,
            iterations,
            ask,
        } => {
            password::check_user_name(&name)?;
            let json = ask.json;
            let client = client(ask)?;
            let password = password::read(password_file.as_deref())?;
            let mechanisms = mechanism.map_or(ScramMechanism::VALUES.to_vec(), |only| vec![only]);
            let password = password.as_bytes();
            operator::create_user(&client, &name, password, &mechanisms, iterations).await?;
            Ok(report_json(
                json,
                &json!({ "user": name, "status": "stored" }),
            ))
        }
        UserCommand::Delete { name, ask } => {
            let json = ask.json;
            operator::delete_user(&client(ask)?, &name).await?;
            Ok(report_json(
                json,
                &json!({ "user": name, "status": "deleted" }),
            ))
        }
        UserCommand::List(ask) => {
            let form = form(ask.json);
            Ok(show(operator::list_users(&client(ask)?, form).await?))
        }
    }
}

pub(super) async fn quorum(command: QuorumCommand) -> anyhow::Result<ExitCode> {
    let (change, wait, args) = match command {
        QuorumCommand::Status(args) => {
            let form = form(args.json);
            let table = operator::quorum(&client(args)?, form).await?;
            print!("{table}");
            return Ok(ExitCode::SUCCESS);
        }
        QuorumCommand::Init {
            admin_password_file,
            registry_password_file,
            wait,
            ask,
        } => {
            let json = ask.json;
            let read = |file: Option<PathBuf>| file.map(|it| password::read(Some(&it))).transpose();
            let password = read(admin_password_file)?;
            let registry_password = read(registry_password_file)?;
            let client = client(ask)?;
            operator::init_quorum(&client, Duration::from_secs(wait.wait_seconds)).await?;
            if let Some(password) = password {
                operator::create_first_user(&client, ADMINISTRATOR, password.as_bytes()).await?;
            }
            if let Some(password) = registry_password {
                crate::setup::registry_user::create(&client, &password).await?;
            }
            let object = json!({ "status": "formed" });
            return Ok(report(json, "the cluster is formed", &object));
        }
        QuorumCommand::Add {
            controller: (node, address),
            wait,
            ask,
        } => {
            let disk = None;
            let change = QuorumChange::Add {
                node,
                disk,
                address,
            };
            (change, wait, ask)
        }
        QuorumCommand::Remove { id, wait, ask } => {
            let (node, disk) = (id, None);
            (QuorumChange::Remove { node, disk }, wait, ask)
        }
        QuorumCommand::Transfer { id, wait, ask } => {
            (QuorumChange::Transfer { node: id }, wait, ask)
        }
    };
    let time = Duration::from_secs(wait.wait_seconds);
    let (id, status) = match &change {
        QuorumChange::Add { node, .. } | QuorumChange::Move { node, .. } => (*node, "added"),
        QuorumChange::Remove { node, .. } => (*node, "removed"),
        QuorumChange::Transfer { node } => (*node, "made the leader"),
    };
    let json = args.json;
    operator::change_quorum(&client(args)?, change, time).await?;
    let object = json!({ "controller": id, "status": status });
    Ok(report(
        json,
        &format!("controller {id} was {status}"),
        &object,
    ))
}

pub(super) fn client(args: AskArgs) -> anyhow::Result<ControlClient> {
    let controllers = Addresses::concat(&args.controllers);
    let party = match args.checked {
        Some(party) => *party,
        None => Party::client(args.credentials.load_for(&controllers)?, String::new()),
    };
    Ok(ControlClient::new(controllers, party, Role::Operator))
}

/// Checks the target of a `millrace` command, and holds its [`client`] to that cluster.
pub(super) fn check_target(
    args: &mut AskArgs,
    sources: &Sources,
    access: Access,
) -> anyhow::Result<Identity> {
    let controllers = Addresses::concat(&args.controllers);
    let credentials = args.credentials.load_for(&controllers)?;
    let cluster = target::check_controllers(sources, controllers, &credentials, access)?;
    let party = Party::client(credentials, cluster.id.clone().unwrap_or_default());
    args.checked = Some(Box::new(party));
    Ok(cluster)
}

pub(super) fn form(json: bool) -> Form {
    match json {
        true => Form::Json,
        false => Form::Table,
    }
}
