//! The brokers' listener for `--listen` and `--advertise`.
//!
//! The advertised address may be reachable only from outside, as a container's published port is.
//! So each broker keeps a loopback listener for replication and for the commands on this host.

use super::layout::{Cluster, Member};
use anyhow::{Result, ensure};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NAME_BYTES_MAX: usize = 253;

/// The value of `--listen`.
#[derive(Clone)]
pub(crate) struct Listen {
    host: String,
    ip: IpAddr,
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Endpoint { host, port } = text.parse()?;
        if port.is_some() {
            return Err("expected a host without a port; --port sets the port".to_owned());
        }
        let resolved = (host.as_str(), 0).to_socket_addrs();
        let resolved = resolved.map_err(|error| format!("cannot resolve it: {error}"))?;
        let ip = resolved.map(|it| it.ip()).min_by_key(IpAddr::is_ipv6);
        let ip = ip.ok_or("it has no address")?.to_canonical();
        Ok(Listen { host, ip })
    }
}

/// The value of `--advertise`. A name is not resolved, because only the clients need to know it.
#[derive(Clone)]
pub(crate) struct Advertise(Endpoint);

impl FromStr for Advertise {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let endpoint: Endpoint = text.parse()?;
        let ip = endpoint.host.parse::<IpAddr>();
        match ip.is_ok_and(|it| it.to_canonical().is_unspecified()) {
            true => Err("clients cannot connect to a wildcard address".to_owned()),
            false => Ok(Advertise(endpoint)),
        }
    }
}

/// `HOST[:PORT]`. The host has no brackets.
#[derive(Clone)]
struct Endpoint {
    host: String,
    port: Option<u16>,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ipv6 = |host: &str| {
            let inner = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
            inner.unwrap_or(host).parse::<Ipv6Addr>().ok()
        };
        let parts = text.rsplit_once(':').filter(|_| ipv6(text).is_none());
        let host = parts.map_or(text, |(host, _)| host);
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        let is_name = (1..=NAME_BYTES_MAX).contains(&host.len()) && host.chars().all(is_allowed);
        let host = match ipv6(host) {
            Some(ip) => ip.to_string(),
            None if is_name => host.to_ascii_lowercase(),
            None => return Err("the host is not a host name or an IP address".to_owned()),
        };
        let port = parts.map(|(_, port)| {
            let port = port.parse().ok().filter(|it| *it > 0);
            port.ok_or("the port must be from 1 to 65535")
        });
        let port = port.transpose()?;
        Ok(Endpoint { host, port })
    }
}

#[derive(Debug)]
pub(crate) struct External {
    pub(crate) ip: IpAddr,
    /// Advertised, without brackets.
    pub(crate) host: String,
    /// Advertised by the first broker.
    port: u16,
}

impl External {
    /// `None` if the options amount to the default, for which one listener is enough.
    pub(crate) fn plan(
        listen: Option<&Listen>,
        advertise: Option<&Advertise>,
        cluster: &Cluster,
    ) -> Result<Option<External>> {
        let ip = listen.map_or(LOOPBACK, |it| it.ip);
        let specific = listen.filter(|it| !it.ip.is_unspecified());
        let host = advertise
            .map(|it| &it.0.host)
            .or(specific.map(|it| &it.host));
        let host = host.map_or_else(|| LOOPBACK.to_string(), String::clone);
        let port = advertise.and_then(|it| it.0.port).unwrap_or(cluster.port);
        ensure!(
            port.checked_add(cluster.brokers - 1).is_some(),
            "the advertised port {port} leaves no room for {} brokers",
            cluster.brokers
        );
        let is_default = ip == LOOPBACK && host == LOOPBACK.to_string() && port == cluster.port;
        Ok((!is_default).then_some(External { ip, host, port }))
    }

    pub(crate) fn socket(&self, cluster: &Cluster, broker: Member) -> SocketAddr {
        SocketAddr::new(self.ip, cluster.listen_port(broker))
    }

    pub(crate) fn advertised(&self, broker: Member) -> String {
        kafka_client::address_of(&self.host, (self.port + (broker.id - 1)).into())
    }

    pub(crate) fn accepts_on_loopback(&self) -> bool {
        self.ip == LOOPBACK || self.ip.is_unspecified()
    }
}

/// The flags that give a broker its listeners.
pub(crate) fn listener_flags(cluster: &Cluster, broker: Member) -> Vec<String> {
    let address = cluster.address(broker);
    // The brokers of an earlier release know only these.
    if !cluster.secure && cluster.external.is_none() {
        return ["--listen", &address, "--advertise", &address]
            .map(String::from)
            .into();
    }
    let protocol = match cluster.secure {
        true => "SASL_SSL",
        false => "PLAINTEXT",
    };
    let mut bound = format!("{protocol}://{address}");
    let mut advertised = bound.clone();
    let mut flags = vec![format!("--inter-broker-listener-name={protocol}")];
    if let Some(external) = &cluster.external {
        bound += &format!(",EXTERNAL://{}", external.socket(cluster, broker));
        advertised += &format!(",EXTERNAL://{}", external.advertised(broker));
        flags.push(format!(
            "--listener-security-protocol-map=EXTERNAL:{protocol}"
        ));
    }
    flags.push(format!("--listeners={bound}"));
    flags.push(format!("--advertised-listeners={advertised}"));
    flags
}
