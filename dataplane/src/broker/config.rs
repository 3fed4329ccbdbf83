//! The broker's settings, and the checks that involve several of them. The doc comments of [`Settings`] are the help text.

use super::listeners::{self, ListenerSettings, address};
use super::object_store::StoreSettings;
use super::secure::SecuritySettings;
use super::sizing::{Sizing, TAIL_MIB_PER_SHARD_MIN};
use super::tail_lifetime::outlives_process;
use crate::io::objects::client::StoreConfig;
use crate::security::Security;
use crate::settings::ShardSettings;
use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use control_api::secured::Credentials;
use control_api::tls::TlsFiles;
use process_support::host_memory::MemoryLimit;
use process_support::parse::{self, Addresses, MIB};
use ring::Backend;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

// All are global and optional, so that `check` takes any of them. A doc comment here would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub struct Settings {
    /// Id of this broker, 1 or higher and unique among the brokers [required]
    #[arg(long, global = true, env = "MILLRACE_ID", value_parser = parse::number(1..=i32::MAX))]
    #[arg(allow_negative_numbers = true)]
    pub id: Option<i32>,
    /// Address to listen on for clients and other brokers
    #[arg(long, global = true, env = "MILLRACE_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse::listen_address, default_value = "127.0.0.1:9092")]
    pub listen: String,
    /// Address that clients and other brokers use to reach this broker. Required if it listens on all interfaces [default: the listen address]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_ADVERTISE",
        value_name = "HOST:PORT"
    )]
    #[arg(value_parser = parse::address)]
    pub advertise: Option<String>,
    /// Address to serve /metrics, /healthz and /readyz on [default: not served]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_METRICS",
        value_name = "HOST:PORT"
    )]
    #[arg(value_parser = parse::listen_address)]
    pub metrics: Option<String>,
    /// Addresses of the controllers [required]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_CONTROLLERS",
        value_name = "HOST:PORT,..."
    )]
    #[arg(value_parser = parse::addresses)]
    pub controllers: Vec<Addresses>,
    /// Data directory. It is created if it does not exist [required]
    #[arg(long, global = true, env = "MILLRACE_DATA", value_name = "DIR", value_parser = parse::path())]
    pub data: Option<PathBuf>,
    /// File with the cluster secret, the same on every server. Without a secret or TLS, the controllers must be on loopback addresses
    #[arg(long, global = true, env = "MILLRACE_SECRET_FILE", value_name = "FILE", value_parser = parse::path())]
    pub secret_file: Option<PathBuf>,
    /// PEM file with this broker's certificate chain, for mutual TLS with controllers and to authenticate to other brokers
    #[arg(long, global = true, env = "MILLRACE_TLS_CERT", value_name = "FILE", value_parser = parse::path())]
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert
    #[arg(long, global = true, env = "MILLRACE_TLS_KEY", value_name = "FILE", value_parser = parse::path())]
    pub tls_key: Option<PathBuf>,
    /// PEM file with the CA that signed the certificates of the cluster
    #[arg(long, global = true, env = "MILLRACE_TLS_CA", value_name = "FILE", value_parser = parse::path())]
    pub tls_ca: Option<PathBuf>,
    /// Also connect to controllers that have no TLS, while you turn mutual TLS on or off
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TLS_OPTIONAL",
        value_name = "BOOL"
    )]
    #[arg(action = clap::ArgAction::Set, default_value = "false")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new())]
    pub tls_optional: bool,
    /// Number of shards. A shard is a thread that owns a part of the partitions [default: one per core, within the CPU quota and the memory]
    #[arg(long, global = true, env = "MILLRACE_SHARDS", value_name = "N")]
    #[arg(value_parser = parse::number(1..=SHARDS_MAX))]
    pub shards: Option<usize>,
    /// Pin each shard to a core. `auto` does so if there is a shard for every core that the broker may use, and no smaller CPU quota
    #[arg(
        long,
        global = true,
        env = "MILLRACE_PIN",
        value_name = "WHEN",
        ignore_case = true
    )]
    #[arg(default_value = "auto", num_args = 0..=1, default_missing_value = "on")]
    pin: Pinning,
    /// I/O backend. `auto` uses io_uring, and falls back to epoll where that is refused
    #[arg(long, global = true, env = "MILLRACE_IO", value_name = "BACKEND")]
    #[arg(default_value = "auto", ignore_case = true)]
    io: IoSetting,
    /// Memory to size the shards, the tail and all buffers for, in MiB or with a unit [default: the cgroup's limit, or the host's memory]
    #[arg(long, global = true, env = "MILLRACE_MEMORY", value_name = "SIZE")]
    #[arg(value_parser = parse::size(MIB, 1..=MemoryLimit::MIB_MAX))]
    memory: Option<usize>,
    /// Fixed size of the tail, the write buffer and cache for recent records, in MiB or with a unit. Each shard needs 32MiB
    /// [default: 128MiB, or less if memory or --tail-dir is small, but 32MiB per shard; it grows to an eighth of the memory under load]
    #[arg(long, global = true, env = "MILLRACE_TAIL_MIB", value_name = "SIZE")]
    #[arg(value_parser = parse::size(MIB, TAIL_MIB_PER_SHARD_MIN..=TAIL_MIB_MAX))]
    pub tail_mib: Option<usize>,
    /// Directory on a tmpfs of the host, where the tail survives a crash of the process. Otherwise, or with `none`, every acknowledgement waits for the disk
    #[arg(long, global = true, env = "MILLRACE_TAIL_DIR", value_name = "DIR")]
    #[arg(value_parser = parse::path(), default_value = "/dev/shm")]
    pub tail_dir: PathBuf,
    /// Directory for the write-ahead journals, for example on a faster disk. With `none`, every partition flushes its own files
    /// [default: `journal` in the data directory]
    #[arg(long, global = true, env = "MILLRACE_JOURNAL_DIR", value_name = "DIR", value_parser = parse::path())]
    pub journal_dir: Option<PathBuf>,
    #[command(flatten)]
    pub shard: ShardSettings,
    /// Rack or availability zone of this broker, like Kafka's broker.rack
    #[arg(long, global = true, env = "MILLRACE_RACK")]
    pub rack: Option<String>,
    #[command(flatten)]
    object_store: StoreSettings,
    #[command(flatten)]
    listeners: ListenerSettings,
    #[command(flatten)]
    security: SecuritySettings,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Pinning {
    Auto,
    #[value(aliases = ["true", "yes", "1"])]
    On,
    #[value(aliases = ["false", "no", "0"])]
    Off,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum IoSetting {
    Auto,
    #[value(aliases = ["io_uring", "io-uring"])]
    Uring,
    Epoll,
}

/// The settings in force.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    pub id: i32,
    pub security: Arc<Security>,
    /// The flag that the listeners' addresses come from, without its dashes.
    pub listen_flag: &'static str,
    pub metrics: Option<SocketAddr>,
    pub controllers: Vec<String>,
    pub credentials: Credentials,
    pub data: PathBuf,
    pub sizing: Sizing,
    /// Whether each shard is pinned to a core.
    pub pins: bool,
    /// `None`: io_uring where it is available.
    pub backend: Option<Backend>,
    /// `None`: it ends with the process.
    pub tail_dir: Option<PathBuf>,
    /// `None`: there is no journal.
    pub journal_dir: Option<PathBuf>,
    pub object_store: Option<StoreConfig>,
    pub shard: ShardSettings,
    pub rack: Option<String>,
}

