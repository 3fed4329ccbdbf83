//! `millrace setup`: writes what the hosts of a cluster need in `/etc/millrace`.
//!
//! ```text
//! DIR/hosts, DIR/mode     with DIR/has-registry, what earlier runs were given
//! DIR/*                   the CAs' keys, the originals of shared files, and the operator's profile
//! DIR/HOST/*              the files of one host
//! ```

pub(crate) mod directory;
mod kubernetes;
pub(crate) mod registry_user;
mod settings;
mod store;

use self::directory::{ADMINISTRATOR, AUTHORITIES, Directory};
use self::settings::Cluster;
use crate::profile::Output;
use crate::profile::store_flags::StoreFlags;
use anyhow::{Context, Result, ensure};
use clap::Args;
use process_support::parse;
use serde_json::json;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

const CONTROLLERS_MAX: usize = 3;
const SECURED: &str = "secured cluster";
const PLAINTEXT: &str = "plaintext cluster";

#[derive(Args)]
pub(crate) struct Arguments {
    /// Names or IPv4 addresses of the hosts. In a new cluster the first three get controllers, or the first of fewer
    #[arg(value_name = "HOST", value_parser = parse_host)]
    hosts: Vec<String>,
    /// The directory to write to. Keep it safe: it has all of the cluster's keys
    #[arg(long, value_name = "DIR", default_value = "millrace-cluster", value_parser = parse::path())]
    dir: PathBuf,
    /// Issue new certificates for all hosts. They last a year
    #[arg(long)]
    renew: bool,
    /// Set up a new cluster without TLS, logins and ACLs. Anyone who reaches it can read and delete everything
    #[arg(long)]
    plaintext: bool,
    /// Add the schema registry's files to a cluster from before version 0.6.0. A new one has them
    #[arg(long, conflicts_with = "kubernetes")]
    with_registry: bool,
    /// Write the Secrets of the Helm chart for this namespace, instead of the files of hosts
    #[arg(long, value_name = "NAMESPACE", value_parser = parse_label, conflicts_with_all = ["hosts", "plaintext", "location"])]
    kubernetes: Option<String>,
    /// The name of the Helm release
    #[arg(long, value_name = "NAME", default_value = "millrace", value_parser = parse_label, requires = "kubernetes")]
    release: String,
    #[command(flatten)]
    store: Box<StoreFlags>,
    #[command(flatten)]
    output: Output,
}

