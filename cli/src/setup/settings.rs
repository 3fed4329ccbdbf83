//! The texts of the settings files that `millrace setup` writes.

use super::directory::ADMINISTRATOR;
use std::path::Path;

pub(super) const INSTALLED: &str = "/etc/millrace";
const SCRAPE_CONFIG: &str = include_str!("../../../deploy/prometheus/prometheus.yml");
const CONTROLLER_PORT: u16 = 12092;
const BROKER_METRICS_PORT: u16 = 10092;
const CONTROLLER_METRICS_PORT: u16 = 11092;
const REGISTRY_PORT: u16 = 8081;
const REGISTRY_JOB: &str = "  - job_name: millrace-registry\n";

pub(super) struct Cluster {
    /// In the order of their ids, which begin at 1.
    pub(super) hosts: Vec<String>,
    /// So many of the first hosts have a controller.
    pub(super) controllers: usize,
    pub(super) is_secured: bool,
    /// Any host can run it. Clients and Prometheus are told of those that have a controller.
    pub(super) has_registry: bool,
}

impl Cluster {
    fn client_port(&self) -> u16 {
        if self.is_secured { 9093 } else { 9092 }
    }

    fn controller_addresses(&self) -> String {
        addresses(&self.hosts[..self.controllers], CONTROLLER_PORT).join(",")
    }

    fn registry_addresses(&self) -> Vec<String> {
        addresses(&self.hosts[..self.controllers], REGISTRY_PORT)
    }

    fn registry_urls(&self) -> Option<String> {
        let scheme = if self.is_secured { "https" } else { "http" };
        let urls = self.registry_addresses().into_iter();
        let urls = Vec::from_iter(urls.map(|it| format!("{scheme}://{it}")));
        self.has_registry.then(|| urls.join(","))
    }

    pub(super) fn registry_variable(&self) -> Option<String> {
        (self.registry_urls()).map(|it| format!("export MILLRACE_REGISTRY={it}\n"))
    }

    fn if_secured(&self, text: String) -> String {
        if self.is_secured { text } else { String::new() }
    }

    /// The names and texts of one host's files.
    pub(super) fn files_of(&self, index: usize) -> Vec<(&'static str, String)> {
        let mut files = vec![
            ("broker.toml", self.broker(index)),
            ("variables", self.variables(index)),
        ];
        if index < self.controllers {
            files.push(("controller.toml", self.controller(index)));
        }
        if self.has_registry {
            files.push(("registry.env", self.registry()));
        }
        files
    }

    fn registry(&self) -> String {
        let common = format!(
            "MILLRACE_BOOTSTRAP={}\nMILLRACE_REGISTRY_LISTEN=0.0.0.0:{REGISTRY_PORT}\n",
            addresses(&self.hosts, self.client_port()).join(",")
        );
        common
            + &self.if_secured(format!(
                "MILLRACE_COMMAND_CONFIG={INSTALLED}/registry.properties
MILLRACE_REGISTRY_CERT={INSTALLED}/listener.pem
MILLRACE_REGISTRY_KEY={INSTALLED}/listener.key
MILLRACE_METRICS_TOKEN_FILE={INSTALLED}/metrics.token
"
            ))
    }

    fn server(&self, index: usize, kind: &str, metrics_port: u16) -> String {
        let id = index + 1;
        let common = format!(
            r#"id = {id}
data = "/var/lib/millrace/{kind}"
metrics = "0.0.0.0:{metrics_port}"
secret_file = "{INSTALLED}/secret"
"#
        );
        common
            + &self.if_secured(format!(
                r#"tls_cert = "{INSTALLED}/cluster.pem"
tls_key = "{INSTALLED}/cluster.key"
tls_ca = "{INSTALLED}/cluster-ca.pem"
metrics_tls = true
metrics_token_file = "{INSTALLED}/metrics.token"
"#
            ))
    }

    fn controller(&self, index: usize) -> String {
        let peers = addresses(&self.hosts[..self.controllers], CONTROLLER_PORT);
        let peers = peers
            .iter()
            .zip(1..)
            .map(|(it, id): (_, usize)| format!("{id}={it}"));
        format!(
            "{}listen = \"0.0.0.0:{CONTROLLER_PORT}\"\npeers = \"{}\"\n",
            self.server(index, "controller", CONTROLLER_METRICS_PORT),
            Vec::from_iter(peers).join(",")
        )
    }