impl BrokerConfig {
    /// Call it once the files of the previous process are gone from the tail's directory.
    pub(super) fn fit_tail(&mut self) {
        let usable = self
            .tail_dir
            .as_deref()
            .filter(|it| outlives_process(it).unwrap_or(false));
        if let Some(Ok(volume)) = usable.map(ring::directory::volume_bytes) {
            self.sizing.fit_tail_into(volume.usable);
        }
    }

    /// The journal directory, unless it is inside the data directory.
    pub(super) fn external_journal_dir(&self) -> Option<&Path> {
        let is_inside = |it: &Path| !self.data.as_os_str().is_empty() && it.starts_with(&self.data);
        self.journal_dir.as_deref().filter(|it| !is_inside(it))
    }
}

const NO_DIRECTORY: &str = "none";
const TAIL_MIB_MAX: usize = 1 << 20;
const SHARDS_MAX: usize = 256;

impl Settings {
    /// The configuration to start with.
    pub fn resolve(&self) -> anyhow::Result<BrokerConfig> {
        match self.missing() {
            Some(missing) => bail!(
                "{missing}. Use the flag, its environment variable or the --config file (see --help)"
            ),
            None => self.resolve_partial(),
        }
    }

    /// The checks of the listeners and their security that give the same result on every host.
    pub fn check_values(&self) -> anyhow::Result<()> {
        let advertise = self.advertise.as_deref();
        let plan = listeners::plan_elsewhere(&self.listeners, &self.listen, advertise)?;
        self.security.check_values(&plan)
    }

