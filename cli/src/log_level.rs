//! `millrace log-level`: shows or changes the log levels of running servers.

use crate::client_options::ClientOptions;
use crate::output::{Format, Table};
use crate::status::optional::OptionalControllers;
use crate::target::{self, Access, Sources};
use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use clap::Args;
use control_api::calls::Status;
use control_api::client::ControlClient;
use control_api::inspection::{Inspected, Inspection, LogLevel};
use kafka_client::Client;
use process_support::log_levels::{EXPIRY_KEY, ROOT};
use process_support::parse::{self, SECONDS};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const RESET: &str = "reset";
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(crate) struct Arguments {
    /// The new level. `reset` restores the one that the server was started with [default: only show the levels]
    #[arg(ignore_case = true, value_parser = ["error", "warn", "info", "debug", "trace", RESET])]
    level: Option<String>,
    /// Only these brokers, separated by commas [default: all live brokers]
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    broker: Vec<i32>,
    /// These controllers instead of brokers, separated by commas
    #[arg(
        long,
        value_name = "ID",
        value_delimiter = ',',
        conflicts_with = "broker"
    )]
    controller: Vec<u64>,
    /// Only this module and those below it, as the log names it, such as dataplane::replica. A misspelled name matches nothing [default: all]
    #[arg(long, value_name = "MODULE", requires = "level")]
    logger: Option<String>,
    /// Return to the server's starting level after this time, in seconds or with a unit. 0 keeps the change until the server restarts
    #[arg(long = "for", value_name = "DURATION", default_value = "15m", value_parser = parse::duration(SECONDS, 0..=31_536_000_u64))]
    seconds: u64,
    #[command(flatten)]
    controllers: OptionalControllers,
    #[command(flatten)]
    client: ClientOptions,
}

type Levels = BTreeMap<String, String>;

struct Request {
    level: Option<String>,
    logger: Option<String>,
    seconds: u64,
}

/// The levels of all servers that were asked.
struct Report {
    table: Table,
    failures: Vec<Error>,
}

/// A server that fails does not keep the others from changing.
pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let request = Request {
        level: arguments.level.map(|it| it.to_lowercase()),
        logger: arguments.logger.map(|it| it.replace('.', "::")),
        seconds: arguments.seconds,
    };
    request.check()?;
    let access = Access::change_if(request.level.is_some());
    if arguments.controller.is_empty() {
        return arguments
            .client
            .run(sources, access, async |client, _, format| {
                let report = ask_brokers(client, &arguments.broker, &request).await?;
                report.print(&request, format)
            });
    }
    let named = arguments.controllers.load()?;
    let named = named.context("--controller needs --controllers, or a profile that has them")?;
    let cluster =
        target::check_controllers(sources, named.addresses.clone(), &named.credentials, access)?;
    let controllers = named.of_cluster(&cluster);
    let asking = ask_controllers(&controllers.client, &arguments.controller, &request);
    let report = crate::control::on_runtime(asking)?;
    report.print(&request, arguments.client.format())
}

impl Request {
    fn check(&self) -> Result<()> {
        let mut changes = process_support::log_levels::Changes::default();
        let logger = self.logger.as_deref().unwrap_or(ROOT);
        changes.add(logger, None).map_err(Error::msg)
    }

    /// A reset without a logger covers all that the server has.
    fn settings(&self, current: &Levels) -> Vec<LogLevel> {
        let Some(level) = &self.level else {
            return Vec::new();
        };
        if level == RESET {
            let named = self.logger.clone().map(|it| vec![it]);
            let loggers = named.unwrap_or_else(|| current.keys().cloned().collect());
            return Vec::from_iter(loggers.into_iter().map(|it| LogLevel::new(it, None)));
        }
        let logger = self.logger.as_deref().unwrap_or(ROOT);
        let expiry = (self.seconds > 0).then(|| (self.seconds * 1_000).to_string());
        // Kafka needs upper case, and knows no expiry.
        let mut settings = vec![LogLevel::new(logger.to_owned(), Some(level.to_uppercase()))];
        settings.extend(expiry.map(|it| LogLevel::new(EXPIRY_KEY.to_owned(), Some(it))));
        settings
    }

