//! Finds a schema registry, and calls its REST API.

use crate::local_cluster::discovery;
use crate::profile::{self, Profile};
use crate::registry_urls::{http_client, is_loopback, parse_urls};
use crate::target::Brokers;
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use kafka_client::settings::Settings;
use registry::schema::{Definition, Reference, Schema};
use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use reqwest::{Method, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::cell::Cell;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

const DEFAULT_URL: &str = "http://127.0.0.1:8081";
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Longer than a registry tries to write.
const SILENCE_MAX: Duration = Duration::from_secs(45);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Args, Clone)]
pub(crate) struct RegistryOption {
    /// The schema registry, or several instances separated by commas. It gets the login and the CA
    /// of --command-config [default: that of `millrace dev`]
    #[arg(long, global = true, env = "MILLRACE_REGISTRY", value_name = "URL")]
    registry: Option<String>,
}

impl RegistryOption {
    pub(crate) fn connect(&self, brokers: &Brokers) -> Result<Registry> {
        let named = self.registry.clone().filter(|it| !it.is_empty());
        let default = || brokers.addresses.is_empty().then(|| DEFAULT_URL.to_owned());
        let url = named.or_else(|| of_dev_cluster(brokers)).or_else(default);
        let url = url.context("name the cluster's schema registry with --registry URL")?;
        Registry::new(parse_urls(&url)?, Some(brokers.settings.clone()))
    }
}

fn of_dev_cluster(brokers: &Brokers) -> Option<String> {
    let address = brokers.addresses.first()?;
    let port = (address.strip_prefix("127.0.0.1:")).or(address.strip_prefix("localhost:"))?;
    let port = port.parse().ok()?;
    let mut clusters = discovery::running().into_iter();
    let profile = Profile::named(&clusters.find(|it| it.ports.contains(&port))?.profile).ok()?;
    profile.get(profile::REGISTRY).map(str::to_owned)
}

/// An error response of the API.
#[derive(Debug, Deserialize)]
pub(super) struct Refusal {
    error_code: u32,
    message: String,
}

impl Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} (error {})", self.message, self.error_code)
    }
}

impl std::error::Error for Refusal {}

/// Turns a response with the status 404 into `None`.
pub(super) fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    let is_missing = |it: &Refusal| it.error_code / 100 == 404;
    match result {
        Err(error) if error.downcast_ref().is_some_and(is_missing) => Ok(None),
        result => result.map(Some),
    }
}

#[derive(Deserialize)]
pub(super) struct Version {
    pub(super) subject: String,
    pub(super) version: i32,
    pub(super) id: i32,
    pub(super) guid: Option<String>,
    #[serde(flatten)]
    pub(super) definition: Definition,
}

pub(crate) struct Registry {
    /// Its instances.
    urls: Vec<Url>,
    /// The index of the one to try first.
    current: Cell<usize>,
    cluster: Option<Arc<Settings>>,
    /// The cluster's password goes only to a registry that has asked for it as ours do.
    wants_login: Cell<bool>,
    http: reqwest::Client,
    runtime: Runtime,
}

impl Display for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = self.url().origin().ascii_serialization();
        write!(formatter, "the registry {origin}")
    }
}