    /// Names the required settings that are not given, if any.
    pub(super) fn missing(&self) -> Option<String> {
        let required = [
            ("--id", self.id.is_none()),
            ("--controllers", self.controllers.is_empty()),
            ("--data", self.data.is_none()),
        ];
        let missing = required.into_iter().filter(|(_, is_missing)| *is_missing);
        let flags: Vec<&str> = missing.map(|(flag, _)| flag).collect();
        (!flags.is_empty()).then(|| format!("missing required settings: {}", flags.join(", ")))
    }

    /// Validates the settings that are given. A required setting that is missing is zero or empty in the result.
    pub(super) fn resolve_partial(&self) -> anyhow::Result<BrokerConfig> {
        let controllers = Addresses::concat(&self.controllers);
        let credentials = self.credentials(&controllers).map_err(anyhow::Error::msg)?;
        let metrics = self.metrics.as_deref().map(|it| address("--metrics", it));
        let plan = listeners::plan(&self.listeners, &self.listen, self.advertise.as_deref())?;
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        let memory = MemoryLimit::resolve(self.memory).map_err(anyhow::Error::msg)?;
        let sizing = Sizing::new(memory, cores.min(SHARDS_MAX), self.shards, self.tail_mib)?;
        let pins = match self.pin {
            // `cores` is also limited by a CPU quota.
            Pinning::Auto => {
                ring::host::cpu_count().is_ok_and(|cpus| cpus <= cores.min(sizing.shards))
            }
            Pinning::On => true,
            Pinning::Off => false,
        };
        Ok(BrokerConfig {
            id: self.id.unwrap_or_default(),
            listen_flag: plan.flag,
            security: Arc::new(self.security.load(plan, credentials.secret())?),
            metrics: metrics.transpose()?,
            controllers,
            credentials,
            data: self.data.clone().unwrap_or_default(),
            sizing,
            pins,
            backend: match self.io {
                IoSetting::Auto => None,
                IoSetting::Uring => Some(Backend::Uring),
                IoSetting::Epoll => Some(Backend::Epoll),
            },
            tail_dir: (self.tail_dir.as_os_str() != NO_DIRECTORY).then(|| self.tail_dir.clone()),
            journal_dir: self.journal_dir()?,
            object_store: self.object_store.resolve()?,
            shard: self.shard.clone(),
            rack: self.rack.clone(),
        })
    }

    /// For [`super::run_with`].
    pub fn upload_options(&self) -> anyhow::Result<crate::io::objects::client::UploadOptions> {
        self.object_store.upload_options()
    }

    fn journal_dir(&self) -> anyhow::Result<Option<PathBuf>> {
        Ok(match &self.journal_dir {
            None => self.data.as_ref().map(|data| data.join("journal")),
            Some(directory) if directory.as_os_str() == NO_DIRECTORY => None,
            // The next process must find it from any working directory.
            Some(directory) => {
                Some(std::path::absolute(directory).context("cannot resolve --journal-dir")?)
            }
        })
    }

