//! Reads a server's TOML file. Each key is the name of a flag, with underscores, dashes or, as in Kafka, dots.

use super::kafka_keys;
use super::names::{LISTENER_CONFIG, Server};
use clap::{Arg, Command};
use config_tables::advice::most_similar;
use dataplane::security::overrides::flag_name;
use process_support::parse;
use std::path::Path;
use toml::{Table, Value};

pub(crate) const LISTENER_PREFIX: &str = "listener.name.";

/// Each setting of the file: its flag, its key as written, and its value as the flag takes it.
pub(crate) fn read<'a>(
    path: &Path,
    server: Server,
    command: &'a Command,
) -> Result<Vec<(&'a Arg, String, String)>, String> {
    let shown = path.display();
    let bytes = std::fs::read(path)
        .map_err(|error| format!("cannot read the configuration file {shown}: {error}"))?;
    let text = parse::text(&bytes)
        .map_err(|_| format!("{shown} is not valid UTF-8: save the file as UTF-8"))?;
    let table = text.parse::<Table>();
    let table =
        table.map_err(|error| format!("{shown}, {}", syntax(&text, &error, server, command)))?;
    let mut found = Vec::new();
    for (key, value) in dotted(table) {
        let of_listener = key.strip_prefix(LISTENER_PREFIX);
        let flag = of_listener.map_or(key.as_str(), |_| LISTENER_CONFIG);
        let Some(arg) = setting(command, flag) else {
            return Err(format!(
                "{shown}: {}",
                unknown(&key, &value, server, command)
            ));
        };
        // A setting of one listener takes the same values as that of all.
        let typed =
            of_listener.and_then(|rest| setting(command, &flag_name(rest.split_once('.')?.1)));
        let value = flag_value(typed.unwrap_or(arg), &value);
        let Some(mut value) = value.map_err(|why| format!("{shown}: `{key}` {why}"))? else {
            continue;
        };
        if let Some(rest) = of_listener {
            value = format!("{rest}={}", value.replace('\n', " "));
        }
        found.push((arg, key, value));
    }
    Ok(found)
}

/// TOML reads `ssl.client.auth = ".."` as nested tables.
fn dotted(table: Table) -> Vec<(String, Value)> {
    let entries = table.into_iter().flat_map(|(key, value)| match value {
        Value::Table(inner) if !inner.is_empty() => {
            let prefixed = |(rest, value)| (format!("{key}.{rest}"), value);
            dotted(inner).into_iter().map(prefixed).collect()
        }
        value => vec![(key, value)],
    });
    entries.collect()
}

fn settings(command: &Command) -> impl Iterator<Item = &Arg> {
    let arguments = command.get_arguments();
    arguments.filter(|arg| arg.get_long() != Some("config"))
}

pub(crate) fn setting<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    let flag = key.replace(['_', '.'], "-");
    settings(command).find(|arg| arg.get_long() == Some(flag.as_str()))
}

/// `None` for an empty list, which is the same as leaving the key out.
fn flag_value(arg: &Arg, value: &Value) -> Result<Option<String>, &'static str> {
    let names = arg.get_value_names().unwrap_or_default();
    let is_list = names.iter().any(|name| name.as_str().ends_with(",..."));
    match value {
        Value::String(text) => Ok(Some(text.clone())),
        Value::Integer(number) => Ok(Some(number.to_string())),
        Value::Boolean(boolean) => Ok(Some(boolean.to_string())),
        Value::Array(items) if is_list => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            let items = items.ok_or("must be a list of strings")?;
            Ok((!items.is_empty()).then(|| items.join(",")))
        }
        Value::Array(_) => Err("takes one value, not a list"),
        Value::Float(_) | Value::Datetime(_) | Value::Table(_) => {
            Err("must be a whole number, true, false or a string in quotes")
        }
    }
}

/// Names the line. Lines copied from server.properties usually fail here, because their strings have no quotes.
fn syntax(text: &str, error: &toml::de::Error, server: Server, command: &Command) -> String {
    let start = error.span().map_or(0, |span| span.start);
    let before = text.bytes().take(start);
    let index = before.filter(|byte| *byte == b'\n').count();
    let line = text.lines().nth(index).unwrap_or_default();
    let (key, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
    let key = key.trim();
    let advice = kafka_keys::advice(key, value, server)
        .filter(|_| setting(command, key).is_none() && !key.starts_with(LISTENER_PREFIX));
    let problem = advice.or_else(|| pasted(line)).unwrap_or_else(|| {
        format!(
            "invalid TOML: {}. Write each setting once, as `key = value`, with strings in quotes",
            error.message().trim()
        )
    });
    format!("line {}: {problem}", index + 1)
}

/// Names a character that web pages and word processors put in place of a space or a quote.
fn pasted(line: &str) -> Option<String> {
    let is_space = |it: char| it == '\u{200b}' || (it.is_whitespace() && !it.is_ascii());
    let found = line
        .chars()
        .find(|it| is_space(*it) || ('\u{2018}'..='\u{201f}').contains(it))?;
    let code = u32::from(found);
    Some(format!(
        "invalid TOML: replace the character U+{code:04X} with a plain space or a straight quote"
    ))
}

fn unknown(dotted: &str, value: &Value, server: Server, command: &Command) -> String {
    if let Some(advice) = kafka_keys::advice(dotted, &value.to_string(), server) {
        return advice;
    }
    let typed = dotted.to_lowercase().replace(['.', '-'], "_");
    let typed = typed.trim_start_matches("millrace_");
    if ["log", "log_level", "loglevel"].contains(&typed) {
        return format!("unknown setting `{dotted}`: the variable MILLRACE_LOG sets the log level");
    }
    let keys = settings(command).filter_map(|arg| Some(arg.get_long()?.replace('-', "_")));
    let keys: Vec<String> = keys.collect();
    let hint = match most_similar(typed, keys.iter().map(String::as_str)) {
        Some(key) => format!("did you mean `{key}`?"),
        None if dotted.contains('.') => "the file has no sections".to_owned(),
        None => format!("the settings are {}", keys.join(", ")),
    };
    format!("unknown setting `{dotted}`: {hint}")
}
