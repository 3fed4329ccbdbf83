//! Connections that drop everything without an error.

use control_api::ids::BrokerId;
use millrace_tests::cluster::host;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

#[test]
fn a_silent_replication_connection_is_replaced_within_ten_seconds() {
    for_each_seed(4, |seed| {
        // No write is acknowledged without the silenced follower.
        let mut rig = Rig::new(seed, "3");
        rig.write(1);
        let [leader, follower] = [1, 3].map(|id| host(BrokerId(id)));
        let simulation = &rig.cluster.simulation;
        assert!(simulation.silence_connections(&leader, &follower) > 0);
        let ms = rig.time(|rig| rig.write(1));
        assert!(ms < 10_000, "no record was acknowledged for {ms} ms");
        rig.assert_recovers();
    });
}
