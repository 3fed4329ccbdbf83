//! `millrace convert`: turns a server.properties of Kafka into settings and cluster configs.

pub(crate) mod acceptance;

use self::acceptance::{Proposal, judge};
use crate::input;
use crate::profile::Output;
use crate::server_args::file::{LISTENER_PREFIX, setting};
use crate::server_args::kafka_keys::{
    EQUIVALENTS, ONE_DIRECTORY, dynamic_key, dynamic_value, unsupported,
};
use crate::server_args::names::Server;
use anyhow::{Result, ensure};
use clap::{Args, Command};
use config_tables::advice::broker_warning;
use config_tables::topic_config::check_broker_config;
use controlplane::config::Peers;
use dataplane::security::authorizer::STANDARD_AUTHORIZER;
use dataplane::security::overrides::flag_name;
use kafka_client::configs::parse_properties;
use process_support::printable::printable_lines;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Arguments {
    /// The server.properties of one Kafka server, or - for stdin
    file: PathBuf,
    #[command(flatten)]
    output: Output,
}

/// Those for ZooKeeper have the rules of the standard one.
const KAFKA_AUTHORIZERS: [&str; 3] = [
    STANDARD_AUTHORIZER,
    "kafka.security.authorizer.AclAuthorizer",
    "kafka.security.auth.SimpleAclAuthorizer",
];

type Values = BTreeMap<String, String>;

/// Why a key has no counterpart. It must not quote a value that could be a password.
type Converted = Result<(), String>;

struct Converter<'a> {
    properties: &'a Values,
    /// The key that is being converted.
    key: &'a str,
    broker_flags: Command,
    broker: Vec<Proposal>,
    controller: Vec<Proposal>,
    cluster: Values,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    // Kafka reads the file as Latin-1, which does no harm in a comment.
    let properties = input::parse_bytes(&arguments.file, |bytes| {
        let values = Values::from_iter(parse_properties(&String::from_utf8_lossy(bytes))?.values);
        let is_lost = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
        if let Some((key, _)) = values.iter().find(|it| is_lost(it.0) || is_lost(it.1)) {
            anyhow::bail!("`{key}` is not UTF-8 text; save the file as UTF-8");
        }
        Ok(values)
    })?;
    let mut converter = Converter {
        properties: &properties,
        key: "",
        broker_flags: crate::broker::command(),
        broker: Vec::new(),
        controller: Vec::new(),
        cluster: Values::new(),
    };
    let mut left = Values::new();
    for (key, value) in &properties {
        converter.key = key;
        if let Err(reason) = converter.convert(key, value) {
            left.insert(
                key.clone(),
                reason.trim_start_matches("remove it; ").to_owned(),
            );
        }
    }
    let mut accepted = |server, proposals: &[Proposal]| {
        let verdict = judge(server, proposals);
        left.extend(verdict.refused);
        verdict.accepted
    };
    let mut controller = accepted(Server::Controller, &converter.controller);
    let broker = accepted(Server::Broker, &converter.broker);
    let cluster = converter.cluster;
    remove_id_of_non_voter(&mut controller);
    let lines = |values: &Values, line: fn(&str, &str) -> String| {
        String::from_iter(values.iter().map(|(key, value)| line(key, value) + "\n"))
    };
    let text = format!(
        "# broker.toml\n{}\n# controller.toml\n{}\n# For `millrace cluster config --import FILE`\n{}\n# Not converted\n{}",
        lines(&broker, toml_line),
        lines(&controller, toml_line),
        lines(&cluster, |key, value| format!("{key}={value}")),
        lines(&left, |key, reason| format!(
            "# {}: {reason}",
            key.escape_debug()
        )),
    );
    let object = json!({
        "broker": broker,
        "controller": controller,
        "cluster_configs": cluster,
        "not_converted": left,
    });
    arguments
        .output
        .format()
        .print(&printable_lines(&text), &object)?;
    let is_proposed = converter.broker.iter().any(|it| it.name == "listeners");
    let has_listeners = is_proposed || left.contains_key("listeners");
    ensure!(
        !has_listeners || broker.contains_key("listeners"),
        "the listeners are not converted, so the broker would listen on loopback in plaintext; \
         correct them, and repeat the command"
    );
    Ok(())
}

