//! A share group in simulated clusters. `checks/share.rs` has the invariants.

use control_api::message::ConfigResource;
use dataplane::messages::share::AckKind;
use millrace_tests::cluster::Cluster;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::cluster::share::session::{GROUP, Session, heartbeat};
use millrace_tests::sim::SimOptions;
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;

const LENGTH: Length = Length::Steps(20);
const SHARES: Kinds = Kinds::NONE.with(Kind::Shares);

#[test]
fn a_share_group_finishes_every_record_under_all_faults() {
    for_each_seed(8, |seed| {
        run_with(seed, LENGTH, 3, Kinds::ALL.draw(seed).union(SHARES));
    });
}

#[test]
fn a_share_group_resumes_where_an_unclean_election_truncated_the_log() {
    for_each_seed(4, |seed| {
        run_with(seed, LENGTH, 3, SHARES.with(Kind::UncleanElection));
    });
}

#[test]
fn a_history_redelivers_and_writes_dead_letters_and_repeats_exactly() {
    let outcome = run_with(1, LENGTH, 3, SHARES);
    let counts = outcome.coverage.counts();
    for effect in [
        Effect::ShareAcknowledged,
        Effect::ShareRedelivered,
        Effect::DeadLetterWritten,
    ] {
        assert!(counts.contains_key(&effect), "{effect:?}");
    }
    assert_eq!(outcome, run_with(1, LENGTH, 3, SHARES));
}

#[test]
fn a_late_release_does_not_end_the_lock_that_its_own_request_acquires() {
    for_each_seed(30, |seed| {
        let cluster = Cluster::new(SimOptions::seeded(seed), 1, 1);
        let (mut customer, mut client) = (cluster.customer(), Client::new(cluster.clients.clone()));
        cluster.run(client.create_topic("jobs", 1));
        cluster.run(client.produce("jobs", 0, b"job"));
        let configs = [
            ("share.auto.offset.reset", "earliest"),
            ("share.record.lock.duration.ms", "15000"),
        ];
        cluster.set_configs(ConfigResource::Group(GROUP.to_owned()), &configs);
        cluster.pass(1_000);
        while cluster.run(heartbeat(&mut customer, 0, &["jobs"])) == 0 {
            cluster.pass(100);
        }
        let (broker, place) = (customer.any_broker(), cluster.places().remove(0));
        let mut session = Session {
            member: "late".to_owned(),
            broker,
            place,
            epoch: 0,
        };
        let mut fetch = |acks: &[_]| {
            cluster
                .run(session.fetch(&mut customer, acks, 1, false))
                .unwrap()
        };
        assert!((0..50).any(|_| fetch(&[]).acquired == [(0, 1)]));
        cluster.pass(20_000);
        let reply = fetch(&[(0, AckKind::Release)]);
        assert_eq!(
            (reply.ack_error, reply.acquired),
            (ErrorCode::InvalidRecordState.code(), vec![(0, 2)])
        );
    });
}
