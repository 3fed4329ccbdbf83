//! Turns the values of the sources into lists of servers, each with its own credentials.

use super::servers::{Protocol, Servers};
use super::sources::{Kind, Source, Sources};
use crate::profile::{BOOTSTRAP, COMMAND_CONFIG, CONTROLLERS};
use anyhow::{Error, Result};
use control_api::secured::Credentials;
use control_api::tls::TlsFiles;
use kafka_client::settings::{Settings, parse_addresses};
use process_support::parse;
use std::sync::Arc;

/// The servers that one value names.
pub(super) struct Endpoint<'a> {
    pub(super) source: &'a Source,
    pub(super) key: &'static str,
    /// A bad value fails only the commands that need it.
    pub(super) servers: Result<Servers>,
}

/// What the command has read already. A file may be a pipe, which can be read only once.
#[derive(Clone, Copy)]
pub(super) struct Loaded<'a> {
    pub(super) settings: Option<&'a Arc<Settings>>,
    pub(super) credentials: Option<&'a Credentials>,
}

/// The endpoints that must belong to the same cluster as `key` of `chosen`: those of the same or a
/// higher rank. The default address has no source, and the lowest rank.
pub(super) fn others<'a>(
    sources: &'a Sources,
    chosen: Option<&Source>,
    key: &str,
    loaded: Loaded<'_>,
) -> Vec<Endpoint<'a>> {
    let mut endpoints = Vec::new();
    for source in sources.applied.iter().chain(&sources.overridden) {
        if chosen.is_some_and(|it| it.rank > source.rank) {
            continue;
        }
        if let Some(text) = source.values.get(CONTROLLERS) {
            endpoints.push(Endpoint {
                source,
                key: CONTROLLERS,
                servers: controllers(sources, source, text, loaded),
            });
        }
        match settings(sources, source, loaded) {
            Ok(settings) => endpoints.extend(broker_endpoints(source, &settings)),
            Err(error) => endpoints.push(Endpoint {
                source,
                key: COMMAND_CONFIG,
                servers: Err(error),
            }),
        }
    }
    endpoints.retain(|it| it.key != key || chosen.is_none_or(|own| own.kind != it.source.kind));
    endpoints
}

/// The brokers of `bootstrap`, or else those in the file of the settings.
pub(super) fn brokers(bootstrap: Option<&str>, settings: &Arc<Settings>) -> Result<Servers> {
    let given = bootstrap
        .map(parse_addresses)
        .transpose()
        .map_err(Error::msg)?;
    Ok(Servers {
        addresses: settings.bootstrap_addresses(given.map(|it| it.0).unwrap_or_default())?,
        protocol: Protocol::Kafka(Arc::clone(settings)),
    })
}

fn broker_endpoints<'a>(source: &'a Source, settings: &Arc<Settings>) -> Vec<Endpoint<'a>> {
    let endpoint = |key, bootstrap| Endpoint {
        source,
        key,
        servers: brokers(bootstrap, settings),
    };
    let given = source
        .values
        .get(BOOTSTRAP)
        .map(|it| endpoint(BOOTSTRAP, Some(it)));
    let in_file = Some(endpoint(COMMAND_CONFIG, None))
        .filter(|it| !it.servers.as_ref().is_ok_and(|it| it.addresses.is_empty()));
    // Flags and profiles override the file on purpose, but variables are exported one at a time.
    match source.kind {
        Kind::Flags | Kind::Profile(_) => Vec::from_iter(given.or(in_file)),
        Kind::Variables if settings.has_login() => Vec::from_iter(in_file.or(given)),
        Kind::Variables => given.into_iter().chain(in_file).collect(),
    }
}

fn settings(sources: &Sources, source: &Source, loaded: Loaded<'_>) -> Result<Arc<Settings>> {
    let is_in_effect = sources
        .of(COMMAND_CONFIG)
        .is_some_and(|it| it.kind == source.kind);
    match (loaded.settings, source.path(COMMAND_CONFIG)) {
        (Some(settings), _) if is_in_effect => Ok(Arc::clone(settings)),
        (_, Some(path)) => Settings::load(&path).map(Arc::new),
        (_, None) => Ok(Arc::default()),
    }
}

/// The handshake does not reveal the secret, so a source may borrow the credentials of another.
fn controllers(
    sources: &Sources,
    source: &Source,
    text: &str,
    loaded: Loaded<'_>,
) -> Result<Servers> {
    let keys = ["secret_file", "tls_cert", "tls_key", "tls_ca"];
    let in_effect = |key: &str| sources.of(key)?.path(key);
    let paths = keys.map(|key| source.path(key).or_else(|| in_effect(key)));
    let credentials = match loaded.credentials {
        Some(credentials) if paths == keys.map(in_effect) => credentials.clone(),
        _ => {
            let [secret, certificate, key, ca] = paths;
            let files = TlsFiles::of(certificate, key, ca).map_err(Error::msg)?;
            Credentials::load(secret.as_deref(), files).map_err(Error::msg)?
        }
    };
    Ok(Servers {
        addresses: parse::addresses(text).map_err(Error::msg)?.0,
        protocol: Protocol::Control(credentials),
    })
}
