//! The files of `millrace dev --secure`, in `DIR/security`, which only its owner can enter: the certificates, the administrator's
//! password, and the settings with which clients log in as the administrator.

use super::layout::{Cluster, Kind, replace_file};
use anyhow::{Context, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Command;

pub(super) const ADMINISTRATOR: &str = "admin";
pub(super) const PASSWORD_FILE: &str = "admin.password";
pub(super) const JAVA_FILE: &str = "client.properties";
const LIBRDKAFKA_FILE: &str = "librdkafka.properties";
const CA_FILE: &str = "ca.pem";
/// The key and the certificate that all brokers share.
const KEYSTORE_FILE: &str = "broker.pem";

pub(super) fn path(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.data.join("security").join(name)
}

/// Existing certificates and an existing password stay, so that clients keep working after a restart.
pub(super) fn prepare(cluster: &Cluster) -> Result<()> {
    let directory = path(cluster, "");
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory);
    created.with_context(|| format!("cannot create {}", directory.display()))?;
    let write = |name: &str, text: &str| replace_file(&path(cluster, name), text, 0o600);
    let exists = |name: &str| fs::metadata(path(cluster, name)).is_ok_and(|file| file.len() > 0);
    if !exists(CA_FILE) || !exists(KEYSTORE_FILE) {
        let (ca, keystore) = certificates().context("cannot generate the certificates")?;
        write(CA_FILE, &ca)?;
        write(KEYSTORE_FILE, &keystore)?;
    }
    if !exists(PASSWORD_FILE) {
        let password = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>());
        write(PASSWORD_FILE, &format!("{password}\n"))?;
    }
    let password = crate::password::read(Some(&path(cluster, PASSWORD_FILE)))?;
    let brokers = cluster.members_of(Kind::Broker).into_iter();
    let bootstrap: Vec<String> = brokers.map(|it| cluster.address(it)).collect();
    let common = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n",
        bootstrap.join(",")
    );
    let ca = path(cluster, CA_FILE).display().to_string();
    let quoted = password.replace('\\', "\\\\").replace('"', "\\\"");
    let java = format!(
        "{common}sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{ADMINISTRATOR}\" password=\"{}\";\nssl.truststore.type=PEM\nssl.truststore.location={}\n",
        java_escaped(&quoted),
        java_escaped(&ca)
    );
    write(JAVA_FILE, &java)?;
    let librdkafka = format!(
        "{common}sasl.username={ADMINISTRATOR}\nsasl.password={password}\nssl.ca.location={ca}\n"
    );
    write(LIBRDKAFKA_FILE, &librdkafka)
}

/// Gives a broker one SASL_SSL listener, which also carries replication, and the authorizer.
pub(super) fn configure_broker(cluster: &Cluster, address: &str, command: &mut Command) {
    let listener = format!("SASL_SSL://{address}");
    command.args([
        "--listeners",
        &listener,
        "--advertised-listeners",
        &listener,
    ]);
    command.args(["--inter-broker-listener-name", "SASL_SSL"]);
    command
        .arg("--ssl-keystore-location")
        .arg(path(cluster, KEYSTORE_FILE));
    command
        .arg("--ssl-truststore-location")
        .arg(path(cluster, CA_FILE));
    command.args([
        "--sasl-enabled-mechanisms",
        "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN",
    ]);
    command.args(["--authorizer-class-name", "standard"]);
    command.args(["--super-users", &format!("User:{ADMINISTRATOR}")]);
}

/// How clients connect. It names files, so that the password reaches no terminal and no CI log.
pub(super) fn instructions(cluster: &Cluster) -> String {
    let [java, librdkafka, ca, password] = [JAVA_FILE, LIBRDKAFKA_FILE, CA_FILE, PASSWORD_FILE]
        .map(|name| {
            let path = path(cluster, name).display().to_string();
            shlex::try_quote(&path).map_or_else(|_| path.clone(), String::from)
        });
    format!(
        "security: SASL_SSL with SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN; only the user {ADMINISTRATOR} has access until you create ACLs\n  \
         millrace:    export MILLRACE_COMMAND_CONFIG={java}\n  \
         Java tools:  --command-config {java}\n  \
         librdkafka:  kcat -F {librdkafka}\n  \
         CA:          {ca}\n  \
         password:    {password}\n"
    )
}

/// The CA's certificate and the brokers' keystore. The CA's key is discarded, so a client that trusts this CA trusts only loopback.
fn certificates() -> Result<(String, String), rcgen::Error> {
    let ca_key = KeyPair::generate()?;
    let mut ca = CertificateParams::default();
    ca.distinguished_name
        .push(DnType::CommonName, "Millrace development CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca_pem = ca.self_signed(&ca_key)?.pem();

    let key = KeyPair::generate()?;
    let mut broker = CertificateParams::new(["localhost", "127.0.0.1"].map(String::from))?;
    broker
        .distinguished_name
        .push(DnType::CommonName, "localhost");
    broker.use_authority_key_identifier_extension = true;
    broker.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = broker.signed_by(&key, &Issuer::new(ca, ca_key))?;
    Ok((ca_pem, key.serialize_pem() + &certificate.pem()))
}

/// Java reads a properties file as Latin-1, with backslash escapes.
fn java_escaped(text: &str) -> String {
    let units = text.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(b'\\') => "\\\\".to_owned(),
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    units.collect()
}
