//! Applies the properties of `-X` on top of those of a file.
//!
//! A file may belong to an application, so its other keys are ignored. An override was typed for
//! this command, so one that has no effect is an error. Errors never quote a value.

use crate::properties::{Properties, jaas_options};
use crate::tls::{CA_KEYS, CHAIN_KEYS, PRIVATE_KEY_KEYS};
use anyhow::{Context, Result, bail};
use std::collections::BTreeSet;

const JAAS: &str = "sasl.jaas.config";
/// It holds both a chain and a key, and is the last choice for each, so an override leaves it.
const KEYSTORE: &str = "ssl.keystore.location";
/// Keys for the same setting. An override replaces the others.
const SYNONYMS: [&[&str]; 4] = [
    &CA_KEYS,
    &CHAIN_KEYS,
    &PRIVATE_KEY_KEYS,
    &["sasl.mechanism", "sasl.mechanisms"],
];
const OTHER_KEYS: [&str; 12] = [
    "bootstrap.servers",
    "client.id",
    "security.protocol",
    JAAS,
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.password",
    "sasl.username",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.keystore.password",
    "ssl.truststore.password",
];

/// The keys that an override may have, separated by commas.
pub fn key_list() -> String {
    Vec::from_iter(keys()).join(", ")
}

fn keys() -> BTreeSet<&'static str> {
    SYNONYMS.concat().into_iter().chain(OTHER_KEYS).collect()
}

pub(crate) fn apply(properties: &mut Properties, overrides: &[(&str, &str)]) -> Result<()> {
    for &(key, value) in overrides {
        check_known(key)?;
        let synonyms = SYNONYMS
            .into_iter()
            .filter(|it| it.contains(&key))
            .flatten();
        for synonym in synonyms.filter(|it| **it != KEYSTORE) {
            properties.remove(synonym);
        }
        if matches!(key, "sasl.username" | "sasl.password") {
            unpack_jaas(properties)?;
        }
        properties.set(key, value);
    }
    Ok(())
}

/// Call it after the settings were built from the properties.
pub(crate) fn check_used(properties: &Properties, overrides: &[(&str, &str)]) -> Result<()> {
    let Some((key, _)) = overrides.iter().find(|(key, _)| !properties.was_read(key)) else {
        return Ok(());
    };
    let protocol = properties.get("security.protocol").unwrap_or("PLAINTEXT");
    let protocol = protocol.to_uppercase();
    let reason = if key.starts_with("sasl.") && !protocol.starts_with("SASL") {
        format!("security.protocol is {protocol}; set it to SASL_SSL or SASL_PLAINTEXT")
    } else if key.starts_with("ssl.") && !protocol.ends_with("SSL") {
        format!("security.protocol is {protocol}; set it to SSL or SASL_SSL")
    } else {
        "the other properties replace it or do not need it".to_owned()
    };
    bail!("-X {key} has no effect: {reason}")
}

fn check_known(key: &str) -> Result<()> {
    let keys = keys();
    if keys.contains(key) {
        return Ok(());
    }
    let distance = |known: &&str| strsim::levenshtein(&key.to_lowercase(), known);
    let nearest = keys.into_iter().min_by_key(distance);
    match nearest.filter(|it| distance(it) <= 2) {
        Some(similar) => bail!("-X {key} is not a known property; did you mean {similar}?"),
        None => bail!("-X {key} is not supported; the keys are {}", key_list()),
    }
}

/// Turns a JAAS entry into librdkafka's two keys, so that either can be replaced alone.
fn unpack_jaas(properties: &mut Properties) -> Result<()> {
    let Some(entry) = properties.remove(JAAS).filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    let options = jaas_options(&entry).context("sasl.jaas.config is invalid")?;
    for name in ["username", "password"] {
        if let Some(value) = options.get(name) {
            properties.set(&format!("sasl.{name}"), value);
        }
    }
    Ok(())
}
