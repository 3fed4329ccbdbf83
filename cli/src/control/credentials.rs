//! The flags that name the cluster secret and the TLS files, for `serve` and for the administrative commands.

use clap::Args;
use control_api::secured::Credentials;
use control_api::tls::TlsFiles;
use process_support::parse;
use std::path::PathBuf;

#[derive(Args, Clone)]
pub(crate) struct CredentialArgs {
    /// File with the cluster secret, the same on every server. Without a secret or TLS, only loopback addresses are allowed
    #[arg(long, env = "MILLRACE_SECRET_FILE", value_name = "FILE", value_parser = parse::path())]
    pub(crate) secret_file: Option<PathBuf>,
    /// PEM file with this process's certificate chain. Turns on mutual TLS for all connections to controllers
    #[arg(long, env = "MILLRACE_TLS_CERT", value_name = "FILE", value_parser = parse::path())]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert
    #[arg(long, env = "MILLRACE_TLS_KEY", value_name = "FILE", value_parser = parse::path())]
    tls_key: Option<PathBuf>,
    /// PEM file with the CA that signed the certificates of the cluster
    #[arg(long, env = "MILLRACE_TLS_CA", value_name = "FILE", value_parser = parse::path())]
    tls_ca: Option<PathBuf>,
}

impl CredentialArgs {
    /// For an administrative command.
    pub(crate) fn load_for(&self, controllers: &[String]) -> anyhow::Result<Credentials> {
        let credentials = self.clone().load()?;
        let addresses = controllers.iter().map(String::as_str);
        let checked = credentials.check_addresses(addresses);
        checked.map_err(anyhow::Error::msg)?;
        Ok(credentials)
    }

    pub(crate) fn load(self) -> anyhow::Result<Credentials> {
        let files = TlsFiles::of(self.tls_cert, self.tls_key, self.tls_ca);
        let loaded = files.and_then(|files| Credentials::load(self.secret_file.as_deref(), files));
        loaded.map_err(anyhow::Error::msg)
    }
}
