//! The TLS settings, under Kafka's names. The doc comments of [`TlsSettings`] are the help text.

use super::mapping::MappingRules;
use anyhow::{anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use process_support::parse;
use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use std::fmt;
use std::path::PathBuf;

// A doc comment here would become the help text of the command.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsSettings {
    /// PEM or PKCS12 file with the certificate chain of the SSL and SASL_SSL listeners, and with its private key unless --ssl-key-location is set
    #[arg(long, global = true, env = "MILLRACE_SSL_KEYSTORE_LOCATION")]
    #[arg(value_name = "FILE", value_parser = parse::path())]
    pub ssl_keystore_location: Option<PathBuf>,
    /// PEM file with the private key of the listeners [default: the keystore]
    #[arg(long, global = true, env = "MILLRACE_SSL_KEY_LOCATION")]
    #[arg(value_name = "FILE", value_parser = parse::path())]
    pub ssl_key_location: Option<PathBuf>,
    /// PEM or PKCS12 file with the CAs of clients and of other brokers, or with their own certificates [default: the host's CAs, for brokers only]
    #[arg(long, global = true, env = "MILLRACE_SSL_TRUSTSTORE_LOCATION")]
    #[arg(value_name = "FILE", value_parser = parse::path())]
    pub ssl_truststore_location: Option<PathBuf>,
    /// Password of a PKCS12 keystore. Set it in the file or the variable, because other users can see flags
    #[arg(long, global = true, env = "MILLRACE_SSL_KEYSTORE_PASSWORD")]
    #[arg(value_name = "PASSWORD", hide_env_values = true)]
    pub ssl_keystore_password: Option<Password>,
    /// Password of an encrypted PKCS#8 key. Set it in the file or the variable, because other users can see flags
    #[arg(long, global = true, env = "MILLRACE_SSL_KEY_PASSWORD")]
    #[arg(value_name = "PASSWORD", hide_env_values = true)]
    pub ssl_key_password: Option<Password>,
    /// Password of a PKCS12 truststore. Set it in the file or the variable, because other users can see flags
    #[arg(long, global = true, env = "MILLRACE_SSL_TRUSTSTORE_PASSWORD")]
    #[arg(value_name = "PASSWORD", hide_env_values = true)]
    pub ssl_truststore_password: Option<Password>,
    /// Whether clients must present a certificate [default: none]
    #[arg(long, global = true, env = "MILLRACE_SSL_CLIENT_AUTH")]
    #[arg(value_name = "MODE", ignore_case = true)]
    pub ssl_client_auth: Option<ClientAuth>,
    /// Rules that map the subject of a client certificate to a user name, each `RULE:pattern/replacement/` with an optional L or U, or
    /// `DEFAULT` [default: DEFAULT]
    #[arg(long, global = true, env = "MILLRACE_SSL_PRINCIPAL_MAPPING_RULES")]
    #[arg(value_name = "RULE,...")]
    pub ssl_principal_mapping_rules: Option<String>,
    /// TLS versions to accept [default: TLSv1.2,TLSv1.3]
    #[arg(long, global = true, env = "MILLRACE_SSL_ENABLED_PROTOCOLS")]
    #[arg(value_name = "VERSION,...")]
    pub ssl_enabled_protocols: Option<String>,
    /// Format of the keystore, PEM or PKCS12 [default: detected from the content]
    #[arg(long, global = true, env = "MILLRACE_SSL_KEYSTORE_TYPE")]
    #[arg(value_name = "TYPE")]
    pub ssl_keystore_type: Option<String>,
    /// Format of the truststore, PEM or PKCS12 [default: detected from the content]
    #[arg(long, global = true, env = "MILLRACE_SSL_TRUSTSTORE_TYPE")]
    #[arg(value_name = "TYPE")]
    pub ssl_truststore_type: Option<String>,
    /// With `https`, a leader checks that a follower's certificate names its advertised host. Empty or `none` turns this off [default: https]
    #[arg(long, global = true, value_name = "ALGORITHM")]
    #[arg(env = "MILLRACE_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM")]
    pub ssl_endpoint_identification_algorithm: Option<String>,
}

// Doc comments on the variants would change the layout of the help text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

/// Its `Debug` output hides the value.
#[derive(Clone)]
pub struct Password(String);

impl Password {
    pub(super) fn expose(password: &Option<Password>) -> Option<&str> {
        password.as_ref().map(|it| it.0.as_str())
    }
}

impl From<String> for Password {
    /// Kafka trims passwords too. A variable that is filled from a file often ends in a newline.
    fn from(text: String) -> Password {
        Password(text.trim().to_owned())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Password(..)")
    }
}

impl TlsSettings {
    /// The checks that need no file.
    pub fn check_values(&self) -> anyhow::Result<()> {
        self.mapping_rules()?;
        self.protocol_versions()?;
        self.verifies_host_name()?;
        self.check_store_types()
    }

    pub(super) fn mapping_rules(&self) -> anyhow::Result<MappingRules> {
        let rules = self.ssl_principal_mapping_rules.as_deref();
        MappingRules::parse(rules.unwrap_or("DEFAULT"))
            .map_err(|error| anyhow!("invalid --ssl-principal-mapping-rules: {error}"))
    }

    pub(super) fn protocol_versions(
        &self,
    ) -> anyhow::Result<Vec<&'static SupportedProtocolVersion>> {
        let names = self.ssl_enabled_protocols.as_deref();
        let mut versions = Vec::new();
        for name in parse::items(names.unwrap_or("TLSv1.2,TLSv1.3")) {
            versions.push(match name {
                "TLSv1.2" => &TLS12,
                "TLSv1.3" => &TLS13,
                _ => bail!(
                    "--ssl-enabled-protocols names {name:?}, but only TLSv1.2 and TLSv1.3 are supported"
                ),
            });
        }
        ensure!(
            !versions.is_empty(),
            "--ssl-enabled-protocols is empty: name TLSv1.2, TLSv1.3 or both"
        );
        Ok(versions)
    }

    pub(super) fn verifies_host_name(&self) -> anyhow::Result<bool> {
        let algorithm = self.ssl_endpoint_identification_algorithm.as_deref();
        match algorithm.unwrap_or("https").trim().to_lowercase().as_str() {
            "https" => Ok(true),
            "" | "none" => Ok(false),
            other => bail!(
                "--ssl-endpoint-identification-algorithm is {other:?}, but must be https, none or empty"
            ),
        }
    }

    pub(super) fn check_store_types(&self) -> anyhow::Result<()> {
        for (store, format) in [
            ("keystore", &self.ssl_keystore_type),
            ("truststore", &self.ssl_truststore_type),
        ] {
            let format = format.as_deref().unwrap_or("PEM").trim().to_uppercase();
            // Java reads a PKCS12 file under the type JKS too, and keytool writes PKCS12 whatever the file's name.
            ensure!(
                ["PEM", "PKCS12", "JKS"].contains(&format.as_str()),
                "--ssl-{store}-type is {format:?}, but only PEM and PKCS12 are supported: convert the {store} with `keytool -importkeystore -deststoretype PKCS12`"
            );
        }
        Ok(())
    }
}
