//! One server's clock is wrong by up to a month, and jumps. No check allows anything for it.

use control_api::ids::BrokerId;

use super::coverage::Effect;
use super::{CONTROLLERS, Cluster, host};

const SKEW_MS_MAX: u64 = 30 * 86_400_000;

pub(super) struct WrongClock {
    /// `None` for the controllers.
    broker: Option<BrokerId>,
}

impl WrongClock {
    pub(super) fn draw(cluster: &Cluster) -> WrongClock {
        let servers = cluster.brokers().map(Some).chain([None]);
        WrongClock {
            broker: cluster.pick(servers.collect()).flatten(),
        }
    }

    /// Most jumps go ahead, where data looks expired.
    pub(super) fn jump(&self, cluster: &Cluster) {
        let distance_ms = (cluster.draw(SKEW_MS_MAX) >> cluster.draw(24)) as i64;
        let ahead_ms = match cluster.draw(6) {
            0 => 0,
            1 => -distance_ms,
            _ => distance_ms,
        };
        let (host, effect) = match self.broker {
            Some(id) => (host(id), Effect::BrokerClockJumped),
            None => (CONTROLLERS.to_owned(), Effect::ControllerClockJumped),
        };
        tracing::debug!(host, ahead_ms, "setting a clock");
        cluster.simulation.skew_clock(&host, ahead_ms);
        cluster.coverage.count(effect);
    }
}
