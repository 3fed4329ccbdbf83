//! Turns `--listeners` and its companions, or `--listen` and `--advertise`, into the addresses and protocols of the broker's listeners.

use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use clap::Args;
use process_support::parse;

use crate::security::DEFAULT_LISTENER;

const LISTENERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;
const PROTOCOLS: [&str; 4] = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

// A doc comment here would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub(super) struct ListenerSettings {
    /// Named addresses to listen on, in place of --listen. A name that is no protocol needs --listener-security-protocol-map
    #[arg(
        long,
        global = true,
        env = "MILLRACE_LISTENERS",
        value_name = "NAME://HOST:PORT,..."
    )]
    #[arg(value_parser = bind_addresses)]
    listeners: Option<Named>,
    /// Addresses that clients use to reach the listeners, in place of --advertise [default: the addresses of --listeners]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_ADVERTISED_LISTENERS",
        value_name = "NAME://HOST:PORT,..."
    )]
    #[arg(value_parser = advertised_addresses)]
    advertised_listeners: Option<Named>,
    /// Protocol of each listener: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL
    #[arg(
        long,
        global = true,
        env = "MILLRACE_LISTENER_SECURITY_PROTOCOL_MAP",
        value_name = "NAME:PROTOCOL,..."
    )]
    #[arg(value_parser = protocols)]
    listener_security_protocol_map: Option<Named>,
    /// Listener through which this broker replicates to others [default: PLAINTEXT, or the only listener]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_INTER_BROKER_LISTENER_NAME",
        value_name = "NAME"
    )]
    #[arg(value_parser = name)]
    inter_broker_listener_name: Option<String>,
    /// Same as --inter-broker-listener-name, for a listener that is named after its protocol
    #[arg(
        long,
        global = true,
        env = "MILLRACE_SECURITY_INTER_BROKER_PROTOCOL",
        value_name = "PROTOCOL"
    )]
    #[arg(value_parser = protocol, conflicts_with = "inter_broker_listener_name")]
    security_inter_broker_protocol: Option<String>,
}

/// A value for each listener name, in the order given.
#[derive(Debug, Clone, Default)]
struct Named(Vec<(String, String)>);

impl Named {
    fn parse(
        text: &str,
        (separator, form): (&str, &str),
        value: fn(&str) -> Result<String, String>,
    ) -> Result<Named, String> {
        let mut named = Named::default();
        for item in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let parts = item.split_once(separator);
            let (key, rest) = parts.ok_or_else(|| format!("`{item}` is not {form}"))?;
            let key = name(key)?;
            if named.get(&key).is_some() {
                return Err(format!("the listener {key} is named twice"));
            }
            named.0.push((key, value(rest)?));
        }
        match named.0.len() {
            1..=LISTENERS_MAX => Ok(named),
            _ => Err(format!("expected 1 to {LISTENERS_MAX} times {form}")),
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        let entry = self.0.iter().find(|(key, _)| key == name);
        entry.map(|(_, value)| value.as_str())
    }
}

fn bind_addresses(text: &str) -> Result<Named, String> {
    Named::parse(text, ("://", "NAME://HOST:PORT"), parse::listen_address)
}

fn advertised_addresses(text: &str) -> Result<Named, String> {
    Named::parse(text, ("://", "NAME://HOST:PORT"), parse::address)
}

fn protocols(text: &str) -> Result<Named, String> {
    Named::parse(text, (":", "NAME:PROTOCOL"), protocol)
}

/// As in Kafka, names are compared in upper case.
pub(super) fn name(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_valid = |it: char| it.is_ascii_alphanumeric() || "_-".contains(it);
    match (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_valid) {
        true => Ok(text.to_uppercase()),
        false => Err(format!(
            "`{text}` is not a listener name: use up to {NAME_BYTES_MAX} letters, digits, `_` and `-`"
        )),
    }
}

fn protocol(text: &str) -> Result<String, String> {
    let upper = text.trim().to_uppercase();
    match PROTOCOLS.contains(&upper.as_str()) {
        true => Ok(upper),
        false => Err(format!(
            "`{}` is none of {}",
            text.trim(),
            PROTOCOLS.join(", ")
        )),
    }
}

pub(super) struct Plan {
    pub(super) listeners: Vec<PlannedListener>,
    /// An index into `listeners`.
    pub(super) inter_broker: usize,
    pub(super) flag: &'static str,
    /// `--advertise` was given, and applies to no listener.
    pub(super) ignores_advertise: bool,
}

pub(super) struct PlannedListener {
    pub(super) name: String,
    pub(super) bind: SocketAddr,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) has_tls: bool,
    pub(super) has_sasl: bool,
}

/// `--advertise` applies to the listener that has the address of `--listen`.
pub(super) fn plan(
    settings: &ListenerSettings,
    listen: &str,
    advertise: Option<&str>,
) -> anyhow::Result<Plan> {
    plan_with(settings, listen, advertise, address)
}

/// For settings of another host, whose names may not resolve here. Each stands for loopback.
pub(super) fn plan_elsewhere(
    settings: &ListenerSettings,
    listen: &str,
    advertise: Option<&str>,
) -> anyhow::Result<Plan> {
    plan_with(settings, listen, advertise, |_, text| {
        let port = text.rsplit(':').next().unwrap_or_default().parse()?;
        let loopback = SocketAddr::from(([127, 0, 0, 1], port));
        Ok(text.parse().unwrap_or(loopback))
    })
}

