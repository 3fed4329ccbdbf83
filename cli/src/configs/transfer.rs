//! `--export` and `--import`: the configs that are set on one resource, as properties or JSON.

use super::{alter, is_set_on, units};
use crate::input;
use crate::output::{self, Format};
use anyhow::{Context, Result, anyhow, bail, ensure};
use controlplane::operator::Table;
use kafka_client::Client;
use kafka_client::configs::{Resource, parse_properties};
use process_support::printable::Printable;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The cluster sets this itself, and nobody may change it.
const READ_ONLY: &str = "backup.restore.sequence";
const HEADER: &str = "# An import restores the default of each config that is not listed here.\n";

/// A sensitive config has no value: brokers never reveal it.
type Values = BTreeMap<String, Option<String>>;

pub(super) async fn export(
    client: &mut Client,
    resource: Resource<'_>,
    format: Format,
) -> Result<()> {
    let values = current(client, resource).await?;
    for (key, _) in values.iter().filter(|(_, value)| value.is_none()) {
        output::note(&format!(
            "warning: `{key}` is sensitive, so its value is not exported"
        ));
    }
    format.print(&to_properties(&values), &json!(values))
}

pub(super) async fn import(
    client: &mut Client,
    resource: Resource<'_>,
    file: &Path,
    execute: bool,
    format: Format,
) -> Result<()> {
    let wanted = input::parse_file(file, parse)?;
    let current = current(client, resource).await?;
    let changes = changes(&current, &wanted);
    let mut table = Table::new(&["config", "action", "old", "new"]);
    for &(key, new) in &changes {
        let action = if new.is_some() { "set" } else { "unset" };
        table.row([
            json!(key),
            json!(action),
            json!(current.get(key)),
            json!(new),
        ]);
    }
    if !changes.is_empty() {
        alter(client, resource, &changes, execute).await?;
    }
    format.table(&table)?;
    if changes.is_empty() {
        output::warn("the configs already match the file");
    } else if !execute {
        output::warn("dry run: add --execute to make these changes");
    }
    Ok(())
}

async fn current(client: &mut Client, resource: Resource<'_>) -> Result<Values> {
    let configs = client
        .configs(resource)
        .await
        .context("cannot describe the configs")?;
    let own = configs
        .into_iter()
        .filter(|it| is_set_on(resource, it) && it.name != READ_ONLY);
    Ok(own.map(|it| (it.name, it.value)).collect())
}

/// An export has no sensitive values, so a sensitive config stays unless the file gives it one.
fn changes<'a>(current: &'a Values, wanted: &'a Values) -> Vec<(&'a str, Option<&'a str>)> {
    let keys = BTreeSet::from_iter(current.keys().chain(wanted.keys()));
    let changes = keys.into_iter().filter_map(|key| {
        let old = current.get(key).and_then(Option::as_deref);
        let new = match wanted.get(key) {
            Some(value) => Some(value.as_deref()?),
            None => None,
        };
        (old != new).then_some((key.as_str(), new))
    });
    changes.collect()
}

fn to_properties(values: &Values) -> String {
    let lines = values.iter().map(|(key, value)| match value {
        Some(value) => format!(
            "{}={}\n",
            Printable(key),
            Printable(&value.replace('\\', r"\\"))
        ),
        None => format!(
            "# {} is sensitive, so its value is not exported.\n",
            Printable(key)
        ),
    });
    HEADER.to_owned() + &lines.collect::<String>()
}

fn parse(text: &str) -> Result<Values> {
    // A failed export leaves an empty file, which must not reset every config.
    ensure!(
        !text.trim().is_empty(),
        "it is empty; to restore all defaults, import a file that has only a comment"
    );
    let mut values = match text.trim_start().starts_with(['{', '[']) {
        true => parse_json(text)?,
        false => {
            let properties = parse_properties(text)?.into_iter();
            properties.map(|(key, value)| (key, Some(value))).collect()
        }
    };
    for (key, value) in &mut values {
        if let Some(value) = value {
            *value = units::convert(key, value).map_err(|why| anyhow!("`{key}`: {why}"))?;
        }
    }
    Ok(values)
}

fn parse_json(text: &str) -> Result<Values> {
    let object: Map<String, Value> =
        serde_json::from_str(text).context("expected the JSON object of --export --json")?;
    let values = object.into_iter().map(|(key, value)| match value {
        Value::Null => Ok((key, None)),
        Value::String(text) => Ok((key, Some(text))),
        Value::Bool(_) | Value::Number(_) => Ok((key, Some(value.to_string()))),
        Value::Array(_) | Value::Object(_) => bail!("`{key}` must be a string"),
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_has_no_sensitive_value_and_its_import_changes_nothing() {
        let current = Values::from([
            ("a".to_owned(), Some("x\\n\n\u{1b}=é".to_owned())),
            ("empty".to_owned(), Some(String::new())),
            ("ssl.key.password".to_owned(), None),
        ]);
        let properties = to_properties(&current);
        assert!(!parse(&properties).unwrap().contains_key("ssl.key.password"));
        for text in [properties, json!(current).to_string()] {
            assert_eq!(changes(&current, &parse(&text).unwrap()), []);
        }
        let wanted = parse("ssl.key.password=new\nempty=").unwrap();
        let expected = [("a", None), ("ssl.key.password", Some("new"))];
        assert_eq!(changes(&current, &wanted), expected);
    }
}
