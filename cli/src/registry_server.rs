//! `millrace registry serve`: the settings of a schema registry's process.

use crate::client_options::BrokerOptions;
use crate::server_args::metrics_token;
use crate::server_process::{self, FlushLogOnExit};
use crate::target::{self, Sources};
use anyhow::{Context, Result, ensure};
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use dataplane::metrics::tls::TlsMetrics;
use dataplane::security::tls::{ServerTls, TlsSettings, reload_in_background};
use kafka_client::settings::Settings;
use process_support::logging::{self, LogFormat};
use process_support::parse;
use process_support::scrapers::Protection;
use registry::server::{self, Cluster, Options};
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::path::PathBuf;

const LOG_FILTER_DEFAULT: &str = "warn,registry=info";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Serve Confluent's REST API until SIGTERM. Any number of instances may serve one cluster
    Serve(Serve),
}

#[derive(Args)]
pub(crate) struct Serve {
    /// Address to serve the API, /metrics, /healthz and /readyz on
    #[arg(long, env = "MILLRACE_REGISTRY_LISTEN", value_name = "HOST:PORT")]
    #[arg(default_value = "127.0.0.1:8081", value_parser = parse::listen_address)]
    listen: String,
    /// PEM file with the certificate chain for HTTPS. It is read again when it changes
    #[arg(long, env = "MILLRACE_REGISTRY_CERT", value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    cert: Option<PathBuf>,
    /// PEM file with the private key [default: --cert]
    #[arg(long, env = "MILLRACE_REGISTRY_KEY", value_name = "FILE")]
    #[arg(requires = "cert", value_parser = parse::path())]
    key: Option<PathBuf>,
    /// Serve other hosts without HTTPS or without logins although the cluster has TLS, as behind
    /// a proxy that provides them
    #[arg(long, env = "MILLRACE_REGISTRY_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,
    /// File with the bearer token that /metrics requires instead of a login, of at least 32 bytes
    #[arg(long, env = "MILLRACE_METRICS_TOKEN_FILE", value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    metrics_token_file: Option<PathBuf>,
    /// Format of the log on standard error. MILLRACE_LOG sets the log level
    #[arg(long, env = "MILLRACE_LOG_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, ignore_case = true, default_value = "text")]
    log_format: LogFormat,
    /// `millrace dev` recognizes its process by this path, and passes the listener as stdin.
    #[arg(long, hide = true)]
    dev_member: Option<PathBuf>,
    #[command(flatten)]
    brokers: BrokerOptions,
}

pub(crate) fn run(Command::Serve(options): Command, sources: &Sources) -> Result<()> {
    logging::init(LOG_FILTER_DEFAULT, options.log_format);
    let _flush = FlushLogOnExit;
    std::panic::set_hook(Box::new(server_process::report_panic));
    server_process::prepare()?;
    let brokers = options.brokers.load()?;
    target::check_login(sources, &brokers)?;
    let metrics = prometheus::Registry::new();
    let protection = options.protection(&metrics)?;
    let listener = options.listener()?;
    if !options.insecure && !listener.local_addr()?.ip().is_loopback() {
        options.check_is_as_safe_as(&brokers.settings)?;
    }
    let cluster = Cluster {
        bootstrap: brokers.bootstrap(),
        settings: brokers.settings,
        login_file: options.brokers.regular_settings_file(),
    };
    server::run(Options {
        listener,
        cluster,
        protection,
        metrics,
    })
}

impl Serve {
    fn listener(&self) -> Result<TcpListener> {
        if self.dev_member.is_some() {
            return Ok(std::io::stdin().as_fd().try_clone_to_owned()?.into());
        }
        let listener = TcpListener::bind(&self.listen);
        let listener = listener.with_context(|| format!("cannot listen on {}", self.listen))?;
        // The kernel lowers this to its limit. A crowd of clients connects after a restart.
        rustix::net::listen(&listener, i32::MAX)?;
        Ok(listener)
    }

    fn protection(&self, metrics: &prometheus::Registry) -> Result<Protection> {
        let mut protection = Protection {
            tls: None,
            token: metrics_token(self.metrics_token_file.as_deref())?,
        };
        if self.cert.is_some() {
            let settings = TlsSettings {
                ssl_keystore_location: self.cert.clone(),
                ssl_key_location: self.key.clone(),
                ..TlsSettings::default()
            };
            let tls = ServerTls::load(&settings).context("--cert and --key")?;
            let listeners = vec![("registry".to_owned(), tls.clone())];
            reload_in_background(listeners, None, TlsMetrics::new(metrics)?)?;
            protection.tls = Some(Box::new(move || tls.config()));
        }
        Ok(protection)
    }

    fn check_is_as_safe_as(&self, cluster: &Settings) -> Result<()> {
        if cluster.tls_config().is_some() {
            ensure!(
                cluster.has_login(),
                "without SASL in --command-config, any client could change the schemas; \
                 add a SCRAM login, or --insecure"
            );
            ensure!(
                self.cert.is_some(),
                "the cluster has TLS, but its passwords would reach the registry unencrypted; \
                 add --cert, or --insecure"
            );
        }
        Ok(())
    }
}
