//! What both servers do with their command line: merge flags, environment variables and the TOML file, and report an error on one line.
//!
//! Each key of the file becomes a flag, unless that flag or its variable is given. So one parser checks a value wherever it comes from.

pub(crate) mod file;
pub mod kafka_keys;
pub(crate) mod names;
mod variables;

use self::names::{LISTENER_CONFIG, Server};
use crate::secrets;
use anyhow::Context;
use clap::builder::{BoolishValueParser, Resettable, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args, Command, Id, Parser};
use control_api::secret::{Replacement, Secret};
use control_api::secured::Credentials;
use process_support::logging::LogFormat;
use process_support::parse;
use process_support::printable::Printable;
use process_support::scrapers::{Protection, TokenCheck};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

// The settings that both servers have. A doc comment here would become the help text of the command.
#[derive(Args, Clone)]
pub(crate) struct MonitoringArgs {
    /// Format of the log on standard error. MILLRACE_LOG sets the log level
    #[arg(
        long,
        global = true,
        env = "MILLRACE_LOG_FORMAT",
        value_name = "FORMAT"
    )]
    #[arg(value_enum, ignore_case = true, default_value = "text")]
    pub(crate) log_format: LogFormat,
    /// Export metrics with a partition label. Turn this off to keep scrapes small with many partitions
    #[arg(
        long,
        global = true,
        env = "MILLRACE_PARTITION_METRICS",
        value_name = "BOOL"
    )]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), default_value = "true")]
    pub(crate) partition_metrics: bool,
    /// Serve /metrics only over HTTPS, with the certificate of --tls-cert. The health probes also respond to HTTP
    #[arg(long, global = true, env = "MILLRACE_METRICS_TLS", value_name = "BOOL")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), default_value = "false")]
    metrics_tls: bool,
    /// File with the bearer token that /metrics requires, of at least 32 bytes. It is read again when it changes
    #[arg(
        long,
        global = true,
        env = "MILLRACE_METRICS_TOKEN_FILE",
        value_name = "FILE"
    )]
    #[arg(value_parser = parse::path())]
    metrics_token_file: Option<PathBuf>,
}

impl MonitoringArgs {
    /// Call it once, before the metrics are served.
    pub(crate) fn protect_metrics(&self, credentials: &Credentials) -> anyhow::Result<()> {
        let mut protection = Protection::default();
        if self.metrics_tls {
            let tls = credentials
                .tls()
                .context("--metrics-tls needs --tls-cert")?
                .clone();
            tls.reload_in_background()
                .context("cannot start a thread")?;
            protection.tls = Some(Box::new(move || tls.anonymous_server()));
        }
        protection.token = metrics_token(self.metrics_token_file.as_deref())?;
        protection.install();
        Ok(())
    }
}

/// For `--metrics-token-file`.
pub(crate) fn metrics_token(path: Option<&Path>) -> anyhow::Result<Option<TokenCheck>> {
    if path.is_none() {
        return Ok(None);
    }
    let token = Secret::load(path).map_err(anyhow::Error::msg);
    let token = token.context("--metrics-token-file")?;
    (token.reload_in_background(Replacement::AtOnce)).context("cannot start a thread")?;
    Ok(Some(Box::new(move |it| token.accepts_token(it))))
}

/// A value from the TOML file that is in effect.
struct FileSetting {
    /// The flag's name, without the leading dashes.
    flag: String,
    value: String,
    origin: String,
}

/// Problems with the environment, which are found before the log is set up.
pub(crate) struct Warnings(Vec<String>);

impl Warnings {
    pub(crate) fn log(self) {
        for warning in self.0 {
            tracing::warn!("{warning}");
        }
    }
}

