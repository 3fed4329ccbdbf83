//! Parses the connection limits out of the broker's dynamic configs and the quotas of IP addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use control_api::security::quota::{EntityName, QuotaKey};
use process_support::printable::Printable;

use super::precedence::QuotaMap;

pub(super) const CONNECTIONS: &str = "max.connections";
pub(super) const CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
const CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";
const CREATION_RATE: &str = "max.connection.creation.rate";

/// `None` means no limit. Rates are connections per second.
#[derive(Default)]
pub(super) struct ConnectionSettings {
    pub(super) broker_rate: Option<u32>,
    pub(super) ip_connections: ByAddress<u32>,
    pub(super) ip_rate: ByAddress<f64>,
    /// By the listener's name in lower case.
    listeners: BTreeMap<String, ListenerSettings>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct ListenerSettings {
    pub(super) connections: Option<u32>,
    pub(super) rate: Option<u32>,
}

/// A limit for each address, with exceptions.
#[derive(Default)]
pub(super) struct ByAddress<T> {
    default: Option<T>,
    overrides: BTreeMap<IpAddr, T>,
}

impl ConnectionSettings {
    /// The controller has validated the values. One that cannot be used all the same is logged and ignored.
    pub(super) fn parse(configs: &BTreeMap<String, String>, quotas: &QuotaMap) -> Self {
        let mut settings = ConnectionSettings::default();
        for (key, value) in configs {
            settings.add_config(key, value);
        }
        for (entity, values) in quotas.iter() {
            let rate = values.get(&QuotaKey::ConnectionCreationRate);
            match (&entity.ip, rate.map(|rate| rate.get())) {
                (Some(EntityName::Default), rate) => settings.ip_rate.default = rate,
                (Some(EntityName::Named(host)), Some(rate)) => {
                    let setting = QuotaKey::ConnectionCreationRate.name();
                    settings.ip_rate.add_override(setting, host, rate);
                }
                (Some(EntityName::Named(_)), None) | (None, _) => {}
            }
        }
        settings
    }

    pub(super) fn listener(&self, name: &str) -> ListenerSettings {
        let mut listeners = self.listeners.iter();
        let found = listeners.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, settings)| *settings).unwrap_or_default()
    }

    fn add_config(&mut self, key: &str, value: &str) {
        let of_listener = key.strip_prefix("listener.name.");
        match (key, of_listener.and_then(|rest| rest.split_once('.'))) {
            (CREATION_RATE, _) => self.broker_rate = number(key, value),
            (CONNECTIONS_PER_IP, _) => self.ip_connections.default = number(key, value),
            (CONNECTIONS_PER_IP_OVERRIDES, _) => {
                for entry in value.split(',').filter(|entry| !entry.trim().is_empty()) {
                    let (host, count) = entry.rsplit_once(':').unwrap_or((entry, ""));
                    if let Some(count) = number(key, count) {
                        self.ip_connections.add_override(key, host, count);
                    }
                }
            }
            (_, Some((name, CONNECTIONS))) => {
                self.listener_mut(name).connections = number(key, value);
            }
            (_, Some((name, CREATION_RATE))) => self.listener_mut(name).rate = number(key, value),
            _ => {}
        }
    }

    fn listener_mut(&mut self, name: &str) -> &mut ListenerSettings {
        self.listeners.entry(name.to_ascii_lowercase()).or_default()
    }
}

impl<T: Copy> ByAddress<T> {
    pub(super) fn get(&self, ip: IpAddr) -> Option<T> {
        self.overrides.get(&ip).copied().or(self.default)
    }

    /// Host names are not resolved: that would block the shard.
    fn add_override(&mut self, setting: &str, host: &str, limit: T) {
        match host.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => {
                self.overrides.insert(ip.to_canonical(), limit);
            }
            Err(_) => tracing::warn!(
                setting,
                host = %Printable(host),
                "ignoring a connection limit for a host name; give an IP address"
            ),
        }
    }
}

fn number(key: &str, value: &str) -> Option<u32> {
    let number = value.trim().parse().ok();
    if number.is_none() {
        tracing::warn!(
            setting = %Printable(key),
            value = %Printable(value),
            "ignoring a connection limit that is not a number"
        );
    }
    number
}
