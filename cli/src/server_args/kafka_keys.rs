//! What to do instead of writing a key of Kafka's server.properties in a TOML file.

use super::names::Server;
use config_tables::advice::in_milliseconds;
use config_tables::kafka_settings::{Change, kafka_settings};
use config_tables::topic_config::{BROKER_KEYS, topic_key};

/// Kafka's key, and the key that replaces it in a broker's file and in a controller's file. An empty string means none.
pub const EQUIVALENTS: &[(&str, &str, &str)] = &[
    ("advertised.listeners", "advertised_listeners", "advertise"),
    ("auto.leader.rebalance.enable", "", "leader_balance_seconds"),
    ("broker.id", "id", "id"),
    ("broker.rack", "rack", ""),
    ("broker.session.timeout.ms", "", "session_ms"),
    ("connections.max.idle.ms", "connections_max_idle_ms", ""),
    ("controller.quorum.bootstrap.servers", "controllers", "join"),
    ("controller.quorum.election.timeout.ms", "", "election_ms"),
    ("controller.quorum.voters", "controllers", "peers"),
    (
        "leader.imbalance.check.interval.seconds",
        "",
        "leader_balance_seconds",
    ),
    ("listeners", "listeners", "listen"),
    ("log.dir", "data", "data"),
    ("log.dirs", "data", "data"),
    ("metadata.log.dir", "", "data"),
    (
        "metadata.log.max.record.bytes.between.snapshots",
        "",
        "snapshot_log_bytes",
    ),
    ("node.id", "id", "id"),
    ("num.io.threads", "shards", ""),
    ("num.network.threads", "shards", ""),
    ("offsets.retention.minutes", "", "offsets_retention_minutes"),
    ("zookeeper.connect", "controllers", "peers"),
];

pub(crate) const ONE_DIRECTORY: &str =
    "a server has one data directory, so combine several disks with RAID or LVM";

/// `None` if Kafka has no such key. Underscores and dashes count as dots.
///
/// The value is shown only if it is a number: a line of server.properties may hold a password.
pub(crate) fn advice(key: &str, value: &str, server: Server) -> Option<String> {
    let name = key.to_lowercase().replace(['_', '-'], ".");
    let is_list = name.starts_with("log.dir") && value.contains(',');
    let advice = equivalent(&name, server)
        .map(|it| {
            if is_list {
                format!("{it}; {ONE_DIRECTORY}")
            } else {
                it
            }
        })
        .or_else(|| dynamic(&name, value))
        .or_else(|| unsupported(&name, server).map(str::to_owned))?;
    Some(format!("`{key}` is a Kafka setting: {advice}"))
}

fn equivalent(name: &str, server: Server) -> Option<String> {
    let (_, broker, controller) = *EQUIVALENTS.iter().find(|row| row.0 == name)?;
    Some(match (server, broker, controller) {
        (Server::Broker, "", key) => format!("set `{key}` in the controllers' files instead"),
        (Server::Controller, key, "") => format!("set `{key}` in the brokers' files instead"),
        (Server::Broker, key, _) | (Server::Controller, _, key) => format!("use `{key}` instead"),
    })
}

/// Settings that the controllers store for the whole cluster.
fn dynamic(name: &str, value: &str) -> Option<String> {
    let value = dynamic_value(name, value);
    let name = dynamic_key(name)?;
    Some(format!(
        "remove it, and run `millrace cluster config --set {name}={value}` once the cluster is up"
    ))
}

/// The cluster's config that replaces this key.
pub(crate) fn dynamic_key(name: &str) -> Option<&str> {
    let topic_default = topic_key(name).filter(|key| key.acts);
    let replacement = in_milliseconds(name).or(topic_default.and_then(|key| key.broker_key));
    let name = replacement.unwrap_or(name);
    let is_dynamic = BROKER_KEYS.iter().any(|key| key.name == name)
        || name.ends_with(".replication.throttled.rate");
    is_dynamic.then_some(name)
}

/// The value for the key that replaces this one, which may have another unit.
pub(crate) fn dynamic_value(name: &str, value: &str) -> String {
    let (unit, unit_ms) = match name.rsplit('.').next() {
        Some("hours") => ("h", 3_600_000),
        Some("minutes") => ("m", 60_000),
        _ => ("", 1),
    };
    match value.trim().trim_matches(['"', '\'']).parse::<i64>() {
        // Any negative time means no limit.
        Ok(..0) if unit_ms > 1 => "-1".to_owned(),
        Ok(number) => number.saturating_mul(unit_ms).to_string(),
        Err(_) => format!("VALUE{unit}"),
    }
}

pub(crate) fn unsupported(name: &str, server: Server) -> Option<&'static str> {
    if name == "process.roles" {
        return Some("remove it; millrace-broker and millrace-controller are separate programs");
    }
    let security = ["ssl.", "sasl.", "security.", "listener.", "authorizer."];
    if security.iter().any(|prefix| name.starts_with(prefix)) {
        return Some(match server {
            Server::Broker => {
                "remove it; keys and certificates are PEM or PKCS12 files, users are stored in the cluster, and brokers authenticate to each other with `secret_file` or `tls_cert`"
            }
            Server::Controller => {
                "remove it; clients connect only to brokers, and `secret_file`, `tls_cert`, `tls_key` and `tls_ca` secure the connections between servers"
            }
        });
    }
    let setting = kafka_settings().iter().find(|it| it.key.name == name)?;
    Some(match setting.change {
        Change::Constant | Change::Controller => "remove it; Millrace chooses this value itself",
        Change::Flag { .. } => "remove it; it is a setting of brokers",
        Change::Refused => "remove it; Millrace does not support it",
        Change::Fixed | Change::Kept | Change::Hidden => "remove it; Millrace has no equivalent",
    })
}
