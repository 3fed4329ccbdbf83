//! `--export` and `--import`: the configs that are set on one resource, as properties or JSON.

use super::{Consent, Doubts, Setting, alter, is_set_on, send, warn_about};
use crate::input;
use crate::output::{self, Format, Table};
use anyhow::{Context, Result, anyhow, bail, ensure};
use config_tables::backup::RESTORE_SEQUENCE;
use config_tables::schema_validation::USED_ID;
use kafka_client::Client;
use kafka_client::configs::{Resource, parse_properties};
use process_support::printable::Printable;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

/// The cluster sets these itself.
const OWN_STATE: [&str; 2] = [RESTORE_SEQUENCE, USED_ID];
const HEADER: &str = "# An import restores the default of each config that is not listed here.\n";

/// A sensitive config has no value: brokers never reveal it.
type Values = BTreeMap<String, Option<String>>;
type Settings = BTreeMap<String, Option<Setting>>;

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

/// Without `consent`, it only shows the plan.
pub(super) async fn import(
    client: &mut Client,
    resource: Resource<'_>,
    file: &Path,
    consent: Option<Consent<'_>>,
    format: Format,
) -> Result<()> {
    let settings = input::parse_file(file, parse)?;
    let wanted = values_of(&settings);
    let current = current(client, resource).await?;
    for (key, _) in wanted.iter().filter(|(_, value)| value.is_none()) {
        output::note(&format!(
            "`{key}` has no value in the file, so it stays as it is"
        ));
    }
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
    match consent {
        _ if changes.is_empty() => {}
        Some(consent) => {
            let changed = changes.iter().filter_map(|it| settings.get(it.0)?.as_ref());
            let mut doubts = Doubts::of(changed);
            doubts.add_omissions(client, resource, &changes).await;
            alter(client, resource, &changes, consent, doubts).await?;
        }
        None => {
            send(client, resource, &changes, false).await?;
            warn_about(resource, &changes);
        }
    }
    format.table(&table)?;
    if changes.is_empty() {
        output::warn("the configs already match the file");
    } else if consent.is_none() {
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
        .filter(|it| is_set_on(resource, it) && !OWN_STATE.contains(&it.name.as_str()));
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

fn values_of(settings: &Settings) -> Values {
    let values = settings.iter();
    values
        .map(|(key, it)| (key.clone(), it.as_ref().map(|it| it.value.clone())))
        .collect()
}

fn parse(text: &str) -> Result<Settings> {
    // A failed export leaves an empty file, which must not reset every config.
    ensure!(
        !text.trim().is_empty(),
        "it is empty; to restore all defaults, import a file that has only a comment"
    );
    let values = if text.trim_start().starts_with(['{', '[']) {
        parse_json(text)?
    } else {
        let properties = parse_properties(text)?;
        properties
            .repeated
            .iter()
            .for_each(|key| note_repeated(key));
        let values = properties.values.into_iter();
        values.map(|(key, value)| (key, Some(value))).collect()
    };
    let settings = values.into_iter().map(|(key, value)| {
        let setting = value.map(|it| Setting::new(&key, &it)).transpose();
        let setting = setting.map_err(|why| anyhow!("`{key}`: {why}"))?;
        Ok((key, setting))
    });
    settings.collect()
}

fn note_repeated(key: &str) {
    output::note(&format!(
        "warning: the file has several values for `{key}`; the last one counts"
    ));
}

fn parse_json(text: &str) -> Result<Values> {
    let mut json = serde_json::Deserializer::from_str(text);
    let entries = json.deserialize_map(Entries);
    let entries = entries.and_then(|it| json.end().map(|()| it));
    let mut values = Values::new();
    for (key, value) in entries.context("expected the JSON object of --export --json")? {
        let value = match value {
            Value::Null => None,
            Value::String(text) => Some(text),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            Value::Array(_) | Value::Object(_) => bail!("`{key}` must be a string"),
        };
        if values.get(&key).is_some_and(|it| *it != value) {
            note_repeated(&key);
        }
        values.insert(key, value);
    }
    Ok(values)
}

/// Reads a JSON object without merging the entries of a repeated key.
struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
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
            assert_eq!(changes(&current, &values_of(&parse(&text).unwrap())), []);
        }
        let wanted = values_of(&parse("ssl.key.password=new\nempty=").unwrap());
        let expected = [("a", None), ("ssl.key.password", Some("new"))];
        assert_eq!(changes(&current, &wanted), expected);
    }
}
