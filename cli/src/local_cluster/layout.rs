//! The parameters of a local cluster, and the ports and paths that follow from them. They are stored in `cluster.env`, which a shell
//! can source.

use super::external::External;
use crate::files::replace_file;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::Pid;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

/// The highest base port that leaves room for the ports above it.
pub(crate) const PORT_MAX: u16 = 62_000;
pub(crate) const BROKERS_MAX: u16 = 100;
pub(crate) const CONTROLLERS_MAX: u16 = 5;
const REPLICAS_MAX: u16 = 3;
const PARAMETERS_FILE: &str = "cluster.env";
/// The distance from a broker's port to its loopback listener, if it also has an external one.
const INTERNAL_PORT_OFFSET: u16 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    Broker,
    Controller,
    Registry,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Broker => "broker",
            Kind::Controller => "controller",
            Kind::Registry => "registry",
        }
    }
}

/// One process of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) kind: Kind,
    pub(crate) id: u16,
}

impl Member {
    pub(crate) const FIRST_BROKER: Member = Member {
        kind: Kind::Broker,
        id: 1,
    };

    pub(crate) const REGISTRY: Member = Member {
        kind: Kind::Registry,
        id: 1,
    };

    fn file_name(self) -> String {
        format!("{}-{}", self.kind.name(), self.id)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.kind.name(), self.id)
    }
}

#[derive(Debug)]
pub(crate) struct Cluster {
    /// Canonical, because a process is recognized by this path in its command line.
    pub(crate) data: PathBuf,
    pub(crate) port: u16,
    pub(crate) controllers: u16,
    pub(crate) brokers: u16,
    pub(crate) shards: Option<u16>,
    /// The default replication factor that was last applied.
    pub(crate) factor: u16,
    /// Whether the brokers use SASL_SSL and the authorizer.
    pub(crate) secure: bool,
    /// Whether the brokers have an object store.
    pub(crate) tiered: bool,
    /// Whether the directory is deleted when the cluster stops.
    pub(crate) temporary: bool,
    /// The listener of `--listen` and `--advertise`.
    pub(crate) external: Option<External>,
    /// `None` without a schema registry. 0 until a free port is chosen.
    pub(crate) registry_port: Option<u16>,
    /// The last `--registry-port`.
    pub(crate) wanted_registry_port: Option<u16>,
    /// The directory of the server programs.
    pub(crate) bin: PathBuf,
}

impl Cluster {
    /// The cluster in an existing directory, or the default one if the directory has none yet.
    pub(crate) fn load_or_default(data: &Path) -> Result<Self> {
        let resolved = fs::canonicalize(data);
        let mut cluster = Cluster {
            data: resolved.with_context(|| format!("cannot open {}", data.display()))?,
            port: 9092,
            controllers: 3,
            brokers: 1,
            shards: None,
            factor: 1,
            secure: false,
            tiered: false,
            temporary: false,
            external: None,
            registry_port: None,
            wanted_registry_port: None,
            bin: PathBuf::new(),
        };
        if cluster.exists() {
            let path = cluster.data.join(PARAMETERS_FILE);
            let failed = || format!("cannot read {}", path.display());
            let text = fs::read_to_string(&path).with_context(failed)?;
            cluster.parse(&text).with_context(failed)?;
        }
        Ok(cluster)
    }

    pub(crate) fn load(data: &Path) -> Result<Self> {
        ensure!(
            data.join(PARAMETERS_FILE).is_file(),
            "no cluster in {}; pass the --data directory that the cluster was started with, or that --temporary printed",
            data.display()
        );
        Self::load_or_default(data)
    }

    pub(crate) fn exists(&self) -> bool {
        self.data.join(PARAMETERS_FILE).is_file()
    }

