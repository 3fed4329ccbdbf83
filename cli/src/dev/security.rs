//! The files of `millrace dev --secure`, in `DIR/security`, which only its owner can enter: the certificates, the administrator's
//! password, and the settings with which clients log in as the administrator.

use crate::certificates::Authority;
use crate::files::replace_file;
use crate::local_cluster::layout::{Cluster, Kind};
use crate::output;
use crate::setup::directory::ADMINISTRATOR;
use anyhow::{Context, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use process_support::shell::quoted;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Command;

pub(super) const PASSWORD_FILE: &str = "admin.password";
pub(super) const JAVA_FILE: &str = "client.properties";
const LIBRDKAFKA_FILE: &str = "librdkafka.properties";
const CA_FILE: &str = "ca.pem";
/// The key and the certificate that all brokers share.
pub(super) const KEYSTORE_FILE: &str = "broker.pem";
const LOOPBACK_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
/// The certificate's other names, one on each line.
const NAMES_FILE: &str = "broker.names";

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
    let stored = fs::read_to_string(path(cluster, NAMES_FILE)).unwrap_or_default();
    let mut names = Vec::from_iter(stored.lines());
    let advertised = cluster.external.as_ref().map(|it| it.host.as_str());
    let new_name = advertised.filter(|it| !LOOPBACK_NAMES.contains(it) && !names.contains(it));
    names.extend(new_name);
    if let Some(name) = new_name.filter(|_| exists(CA_FILE)) {
        output::note(&format!(
            "warning: the certificate did not name {name}, so it has a new CA; clients need the new {}",
            path(cluster, CA_FILE).display()
        ));
    }
    if new_name.is_some() || !exists(CA_FILE) || !exists(KEYSTORE_FILE) {
        let (ca, keystore) = certificates(&names).context("cannot generate the certificates")?;
        write(CA_FILE, &ca)?;
        write(KEYSTORE_FILE, &keystore)?;
    }
    if new_name.is_some() {
        write(NAMES_FILE, &(names.join("\n") + "\n"))?;
    }
    if !exists(PASSWORD_FILE) {
        let password = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>());
        write(PASSWORD_FILE, &format!("{password}\n"))?;
    }
    let password = crate::password::read(Some(&path(cluster, PASSWORD_FILE)))?;
    let brokers = cluster.members_of(Kind::Broker).into_iter();
    let bootstrap: Vec<String> = brokers.map(|it| cluster.client_address(it)).collect();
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

/// Gives a broker the certificates and mechanisms for its SASL_SSL listeners, and the authorizer.
pub(super) fn configure_broker(cluster: &Cluster, command: &mut Command) {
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
        .map(|name| quoted(path(cluster, name)));
    // The advertised address in the properties files may not be reachable from this host.
    let millrace = match cluster.external {
        Some(_) => format!("--profile {}", quoted(cluster.profile_file())),
        None => format!("export MILLRACE_COMMAND_CONFIG={java}"),
    };
    format!(
        "security: SASL_SSL with SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN; only the user {ADMINISTRATOR} has access until you create ACLs\n  \
         millrace:    {millrace}\n  \
         Java tools:  --command-config {java}\n  \
         librdkafka:  kcat -F {librdkafka}\n  \
         CA:          {ca}\n  \
         password:    {password}\n"
    )
}

/// The same as [`instructions`], for programs.
pub(super) fn json(cluster: &Cluster) -> Value {
    let file = |name| path(cluster, name).to_string_lossy().into_owned();
    json!({
        "protocol": "SASL_SSL",
        "mechanism": "SCRAM-SHA-512",
        "user": ADMINISTRATOR,
        "password_file": file(PASSWORD_FILE),
        "ca_file": file(CA_FILE),
        "java_properties": file(JAVA_FILE),
        "librdkafka_properties": file(LIBRDKAFKA_FILE),
    })
}

/// The CA's certificate and the brokers' keystore. The CA's key is discarded, so a client that
/// trusts this CA trusts only loopback and `names`.
fn certificates(names: &[&str]) -> Result<(String, String), rcgen::Error> {
    let authority = Authority::new("Millrace development CA", rcgen::KeyPair::generate()?);
    let issued = authority.issue(&[&LOOPBACK_NAMES[..], names].concat(), None)?;
    Ok((authority.certificate()?, issued.key + &issued.certificate))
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