/// The name becomes a directory, and appears in TOML and shell files.
fn parse_host(text: &str) -> Result<String, String> {
    let is_label = |it: &str| {
        it.starts_with(|first: char| first.is_ascii_alphanumeric())
            && it
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_address = text.bytes().all(|it| it.is_ascii_digit() || it == b'.');
    if text.len() > 253
        || !text.split('.').all(is_label)
        || is_address && text.parse::<Ipv4Addr>().is_err()
    {
        return Err("expected one host name or IPv4 address, without a port".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

fn parse_label(text: &str) -> Result<String, String> {
    if text.contains('.') || parse_host(&format!("{text}.svc")).is_err() {
        return Err("expected letters, digits and dashes".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    match &arguments.kubernetes {
        Some(namespace) => set_up_release(namespace, arguments),
        None => set_up_hosts(arguments),
    }
}

fn set_up_release(namespace: &str, arguments: &Arguments) -> Result<()> {
    let is_new = Directory(arguments.dir.clone()).read("mode")?.is_none();
    ensure!(
        !(is_new && arguments.renew),
        "{} has no cluster to renew; run this beside the release's directory",
        arguments.dir.display()
    );
    let root = Directory::create(std::path::absolute(&arguments.dir)?)?;
    let release = kubernetes::Release {
        name: &arguments.release,
        namespace,
    };
    root.claim(&format!("Kubernetes release {namespace}/{}", release.name))?;
    release.write_secrets(&root, arguments.renew)?;
    let file = root.0.join(kubernetes::FILE);
    let text = format!(
        "wrote the Secrets of {} cluster; to apply them, run:\nkubectl apply --server-side -f {}\n",
        if is_new { "a new" } else { "the existing" },
        process_support::shell::quoted(&file)
    );
    let object = json!({"directory": root.0.to_string_lossy(), "secrets": file.to_string_lossy()});
    arguments.output.format().print(&text, &object)
}

fn set_up_hosts(arguments: &Arguments) -> Result<()> {
    let known = Directory(arguments.dir.clone()).read("hosts")?;
    ensure!(
        known.is_some() || !arguments.hosts.is_empty(),
        "{} has no cluster yet; name its hosts",
        arguments.dir.display()
    );
    let store_values = arguments.store.values()?;
    let root = Directory::create(std::path::absolute(&arguments.dir)?)?;
    let cluster = extend_cluster(&root, known.as_deref(), arguments)?;
    let has_new_store = !store_values.is_empty();
    let store = store::Store::remember(&root, store_values)?;
    let mut shared = vec![("secret".to_owned(), root.random_text("secret")?)];
    let mut authorities = Vec::new();
    if cluster.is_secured {
        for kind in AUTHORITIES {
            let (authority, certificate) = root.authority(kind)?;
            shared.push((format!("{kind}-ca.pem"), certificate));
            authorities.push((kind, authority));
        }
        let password = root.random_text("admin.password")?;
        let properties = |directory: &Path| {
            settings::properties(
                ADMINISTRATOR,
                password.trim(),
                &directory.join("listener-ca.pem"),
            )
        };
        root.write("admin.properties", &properties(&root.0))?;
        shared.push((
            "admin.properties".to_owned(),
            properties(settings::INSTALLED.as_ref()),
        ));
        shared.push(("admin.password".to_owned(), password));
        if cluster.has_registry {
            let password = root.random_text("registry.password")?;
            let ca = Path::new(settings::INSTALLED).join("listener-ca.pem");
            let properties = settings::properties(registry_user::NAME, password.trim(), &ca);
            shared.push(("registry.properties".to_owned(), properties));
            shared.push(("registry.password".to_owned(), password));
        }
        shared.push((
            "metrics.token".to_owned(),
            root.random_text("metrics.token")?,
        ));
        root.certify(
            "cluster",
            &authorities[0].1,
            &[ADMINISTRATOR],
            arguments.renew,
        )?;
    }
    root.write("profile.toml", &(cluster.profile() + &store.profile()))?;
    root.write("prometheus.yml", &cluster.scrape_config())?;
    for (index, host) in cluster.hosts.iter().enumerate() {
        let directory = Directory::create(root.0.join(host))?;
        for (name, text) in &shared {
            directory.write(name, text)?;
        }
        for (kind, authority) in &authorities {
            directory.certify(kind, authority, &[host], arguments.renew)?;
        }
        let is_new = directory.read("broker.toml")?.is_none();
        // The operator may have edited these.
        for (name, text) in cluster.files_of(index) {
            directory.read_or_create(name, || Ok(text))?;
        }
        if let Some(line) = cluster
            .registry_variable()
            .filter(|_| arguments.with_registry)
        {
            let variables = directory.read("variables")?.unwrap_or_default();
            if !variables.contains("MILLRACE_REGISTRY=") {
                directory.write("variables", &format!("{}\n{line}", variables.trim_end()))?;
            }
        }
        if is_new || has_new_store {
            store.install(&root, &directory)?;
        }
    }
    let text = format!(
        "{} {}:\n{}wrote a directory for each host in {}\ninstall its files in {} on that host, as docs/deploy/linux.md shows\n",
        if known.is_some() { "existing" } else { "new" },
        if cluster.is_secured {
            SECURED
        } else {
            PLAINTEXT
        },
        root.read("hosts")?.unwrap_or_default(),
        root.0.display(),
        settings::INSTALLED
    );
    let object = json!({
        "directory": root.0.to_string_lossy(),
        "hosts": cluster.hosts,
        "controllers": cluster.hosts[..cluster.controllers],
        "secured": cluster.is_secured,
    });
    arguments.output.format().print(&text, &object)
}

/// `known` has a line for each host: its id, its name, and for some the word `controller`.
fn extend_cluster(root: &Directory, known: Option<&str>, arguments: &Arguments) -> Result<Cluster> {
    let was_plaintext = root.read("mode")?.is_some_and(|it| it.trim() == PLAINTEXT);
    let is_secured = !(arguments.plaintext || was_plaintext);
    ensure!(
        is_secured || !arguments.renew,
        "a plaintext cluster has no certificates"
    );
    root.claim(if is_secured { SECURED } else { PLAINTEXT })?;
    let mut hosts = Vec::new();
    let mut controllers = 0;
    for line in known.unwrap_or_default().lines() {
        let mut words = line.split_whitespace();
        let id = (hosts.len() + 1).to_string();
        let host = words.next().filter(|it| *it == id).and(words.next());
        let host = host.and_then(|it| parse_host(it).ok());
        hosts.push(host.with_context(|| {
            format!("the file `hosts` lacks its line for id {id}; retired hosts must stay in it")
        })?);
        controllers += words.count().min(1);
    }
    for host in &arguments.hosts {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    ensure!(!hosts.is_empty(), "name the cluster's hosts");
    if controllers == 0 {
        controllers = if hosts.len() >= CONTROLLERS_MAX {
            CONTROLLERS_MAX
        } else {
            1
        };
    }
    let lines = hosts.iter().enumerate().map(|(index, host)| {
        let role = if index < controllers {
            " controller"
        } else {
            ""
        };
        format!("{} {host}{role}\n", index + 1)
    });
    // The hosts of an older cluster may have files of these names that the operator has written.
    if known.is_none() || arguments.with_registry {
        root.write("has-registry", "")?;
    }
    root.write("hosts", &String::from_iter(lines))?;
    Ok(Cluster {
        hosts,
        controllers,
        is_secured,
        has_registry: root.read("has-registry")?.is_some(),
    })
}