    fn verify(&self, levels: Levels) -> Result<Levels> {
        if let Some(wanted) = self.level.as_ref().filter(|it| *it != RESET) {
            let found = levels.get(self.logger.as_deref().unwrap_or(ROOT));
            ensure!(
                found.is_some_and(|it| it.eq_ignore_ascii_case(wanted)),
                "the level has not changed; its log has the reason"
            );
        }
        Ok(levels)
    }
}

impl Report {
    fn new() -> Report {
        Report {
            table: Table::new(&["server", "id", "logger", "level"]),
            failures: Vec::new(),
        }
    }

    fn add(&mut self, server: &str, id: u64, levels: Result<Levels>) {
        match levels {
            Ok(levels) => levels.into_iter().for_each(|(logger, level)| {
                let level = level.to_lowercase();
                (self.table).row([json!(server), json!(id), json!(logger), json!(level)]);
            }),
            Err(error) => self.failures.push(error.context(format!("{server} {id}"))),
        }
    }

    fn print(&self, request: &Request, format: Format) -> Result<()> {
        format.outcomes(&self.table, &self.failures)?;
        if request.seconds > 0 && request.level.as_ref().is_some_and(|it| it != RESET) {
            let seconds = request.seconds;
            crate::output::note(&format!(
                "the change ends in {seconds} s; --for sets this time"
            ));
        }
        Ok(())
    }
}

async fn ask_brokers(client: &mut Client, ids: &[i32], request: &Request) -> Result<Report> {
    let live = client.metadata(Some(&[])).await?.brokers;
    let ids = match ids.is_empty() {
        true => Vec::from_iter(live.keys().copied()),
        false => ids.to_vec(),
    };
    let mut report = Report::new();
    for id in ids {
        let levels = match live.get(&id) {
            Some(address) => ask_broker(client, id, address, request).await,
            None => Err(anyhow!("it is down or does not exist")),
        };
        report.add("broker", id.unsigned_abs().into(), levels);
    }
    Ok(report)
}

async fn ask_broker(
    client: &mut Client,
    id: i32,
    address: &str,
    request: &Request,
) -> Result<Levels> {
    let before = client.log_levels(address, id).await?;
    let settings = request.settings(&before);
    if settings.is_empty() {
        return Ok(before);
    }
    let changes = settings
        .iter()
        .map(|it| (it.logger.as_str(), it.level.as_deref()));
    let changes = Vec::from_iter(changes);
    client.alter_log_levels(address, id, &changes).await?;
    request.verify(client.log_levels(address, id).await?)
}

async fn ask_controllers(client: &ControlClient, ids: &[u64], request: &Request) -> Result<Report> {
    let status = client.call(Status, RESPONSE_TIME_MAX).await?;
    let voters = status.groups.iter().flat_map(|it| &it.voters);
    let addresses = BTreeMap::from_iter(voters.map(|(id, address)| (*id, address)));
    let mut report = Report::new();
    for id in ids {
        let levels = match addresses.get(id) {
            Some(address) => ask_controller(client, address, request).await,
            None => Err(anyhow!("it is not a voter")),
        };
        report.add("controller", *id, levels);
    }
    Ok(report)
}

async fn ask_controller(
    client: &ControlClient,
    address: &str,
    request: &Request,
) -> Result<Levels> {
    let send = async |settings| {
        let inspection = Inspection::LogLevels(settings);
        let Inspected::LogLevels(levels) = client
            .inspect(address, inspection, RESPONSE_TIME_MAX)
            .await?
        else {
            bail!("it has answered another question");
        };
        let levels = levels.into_iter();
        Ok(Levels::from_iter(
            levels.filter_map(|it| Some((it.logger, it.level?))),
        ))
    };
    let before = send(Vec::new()).await?;
    request.verify(send(request.settings(&before)).await?)
}
