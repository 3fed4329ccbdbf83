//! A part of the cluster is slow or half reachable.

use control_api::ids::{BrokerId, TopicId};
use control_api::level::Level;
use control_api::message::Response;
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;
use dataplane::io::Io;
use dataplane::log::limits::HUNG_MS;
use millrace_tests::cluster::client::{Client, answer_reader};
use millrace_tests::cluster::kinds::Kinds;
use millrace_tests::cluster::partial_faults::PartialFault;
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::cluster::{Cluster, customer, healing, host, incident, port};
use millrace_tests::sim::SimOptions;
use millrace_tests::sweep::for_each_seed;
use wire::messages::AnyRequest;
use wire::messages::describe_topic_partitions::DescribeTopicPartitionsResponse;
use wire::messages::list_groups::ListGroupsResponse;
use wire::{ApiKey, BatchBuilder, ErrorCode};

use super::rig::Rig;

const LEADER: BrokerId = BrokerId(1);

fn serves_during(fault: PartialFault) {
    for_each_seed(2, |seed| {
        let cluster = Cluster::new(SimOptions::seeded(seed), 3, 1 + seed as usize % 2);
        cluster.pass(1_000);
        incident::check(&cluster, &[fault]);
    });
}

fn slow_disk(broker: i32) -> PartialFault {
    PartialFault::SlowDisk {
        broker: BrokerId(broker),
        write_ms: 200,
    }
}

/// A slow disk stalls for up to 15 s. From `HUNG_MS` on it counts as hung, and rightly leaves the ISR
/// whatever its peers do. Shorter stalls remain, and must not remove it.
fn never_hang(rig: &Rig, broker: BrokerId) {
    let simulation = &rig.cluster.simulation;
    simulation.limit_disk_stalls(&host(broker), HUNG_MS - 100);
}

fn write_for(rig: &mut Rig, ms: u64, acks: i16) {
    let io = rig.cluster.clients.clone();
    let end = io.now().after_ms(ms);
    while io.now() < end {
        let timestamp = SimOptions::seeded(0).wall_clock_ms;
        let value = io.now().0.to_string().into_bytes();
        let mut batch = BatchBuilder::new(timestamp);
        batch.record(timestamp, None, Some(&value), &[]);
        let batch = batch.build();
        let offset = rig.retry("a produce request", async |customer, place| {
            let response = customer.ask_leader(place, async |client, _| {
                client.acks = acks;
                client.produce_to(place, &batch).await
            });
            let (error, offset) = response.await?;
            (error == ErrorCode::None).then_some(offset)
        });
        rig.acknowledged.push((offset, value));
        rig.cluster.pass(if acks == 1 { 5 } else { 100 });
    }
}

fn started(seed: u64) -> Rig {
    let mut rig = Rig::new(seed, "2");
    rig.write(1);
    rig
}

#[test]
fn writes_stay_fast_beside_a_slow_disk() {
    serves_during(slow_disk(1));
}

#[test]
fn writes_stay_fast_beside_narrow_links() {
    serves_during(PartialFault::NarrowLinks(LEADER));
}

#[test]
fn writes_go_on_while_two_brokers_cannot_reach_each_other() {
    serves_during(PartialFault::PairCut([LEADER, BrokerId(2)]));
}

#[test]
fn writes_go_on_while_a_leader_reaches_no_follower() {
    serves_during(PartialFault::Isolated(LEADER));
}

#[test]
fn writes_go_on_when_a_leader_loses_its_followers_one_after_the_other() {
    for_each_seed(2, |seed| {
        let mut rig = started(seed);
        PartialFault::PairCut([LEADER, BrokerId(2)]).set(&rig.cluster, true);
        write_for(&mut rig, 6_000, -1);
        assert_eq!(rig.record().in_sync, [LEADER, BrokerId(3)]);
        PartialFault::Isolated(LEADER).set(&rig.cluster, true);
        assert!(rig.time(|rig| write_for(rig, 1, -1)) < 15_000);
        assert_eq!(rig.record().in_sync, [2, 3].map(BrokerId));
        PartialFault::Isolated(LEADER).set(&rig.cluster, false);
        rig.assert_recovers();
    });
}