impl Registry {
    /// A login in the URL comes before that of the cluster.
    pub(super) fn new(urls: Vec<Url>, cluster: Option<Arc<Settings>>) -> Result<Registry> {
        let mut http = http_client(&urls)
            .connect_timeout(CONNECT_TIME_MAX)
            .read_timeout(SILENCE_MAX);
        if let Some(tls) = cluster.as_ref().and_then(|it| it.tls_config()) {
            http = http.tls_backend_preconfigured(rustls::ClientConfig::clone(&tls));
        } else if urls.iter().all(|it| it.scheme() == "http") {
            // A container may have no CA certificates.
            http = http.tls_certs_only([]);
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        Ok(Registry {
            cluster: cluster.filter(|_| urls.iter().all(|it| it.username().is_empty())),
            urls,
            current: Cell::new(0),
            wants_login: Cell::new(false),
            http: http.build()?,
            runtime: runtime.enable_all().build()?,
        })
    }

    fn url(&self) -> &Url {
        &self.urls[self.current.get()]
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &[&str], query: &str) -> Result<T> {
        self.call(Method::GET, path, query, None)
    }

    pub(super) fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<T> {
        // A URL cannot hold these, so the request would name something else.
        let is_lost = |it: &&str| matches!(*it, "" | "." | "..");
        ensure!(
            !path.iter().any(is_lost),
            "the subject is empty, `.` or `..`"
        );
        let mut attempts = self.urls.len();
        let exchanged = loop {
            let mut url = self.url().clone();
            let segments = url.path_segments_mut();
            (segments.map_err(|()| anyhow!("the URL has no path"))?)
                .pop_if_empty()
                .extend(path);
            url.set_query(Some(query).filter(|it| !it.is_empty()));
            let exchanged = self
                .runtime
                .block_on(self.exchange(method.clone(), url, body));
            let error = exchanged.as_ref().err().and_then(|it| it.downcast_ref());
            let is_unsent = error.is_some_and(reqwest::Error::is_connect);
            let has_failed = (exchanged.as_ref().ok()).is_none_or(|it| it.0.is_server_error());
            attempts -= 1;
            // A change must not take effect twice.
            if attempts == 0 || !(is_unsent || has_failed && method == Method::GET) {
                break exchanged;
            }
            self.current.set((self.current.get() + 1) % self.urls.len());
        };
        let (status, bytes) = exchanged.with_context(|| format!("cannot ask {self}"))?;
        if status.is_success() {
            let parsed = serde_json::from_slice(&bytes);
            return parsed.with_context(|| format!("{self} has sent an invalid response"));
        }
        match serde_json::from_slice::<Refusal>(&bytes) {
            Ok(refusal) => Err(refusal.into()),
            Err(_) => bail!("{self} has responded with the HTTP status {status}"),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        url: Url,
        body: Option<&Value>,
    ) -> Result<(reqwest::StatusCode, Vec<u8>)> {
        let login = self.cluster.as_ref().and_then(|it| it.user_and_password());
        let mut response = loop {
            let mut request = self.http.request(method.clone(), url.clone());
            if let Some(body) = body {
                request = request.header(CONTENT_TYPE, registry::CONTENT_TYPE);
                request = request.body(body.to_string());
            }
            if let Some((user, password)) = login.filter(|_| self.wants_login.get()) {
                request = request.basic_auth(user, Some(password));
            }
            let response = request.send().await.map_err(reqwest::Error::without_url)?;
            let challenge = response.headers().get(WWW_AUTHENTICATE);
            let is_ours = challenge.is_some_and(|it| it == registry::CHALLENGE);
            if !is_ours || login.is_none() || self.wants_login.get() {
                break response;
            }
            let has_tls = self.cluster.iter().any(|it| it.tls_config().is_some());
            ensure!(
                !has_tls || (self.urls.iter()).all(|it| it.scheme() == "https" || is_loopback(it)),
                "the password would not be encrypted; use https://"
            );
            self.wants_login.set(true);
        };
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            bytes.extend_from_slice(&chunk);
            ensure!(
                bytes.len() <= RESPONSE_BYTES_MAX,
                "the response is too large"
            );
        }
        Ok((response.status(), bytes))
    }

    /// Without a number, the latest version that is not deleted.
    pub(super) fn version<T: DeserializeOwned>(
        &self,
        subject: &str,
        number: Option<i32>,
    ) -> Result<T> {
        match number {
            Some(number) => {
                let path = ["subjects", subject, "versions", &number.to_string()];
                self.get(&path, "deleted=true")
            }
            None => self.get(&["subjects", subject, "versions", "latest"], ""),
        }
    }

    pub(super) fn definition(&self, id: i32) -> Result<Definition> {
        self.get(&["schemas", "ids", &id.to_string()], "")
    }

    /// Fetches its references. The outer error is the registry's, and the inner one the schema's.
    pub(super) fn parse(&self, definition: &Definition) -> Result<Result<Schema>> {
        let mut has_failed = false;
        let parsed = Schema::parse(definition, &mut |reference: &Reference| {
            let found = if_found(self.version(&reference.subject, Some(reference.version)));
            has_failed = found.is_err();
            found?
                .map(Arc::new)
                .context("the registry does not have it")
        });
        if has_failed {
            parsed.map(Ok)
        } else {
            Ok(parsed)
        }
    }
}
