//! Keeps the SASL login of one cluster from the brokers of another.
//!
//! A broker tells its cluster id only after the login, so these checks compare addresses.

use super::endpoints::{self, Endpoint};
use super::servers::is_among;
use super::sources::{Kind, Sources};
use crate::output;
use crate::profile::{BOOTSTRAP, COMMAND_CONFIG};
use anyhow::{Result, bail};
use kafka_client::settings::Settings;
use std::sync::Arc;

/// If the login comes with brokers of its own, `addresses` must be brokers of their cluster.
pub(super) fn check(
    sources: &Sources,
    addresses: &[String],
    settings: &Arc<Settings>,
) -> Result<()> {
    let (Some(login), Some(chosen)) = (sources.of(COMMAND_CONFIG), sources.of(BOOTSTRAP)) else {
        return Ok(());
    };
    let bootstrap = match login.kind {
        _ if login.kind != chosen.kind => login.values.get(BOOTSTRAP),
        Kind::Variables => None,
        Kind::Flags | Kind::Profile(_) => return Ok(()),
    };
    // An overridden value may be a placeholder.
    let Ok(own) = endpoints::brokers(bootstrap, settings) else {
        return Ok(());
    };
    let unlisted = Vec::from_iter(addresses.iter().filter(|it| !own.addresses.contains(it)));
    if own.addresses.is_empty() || unlisted.is_empty() {
        return Ok(());
    }
    let login = login.origin(COMMAND_CONFIG);
    let chosen = chosen.origin(BOOTSTRAP);
    match own.brokers() {
        Ok(mut known) => {
            known.extend_from_slice(&own.addresses);
            if let Some(address) = unlisted.iter().find(|it| !is_among(it, &known)) {
                bail!(
                    "the login from {login} is for the cluster at {}, which has no broker at \
                     {address} (from {chosen}); to log in there, give both --bootstrap and \
                     --command-config",
                    own.addresses.join(",")
                );
            }
        }
        // A failed broker is the usual reason to override an address.
        Err(error) => output::note(&format!(
            "warning: cannot check that the login from {login} is meant for {chosen}: {error:#}"
        )),
    }
    Ok(())
}

/// Whether the cluster of `endpoint` is known to have a broker at `address`.
pub(super) fn has_broker(endpoint: &Endpoint<'_>, address: &str) -> bool {
    let servers = endpoint.servers.as_ref();
    servers.is_ok_and(|it| it.brokers().is_ok_and(|known| is_among(address, &known)))
}