/// Each batch begins a segment, so the memory of these brokers fills up. Returns the latencies.
fn write_cached(rig: &mut Rig, slow: &[i32], check: impl Fn(&Rig)) -> Vec<u64> {
    rig.write(1);
    for &broker in slow {
        never_hang(rig, BrokerId(broker));
        slow_disk(broker).set(&rig.cluster, true);
    }
    let mut latencies_ms = Vec::new();
    for number in 0..110 {
        let timestamp = SimOptions::seeded(0).wall_clock_ms + 10 * number;
        let mut batch = BatchBuilder::new(timestamp);
        batch.record(timestamp, None, Some(b"cached"), &[]);
        let batch = batch.build();
        latencies_ms.push(rig.time(|rig| _ = rig.produce(&batch)));
        rig.cluster.pass(100);
        check(rig);
    }
    latencies_ms
}

fn caching(seed: u64) -> Rig {
    let configs = [("min.insync.replicas", "2"), ("write.caching", "true")];
    Rig::with_configs(2 * seed + 1, &configs)
}

#[test]
fn one_slow_disk_leaves_the_isr_when_it_blocks_cached_appends() {
    for_each_seed(2, |seed| {
        for slow in [1, 3] {
            let mut rig = caching(seed);
            assert!(write_cached(&mut rig, &[slow], |_| ()).pop().unwrap() < 40);
            assert!(!rig.record().in_sync.contains(&BrokerId(slow)));
        }
    });
}

#[test]
fn the_isr_stays_if_most_disks_block_cached_appends() {
    for_each_seed(2, |seed| {
        for slow in [&[1, 2, 3][..], &[1, 2]] {
            let is_whole = |rig: &Rig| assert_eq!(rig.record().in_sync.len(), 3, "{slow:?}");
            let latencies_ms = write_cached(&mut caching(seed), slow, is_whole);
            // Appends were blocked. Not each one is: a stall of one disk lets the others catch up.
            assert!(latencies_ms[100..].iter().any(|ms| *ms > 40));
        }
    });
}

fn set_cut(rig: &Rig, pair: [i32; 2], is_on: bool) {
    PartialFault::PairCut(pair.map(BrokerId)).set(&rig.cluster, is_on);
}

#[test]
fn a_successor_that_is_isolated_too_gives_the_leadership_back() {
    for_each_seed(2, |seed| {
        let mut rig = started(seed);
        set_cut(&rig, [1, 2], true);
        write_for(&mut rig, 6_000, -1);
        PartialFault::Isolated(BrokerId(3)).set(&rig.cluster, true);
        rig.cluster.pass(17_000);
        assert_eq!(rig.record().in_sync, [BrokerId(3)]);
        set_cut(&rig, [1, 2], false);
        assert!(rig.time(|rig| write_for(rig, 1, -1)) < 15_000);
        assert_eq!(rig.record().in_sync, [1, 2].map(BrokerId));
        PartialFault::Isolated(BrokerId(3)).set(&rig.cluster, false);
        rig.assert_recovers();
    });
}

#[test]
fn a_leader_on_the_smaller_side_of_a_split_resigns() {
    for_each_seed(2, |seed| {
        let configs = [("min.insync.replicas", "3")];
        let mut rig = Rig::with_replicas(5, Level::NEWEST, seed, &configs);
        write_for(&mut rig, 1_000, -1);
        for pair in [[1, 3], [1, 4], [1, 5], [2, 3], [2, 4], [2, 5]] {
            set_cut(&rig, pair, true);
        }
        assert!(rig.time(|rig| write_for(rig, 1, -1)) < 15_000);
        assert_eq!(rig.record().in_sync, [3, 4, 5].map(BrokerId));
    });
}

#[test]
fn writes_go_on_while_no_heartbeat_arrives() {
    serves_during(PartialFault::HeartbeatsLost);
}

#[test]
fn writes_go_on_while_a_dead_brokers_replicas_do_not_fit_elsewhere() {
    for_each_seed(1, healing::check);
}

#[test]
fn a_slow_replica_leaves_once_and_returns_when_it_is_fast() {
    for (slow, others) in [(1, [2, 3]), (3, [1, 2])] {
        let mut rig = started(0);
        slow_disk(slow).set(&rig.cluster, true);
        write_for(&mut rig, 5_000, -1);
        let record = rig.record();
        assert_eq!(record.in_sync, others.map(BrokerId));
        write_for(&mut rig, 40_000, -1);
        assert_eq!(rig.record(), record);
        slow_disk(slow).set(&rig.cluster, false);
        write_for(&mut rig, 16_000, -1);
        assert_eq!(rig.record().in_sync.len(), 3);
        rig.assert_recovers();
    }
}