    fn parse(&mut self, text: &str) -> Result<()> {
        let mut factor = None;
        let mut listen = None;
        let mut advertise = None;
        for assignment in shlex::split(text).context("a quote is not closed")? {
            let Some((key, value)) = assignment.split_once('=') else {
                bail!("`{assignment}` is not KEY=VALUE");
            };
            let number = |max: u16| {
                let number = value.parse::<u16>().ok();
                let number = number.filter(|number| (1..=max).contains(number));
                number.with_context(|| format!("{key} must be from 1 to {max}, not `{value}`"))
            };
            match key {
                _ if value.is_empty() => {}
                "port" => self.port = number(PORT_MAX)?,
                "controllers" => self.controllers = number(CONTROLLERS_MAX)?,
                "brokers" => self.brokers = number(BROKERS_MAX)?,
                "shards" => self.shards = Some(number(u16::MAX)?),
                "factor" => factor = Some(number(BROKERS_MAX)?),
                "secure" => self.secure = value.parse().context("secure must be true or false")?,
                "tiered" => self.tiered = value.parse().context("tiered must be true or false")?,
                "temporary" => self.temporary = value == "true",
                "listen" => {
                    listen = Some(
                        value
                            .parse()
                            .map_err(anyhow::Error::msg)
                            .context("listen")?,
                    )
                }
                "advertise" => {
                    advertise = Some(
                        value
                            .parse()
                            .map_err(anyhow::Error::msg)
                            .context("advertise")?,
                    )
                }
                "registry_port" => self.registry_port = Some(number(u16::MAX)?),
                "wanted_registry_port" => self.wanted_registry_port = Some(number(u16::MAX)?),
                "bin" => self.bin = value.into(),
                _ => {}
            }
        }
        self.factor = factor.unwrap_or(self.wanted_factor());
        self.external = External::plan(listen.as_ref(), advertise.as_ref(), self)?;
        Ok(())
    }

    pub(crate) fn save(&self) -> Result<()> {
        let bin = self.bin.to_str();
        let bin = bin.context("the path of the programs is not valid UTF-8")?;
        let mut text = format!(
            "port={}\ncontrollers={}\nbrokers={}\nshards={}\nfactor={}\nsecure={}\ntiered={}\nbin={}\n",
            self.port,
            self.controllers,
            self.brokers,
            self.shards.map_or("''".to_owned(), |it| it.to_string()),
            self.factor,
            self.secure,
            self.tiered,
            shlex::try_quote(bin)?,
        );
        if self.temporary {
            text += "temporary=true\n";
        }
        if let Some(port @ 1..) = self.wanted_registry_port {
            text += &format!("wanted_registry_port={port}\n");
        }
        if let Some(port @ 1..) = self.registry_port {
            text += &format!("registry_port={port}\n");
        }
        if let Some(external) = &self.external {
            let advertise = external.advertised(Member::FIRST_BROKER);
            text += &format!("listen='{}'\nadvertise='{advertise}'\n", external.ip);
        }
        replace_file(&self.data.join(PARAMETERS_FILE), &text, 0o666)
    }

    pub(crate) fn wanted_factor(&self) -> u16 {
        self.brokers.min(REPLICAS_MAX)
    }

    /// The servers, and then the registry.
    pub(crate) fn members(&self) -> Vec<Member> {
        [self.servers(), self.members_of(Kind::Registry)].concat()
    }

    /// Controllers first.
    pub(crate) fn servers(&self) -> Vec<Member> {
        [Kind::Controller, Kind::Broker]
            .map(|kind| self.members_of(kind))
            .concat()
    }

    pub(crate) fn members_of(&self, kind: Kind) -> Vec<Member> {
        let count = match kind {
            Kind::Broker => self.brokers,
            Kind::Controller => self.controllers,
            Kind::Registry => self.registry_port.is_some().into(),
        };
        (1..=count).map(|id| Member { kind, id }).collect()
    }

    pub(crate) fn listen_port(&self, member: Member) -> u16 {
        match member.kind {
            Kind::Broker => self.port + member.id - 1,
            Kind::Controller => self.port + 3000 + member.id - 1,
            Kind::Registry => self.registry_port.unwrap_or(0),
        }
    }

