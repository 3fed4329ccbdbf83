//! How the client connects, as the file of `--command-config` says it in the keys of the Java client or of librdkafka.

use crate::properties::Properties;
use crate::sasl::Login;
use crate::{overrides, tls};
use anyhow::{Context, Result, anyhow, ensure};
use process_support::parse::{Addresses, items};
use rustls::ClientConfig;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, OnceLock};

static OF_PROCESS: OnceLock<Arc<Settings>> = OnceLock::new();

const PORT_DEFAULT: u16 = 9092;
const PROTOCOLS: [&str; 4] = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The default is plaintext.
#[derive(Default)]
pub struct Settings {
    bootstrap: Option<String>,
    client_id: Option<String>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) login: Option<Login>,
}

impl Settings {
    /// Makes the file's settings those of this process. Without a `client.id` in it, requests carry `program`.
    /// It has no effect after the first connection.
    pub fn install(file: Option<&Path>, program: &'static str) -> Result<Arc<Self>> {
        Self::install_with_overrides(file, &[], program)
    }

    /// As [`Settings::install`], with keys and values that replace those of the file. It fails if
    /// one of them is unknown or has no effect.
    pub fn install_with_overrides(
        file: Option<&Path>,
        overrides: &[(&str, &str)],
        program: &'static str,
    ) -> Result<Arc<Self>> {
        let settings = match overrides.is_empty() {
            true => file.map(Self::load).transpose()?.unwrap_or_default(),
            false => Self::load_with_overrides(file, overrides)?,
        };
        crate::client_id::set(settings.client_id.clone().map_or(program, |it| it.leak()));
        Ok(Arc::clone(OF_PROCESS.get_or_init(|| Arc::new(settings))))
    }

    /// Plaintext, unless others were installed.
    pub fn of_process() -> Arc<Self> {
        Arc::clone(OF_PROCESS.get_or_init(Arc::default))
    }

    /// Other keys are ignored, so that an application's file can be used as it is.
    pub fn load(path: &Path) -> Result<Self> {
        let settings = Properties::parse(&read(path)?).and_then(|it| Self::from_properties(&it));
        settings.with_context(|| path.display().to_string())
    }

    fn load_with_overrides(file: Option<&Path>, overrides: &[(&str, &str)]) -> Result<Self> {
        let mut properties = match file {
            Some(path) => {
                Properties::parse(&read(path)?).with_context(|| path.display().to_string())?
            }
            None => Properties::default(),
        };
        overrides::apply(&mut properties, overrides)?;
        let origin =
            || file.map_or_else(|| "-X".to_owned(), |it| format!("{} with -X", it.display()));
        let settings = Self::from_properties(&properties).with_context(origin)?;
        overrides::check_used(&properties, overrides)?;
        Ok(settings)
    }

    fn from_properties(properties: &Properties) -> Result<Self> {
        let protocol = properties.get("security.protocol");
        ensure!(
            protocol.is_some() || !properties.has_key_like("security.protocol"),
            "security.protocol is empty or its key is misspelled: correct it, or remove it to use PLAINTEXT"
        );
        let protocol = protocol.unwrap_or("PLAINTEXT").to_uppercase();
        ensure!(
            PROTOCOLS.contains(&protocol.as_str()),
            "security.protocol must be one of {}",
            PROTOCOLS.join(", ")
        );
        let tls = protocol.ends_with("SSL").then(|| tls::config(properties));
        let login = protocol.starts_with("SASL").then(|| Login::new(properties));
        let bootstrap = properties.get("bootstrap.servers");
        let bootstrap = bootstrap.or(properties.get("metadata.broker.list"));
        Ok(Settings {
            bootstrap: bootstrap.map(str::to_owned),
            client_id: properties.get("client.id").map(str::to_owned),
            tls: tls.transpose()?,
            login: login.transpose()?,
        })
    }

    /// The given addresses, or else those of the file, without their prefixes. A prefix such as `SSL://` must not lead to a plaintext
    /// connection.
    pub fn bootstrap_addresses(&self, mut addresses: Vec<String>) -> Result<Vec<String>> {
        if addresses.is_empty()
            && let Some(text) = &self.bootstrap
        {
            let parsed = parse_addresses(text).map_err(|why| anyhow!("bootstrap.servers: {why}"));
            addresses = parsed?.0;
        }
        for address in &mut addresses {
            if let Some((scheme, rest)) = address.split_once("://") {
                let protocol = self.protocol();
                ensure!(
                    scheme.eq_ignore_ascii_case(protocol),
                    "the address {address} does not match the security.protocol of --command-config, which is {protocol}"
                );
                *address = rest.to_owned();
            }
        }
        Ok(addresses)
    }

    /// Whether connections authenticate with SASL.
    pub fn has_login(&self) -> bool {
        self.login.is_some()
    }

    pub fn user_and_password(&self) -> Option<(&str, &str)> {
        self.login.as_ref()?.user_and_password()
    }

    /// These settings with another user's login, once for each mechanism to try. Empty without SASL.
    pub fn as_user(&self, user: &str, password: &str) -> impl Iterator<Item = Settings> {
        let logins = self.login.iter().flat_map(|it| it.for_user(user, password));
        logins.map(|login| Settings {
            tls: self.tls.clone(),
            login: Some(login),
            ..Settings::default()
        })
    }

    /// `None` without TLS.
    pub fn tls_config(&self) -> Option<Arc<ClientConfig>> {
        self.tls.clone()
    }

    fn protocol(&self) -> &'static str {
        protocol(self.tls.is_some(), self.login.is_some())
    }
}

/// The value of `security.protocol`.
pub(crate) fn protocol(tls: bool, sasl: bool) -> &'static str {
    PROTOCOLS[usize::from(tls) + 2 * usize::from(sasl)]
}

/// Reads a small file, which may be a pipe.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    let length = read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        (length as u64) < FILE_BYTES_MAX,
        "{} is larger than {} MiB",
        path.display(),
        FILE_BYTES_MAX >> 20
    );
    Ok(bytes)
}

pub fn parse_addresses(text: &str) -> Result<Addresses, String> {
    let addresses = items(text).map(parse_address);
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    match addresses.is_empty() {
        true => Err("expected HOST:PORT".to_owned()),
        false => Ok(Addresses(addresses)),
    }
}

/// Accepts what Kafka's clients accept: a prefix such as `PLAINTEXT://`, and a host without a port.
pub fn parse_address(text: &str) -> Result<String, String> {
    let address = match text.split_once("://") {
        None => text,
        Some((scheme, address)) if PROTOCOLS.contains(&scheme.to_uppercase().as_str()) => address,
        Some((scheme, _)) => return Err(format!("{scheme} is not a security protocol")),
    };
    if address.contains('@') {
        return Err("expected HOST:PORT, without a login".to_owned());
    }
    match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        None if !address.is_empty() => Ok(format!("{text}:{PORT_DEFAULT}")),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err("expected HOST:PORT".to_owned()),
    }
}