#[test]
fn a_slow_replica_returns_when_it_is_needed() {
    let mut rig = started(0);
    slow_disk(3).set(&rig.cluster, true);
    write_for(&mut rig, 5_000, -1);
    assert_eq!(rig.record().in_sync.len(), 2);
    rig.kill(2);
    assert!(rig.time(|rig| write_for(rig, 1, -1)) < 8_000);
}

#[test]
fn the_isr_stays_if_most_replicas_are_slow_or_all_are_needed() {
    for_each_seed(2, |seed| {
        for (slow, min_isr) in [(&[1, 2, 3][..], "1"), (&[1, 3], "2"), (&[3], "3")] {
            let mut rig = Rig::new(seed, min_isr);
            rig.write(1);
            for broker in slow {
                let write_ms = 80;
                let broker = BrokerId(*broker);
                PartialFault::SlowDisk { broker, write_ms }.set(&rig.cluster, true);
            }
            // Until the leader has timed a write of the peers, a stall of seconds looks exactly like
            // one among fast disks, which must leave the ISR.
            let limit_stalls = |rig: &Rig, ms_max| {
                for broker in rig.cluster.brokers() {
                    (rig.cluster.simulation).limit_disk_stalls(&host(broker), ms_max);
                }
            };
            limit_stalls(&rig, 1_000);
            write_for(&mut rig, 3_000, -1);
            assert_eq!(rig.record().in_sync.len(), 3, "{slow:?}");
            limit_stalls(&rig, 60_000);
            // These disks also stall for seconds. One that hangs for `HUNG_MS` reports that itself,
            // and rightly leaves the ISR until it responds. Nothing else may shrink the ISR.
            let mut members = rig.record().in_sync;
            let topic = rig.place.id;
            let witness = move |command: &MetaCommand, _: &Response, meta: &MetaState| {
                let now = &meta.image().topics[&topic].partitions[0].in_sync;
                let has_shrunk = members.iter().any(|id| !now.contains(id));
                let is_report = matches!(command, MetaCommand::ReportReplicas(_));
                assert!(!has_shrunk || is_report, "{slow:?}: {command:?}");
                members.clone_from(now);
            };
            rig.cluster.control.borrow_mut().witness = Some(Box::new(witness));
            write_for(&mut rig, 20_000, -1);
        }
    });
}

#[test]
fn a_leader_that_is_replaced_while_it_runs_loses_no_record_with_acks_1() {
    for_each_seed(2, |seed| {
        for fault in [PartialFault::ControllerCut(LEADER), slow_disk(1)] {
            let mut rig = started(seed);
            fault.set(&rig.cluster, true);
            write_for(&mut rig, 7_000, 1);
            assert_ne!(rig.record().leader, Some(LEADER), "{fault:?}");
            fault.set(&rig.cluster, false);
            rig.assert_recovers();
        }
    });
}

#[test]
fn a_leader_that_stops_loses_no_record_with_acks_1() {
    for_each_seed(8, |seed| {
        let mut rig = started(seed);
        // Slower than an election, but within the time that the leader gives its followers.
        for follower in [2, 3].map(|id| host(BrokerId(id))) {
            rig.cluster
                .simulation
                .narrow_link(&host(LEADER), &follower, Some(3));
        }
        write_for(&mut rig, 200, 1);
        rig.cluster.processes.borrow()[&LEADER].shut_down();
        write_for(&mut rig, 2_000, 1);
        assert_ne!(rig.record().leader, Some(LEADER));
        rig.assert_nothing_lost();
    });
}

/// The leader of the topic's first partition, according to DescribeTopicPartitions.
async fn described_leader(client: &mut Client, id: TopicId) -> Option<BrokerId> {
    let request = AnyRequest::DescribeTopicPartitions(Default::default());
    let bytes = client.exchange(request, 0).await?;
    let mut reader = answer_reader(&bytes, ApiKey::DescribeTopicPartitions, 0);
    let response = DescribeTopicPartitionsResponse::decode(&mut reader, 0).unwrap();
    let topic = response.topics.iter().find(|it| it.topic_id.0 == id.0)?;
    Some(BrokerId(topic.partitions.iter().next()?.leader_id))
}