fn plan_with(
    settings: &ListenerSettings,
    listen: &str,
    advertise: Option<&str>,
    resolve: fn(&str, &str) -> anyhow::Result<SocketAddr>,
) -> anyhow::Result<Plan> {
    let default = Named(vec![(DEFAULT_LISTENER.to_owned(), listen.to_owned())]);
    let (flag, bound) = match &settings.listeners {
        Some(listeners) => ("listeners", listeners),
        None => ("listen", &default),
    };
    let named = settings.advertised_listeners.clone().unwrap_or_default();
    if let Some((name, _)) = named.0.iter().find(|(name, _)| bound.get(name).is_none()) {
        bail!("--advertised-listeners names {name}, which --listeners does not");
    }
    let mut listeners: Vec<PlannedListener> = Vec::new();
    let mut ignores_advertise = advertise.is_some();
    for (name, text) in &bound.0 {
        let bind = resolve(&format!("--{flag}"), text)?;
        if let Some(other) = listeners.iter().find(|other| overlap(other.bind, bind)) {
            bail!("--listeners gives {} and {name} the same port", other.name);
        }
        let protocol = protocol_of(settings, name)?;
        let (host, port) = match named.get(name) {
            None if flag == "listen" || text == listen && advertise.is_some() => {
                ignores_advertise = false;
                advertised("--advertise", advertise, text)?
            }
            given => advertised(&format!("{name} in --advertised-listeners"), given, text)?,
        };
        listeners.push(PlannedListener {
            name: name.clone(),
            bind,
            host,
            port,
            has_tls: protocol.ends_with("SSL"),
            has_sasl: protocol.starts_with("SASL"),
        });
    }
    Ok(Plan {
        inter_broker: inter_broker(settings, &listeners)?,
        listeners,
        flag,
        ignores_advertise,
    })
}

fn protocol_of<'a>(settings: &'a ListenerSettings, name: &'a str) -> anyhow::Result<&'a str> {
    ensure!(
        name != "CONTROLLER",
        "remove CONTROLLER from --listeners: the controllers are separate programs"
    );
    let map = settings.listener_security_protocol_map.as_ref();
    let protocol = map.and_then(|map| map.get(name));
    protocol.or(PROTOCOLS.contains(&name).then_some(name)).with_context(|| {
        format!("the listener {name} has no protocol: add {name}:PROTOCOL to --listener-security-protocol-map")
    })
}

fn inter_broker(
    settings: &ListenerSettings,
    listeners: &[PlannedListener],
) -> anyhow::Result<usize> {
    let find = |name: &str| listeners.iter().position(|it| it.name == name);
    let wanted = settings.inter_broker_listener_name.as_ref();
    match wanted.or(settings.security_inter_broker_protocol.as_ref()) {
        Some(name) => find(name)
            .with_context(|| format!("the inter-broker listener {name} is not in --listeners")),
        None if listeners.len() == 1 => Ok(0),
        None => find(DEFAULT_LISTENER).context(
            "--inter-broker-listener-name is missing: choose the listener for replication",
        ),
    }
}

/// Whether only one of the two addresses can be bound.
pub(super) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |wide: SocketAddr, narrow: SocketAddr| {
        wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4())
    };
    let same_host = one.ip() == other.ip() || covers(one, other) || covers(other, one);
    same_host && one.port() == other.port() && one.port() != 0
}

pub(super) fn address(flag: &str, text: &str) -> anyhow::Result<SocketAddr> {
    use std::net::ToSocketAddrs;
    let unresolved = || format!("cannot resolve {flag} {text}");
    let mut addresses = text.to_socket_addrs().with_context(unresolved)?;
    addresses.next().with_context(unresolved)
}

/// The host and port that clients are given. A wildcard address would lead each client to its own host.
fn advertised(flag: &str, advertise: Option<&str>, listen: &str) -> anyhow::Result<(String, u16)> {
    let text = advertise.unwrap_or(listen);
    let parts = text.rsplit_once(':').and_then(|(host, port)| {
        let host = host.trim_matches(['[', ']']);
        let port = port.parse::<u16>().ok()?;
        (port > 0 && !is_wildcard(host)).then(|| (host.to_owned(), port))
    });
    parts.with_context(|| match advertise {
        Some(_) => format!(
            "{flag} must not be {text}: clients cannot connect to a wildcard address. Use a name or address of this host"
        ),
        None => format!(
            "{flag} is missing: clients cannot connect to the listen address {text}. Set it to HOST:PORT with a name or address of this host"
        ),
    })
}

/// Whether an address is that of every interface, in whatever way it is written. Names are not looked up: they are the clients'.
fn is_wildcard(host: &str) -> bool {
    use std::net::{IpAddr, ToSocketAddrs};
    if let Ok(address) = host.parse::<IpAddr>() {
        return address.to_canonical().is_unspecified();
    }
    // Short forms such as 0 or 0x0.
    let is_number = |character: char| character.is_ascii_hexdigit() || ".xX".contains(character);
    host.starts_with(|first: char| first.is_ascii_digit())
        && host.chars().all(is_number)
        && (host, 0)
            .to_socket_addrs()
            .is_ok_and(|mut addresses| addresses.any(|address| address.ip().is_unspecified()))
}
