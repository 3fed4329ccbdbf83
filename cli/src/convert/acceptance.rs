//! Divides the settings that `millrace convert` proposes into those that a server accepts and the
//! others, with the server's own checks. It reads no file and resolves no name, because the
//! server runs on another host.

use crate::server_args::describe;
use crate::server_args::file::LISTENER_PREFIX;
use crate::server_args::names::{LISTENER_CONFIG, Server};
use clap::builder::{OsStr, Resettable};
use clap::{Arg, ArgMatches, Command, FromArgMatches, Id};
use controlplane::config::Times;
use dataplane::broker::config::Settings;
use std::collections::BTreeMap;

/// These refer to each other, so a broker accepts all or none.
const LISTENER_SETTINGS: [&str; 5] = [
    "listeners",
    "advertised_listeners",
    "listener_security_protocol_map",
    "inter_broker_listener_name",
    "security_inter_broker_protocol",
];

/// A line of a server's TOML file.
pub(crate) struct Proposal {
    pub(crate) name: String,
    pub(crate) value: String,
    /// The key of server.properties that it comes from.
    pub(crate) kafka_key: String,
}

#[derive(Default)]
pub(crate) struct Verdict {
    /// The values by the settings' names. Of two proposals with one name, the later one counts.
    pub(crate) accepted: BTreeMap<String, String>,
    /// The reasons by Kafka's keys.
    pub(crate) refused: BTreeMap<String, String>,
}

pub(crate) fn judge(server: Server, proposals: &[Proposal]) -> Verdict {
    let command = flags(server);
    let (listeners, others): (Vec<_>, Vec<_>) =
        (proposals.iter()).partition(|it| LISTENER_SETTINGS.contains(&it.name.as_str()));
    let mut pending = vec![listeners];
    pending.extend(others.into_iter().map(|it| vec![it]));
    let mut verdict = Verdict::default();
    // A setting may need a later one, as OAUTHBEARER needs its issuer.
    loop {
        let count = pending.len();
        verdict.refused.clear();
        pending.retain(|group| {
            let mut values = verdict.accepted.clone();
            values.extend(group.iter().map(|it| (it.name.clone(), it.value.clone())));
            let Err(reason) = check(server, &command, &values) else {
                verdict.accepted = values;
                return false;
            };
            let reasons = group
                .iter()
                .map(|it| (it.kafka_key.clone(), reason.clone()));
            verdict.refused.extend(reasons);
            true
        });
        if pending.len() == count {
            return verdict;
        }
    }
}

/// None is required, and none is read from a variable.
fn flags(server: Server) -> Command {
    let command = match server {
        Server::Broker => crate::broker::command(),
        Server::Controller => (crate::controller::command().find_subcommand("serve"))
            .expect("a controller has this subcommand")
            .clone(),
    };
    command.no_binary_name(true).mut_args(|arg: Arg| {
        arg.required(false)
            .required_unless_present(Resettable::<Id>::Reset)
            .env(Resettable::<OsStr>::Reset)
    })
}

fn check(
    server: Server,
    command: &Command,
    values: &BTreeMap<String, String>,
) -> Result<(), String> {
    let words = values.iter().map(|(name, value)| {
        if name.starts_with(LISTENER_PREFIX) {
            format!("--{LISTENER_CONFIG}={name}={}", value.replace('\n', " "))
        } else {
            format!("--{}={value}", name.replace('_', "-"))
        }
    });
    let matches = command.clone().try_get_matches_from(words);
    let matches = matches.map_err(|error| describe(&error))?;
    let checked = match server {
        Server::Broker => (Settings::from_arg_matches(&matches))
            .map_err(|error| describe(&error))?
            .check_values(),
        Server::Controller => check_times(&matches),
    };
    checked.map_err(|error| format!("{error:#}"))
}

fn check_times(matches: &ArgMatches) -> anyhow::Result<()> {
    let ms = |id| matches.get_one::<u64>(id).copied();
    let session_ms = ms("session_ms").expect("it has a default");
    Times::derive(session_ms, ms("election_ms"), ms("raft_heartbeat_ms")).check()
}
