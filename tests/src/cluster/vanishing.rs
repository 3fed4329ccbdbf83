//! Removes directories under a running broker, whose open files keep working. The broker must notice.

use control_api::ids::BrokerId;

use super::broker::DATA;
use super::by_id::Place;
use super::coverage::Effect;
use super::damage::Damage;
use super::kinds::Kind;
use super::workload::Work;
use super::{Cluster, host, scenarios, stored};
use crate::sim::CrashKind;

const EXIT_MS_MAX: u64 = 3_000;
const OFFLINE_MS_MAX: u64 = 12_000;

/// The broker must exit. It then starts on whatever it has written since.
pub(super) fn remove_data(cluster: &mut Cluster, broker: BrokerId) {
    tracing::debug!(%broker, "removing the data directory");
    cluster.logs_may_fail = true;
    assert!(cluster.simulation.remove_path(&host(broker), DATA));
    cluster.coverage.count(Effect::DataDirectoryVanished);
    cluster.pass(EXIT_MS_MAX);
    assert!(
        !cluster.is_alive(broker),
        "broker {broker} runs without its data directory"
    );
    cluster.boot(broker);
}

/// The replica must go offline. A restart then has it copied again.
pub(super) fn remove_partition(
    cluster: &mut Cluster,
    work: &Work,
    damage: &mut Damage,
    broker: BrokerId,
    place: &Place,
) {
    if stored::replica(cluster, broker, place).is_none() {
        return;
    }
    if !damage.destroy(cluster, work, Kind::VanishingDirectory, broker, place) {
        return;
    }
    cluster.logs_may_fail = true;
    cluster.pass(cluster.draw(1_000));
    scenarios::idle(cluster, work, OFFLINE_MS_MAX);
    let has_directory = !stored::files(cluster, broker, place, "log").is_empty();
    // A move to another shard replaces the replica, so the one from before says nothing now.
    let serving = stored::replica(cluster, broker, place).filter(|it| !it.is_poisoned());
    let serves_records = serving.is_some_and(|it| it.log_start() < it.log_end());
    assert!(
        !serves_records || has_directory || !cluster.is_alive(broker),
        "broker {broker} serves {place} without its directory"
    );
    cluster.crash(broker, CrashKind::ProcessKilled);
    cluster.boot(broker);
}
