//! The broker configs of the balancer. Kafka has none of them.

use crate::topic_config::broker_value;
use std::collections::BTreeMap;
use std::time::Duration;

pub const KEY_PREFIX: &str = "balancer.";
/// The only key for single brokers.
pub const BROKER_STATE: &str = "balancer.broker.state";
pub const BYTES_PER_SECOND: &str = "balancer.bytes.per.second";
pub const DELAY_MS: &str = "balancer.delay.ms";
pub const DISK_MAX_PERCENT: &str = "balancer.disk.max.percent";
pub const LEADER_RACKS: &str = "balancer.leader.racks";
pub const MODE: &str = "balancer.mode";
pub const MOVES_PER_BROKER: &str = "balancer.moves.per.broker";
pub const REPLACE_AFTER_MS: &str = "balancer.replace.after.ms";

/// Replicas leave decommissioned and removed brokers in every mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Off,
    /// Shows the other moves without starting them.
    Plan,
    On,
}

impl Mode {
    pub const ALL: [Mode; 3] = [Mode::Off, Mode::Plan, Mode::On];

    pub fn name(self) -> &'static str {
        match self {
            Mode::Off => "off",
            Mode::Plan => "plan",
            Mode::On => "on",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalancerConfig {
    pub mode: Mode,
    pub bytes_per_second: u64,
    pub delay: Duration,
    pub disk_max_percent: u64,
    pub moves_per_broker: usize,
    pub replace_after: Duration,
}

impl BalancerConfig {
    /// From the cluster-wide broker configs.
    pub fn resolve(configs: Option<&BTreeMap<String, String>>) -> Self {
        let none = BTreeMap::new();
        let text = |name| broker_value(configs.unwrap_or(&none), name);
        // Parsed as signed, because `-0` passes the check.
        let number = |name| text(name).parse().map_or(0, i64::unsigned_abs);
        let mode = Mode::ALL.into_iter().find(|it| it.name() == text(MODE));
        BalancerConfig {
            mode: mode.unwrap_or(Mode::Plan),
            bytes_per_second: number(BYTES_PER_SECOND),
            delay: Duration::from_millis(number(DELAY_MS)),
            disk_max_percent: number(DISK_MAX_PERCENT),
            moves_per_broker: number(MOVES_PER_BROKER) as usize,
            replace_after: Duration::from_millis(number(REPLACE_AFTER_MS)),
        }
    }
}

/// The racks whose brokers should lead, from the cluster-wide broker configs. Empty for any.
pub fn leader_racks(configs: Option<&BTreeMap<String, String>>) -> Vec<&str> {
    let list = configs.and_then(|it| it.get(LEADER_RACKS));
    let racks = list.into_iter().flat_map(|it| it.split(',')).map(str::trim);
    racks.filter(|it| !it.is_empty()).collect()
}
