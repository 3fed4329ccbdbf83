//! How the client connects, as the file of `--command-config` says it in the keys of the Java client or of librdkafka.

use super::properties::Properties;
use super::sasl::Login;
use super::tls;
use anyhow::{Context, Result, ensure};
use rustls::ClientConfig;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

pub(super) const PROTOCOLS: [&str; 4] = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The default is plaintext.
#[derive(Default)]
pub(super) struct Settings {
    pub(super) bootstrap: Option<String>,
    pub(super) client_id: Option<String>,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
}

impl Settings {
    /// Other keys are ignored, so that an application's file can be used as it is.
    pub(super) fn load(path: &Path) -> Result<Self> {
        let settings = Properties::parse(&read(path)?).and_then(|it| Self::from_properties(&it));
        settings.with_context(|| path.display().to_string())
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

    pub(super) fn protocol(&self) -> &'static str {
        protocol(self.tls.is_some(), self.login.is_some())
    }
}

/// The value of `security.protocol`.
pub(super) fn protocol(tls: bool, sasl: bool) -> &'static str {
    PROTOCOLS[usize::from(tls) + 2 * usize::from(sasl)]
}

/// Reads a small file, which may be a pipe.
pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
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
