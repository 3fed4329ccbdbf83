//! `millrace schema import`: copies another registry with its ids. It can be repeated.

use super::client::{Registry, Version, if_found};
use crate::output::{Format, counted};
use crate::registry_urls::parse_url;
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use process_support::parse;
use reqwest::Method;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// No API shows erased ids, and records may still have them. So new ids begin this much higher.
const ID_GAP: i32 = 10_000;
const GAP_SUBJECT: &str = "millrace-import-gap";

#[derive(Args)]
pub(super) struct Import {
    /// The other registry. A login goes before its host, as USER@ or USER:PASSWORD@
    #[arg(long, value_name = "URL")]
    from: String,
    /// The file with the password of the user in --from
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    password_file: Option<PathBuf>,
}

/// A subject, and the number of one of its versions.
type Key = (String, i32);

#[derive(Default)]
struct Contents {
    versions: BTreeMap<Key, Version>,
    deleted: BTreeSet<Key>,
    /// By subject. `None` has the global level.
    levels: BTreeMap<Option<String>, Value>,
}

pub(super) fn run(target: &Registry, options: &Import, format: Format) -> Result<()> {
    let mut url = parse_url(&options.from).context("--from")?;
    if let Some(path) = &options.password_file {
        let password = crate::password::read(Some(path))?.replace('%', "%25");
        (url.set_password(Some(&password))).map_err(|()| anyhow!("--from has no host"))?;
    }
    let source = Registry::new(vec![url], None)?;
    let contents = read(&source).with_context(|| format!("cannot read {source}"))?;
    let own = list(target, "deleted=true")?;
    check_conflicts(&contents, &own)?;
    let old_mode: Value = target.get(&["mode"], "")?;
    let set_mode =
        |mode: &Value| target.call::<Value>(Method::PUT, &["mode"], "force=true", Some(mode));
    // Meanwhile no client gets an id that is yet to be imported.
    let importing = json!({"mode": "IMPORT"});
    set_mode(&importing)?;
    let added = write(target, &contents, &own).context(
        "the import is incomplete, and the registry accepts no new schemas until you repeat it",
    )?;
    let open = json!({"mode": "READWRITE"});
    set_mode(if old_mode == importing {
        &open
    } else {
        &old_mode
    })?;
    let total = contents.versions.len();
    let text = counted(added, "version");
    format.print(
        &format!("imported {text}; {target} has all {total} with their ids\n"),
        &json!({"imported": added, "versions": total}),
    )
}

fn list(registry: &Registry, query: &str) -> Result<BTreeMap<Key, Version>> {
    let versions: Vec<Version> = registry.get(&["schemas"], query)?;
    let keyed = |it: Version| ((it.subject.clone(), it.version), it);
    Ok(versions.into_iter().map(keyed).collect())
}

/// One version at a time, because other registries cut the list of all schemas short.
fn read(source: &Registry) -> Result<Contents> {
    let mut contents = Contents::default();
    let subjects: Vec<String> = source.get(&["subjects"], "deleted=true")?;
    for subject in &subjects {
        ensure!(
            !subject.starts_with(":."),
            "{subject} is in a context, which is not supported"
        );
        let path = ["subjects", subject, "versions"];
        let live: BTreeSet<i32> = if_found(source.get(&path, ""))?.unwrap_or_default();
        // Karapace also lists a subject that has only a config.
        let all: Option<Vec<i32>> = if_found(source.get(&path, "deleted=true"))?;
        for number in all.unwrap_or_default() {
            let mut found: Version = source.version(subject, Some(number))?;
            if found.guid.is_none()
                && let Some(text) = found.definition.upgraded_text()
            {
                found.definition.text = text;
            }
            let key = (subject.clone(), number);
            if !live.contains(&number) {
                contents.deleted.insert(key.clone());
            }
            contents.versions.insert(key, found);
        }
    }
    for subject in subjects.into_iter().map(Some).chain([None]) {
        let path = Vec::from_iter(["config"].into_iter().chain(subject.as_deref()));
        let config: Option<Map<String, Value>> = if_found(source.get(&path, ""))?;
        if let Some(setting) = config.as_ref().and_then(registry::unsupported_setting) {
            bail!(
                "/{} has `{setting}`, which is not supported; nothing was changed",
                path.join("/")
            );
        }
        if let Some(level) = config.as_ref().and_then(|it| it.get("compatibilityLevel")) {
            contents.levels.insert(subject, level.clone());
        }
    }
    Ok(contents)
}

fn check_conflicts(contents: &Contents, own: &BTreeMap<Key, Version>) -> Result<()> {
    let by_id = contents.versions.values().map(|it| (it.id, &it.definition));
    let by_id = BTreeMap::from_iter(by_id);
    for (key, version) in own {
        let Version { subject, id, .. } = version;
        let has_same_id = contents.versions.get(key).is_none_or(|it| it.id == *id);
        let has_same_text = by_id.get(id).is_none_or(|it| **it == version.definition);
        ensure!(
            has_same_id && has_same_text,
            "version {} of {subject} has the id {id} here, and the other registry uses that version \
             or id for another schema; nothing was changed",
            key.1
        );
    }
    Ok(())
}

/// Returns the number of new versions.
fn write(target: &Registry, contents: &Contents, own: &BTreeMap<Key, Version>) -> Result<u64> {
    let mut versions = Vec::from_iter(&contents.versions);
    // A schema has a higher id than those that it refers to.
    versions.sort_by_key(|(_, it)| it.id);
    let mut added = 0;
    for ((subject, number), version) in versions.iter().filter(|it| !own.contains_key(it.0)) {
        let mut body = json!(version.definition);
        body["id"] = version.id.into();
        body["version"] = (*number).into();
        let path = ["subjects", subject, "versions"];
        let sent = target.call::<Value>(Method::POST, &path, "", Some(&body));
        sent.with_context(|| format!("version {number} of {subject}"))?;
        added += 1;
    }
    let live = list(target, "")?;
    for (key, _) in versions.iter().rev() {
        if contents.deleted.contains(*key) && live.contains_key(*key) {
            let path = ["subjects", &key.0, "versions", &key.1.to_string()];
            target.call::<Value>(Method::DELETE, &path, "", None)?;
        }
    }
    for (subject, level) in &contents.levels {
        let path = Vec::from_iter(["config"].into_iter().chain(subject.as_deref()));
        let body = json!({"compatibility": level});
        target.call::<Value>(Method::PUT, &path, "", Some(&body))?;
    }
    leave_gap(target, contents, own)?;
    let stored = list(target, "deleted=true")?;
    for (key, version) in versions {
        let is_stored = stored.get(key).is_some_and(|it| it.id == version.id);
        ensure!(is_stored, "version {} of {} is missing", key.1, key.0);
    }
    Ok(added)
}

/// Registers a schema at the end of the gap and erases it. The registry remembers its id.
fn leave_gap(target: &Registry, contents: &Contents, own: &BTreeMap<Key, Version>) -> Result<()> {
    let highest = contents.versions.values().map(|it| it.id).max();
    let Some(id) = highest.and_then(|it| it.checked_add(ID_GAP)) else {
        return Ok(());
    };
    if own.values().all(|it| it.id < id) {
        let body = json!({"schema": "\"null\"", "id": id});
        let path = ["subjects", GAP_SUBJECT, "versions"];
        target.call::<Value>(Method::POST, &path, "", Some(&body))?;
    }
    // An interrupted import may have left it too.
    for query in ["", "permanent=true"] {
        if_found(target.call::<Value>(Method::DELETE, &["subjects", GAP_SUBJECT], query, None))?;
    }
    Ok(())
}