impl Server {
    /// Parses the process's arguments. On an error, or after printing help, returns the exit status.
    /// The variables of the `other` server get no warning.
    pub(crate) fn parse<T: Parser>(self, other: &Command) -> Result<(T, Warnings), ExitCode> {
        read_later_level();
        let command = secrets::hide_in_help(T::command());
        let mut arguments = attach_booleans(std::env::args_os(), &command);
        let mut warnings = variables::unknown([&command, other]);
        let from_file = self.file_settings(&command, &arguments, &mut warnings);
        let from_file = from_file.map_err(|error| self.fail(&error, LogFormat::Text))?;
        let position = match self {
            Server::Broker => 1,
            Server::Controller => 2,
        };
        arguments.extend(merged_listener_config(&command, &arguments, &from_file));
        for FileSetting { flag, value, .. } in &from_file {
            arguments.insert(position, format!("--{flag}={value}").into());
        }
        if let Some(list) = directory_list(&command, &arguments) {
            let message = format!(
                "--data is the list `{list}`, but {}. If the comma is part of its name, create it first",
                kafka_keys::ONE_DIRECTORY
            );
            return Err(self.fail(&message, LogFormat::Text));
        }
        let matches = command.clone().try_get_matches_from(arguments);
        let parsed = matches.and_then(|it| T::from_arg_matches(&it));
        let parsed = parsed.map(|parsed| (parsed, Warnings(warnings)));
        parsed.map_err(|error| {
            if !error.use_stderr() {
                error.exit();
            }
            if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
                eprint!("{error}");
                return ExitCode::FAILURE;
            }
            let origin = origin(&error, &command, &from_file).unwrap_or_default();
            let message = format!("{origin}{} (see --help)", describe(&error));
            self.fail(&message, LogFormat::Text)
        })
    }

    /// Reports the error that ends the process, on one line.
    pub(crate) fn fail(self, message: &str, format: LogFormat) -> ExitCode {
        let program = match self {
            Server::Broker => "millrace-broker",
            Server::Controller => "millrace-controller",
        };
        if format == LogFormat::Json && tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!("{program}: {message}");
        } else {
            let line = format!("{program}: {}", Printable(&message.replace('\n', " ")));
            process_support::logging::write_error(&line);
        }
        ExitCode::FAILURE
    }

    /// The settings of the `--config` file that no flag or variable overrides.
    fn file_settings(
        self,
        command: &Command,
        arguments: &[OsString],
        warnings: &mut Vec<String>,
    ) -> Result<Vec<FileSetting>, String> {
        // Required settings may be in the file.
        let optional = |arg: Arg| {
            arg.required(false)
                .required_unless_present(Resettable::<Id>::Reset)
        };
        let lenient = match self {
            Server::Broker => command.clone(),
            Server::Controller => command
                .clone()
                .mut_subcommand("serve", |serve| serve.mut_args(optional)),
        };
        // The strict parse reports the same error.
        let Ok(matches) = lenient.try_get_matches_from(arguments) else {
            return Ok(Vec::new());
        };
        let (command, matches) = match (self, matches.subcommand()) {
            (Server::Broker, None | Some(("check", _))) => (command, &matches),
            (Server::Controller, Some((name @ "serve", matches))) => {
                (command.find_subcommand(name).unwrap_or(command), matches)
            }
            _ => return Ok(Vec::new()),
        };
        let Some(path) = matches.get_one::<PathBuf>("config") else {
            return Ok(Vec::new());
        };
        let mut settings = Vec::new();
        for (arg, key, value) in file::read(path, self, command)? {
            let source = matches.value_source(arg.get_id().as_str());
            let is_merged = arg.get_long() == Some(LISTENER_CONFIG);
            if is_merged || matches!(source, None | Some(ValueSource::DefaultValue)) {
                settings.push(FileSetting {
                    flag: arg.get_long().unwrap_or_default().to_owned(),
                    value,
                    origin: format!("{}: `{key}`: ", path.display()),
                });
            } else if source == Some(ValueSource::EnvVariable)
                && let Some(name) = arg.get_env()
                && std::env::var(name).is_ok_and(|it| it.trim().is_empty())
                && !value.is_empty()
            {
                let (name, path) = (name.display(), path.display());
                warnings.push(format!("the variable {name} is empty and overrides `{key}` in {path}: unset it to use the file's value"));
            }
        }
        Ok(settings)
    }
}

