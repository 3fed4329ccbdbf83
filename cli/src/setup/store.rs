//! The object store's settings, for the brokers and for `millrace restore --from-bucket`.

use super::directory::Directory;
use super::settings::INSTALLED;
use crate::profile::{STORE, STORE_KEYS_FILE};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fs;

const SETTINGS_FILE: &str = "store.toml";
const KEYS_FILE: &str = "store.keys";
const FORMATS: [(&str, LineFormat); 2] = [("broker.toml", toml_line), ("variables", shell_line)];

type LineFormat = fn(&str, &str) -> String;

/// Empty for a cluster without a store.
pub(super) struct Store(BTreeMap<String, String>);

impl Store {
    /// Without values, it is the store of the last run that had some.
    pub(super) fn remember(root: &Directory, values: Vec<(&str, String)>) -> Result<Store> {
        if values.is_empty() {
            let text = root.read(SETTINGS_FILE)?.unwrap_or_default();
            let known = toml::from_str(&text);
            return Ok(Store(
                known.with_context(|| format!("{SETTINGS_FILE} is damaged"))?,
            ));
        }
        let values = values.into_iter().map(|(key, it)| (key.to_owned(), it));
        let mut store = Store(values.collect());
        if let Some(path) = store.0.get_mut(STORE_KEYS_FILE) {
            let keys = fs::read_to_string(&*path).with_context(|| format!("cannot read {path}"))?;
            root.write(KEYS_FILE, &keys)?;
            KEYS_FILE.clone_into(path);
        }
        root.write(SETTINGS_FILE, &store.profile())?;
        Ok(store)
    }

    /// Its path is relative to the directory.
    pub(super) fn profile(&self) -> String {
        self.0.iter().map(|(key, it)| toml_line(key, it)).collect()
    }

    /// Replaces the store's lines in a host's files, and keeps the operator's other edits.
    pub(super) fn install(&self, root: &Directory, host: &Directory) -> Result<()> {
        if !self.0.contains_key(STORE) {
            return Ok(());
        }
        let mut values = self.0.clone();
        if let Some(path) = values.get_mut(STORE_KEYS_FILE) {
            let keys = root.read(KEYS_FILE)?;
            host.write(
                KEYS_FILE,
                &keys.with_context(|| format!("{KEYS_FILE} is missing"))?,
            )?;
            *path = format!("{INSTALLED}/{KEYS_FILE}");
        }
        for (name, format) in FORMATS {
            let old = host.read(name)?.unwrap_or_default();
            let is_replaced = |line: &&str| {
                let line = line.trim_start_matches("export MILLRACE_").to_lowercase();
                let key = line.split('=').next().unwrap_or_default().trim();
                key.starts_with("tiered_") && crate::profile::KEYS.contains(&key)
            };
            let kept = old.lines().filter(|it| !is_replaced(it));
            let kept = kept.map(|line| format!("{line}\n"));
            let added = values.iter().map(|(key, it)| format(key, it));
            host.write(name, &String::from_iter(kept.chain(added)))?;
        }
        Ok(())
    }
}

fn toml_line(key: &str, value: &str) -> String {
    format!("{key} = {}\n", toml::Value::from(value))
}

fn shell_line(key: &str, value: &str) -> String {
    let name = key.to_uppercase();
    format!(
        "export MILLRACE_{name}='{}'\n",
        value.replace('\'', r"'\''")
    )
}