#[test]
fn a_leader_that_was_replaced_while_cut_off_sends_clients_to_its_successor_at_once() {
    let mut rig = started(0);
    PartialFault::ControllerCut(LEADER).set(&rig.cluster, true);
    rig.wait_until("a new leader", |it| it.record().leader != Some(LEADER));
    rig.cluster.pass(50);
    let mut customer = rig.cluster.customer();
    let ms = rig.time(|rig| {
        let response = rig.cluster.run(customer.ask(LEADER, async |client| {
            let produced = client.produce_to(&rig.place, &super::batch()).await?;
            let fetched = client.fetch_from(&rig.place, 0, 0).await?;
            assert_eq!(Some(BrokerId(client.leader_hint)), rig.record().leader);
            let leaders = customer::leaders(client, rig.place.id).await?;
            assert_eq!(Some(leaders[0].broker), rig.record().leader);
            assert_eq!(
                described_leader(client, rig.place.id).await,
                rig.record().leader
            );
            Some([produced.0, fetched.error])
        }));
        assert_eq!(response, Some([ErrorCode::NotLeaderOrFollower; 2]));
    });
    assert!(ms < 100, "{ms} ms of simulated time");
}

#[test]
fn a_broker_names_no_coordinator_while_it_is_cut_off_and_replaced() {
    let mut rig = started(0);
    let responds = |rig: &Rig| {
        let mut customer = rig.cluster.customer();
        let asking = customer.ask(LEADER, async |client| {
            client
                .exchange(AnyRequest::FindCoordinator(Default::default()), 2)
                .await
        });
        rig.cluster.run(asking).is_some()
    };
    assert!(responds(&rig));
    PartialFault::ControllerCut(LEADER).set(&rig.cluster, true);
    rig.wait_until("a new leader", |it| it.record().leader != Some(LEADER));
    rig.cluster.pass(50);
    assert!(!responds(&rig));
    let mut customer = rig.cluster.customer();
    let listing = customer.ask(LEADER, async |client| {
        client
            .exchange(AnyRequest::ListGroups(Default::default()), 0)
            .await
    });
    let bytes = rig.cluster.run(listing).unwrap();
    let mut reader = answer_reader(&bytes, ApiKey::ListGroups, 0);
    let listed = ListGroupsResponse::decode(&mut reader, 0).unwrap();
    assert_eq!(listed.error_code, ErrorCode::CoordinatorNotAvailable as i16);
    PartialFault::ControllerCut(LEADER).set(&rig.cluster, false);
    rig.assert_recovers();
    assert!(responds(&rig));
}

#[test]
fn a_call_to_the_controllers_fails_once_its_broker_is_replaced() {
    let mut rig = started(0);
    let mut client = Client::of(rig.cluster.clients.clone(), port(LEADER));
    rig.cluster.control.borrow_mut().answers_after_ms = 15_000;
    let request = AnyRequest::ListGroups(Default::default());
    rig.cluster.run(client.send_only(request, 0)).unwrap();
    rig.cluster.pass(200);
    rig.cluster.control.borrow_mut().answers_after_ms = 0;
    PartialFault::ControllerCut(LEADER).set(&rig.cluster, true);
    rig.wait_until("a new leader", |it| it.record().leader != Some(LEADER));
    let ms = rig.time(|rig| {
        let bytes = rig.cluster.run(client.answer(0)).unwrap();
        let mut reader = answer_reader(&bytes, ApiKey::ListGroups, 0);
        let listed = ListGroupsResponse::decode(&mut reader, 0).unwrap();
        assert_eq!(listed.error_code, ErrorCode::CoordinatorNotAvailable as i16);
    });
    assert!(ms < 1_000, "{ms} ms of simulated time");
}

#[test]
fn a_leader_keeps_its_partition_while_only_it_has_acknowledged_records() {
    let mut rig = started(1);
    PartialFault::Isolated(LEADER).set(&rig.cluster, true);
    write_for(&mut rig, 1_000, 1);
    rig.cluster.pass(15_000);
    PartialFault::Isolated(LEADER).set(&rig.cluster, false);
    rig.assert_recovers();
}

#[test]
fn a_leader_that_cannot_resign_keeps_acknowledging_acks_1() {
    let mut rig = started(1);
    rig.cluster.control.borrow_mut().set_available(false);
    PartialFault::Isolated(LEADER).set(&rig.cluster, true);
    rig.write_unacknowledged();
    rig.cluster.pass(20_000);
    assert!(rig.time(|rig| write_for(rig, 1, 1)) < 1_000);
}

#[test]
fn histories_with_all_features_end_available() {
    let kinds = "incident,balancing,tiering,compaction,transactions,shares";
    for_each_seed(2, |seed| {
        run_with(seed, Length::Steps(10), 3, Kinds::parse(kinds).unwrap());
    });
}