/// The data directory, if it looks like a value of Kafka's `log.dirs`: it has a comma in the part
/// that does not exist yet.
fn directory_list(command: &Command, arguments: &[OsString]) -> Option<String> {
    let matches = command.clone().try_get_matches_from(arguments).ok()?;
    let mut levels = std::iter::successors(Some(&matches), |it| Some(it.subcommand()?.1));
    let data = levels.find_map(|it| it.try_get_one::<PathBuf>("data").ok().flatten())?;
    let has_comma = |path: &Path| {
        path.file_name()
            .is_some_and(|it| it.to_string_lossy().contains(','))
    };
    let mut missing = data.ancestors().take_while(|it| !it.exists());
    missing.any(has_comma).then(|| data.display().to_string())
}

/// A last flag with the listener settings of the file, the variables and the flags, in that order. A later one replaces only the same key:
/// a flag for one listener must not turn off the client certificates of another.
fn merged_listener_config(
    command: &Command,
    arguments: &[OsString],
    from_file: &[FileSetting],
) -> Option<OsString> {
    let mut flags = command.get_arguments();
    let arg = flags.find(|arg| arg.get_long() == Some(LISTENER_CONFIG))?;
    let matches = command.clone().try_get_matches_from(arguments).ok()?;
    let in_file = from_file.iter().filter(|it| it.flag == LISTENER_CONFIG);
    let mut lines: Vec<OsString> = in_file.map(|it| it.value.clone().into()).collect();
    lines.extend(variables::listener_lines());
    lines.extend(arg.get_env().and_then(std::env::var_os));
    let given = matches.get_raw(arg.get_id().as_str());
    lines.extend(given.into_iter().flatten().map(OsStr::to_owned));
    let mut flag = OsString::from(format!("--{LISTENER_CONFIG}="));
    flag.push(lines.join(OsStr::new("\n")));
    (!lines.is_empty()).then_some(flag)
}

/// A clap error on one line, with its list of arguments and its tips, and without the usage text.
pub fn describe(error: &clap::Error) -> String {
    let text = secrets::error_text(error);
    let lines = text.trim_start_matches("error: ").lines().map(str::trim);
    let is_footer = |line: &str| line.starts_with("Usage:") || line.starts_with("For more info");
    let lines = lines.take_while(|line| !is_footer(line));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    lines.join(" ").replace(" tip: ", "; ")
}

/// The file or variable that a rejected value came from, as the prefix of a message.
fn origin(error: &clap::Error, command: &Command, from_file: &[FileSetting]) -> Option<String> {
    let ContextValue::String(usage) = error.get(ContextKind::InvalidArg)? else {
        return None;
    };
    let flag = usage.strip_prefix("--")?.split([' ', '[']).next()?;
    if let Some(setting) = from_file.iter().find(|setting| setting.flag == flag) {
        return Some(setting.origin.clone());
    }
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else {
        return None;
    };
    let commands = command.get_subcommands().chain([command]);
    let mut variables = commands
        .flat_map(|command| command.get_arguments())
        .filter(|arg| arg.get_long() == Some(flag))
        .filter_map(|arg| arg.get_env());
    let variable = variables.find(|name| std::env::var(name).is_ok_and(|set| set == *value))?;
    Some(format!("{}: ", variable.display()))
}

/// Rewrites `--switch true` to `--switch=true`. A flag whose value is optional needs the sign, because a subcommand may follow it.
fn attach_booleans(given: impl Iterator<Item = OsString>, command: &Command) -> Vec<OsString> {
    let switches = command
        .get_arguments()
        .filter(|arg| arg.is_require_equals_set());
    let switches: Vec<OsString> = switches
        .filter_map(|arg| Some(format!("--{}", arg.get_long()?).into()))
        .collect();
    let mut arguments: Vec<OsString> = Vec::new();
    for argument in given {
        let parsed = BoolishValueParser::new().parse_ref(command, None, &argument);
        let is_boolean = parsed.is_ok();
        match arguments.last_mut() {
            Some(last) if is_boolean && switches.contains(last) => {
                last.push("=");
                last.push(argument);
            }
            _ => arguments.push(argument),
        }
    }
    arguments
}

/// Adds a feature level in a form that no other program reads, so that tests can try an upgrade.
pub(crate) fn read_later_level() {
    if std::env::var_os("MILLRACE_TRY_LATER_LEVEL").is_some() {
        control_api::level::try_later_level(true);
    }
}