/// A controller refuses an id that is not among its peers, as that of a pure broker is.
fn remove_id_of_non_voter(controller: &mut Values) {
    let id = controller.get("id").and_then(|it| it.trim().parse().ok());
    let peers = (controller.get("peers")).and_then(|it| it.parse::<Peers>().ok());
    if (id.zip(peers)).is_some_and(|(id, peers)| !peers.0.contains_key(&id)) {
        controller.remove("id");
    }
}

fn toml_line(key: &str, value: &str) -> String {
    let number = value
        .parse()
        .ok()
        .filter(|it: &i64| it.to_string() == value);
    let value = number.map_or_else(|| toml::Value::from(value), toml::Value::Integer);
    let line = toml::Table::from_iter([(key.to_owned(), value)]).to_string();
    line.trim_end().to_owned()
}

impl Converter<'_> {
    fn convert(&mut self, key: &str, value: &str) -> Converted {
        if value.contains("${") {
            return Err(
                "its value comes from a config provider; write the value itself".to_owned(),
            );
        }
        match key {
            "listeners" => self.listeners(value, "listeners", "listen"),
            "advertised.listeners" => self.listeners(value, "advertised_listeners", "advertise"),
            // The listeners are divided by it.
            "controller.listener.names" => Ok(()),
            "listener.security.protocol.map" => {
                let own = items(value).filter(|it| !self.is_of_controller(it));
                let own = Vec::from_iter(own).join(",");
                self.set_broker("listener_security_protocol_map", &own);
                Ok(())
            }
            "authorizer.class.name" => self.authorizer(value.trim()),
            "controller.quorum.voters" => self.voters(value),
            "controller.quorum.bootstrap.servers" => {
                self.set_broker("controllers", value);
                Err("it became the broker's `controllers`; give the controllers `peers`".to_owned())
            }
            "zookeeper.connect" => {
                Err("set `controllers` and `peers`; Millrace has its own controllers".to_owned())
            }
            "log.dir" | "log.dirs" | "metadata.log.dir" => self.directory(key, value),
            "num.io.threads" | "num.network.threads" => {
                Err("a broker has one thread for each core, unless you set `shards`".to_owned())
            }
            "auto.leader.rebalance.enable" | "leader.imbalance.check.interval.seconds" => {
                self.leader_balance();
                Ok(())
            }
            _ if key.ends_with("store.location") && self.is_java_keystore(key, value) => Err(
                "convert the JKS file to PEM or PKCS12 with keytool, and set this key".to_owned(),
            ),
            _ => self.convert_by_table(key, value),
        }
    }

    fn convert_by_table(&mut self, key: &str, value: &str) -> Converted {
        if let Some((_, broker, controller)) = EQUIVALENTS.iter().find(|it| it.0 == key) {
            if !broker.is_empty() {
                self.set_broker(broker, value);
            }
            if !controller.is_empty() {
                self.set_controller(controller, value);
            }
            return Ok(());
        }
        let of_listener = key
            .strip_prefix(LISTENER_PREFIX)
            .and_then(|it| it.split_once('.'));
        if of_listener.is_some_and(|(name, _)| self.is_of_controller(name)) {
            return Err("the controllers use `secret_file` and `tls_cert` instead".to_owned());
        }
        let flag = flag_name(of_listener.map_or(key, |(_, rest)| rest));
        if key.contains('.') && setting(&self.broker_flags, &flag).is_some() {
            let name = of_listener.map_or_else(|| flag.replace('-', "_"), |_| key.to_owned());
            self.broker.push(self.proposal(&name, value));
            return Ok(());
        }
        match dynamic_key(key) {
            Some(name) => self.set_cluster(key, name, value),
            None => Err(unsupported(key, Server::Broker)
                .unwrap_or("Kafka 4.4 has no such key")
                .to_owned()),
        }
    }

    fn proposal(&self, name: &str, value: &str) -> Proposal {
        Proposal {
            name: name.to_owned(),
            value: value.to_owned(),
            kafka_key: self.key.to_owned(),
        }
    }

    fn set_broker(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.broker.push(self.proposal(name, value));
        }
    }

    fn set_controller(&mut self, name: &str, value: &str) {
        self.controller.push(self.proposal(name, value));
    }

    /// As in Kafka, the key with the smallest unit wins.
    fn set_cluster(&mut self, key: &str, name: &str, value: &str) -> Converted {
        let finer = [name.to_owned(), key.replace(".hours", ".minutes")];
        if let Some(other) = finer
            .iter()
            .find(|it| *it != key && self.properties.contains_key(*it))
        {
            return Err(format!("{other} overrides it"));
        }
        let has_unit = key.ends_with(".hours") || key.ends_with(".minutes");
        let value = if has_unit && key != name {
            dynamic_value(key, value)
        } else {
            value.to_owned()
        };
        check_broker_config(name, &value)?;
        if let Some(warning) = broker_warning(name, &value) {
            crate::output::note(&format!("warning: {warning}"));
        }
        self.cluster.insert(name.to_owned(), value);
        Ok(())
    }

    /// An unknown one is replaced too, because a broker without any would allow everything.
    fn authorizer(&mut self, class: &str) -> Converted {
        if class.is_empty() {
            return Ok(());
        }
        self.set_broker("authorizer_class_name", "standard");
        if KAFKA_AUTHORIZERS.contains(&class) {
            return Ok(());
        }
        Err("the standard authorizer takes its place; write its rules as ACLs".to_owned())
    }

    fn listeners(&mut self, value: &str, broker_key: &str, controller_key: &str) -> Converted {
        let (controllers, brokers): (Vec<_>, Vec<_>) =
            items(value).partition(|it| self.is_of_controller(it));
        if let Some((_, address)) = controllers.first().and_then(|it| it.split_once("://")) {
            let host = if address.starts_with(':') {
                "0.0.0.0"
            } else {
                ""
            };
            self.set_controller(controller_key, &format!("{host}{address}"));
        }
        self.set_broker(broker_key, &brokers.join(","));
        Ok(())
    }

    /// `item` begins with a listener's name and a colon.
    fn is_of_controller(&self, item: &str) -> bool {
        let names = self.properties.get("controller.listener.names");
        let name = item.split(':').next().unwrap_or_default();
        items(names.map_or("", String::as_str)).any(|it| it.eq_ignore_ascii_case(name))
    }

    fn voters(&mut self, value: &str) -> Converted {
        let voters: Option<Vec<_>> = items(value).map(|it| it.split_once('@')).collect();
        let voters = voters.ok_or("its items are not ID@HOST:PORT")?;
        let addresses = Vec::from_iter(voters.iter().map(|(_, address)| *address));
        self.set_broker("controllers", &addresses.join(","));
        if voters.iter().any(|(id, _)| *id == "0") {
            return Err("set `peers` with other ids, because they begin at 1".to_owned());
        }
        let peers = Vec::from_iter(voters.iter().map(|(id, address)| format!("{id}={address}")));
        self.set_controller("peers", &peers.join(","));
        Ok(())
    }

    /// Kafka does not start with other files in its directory, so Millrace gets one beside it.
    fn directory(&mut self, key: &str, value: &str) -> Converted {
        if key == "log.dir" && self.properties.contains_key("log.dirs") {
            return Err("log.dirs overrides it".to_owned());
        }
        if items(value).count() != 1 {
            return Err(format!("set `data`; {ONE_DIRECTORY}"));
        }
        let beside =
            |server: &str| format!("{}-millrace/{server}", value.trim_end_matches([',', '/']));
        self.set_controller("data", &beside("controller"));
        if key != "metadata.log.dir" {
            self.set_broker("data", &beside("broker"));
        }
        Ok(())
    }

    fn leader_balance(&mut self) {
        let switch = self.properties.get("auto.leader.rebalance.enable");
        let seconds = if switch.is_some_and(|it| it.eq_ignore_ascii_case("false")) {
            Some("0".to_owned())
        } else {
            self.properties
                .get("leader.imbalance.check.interval.seconds")
                .cloned()
        };
        if let Some(seconds) = seconds {
            self.set_controller("leader_balance_seconds", &seconds);
        }
    }

    fn is_java_keystore(&self, key: &str, path: &str) -> bool {
        let kind = self.properties.get(&key.replace(".location", ".type"));
        kind.map_or(path.ends_with(".jks"), |it| it.eq_ignore_ascii_case("jks"))
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}
