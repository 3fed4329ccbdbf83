//! Faults that leave a part of the cluster slow or half reachable.

use control_api::ids::BrokerId;

use super::control::Way;
use super::{Cluster, host};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialFault {
    /// A durable write takes about `write_ms`.
    SlowDisk {
        broker: BrokerId,
        write_ms: u64,
    },
    HungDisk(BrokerId),
    /// Its links to the other brokers are slow and narrow.
    NarrowLinks(BrokerId),
    PairCut([BrokerId; 2]),
    /// It reaches the controllers and the clients, but no other broker.
    Isolated(BrokerId),
    ControllerCut(BrokerId),
    /// No broker's requests reach the active controller. Metadata still arrives from another one.
    HeartbeatsLost,
    SlowStore,
}

impl PartialFault {
    pub(super) fn draw(cluster: &Cluster) -> Self {
        let broker = cluster.pick(cluster.brokers().collect()).unwrap();
        let others = cluster.brokers().filter(|id| *id != broker);
        let fault = match cluster.draw(10) {
            0..=2 => Self::SlowDisk {
                broker,
                write_ms: 200 << cluster.draw(3),
            },
            3 => Self::HungDisk(broker),
            4 => Self::NarrowLinks(broker),
            5 => Self::PairCut([broker, cluster.pick(others.collect()).unwrap()]),
            6 => Self::Isolated(broker),
            7 => Self::ControllerCut(broker),
            8 => Self::HeartbeatsLost,
            _ => Self::SlowStore,
        };
        tracing::debug!(?fault, "drawn");
        fault
    }

    /// Begins the fault, or ends it.
    pub fn set(self, cluster: &Cluster, is_on: bool) {
        let simulation = &cluster.simulation;
        let cut_controllers = |broker, way| {
            let cuts = &mut cluster.control.borrow_mut().cuts;
            cuts.remove(&(broker, way));
            cuts.extend(is_on.then_some((broker, way)));
        };
        match self {
            Self::SlowDisk { broker, write_ms } if is_on => {
                simulation.slow_disk(&host(broker), write_ms * 5 / 2);
            }
            Self::SlowDisk { broker, .. } => simulation.restore_disk_speed(&host(broker)),
            Self::HungDisk(broker) => simulation.hang_disk(&host(broker), is_on),
            Self::NarrowLinks(broker) => {
                for other in cluster.brokers() {
                    simulation.narrow_link(&host(broker), &host(other), is_on.then_some(60));
                    simulation.narrow_link(&host(other), &host(broker), is_on.then_some(60));
                }
            }
            Self::PairCut([one, other]) => {
                simulation.set_cut(&host(one), &host(other), is_on);
                simulation.set_cut(&host(other), &host(one), is_on);
            }
            Self::Isolated(broker) => {
                for other in cluster.brokers().filter(|id| *id != broker) {
                    Self::PairCut([broker, other]).set(cluster, is_on);
                }
            }
            Self::ControllerCut(broker) => {
                cut_controllers(broker, Way::FromBroker);
                cut_controllers(broker, Way::ToBroker);
            }
            Self::HeartbeatsLost => {
                (cluster.brokers()).for_each(|broker| cut_controllers(broker, Way::FromBroker));
            }
            Self::SlowStore => cluster.bucket.iter().for_each(|it| it.is_slow.set(is_on)),
        }
    }

    /// Whether these two brokers can still replicate a partition between them.
    pub(super) fn spares(self, pair: [BrokerId; 2]) -> bool {
        match self {
            Self::SlowDisk { broker, .. }
            | Self::HungDisk(broker)
            | Self::NarrowLinks(broker)
            | Self::Isolated(broker)
            | Self::ControllerCut(broker) => !pair.contains(&broker),
            Self::PairCut(cut) => !cut.iter().all(|id| pair.contains(id)),
            Self::HeartbeatsLost | Self::SlowStore => true,
        }
    }
}