    pub(crate) fn metrics_port(&self, member: Member) -> u16 {
        match member.kind {
            Kind::Broker => self.port + 1000 + member.id - 1,
            Kind::Controller => self.port + 2000 + member.id - 1,
            Kind::Registry => self.listen_port(member),
        }
    }

    pub(crate) fn metrics_address(&self, member: Member) -> String {
        if member.kind == Kind::Registry {
            return self.address(member);
        }
        format!("127.0.0.1:{}", self.metrics_port(member))
    }

    /// The port for replication and for the commands on this host, which is always on loopback.
    pub(crate) fn internal_port(&self, member: Member) -> u16 {
        match member.kind == Kind::Broker && self.external.is_some() {
            true => self.listen_port(member) + INTERNAL_PORT_OFFSET,
            false => self.listen_port(member),
        }
    }

    pub(crate) fn address(&self, member: Member) -> String {
        if member.kind == Kind::Registry {
            return crate::local_cluster::layout::registry_address(self).to_string();
        }
        format!("127.0.0.1:{}", self.internal_port(member))
    }

    /// The address of a broker for the user's clients.
    pub(crate) fn client_address(&self, broker: Member) -> String {
        match &self.external {
            Some(external) => external.advertised(broker),
            None => self.address(broker),
        }
    }

    /// The value of `--controllers`.
    pub(crate) fn controller_addresses(&self) -> String {
        let controllers = self.members_of(Kind::Controller).into_iter();
        let addresses: Vec<String> = controllers.map(|it| self.address(it)).collect();
        addresses.join(",")
    }

    pub(crate) fn program(&self, kind: Kind) -> PathBuf {
        self.bin.join(format!("millrace-{}", kind.name()))
    }

    pub(crate) fn data_of(&self, member: Member) -> PathBuf {
        self.data.join(member.file_name())
    }

    pub(crate) fn pid_file(&self, member: Member) -> PathBuf {
        self.data.join("pids").join(member.file_name())
    }

    /// Exists from when a command signals the member until it is started again.
    pub(crate) fn signalled_file(&self, member: Member) -> PathBuf {
        self.pid_file(member).with_extension("signalled")
    }

    pub(crate) fn log_file(&self, member: Member) -> PathBuf {
        self.data.join("logs").join(member.file_name() + ".log")
    }

    pub(crate) fn object_store(&self) -> PathBuf {
        self.data.join("objects")
    }

    pub(crate) fn profile_file(&self) -> PathBuf {
        self.data.join("profile.toml")
    }

    pub(crate) fn secret_file(&self) -> PathBuf {
        self.data.join("secret")
    }
}

/// A pid file can outlive its process and the pid can be reused, so the command line must name the member's data directory.
pub(crate) fn running_pid(cluster: &Cluster, member: Member) -> Option<Pid> {
    let pid = stored_pid(cluster, member)?;
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let data = cluster.data_of(member);
    let mut words = command_line.split(|byte| *byte == 0);
    words.find(|word| *word == data.as_os_str().as_bytes())?;
    Pid::from_raw(pid)
}

pub(crate) fn stored_pid(cluster: &Cluster, member: Member) -> Option<i32> {
    let text = fs::read_to_string(cluster.pid_file(member)).ok()?;
    text.trim().parse().ok()
}

pub(crate) fn registry_ip(cluster: &Cluster) -> IpAddr {
    let external = cluster.external.as_ref();
    external.map_or(Ipv4Addr::LOCALHOST.into(), |it| it.ip)
}

/// The address for the commands on this host.
pub(crate) fn registry_address(cluster: &Cluster) -> SocketAddr {
    let ip = Some(registry_ip(cluster)).filter(|it| !it.is_unspecified());
    let port = cluster.listen_port(Member::REGISTRY);
    SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}
