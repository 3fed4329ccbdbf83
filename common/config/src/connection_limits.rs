//! The names and values of the dynamic broker configs that limit connections (KIP-308, KIP-402, KIP-612).

use crate::config_key::trimmed;
use std::net::IpAddr;

pub const MAX_CONNECTIONS: &str = "max.connections";
pub const MAX_CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
pub const MAX_CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";
pub const MAX_CONNECTION_CREATION_RATE: &str = "max.connection.creation.rate";

/// Splits `listener.name.<listener>.<key>`, for the two keys that can be set for one listener.
pub fn split_listener_key(name: &str) -> Option<(&str, &str)> {
    let (listener, key) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let is_limit = matches!(key, MAX_CONNECTIONS | MAX_CONNECTION_CREATION_RATE);
    // Kafka reads the key only with the listener's name in lower case.
    let is_name = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    let has_name = (1..=255).contains(&listener.len()) && listener.bytes().all(is_name);
    (is_limit && has_name).then_some((listener, key))
}

/// Parses `ADDRESS:COUNT,...`. Kafka also resolves host names; here no config makes a server look up a name.
pub fn parse_overrides(value: &str) -> Option<Vec<(IpAddr, u32)>> {
    let entries = value.split(',').filter(|it| !trimmed(it).is_empty());
    let parse = |entry: &str| {
        let (address, count) = entry.rsplit_once(':')?;
        let address = trimmed(address);
        let in_brackets = address
            .strip_prefix('[')
            .and_then(|it| it.strip_suffix(']'));
        let address = in_brackets.unwrap_or(address).parse::<IpAddr>().ok()?;
        let count = trimmed(count).parse::<i32>().ok()?;
        Some((address, u32::try_from(count).ok()?))
    };
    entries.map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_key::ConfigType;
    use crate::kafka_settings::kafka_settings;
    use crate::topic_config::check_broker_config;

    #[test]
    fn connection_limits_are_validated() {
        let overrides = MAX_CONNECTIONS_PER_IP_OVERRIDES;
        let of_listener = "listener.name.sasl_ssl.max.connections";
        for (name, value, is_valid) in [
            (MAX_CONNECTIONS_PER_IP, "10", true),
            (MAX_CONNECTIONS_PER_IP, "-1", false),
            (MAX_CONNECTION_CREATION_RATE, "x", false),
            (overrides, "", true),
            (overrides, "10.0.0.1:5, [::1]:0,fe80::1:7", true),
            (overrides, "10.0.0.1", false),
            (overrides, "10.0.0.1:-1", false),
            (overrides, "example.com:5", false),
            (of_listener, "5", true),
            (of_listener, "-5", false),
            ("listener.name.a.max.connection.creation.rate", "5", true),
            ("listener.name.A.max.connections", "5", false),
            ("listener.name..max.connections", "5", false),
            ("listener.name.a.max.connections.per.ip", "5", false),
        ] {
            let checked = check_broker_config(name, value);
            assert_eq!(checked.is_ok(), is_valid, "{name}={value}: {checked:?}");
        }
    }

    /// CVE-2025-27817, CVE-2026-112375.
    #[test]
    fn clients_cannot_set_a_secret_a_file_or_a_url() {
        let keys = kafka_settings().iter().map(|setting| &setting.key);
        let is_security = |name: &str| {
            let words = ["ssl.", "sasl.", "security.", ".url", ".location", ".file$"];
            let name = format!("{name}$");
            words.iter().any(|word| name.contains(word))
        };
        let keys = keys.filter(|key| key.kind == ConfigType::Password || is_security(key.name));
        let mut names: Vec<&str> = keys.map(|key| key.name).collect();
        assert!(names.len() > 50);
        names.extend(["config.providers.file.class", "plain.sasl.jaas.config"]);
        for name in names {
            for name in [name.to_owned(), format!("listener.name.a.{name}")] {
                let refusal = check_broker_config(&name, "1").unwrap_err();
                assert!(refusal.starts_with("Cannot update"), "{refusal}");
            }
        }
    }
}