    fn broker(&self, index: usize) -> String {
        let host = &self.hosts[index];
        let port = self.client_port();
        let listeners = if self.is_secured {
            format!(
                r#"listeners = "SASL_SSL://0.0.0.0:{port}"
advertised_listeners = "SASL_SSL://{host}:{port}"
ssl_keystore_location = "{INSTALLED}/listener.pem"
ssl_key_location = "{INSTALLED}/listener.key"
ssl_truststore_location = "{INSTALLED}/listener-ca.pem"
authorizer_class_name = "standard"
super_users = "User:{ADMINISTRATOR}"
allow_quorum_changes = false
"#
            )
        } else {
            format!("listen = \"0.0.0.0:{port}\"\nadvertise = \"{host}:{port}\"\n")
        };
        format!(
            "{}controllers = \"{}\"\ntail_dir = \"/run/millrace\"\n{listeners}",
            self.server(index, "broker", BROKER_METRICS_PORT),
            self.controller_addresses()
        )
    }

    fn variables(&self, index: usize) -> String {
        let common = format!(
            "ID={}
HOST={}
export MILLRACE_BOOTSTRAP={}
export MILLRACE_CONTROLLERS={}
export MILLRACE_SECRET_FILE={INSTALLED}/secret
",
            index + 1,
            self.hosts[index],
            addresses(&self.hosts, self.client_port()).join(","),
            self.controller_addresses()
        );
        common
            + &self.registry_variable().unwrap_or_default()
            + &self.if_secured(format!(
                "export MILLRACE_TLS_CERT={INSTALLED}/cluster.pem
export MILLRACE_TLS_KEY={INSTALLED}/cluster.key
export MILLRACE_TLS_CA={INSTALLED}/cluster-ca.pem
export MILLRACE_COMMAND_CONFIG={INSTALLED}/admin.properties
export KCAT_CONFIG={INSTALLED}/admin.properties
"
            ))
    }

    /// Its paths are relative to the directory.
    pub(super) fn profile(&self) -> String {
        let common = format!(
            "bootstrap = \"{}\"\ncontrollers = \"{}\"\nsecret_file = \"secret\"\n",
            addresses(&self.hosts, self.client_port()).join(","),
            self.controller_addresses()
        );
        let credentials = r#"command_config = "admin.properties"
tls_cert = "cluster.pem"
tls_key = "cluster.key"
tls_ca = "cluster-ca.pem"
"#;
        let registry = self.registry_urls();
        let registry = registry.map_or_else(String::new, |it| format!("registry = \"{it}\"\n"));
        common + &registry + &self.if_secured(credentials.to_owned())
    }

    /// The shipped one, with this cluster's targets and credentials.
    pub(super) fn scrape_config(&self) -> String {
        let credentials = |authority: &str| {
            self.if_secured(format!(
                "    scheme: https
    tls_config: {{ca_file: {authority}-ca.pem}}
    authorization: {{credentials_file: metrics.token}}
"
            ))
        };
        let without_registry = SCRAPE_CONFIG.split_once(REGISTRY_JOB).map(|it| it.0);
        let text = without_registry.filter(|_| !self.has_registry);
        let jobs = [
            addresses(&self.hosts, BROKER_METRICS_PORT),
            addresses(&self.hosts[..self.controllers], CONTROLLER_METRICS_PORT),
            self.registry_addresses(),
        ];
        let mut jobs = jobs.iter();
        let lines = text.unwrap_or(SCRAPE_CONFIG).lines().skip(1).map(|line| {
            if line == REGISTRY_JOB.trim_end() {
                format!("{line}\n{}", credentials("listener"))
            } else if line.trim_start().starts_with("- job_name:") {
                format!("{line}\n{}", credentials("cluster"))
            } else if let Some((indent, _)) = line.split_once("- targets:") {
                let targets = jobs.next().expect("the file should have three jobs");
                format!("{indent}- targets: {targets:?}\n")
            } else {
                format!("{line}\n")
            }
        });
        lines.collect()
    }
}

/// A user's client settings. `ca` is the certificate of the listeners' CA.
pub(super) fn properties(user: &str, password: &str, ca: &Path) -> String {
    format!(
        "security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.username={user}
sasl.password={password}
ssl.ca.location={}
",
        ca.display()
    )
}

fn addresses(hosts: &[String], port: u16) -> Vec<String> {
    Vec::from_iter(hosts.iter().map(|host| format!("{host}:{port}")))
}
