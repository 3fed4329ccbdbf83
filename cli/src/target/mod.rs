//! The one cluster that a `millrace` command acts on, through its brokers or its controllers.
//!
//! Commands connect through this module. It refuses changes if the flags, the variables and the
//! profile name more than one cluster, and it names the cluster on stderr before a change.

mod endpoints;
mod local;
mod login;
mod servers;
mod sources;
mod survey;

use self::endpoints::{Endpoint, Loaded};
use self::servers::{OPTIONAL_TIME_MAX, Protocol, RESPONSE_TIME_MAX, Servers, is_among};
pub(crate) use self::sources::Sources;
pub(crate) use self::survey::Identity;
use self::survey::Survey;
use crate::profile::{BOOTSTRAP, COMMAND_CONFIG, CONTROLLERS};
use crate::{output, voters};
use anyhow::{Result, anyhow, bail, ensure};
use control_api::secured::Credentials;
use kafka_client::Client;
use kafka_client::error::Unreachable;
use kafka_client::metadata::Metadata;
use kafka_client::settings::Settings;
use std::sync::Arc;
use std::time::Duration;

const BOOTSTRAP_DEFAULT: &str = "127.0.0.1:9092";

/// What a command does to its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// A mixed target is only a warning, so that an operator can still look at both clusters.
    Read,
    /// Produces, or consumes in a group. A mixed target is refused.
    Stream,
    /// A mixed target is refused, and the command names its cluster.
    Change,
}

impl Access {
    pub(crate) fn change_if(changes: bool) -> Access {
        if changes {
            Access::Change
        } else {
            Access::Read
        }
    }

    fn wait(self) -> Duration {
        match self {
            Access::Read => OPTIONAL_TIME_MAX,
            Access::Stream | Access::Change => RESPONSE_TIME_MAX,
        }
    }
}

/// How to reach the brokers.
pub(crate) struct Brokers {
    /// Empty for the default address.
    pub(crate) addresses: Vec<String>,
    pub(crate) settings: Arc<Settings>,
}

impl Brokers {
    /// Checks nothing, so the first connection comes from [`connect_brokers`].
    pub(crate) async fn connect(&self) -> Result<Client> {
        match Client::connect(self.bootstrap(), Arc::clone(&self.settings)).await {
            Err(error) if error.is::<Unreachable>() => Err(anyhow!(
                "{error:#}; check --bootstrap, or start a local cluster with `millrace dev`"
            )),
            connected => connected,
        }
    }

    pub(crate) fn bootstrap(&self) -> Vec<String> {
        match self.addresses.is_empty() {
            true => vec![BOOTSTRAP_DEFAULT.to_owned()],
            false => self.addresses.clone(),
        }
    }

    /// The bootstrap addresses, and the loopback addresses that a forwarded broker advertises.
    /// Another cluster may listen on those here.
    fn with_forwarded(&self, metadata: &Metadata) -> Servers {
        let mut addresses = self.bootstrap();
        if !metadata.brokers.values().any(|it| addresses.contains(it)) {
            let hosts = ["127.", "localhost:", "[::1]:"];
            let is_loopback = |it: &&String| hosts.iter().any(|host| it.starts_with(host));
            addresses.extend(metadata.brokers.values().filter(is_loopback).cloned());
        }
        Servers {
            addresses,
            protocol: Protocol::Kafka(Arc::clone(&self.settings)),
        }
    }
}

pub(crate) struct Connected {
    pub(crate) client: Client,
    pub(crate) cluster: Identity,
}

/// Fails if a login would go to brokers that it may not be meant for.
pub(crate) fn check_login(sources: &Sources, brokers: &Brokers) -> Result<()> {
    if brokers.addresses.is_empty() || !brokers.settings.has_login() {
        return Ok(());
    }
    login::check(sources, &brokers.addresses, &brokers.settings)
}

/// `credentials` are those for the controllers, if the command has loaded them.
pub(crate) async fn connect_brokers(
    sources: &Sources,
    brokers: &Brokers,
    credentials: Option<&Credentials>,
    access: Access,
) -> Result<Connected> {
    refuse_guess(sources, access)?;
    let is_default = brokers.addresses.is_empty();
    let key = sources.of(BOOTSTRAP).map_or(COMMAND_CONFIG, |_| BOOTSTRAP);
    let chosen = sources.of(key).filter(|_| !is_default);
    let settings = Some(&brokers.settings);
    let others = endpoints::others(
        sources,
        chosen,
        key,
        Loaded {
            settings,
            credentials,
        },
    );
    if is_default {
        permit_default(sources, &others, &brokers.settings)?;
    }
    check_login(sources, brokers)?;

    let mut client = brokers.connect().await.inspect_err(|_| {
        if let Some(reason) = &sources.ignored_local {
            output::note(reason);
        }
    })?;
    let metadata = client.metadata(Some(&[])).await?;
    let cluster = Identity {
        id: metadata.cluster_id.clone(),
        address: brokers.bootstrap().join(","),
        origin: chosen.map_or_else(|| "the default".to_owned(), |it| it.origin(key)),
    };
    let mut survey = Survey::default();
    let own = brokers.with_forwarded(&metadata);
    if access != Access::Read && own.addresses.len() > 1 {
        survey.ask(Ok(&own), &cluster.origin, access.wait());
    }
    survey.add(cluster.clone());
    survey.ask_all(&others, access.wait());
    if is_default && !others.is_empty() {
        confirm_default(&mut client, &others, &mut survey, access).await?;
    }
    conclude(&survey, &cluster, access)?;
    Ok(Connected { client, cluster })
}

