//! The parameters of a local cluster, and the ports and paths that follow from them. They are stored in `cluster.env`, which a shell
//! can source.

use super::external::External;
use anyhow::{Context, Result, bail, ensure};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

/// The highest base port that leaves room for the ports above it.
pub(super) const PORT_MAX: u16 = 62_000;
pub(super) const BROKERS_MAX: u16 = 100;
pub(super) const CONTROLLERS_MAX: u16 = 5;
const REPLICAS_MAX: u16 = 3;
const PARAMETERS_FILE: &str = "cluster.env";
/// The distance from a broker's port to its loopback listener, if it also has an external one.
const INTERNAL_PORT_OFFSET: u16 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Kind {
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
pub(super) struct Member {
    pub(super) kind: Kind,
    pub(super) id: u16,
}

impl Member {
    pub(super) const FIRST_BROKER: Member = Member {
        kind: Kind::Broker,
        id: 1,
    };

    pub(super) const REGISTRY: Member = Member {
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
pub(super) struct Cluster {
    /// Canonical, because a process is recognized by this path in its command line.
    pub(super) data: PathBuf,
    pub(super) port: u16,
    pub(super) controllers: u16,
    pub(super) brokers: u16,
    pub(super) shards: Option<u16>,
    /// The default replication factor that was last applied.
    pub(super) factor: u16,
    /// Whether the brokers use SASL_SSL and the authorizer.
    pub(super) secure: bool,
    /// Whether the brokers have an object store.
    pub(super) tiered: bool,
    /// Whether the directory is deleted when the cluster stops.
    pub(super) temporary: bool,
    /// The listener of `--listen` and `--advertise`.
    pub(super) external: Option<External>,
    /// `None` without a schema registry. 0 until a free port is chosen.
    pub(super) registry_port: Option<u16>,
    /// The last `--registry-port`.
    pub(super) wanted_registry_port: Option<u16>,
    /// The directory of the server programs.
    pub(super) bin: PathBuf,
}

impl Cluster {
    /// The cluster in an existing directory, or the default one if the directory has none yet.
    pub(super) fn load_or_default(data: &Path) -> Result<Self> {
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

    pub(super) fn load(data: &Path) -> Result<Self> {
        ensure!(
            data.join(PARAMETERS_FILE).is_file(),
            "no cluster in {}; pass the --data directory that the cluster was started with, or that --temporary printed",
            data.display()
        );
        Self::load_or_default(data)
    }

    pub(super) fn exists(&self) -> bool {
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

    pub(super) fn save(&self) -> Result<()> {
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

    pub(super) fn wanted_factor(&self) -> u16 {
        self.brokers.min(REPLICAS_MAX)
    }

    /// The servers, and then the registry.
    pub(super) fn members(&self) -> Vec<Member> {
        [self.servers(), self.members_of(Kind::Registry)].concat()
    }

    /// Controllers first.
    pub(super) fn servers(&self) -> Vec<Member> {
        [Kind::Controller, Kind::Broker]
            .map(|kind| self.members_of(kind))
            .concat()
    }

    pub(super) fn members_of(&self, kind: Kind) -> Vec<Member> {
        let count = match kind {
            Kind::Broker => self.brokers,
            Kind::Controller => self.controllers,
            Kind::Registry => self.registry_port.is_some().into(),
        };
        (1..=count).map(|id| Member { kind, id }).collect()
    }

    pub(super) fn listen_port(&self, member: Member) -> u16 {
        match member.kind {
            Kind::Broker => self.port + member.id - 1,
            Kind::Controller => self.port + 3000 + member.id - 1,
            Kind::Registry => self.registry_port.unwrap_or(0),
        }
    }

    pub(super) fn metrics_port(&self, member: Member) -> u16 {
        match member.kind {
            Kind::Broker => self.port + 1000 + member.id - 1,
            Kind::Controller => self.port + 2000 + member.id - 1,
            Kind::Registry => self.listen_port(member),
        }
    }

    pub(super) fn metrics_address(&self, member: Member) -> String {
        if member.kind == Kind::Registry {
            return self.address(member);
        }
        format!("127.0.0.1:{}", self.metrics_port(member))
    }

    /// The port for replication and for the commands on this host, which is always on loopback.
    pub(super) fn internal_port(&self, member: Member) -> u16 {
        match member.kind == Kind::Broker && self.external.is_some() {
            true => self.listen_port(member) + INTERNAL_PORT_OFFSET,
            false => self.listen_port(member),
        }
    }

    pub(super) fn address(&self, member: Member) -> String {
        if member.kind == Kind::Registry {
            return super::registry::address(self).to_string();
        }
        format!("127.0.0.1:{}", self.internal_port(member))
    }

    /// The address of a broker for the user's clients.
    pub(super) fn client_address(&self, broker: Member) -> String {
        match &self.external {
            Some(external) => external.advertised(broker),
            None => self.address(broker),
        }
    }

    /// The value of `--controllers`.
    pub(super) fn controller_addresses(&self) -> String {
        let controllers = self.members_of(Kind::Controller).into_iter();
        let addresses: Vec<String> = controllers.map(|it| self.address(it)).collect();
        addresses.join(",")
    }

    pub(super) fn program(&self, kind: Kind) -> PathBuf {
        self.bin.join(format!("millrace-{}", kind.name()))
    }

    pub(super) fn data_of(&self, member: Member) -> PathBuf {
        self.data.join(member.file_name())
    }

    pub(super) fn pid_file(&self, member: Member) -> PathBuf {
        self.data.join("pids").join(member.file_name())
    }

    /// Exists from when a command signals the member until it is started again.
    pub(super) fn signalled_file(&self, member: Member) -> PathBuf {
        self.pid_file(member).with_extension("signalled")
    }

    pub(super) fn log_file(&self, member: Member) -> PathBuf {
        self.data.join("logs").join(member.file_name() + ".log")
    }

    pub(super) fn object_store(&self) -> PathBuf {
        self.data.join("objects")
    }

    pub(super) fn profile_file(&self) -> PathBuf {
        self.data.join("profile.toml")
    }

    pub(super) fn secret_file(&self) -> PathBuf {
        self.data.join("secret")
    }
}

/// Writes a file so that a reader sees either the old or the new content.
pub(crate) fn replace_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;

    let temporary = path.with_extension("new");
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(mode);
    let file = options.open(&temporary);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .and_then(|()| fs::rename(&temporary, path))
        .with_context(|| format!("cannot write {}", path.display()))
}
