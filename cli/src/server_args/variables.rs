//! The environment variables that clap does not read: those for one listener, and those that have no effect and need a warning.

use clap::Command;
use config_tables::advice::most_similar;
use dataplane::security::overrides::VARIABLE_PREFIX;
use process_support::printable::Printable;
use std::collections::BTreeMap;
use std::ffi::OsString;

const PREFIX: &str = "MILLRACE_";

/// Variables that are no server flag: those of the log, of the client commands, and of the scripts that start servers.
const OTHER_NAMES: [&str; 22] = [
    "BIN",
    "BOOTSTRAP",
    "CLIENT_PROFILE",
    "COMMAND_CONFIG",
    "DEV_ADVERTISE",
    "DEV_LISTEN",
    "DEV_NEW_DATA",
    "DEV_NO_REGISTRY",
    "DEV_SUPERVISE",
    "KEEP",
    "KILLS",
    "LOG",
    "PROFILE",
    "REGISTRY",
    "REGISTRY_CERT",
    "REGISTRY_INSECURE",
    "REGISTRY_KEY",
    "REGISTRY_LISTEN",
    "SEEDS",
    "TRY_LATER_LEVEL",
    "WRITE_DOCS",
    "WRITE_GOLDEN",
];

/// The variables for single listeners, as lines of `--listener-config`. Only the broker knows where a listener's name ends.
pub(super) fn listener_lines() -> impl Iterator<Item = OsString> {
    let variables = environment().into_iter();
    variables
        .filter(|(name, _)| name.starts_with(VARIABLE_PREFIX))
        .map(|(name, value)| format!("{name}={}", value.replace('\n', " ")).into())
}

/// A warning for each variable that looks like a setting and is none. Both servers may share one environment. Values are never shown.
pub(super) fn unknown(servers: [&Command; 2]) -> Vec<String> {
    let mut known = OTHER_NAMES.map(str::to_owned).to_vec();
    for server in servers {
        collect_names(server, &mut known);
    }
    let is_known = |name: &str| {
        let rest = name.strip_prefix(PREFIX);
        name.starts_with(VARIABLE_PREFIX) || known.iter().any(|it| Some(it.as_str()) == rest)
    };
    let (environment, mut warnings) = (environment(), Vec::new());
    for (name, value) in &environment {
        if is_known(name) || is_service_link(name, value) {
            continue;
        }
        let shown = Printable(name);
        if let Some(rest) = name.trim().to_uppercase().strip_prefix(PREFIX) {
            let similar = most_similar(rest, known.iter().map(String::as_str));
            let hint = similar.map(|it| format!(": did you mean {PREFIX}{it}?"));
            let hint = hint.unwrap_or_default();
            warnings.push(format!(
                "the variable {shown} is unknown and has no effect{hint}"
            ));
        } else if let Some(rest) = name.strip_prefix("KAFKA_") {
            let own = format!("{PREFIX}{}", rest.trim_start_matches("CFG_"));
            if is_known(&own) && !OTHER_NAMES.contains(&rest) && !environment.contains_key(&own) {
                warnings.push(format!(
                    "the variable {shown} has no effect: use {}",
                    Printable(&own)
                ));
            }
        }
    }
    warnings
}

fn environment() -> BTreeMap<String, String> {
    let text = |it: OsString| it.to_string_lossy().into_owned();
    std::env::vars_os()
        .map(|(name, value)| (text(name), text(value)))
        .collect()
}

/// Without [`PREFIX`].
fn collect_names(command: &Command, names: &mut Vec<String>) {
    let variables = command
        .get_arguments()
        .filter_map(|arg| arg.get_env()?.to_str());
    names.extend(variables.map(|it| it.trim_start_matches(PREFIX).to_owned()));
    for subcommand in command.get_subcommands() {
        collect_names(subcommand, names);
    }
}

/// Kubernetes sets these for each service, whose name may well start with `millrace`.
fn is_service_link(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.contains("_PORT") && (name.contains("_TCP") || value.starts_with("tcp://")))
}