/// The caller must hold its client to the returned id, which a silent controller has not confirmed.
pub(crate) fn check_controllers(
    sources: &Sources,
    addresses: Vec<String>,
    credentials: &Credentials,
    access: Access,
) -> Result<Identity> {
    refuse_guess(sources, access)?;
    let chosen = sources.of(CONTROLLERS).expect("--controllers is required");
    let loaded = Loaded {
        settings: None,
        credentials: Some(credentials),
    };
    let others = endpoints::others(sources, Some(chosen), CONTROLLERS, loaded);
    let mut cluster = Identity {
        id: None,
        address: addresses.join(","),
        origin: chosen.origin(CONTROLLERS),
    };
    let mut survey = Survey::default();
    if access != Access::Read || !others.is_empty() {
        let protocol = Protocol::Control(credentials.clone());
        survey.ask(
            Ok(&Servers {
                addresses,
                protocol,
            }),
            &cluster.origin,
            access.wait(),
        );
        // The command retries its own controllers, and reports their errors.
        survey.gaps.clear();
        survey.foreign = None;
        survey.ask_all(&others, access.wait());
    }
    if access != Access::Read {
        cluster.id = survey.cluster_id()?;
    }
    conclude(&survey, &cluster, access)?;
    Ok(cluster)
}

pub(crate) fn refuse_guess(sources: &Sources, access: Access) -> Result<()> {
    if access != Access::Read
        && let Some(reason) = sources.ambiguity()
    {
        bail!("more than one cluster could be meant: {reason}");
    }
    Ok(())
}

/// Whether the command may connect to the default address at all.
fn permit_default(sources: &Sources, others: &[Endpoint<'_>], settings: &Settings) -> Result<()> {
    if sources.of(CONTROLLERS).is_some() {
        ensure!(
            !settings.has_login()
                || others
                    .iter()
                    .all(|it| login::has_broker(it, BOOTSTRAP_DEFAULT)),
            "the controllers do not confirm that {BOOTSTRAP_DEFAULT} is their broker, \
             so the login is not sent there; add --bootstrap"
        );
    } else if let Some(profile) = sources.profile() {
        bail!(
            "{} names no broker; add --bootstrap",
            profile.origin(BOOTSTRAP)
        );
    } else if let Some(reason) = &sources.ignored_profile {
        bail!("{reason}, and that file names no broker; add --bootstrap or --profile");
    }
    Ok(())
}

/// The user has named only controllers, so the default address needs proof that it is their broker.
async fn confirm_default(
    client: &mut Client,
    others: &[Endpoint<'_>],
    survey: &mut Survey,
    access: Access,
) -> Result<()> {
    survey.cluster_id()?;
    let gaps = std::mem::take(&mut survey.gaps).join("; ");
    if gaps.is_empty() {
        return Ok(());
    }
    // This proof needs no cluster secret.
    let voters = voters::describe(client).await.unwrap_or_default();
    let voters = Vec::from_iter(voters.into_iter().filter_map(|it| it.address));
    let has_voter = |servers: &Servers| servers.addresses.iter().any(|it| is_among(it, &voters));
    if !others
        .iter()
        .all(|it| it.servers.as_ref().is_ok_and(has_voter))
    {
        let doubt = format!("{BOOTSTRAP_DEFAULT} may belong to another cluster ({gaps})");
        ensure!(access == Access::Read, "{doubt}; add --bootstrap");
        output::note(&format!("warning: {doubt}"));
    }
    Ok(())
}

/// An unreachable server does not stop a change: an operator must be able to repair a cluster.
fn conclude(survey: &Survey, cluster: &Identity, access: Access) -> Result<()> {
    if access == Access::Read {
        if let Err(mixed) = survey.cluster_id() {
            output::note(&format!("warning: {mixed}"));
        }
        return Ok(());
    }
    survey.cluster_id()?;
    if let Some(origin) = &survey.foreign {
        bail!(
            "the target mixes two clusters: the controllers of {origin} have another cluster \
             secret; give the addresses and the secret of one cluster, or choose a --profile"
        );
    }
    for gap in &survey.gaps {
        output::note(&format!("warning: {gap}"));
    }
    if access == Access::Change {
        output::note(&format!("using {cluster}"));
    }
    Ok(())
}
