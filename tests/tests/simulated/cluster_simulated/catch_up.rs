//! The count of replicas that `/readyz/in-sync` waits for.

use control_api::ids::BrokerId;
use millrace_tests::sim::FileFault;

use super::metrics;
use super::rig::Rig;

fn is_catching_up(rig: &Rig) -> bool {
    let registry = metrics(&rig.cluster, BrokerId(3)).registry;
    let mut families = registry.gather().into_iter();
    let family = families.find(|it| it.name() == "millrace_replicas_catching_up");
    family.unwrap().get_metric()[0].get_gauge().get_value() > 0.0
}

#[test]
fn a_replica_is_not_waited_for_while_its_leader_has_a_failed_log() {
    let mut rig = Rig::new(0, "1");
    rig.write(1);
    rig.kill(2);
    rig.kill(3);
    rig.write(1);
    rig.set_cut(1, &[3], true);
    rig.start(3);
    rig.cluster.pass(12_000);
    assert!(is_catching_up(&rig));
    rig.cluster
        .simulation
        .fail_once(FileFault::WriteError, ".log", 0);
    rig.write_once(-1);
    rig.wait_until("the probe passes", |rig| !is_catching_up(rig));
    assert_eq!(rig.record().leader, Some(BrokerId(1)));
}