    fn credentials(&self, controllers: &[String]) -> Result<Credentials, String> {
        let [cert, key, ca] = [&self.tls_cert, &self.tls_key, &self.tls_ca].map(Option::clone);
        let tls = TlsFiles::of(cert, key, ca)?;
        let credentials = Credentials::load(self.secret_file.as_deref(), tls)?;
        let credentials = credentials.with_optional_tls(self.tls_optional)?;
        credentials.check_addresses(controllers.iter().map(String::as_str))?;
        Ok(credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::limits::SPARE_BYTES_MAX;
    use clap::Parser;
    use config_tables::topic_config::CONNECTIONS_MAX_IDLE_MS;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        settings: Settings,
    }

    fn resolve(flags: &[&str]) -> Result<BrokerConfig, String> {
        let required = ["broker", "--id=1", "--controllers=127.0.0.1:1", "--data=d"];
        let parsed = CommandLine::try_parse_from(required.iter().chain(flags));
        let settings = parsed.map_err(|error| error.to_string())?.settings;
        settings.resolve().map_err(|error| error.to_string())
    }

    #[test]
    fn connections_may_be_idle_for_ten_minutes_or_for_ever() {
        let idle = |flags: &[&str]| resolve(flags).unwrap().shard.connections_idle_ms_max();
        assert_eq!(idle(&[]), Some(600_000));
        assert_eq!(CONNECTIONS_MAX_IDLE_MS.default, "600000");
        assert_eq!(idle(&["--connections-max-idle-ms", "5"]), Some(5));
        assert_eq!(idle(&["--connections-max-idle-ms", "-1"]), None);
    }

    #[test]
    fn a_preallocated_segment_has_the_largest_size_by_default() {
        assert_eq!(
            resolve(&[]).unwrap().shard.spare_segment_bytes(),
            SPARE_BYTES_MAX
        );
    }

    #[test]
    fn an_invalid_value_names_its_flag() {
        for (flag, value) in [
            ("--listen", "nowhere"),
            ("--shards", "0"),
            ("--advertise", "nowhere"),
            ("--controllers", "x"),
            ("--tail-mib", "1GiBB"),
        ] {
            let error = resolve(&[flag, value]).unwrap_err();
            assert!(error.contains(flag), "{error}");
        }
        let error = resolve(&["--shards=2", "--tail-mib=32"]).unwrap_err();
        assert!(error.contains("raise it to 64"), "{error}");
    }

    #[test]
    fn what_leads_clients_to_themselves_is_not_advertised() {
        let advertised = |listen: &str, advertise: Option<&str>| {
            let mut flags = vec!["--listen", listen];
            flags.extend(advertise.into_iter().flat_map(|it| ["--advertise", it]));
            resolve(&flags).map(|config| {
                let listener = config.security.registered();
                (listener.host.clone(), listener.port)
            })
        };
        let wildcards = [
            "0.0.0.0:9092",
            "[::]:9092",
            ":::9092",
            "[::0]:9092",
            "[::ffff:0.0.0.0]:9092",
            "[0:0:0:0:0:0:0:0]:9092",
            "0:9092",
            "0.0:9092",
            "0x0:9092",
            " 0.0.0.0:9092 ",
        ];
        for wildcard in wildcards {
            let error = advertised("127.0.0.1:9092", Some(wildcard)).unwrap_err();
            assert!(error.starts_with("--advertise must not be"), "{error}");
        }
        for wildcard in &wildcards[..2] {
            let error = advertised(wildcard, None).unwrap_err();
            assert!(error.starts_with("--advertise is missing"), "{error}");
            let named = advertised(wildcard, Some("broker.example:9092"));
            assert_eq!(named, Ok(("broker.example".to_owned(), 9092)));
        }
        assert_eq!(advertised("[::1]:9092", None), Ok(("::1".to_owned(), 9092)));
        assert_eq!(
            advertised("0.0.0.0:9092", Some("10.0.0.1:1")),
            Ok(("10.0.0.1".to_owned(), 1))
        );
        assert!(advertised("127.0.0.1:9092", Some("host:0")).is_err());
    }
}
