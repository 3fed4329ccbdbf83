//! A leader is elected again before it learns that another broker led and truncated a follower.

use control_api::level::Level;
use millrace_tests::cluster::Cluster;
use millrace_tests::cluster::control::{ControlPlane, Way};
use millrace_tests::cluster::operator::PREFERRED;
use millrace_tests::sim::{CrashKind, SimOptions};
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;

use super::{BROKERS, create, produce, record, set_apart, try_produce};

#[test]
fn what_followers_had_in_an_earlier_epoch_does_not_count() {
    for_each_seed(8, |seed| {
        for level in [Level::SERVING_MIN, Level::NEWEST] {
            for gets_snapshot in [true, false] {
                miss_an_epoch(seed, level, gets_snapshot);
            }
        }
    });
}

fn miss_an_epoch(seed: u64, level: Level, gets_snapshot: bool) {
    let options = SimOptions::seeded(seed);
    let mut cluster = Cluster::with_control(ControlPlane::at(level), options, BROKERS, 1, None);
    cluster.tolerate_slow_replicas();
    let mut customer = cluster.customer();
    cluster.pass(1_000);
    let place = create(&cluster, &mut customer, 1, &[]);
    cluster.run(produce(&mut customer, &place));
    cluster.pass(1_000);
    let preferred = record(&cluster).replicas[0];
    cluster.crash(preferred, CrashKind::ProcessKilled);
    cluster.pass(1_000);
    cluster.boot(preferred);
    cluster.pass(5_000);
    let now = record(&cluster);
    let leader = now.leader.unwrap();
    assert!(now.in_sync.len() == 3 && leader != preferred, "{now:?}");
    let follower = cluster
        .brokers()
        .find(|id| ![leader, preferred].contains(id))
        .unwrap();
    // The follower alone gets a record, and says so.
    set_apart(&cluster, leader, preferred, true);
    let unanswered = try_produce(&cluster, &mut customer, &place, leader);
    assert_eq!(unanswered, None);
    set_apart(&cluster, leader, follower, true);
    let unheard = (leader, Way::ToBroker);
    cluster.control.borrow_mut().cuts.insert(unheard);
    cluster.control.borrow_mut().untold = gets_snapshot.then_some(leader);
    let electing = customer.ask(follower, async |client| {
        client.elect(&place, PREFERRED).await
    });
    cluster.run(electing);
    cluster.pass(500);
    assert_eq!(record(&cluster).leader, Some(preferred));
    cluster.crash(preferred, CrashKind::ProcessKilled);
    cluster.pass(100);
    let now = record(&cluster);
    assert_eq!((now.leader, now.in_sync.len()), (Some(leader), 2));
    cluster.control.borrow_mut().untold = None;
    cluster.control.borrow_mut().cuts.remove(&unheard);
    cluster.pass(1_000);
    let reading = customer.ask(leader, async |client| {
        client.fetch_from(&place, now.leader_epoch.0, 0).await
    });
    let read = cluster.run(reading).unwrap();
    assert_eq!(read.error, ErrorCode::None);
    assert_eq!(
        read.records.len(),
        1,
        "the follower had to remove the second"
    );
}
