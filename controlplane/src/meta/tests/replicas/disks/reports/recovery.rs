//! Elections by the recovery rule.

use super::*;
use control_api::recovery::{EpochOutcome, NewEpoch, NewLogStart};

const MIN_TWO: [(&str, &str); 1] = [("min.insync.replicas", "2")];
const UNCLEAN: &str = "unclean.leader.election.enable";

impl Cluster {
    fn begin_epoch(
        &mut self,
        id: i32,
        epochs: &[LogPosition],
        log_end: i64,
        high_watermark: i64,
    ) -> EpochOutcome {
        let (topic, partition) = self.place();
        let epochs = vec![NewEpoch {
            topic,
            partition,
            leader_epoch: self.partition("t", 0).leader_epoch,
            log: LogSummary {
                epochs: epochs.to_vec(),
                log_end,
                lacks_prefix: false,
            },
            high_watermark,
        }];
        let broker = self.broker(id);
        match self.run(MetaCommand::BeginEpochs { broker, epochs }) {
            Response::EpochsBegun(outcomes) => outcomes[0],
            other => panic!("{other:?}"),
        }
    }

    fn commit_log_start(&mut self, leader_epoch: i32, offset: i64) -> bool {
        let (topic, partition) = self.place();
        let start = NewLogStart {
            topic,
            partition,
            leader_epoch: control_api::ids::LeaderEpoch(leader_epoch),
            offset,
        };
        self.run(MetaCommand::CommitLogStarts(vec![start])) == Response::Done(vec![Ok(())])
    }

    fn awaited(&self) -> Vec<i32> {
        let awaited = self.state.recoveries().remove(0).awaited.unwrap();
        awaited.iter().map(|id| id.0).collect()
    }

    fn restart_all(&mut self) {
        self.stop_all();
        (1..=3).for_each(|id| self.return_with(id, 2, disk(id)));
    }
}

#[test]
fn a_holder_whose_process_has_kept_running_leads_at_once() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.stop_all();
    assert_eq!(cluster.standing(), (vec![], vec![2, 1], None));
    cluster.unfence(3);
    cluster.return_with(1, 2, disk(1));
    assert_eq!(cluster.standing().2, None);
    cluster.unfence(2);
    assert_eq!(cluster.standing(), (vec![2], vec![1], Some(2)));
    assert_eq!(
        (cluster.first().3, cluster.state.elections().eligible),
        (2, 1)
    );
}

#[test]
fn restarted_holders_report_and_a_restart_voids_a_report() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.restart_all();
    assert_eq!(cluster.awaited(), [1, 2]);
    cluster.report_log(2, &[at(0, 0)], 20);
    cluster.fence(2);
    cluster.return_with(2, 3, disk(2));
    cluster.report_log(1, &[at(0, 0)], 10);
    assert_eq!(cluster.awaited(), [2]);
    cluster.report_log(2, &[at(0, 0)], 20);
    assert_eq!(cluster.standing(), (vec![2], vec![1], Some(2)));
    assert_eq!(cluster.state.loss_count(), 0);
}

#[test]
fn a_longer_log_that_has_left_again_is_not_waited_for() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.restart_all();
    cluster.report_log(3, &[at(0, 0)], 30);
    cluster.fence(3);
    [1, 2]
        .into_iter()
        .for_each(|id| cluster.report_log(id, &[at(0, 0)], 20));
    assert_eq!(cluster.standing().2, Some(1));
}

#[test]
fn a_known_loss_makes_the_election_wait_for_every_replica() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.stop_all();
    cluster.return_with(1, 2, disk(9));
    cluster.return_with(2, 2, disk(2));
    cluster.report_log(1, &[], 0);
    cluster.report_log(2, &[at(0, 0)], 20);
    assert_eq!(cluster.awaited(), [3]);
    cluster.unfence(3);
    cluster.report_log(3, &[at(0, 0)], 10);
    assert_eq!(cluster.standing().2, Some(2));
}

#[test]
fn the_disk_of_the_only_holder_is_waited_for() {
    let mut cluster = with_topic(&[]);
    cluster.stop_all();
    cluster.return_with(1, 2, disk(9));
    (2..=3).for_each(|id| cluster.return_with(id, 2, disk(id)));
    (1..=3).for_each(|id| cluster.report_log(id, &[at(0, 0)], 10));
    assert_eq!(cluster.awaited(), [0; 0]);
    cluster.fence(1);
    cluster.register_with(1, 3, disk(1));
    cluster.report_generation(1, BrokerEpoch(0), 0);
    cluster.unfence(1);
    assert_eq!(cluster.awaited(), [1]);
    cluster.report_log(1, &[at(0, 0)], 20);
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
}

#[test]
fn a_new_leader_truncates_what_the_chain_has_superseded_but_nothing_committed() {
    for (high_watermark, outcome) in [(10, EpochOutcome::Truncate(10)), (15, EpochOutcome::Begun)] {
        let mut cluster = with_topic(&MIN_TWO);
        [3, 1].into_iter().for_each(|id| cluster.fence(id));
        assert_eq!(
            cluster.begin_epoch(1, &[at(0, 0)], 15, 10),
            EpochOutcome::Stale
        );
        assert_eq!(
            cluster.begin_epoch(2, &[at(0, 0)], 10, 10),
            EpochOutcome::Begun
        );
        // A repeated request moves nothing.
        assert_eq!(
            cluster.begin_epoch(2, &[at(0, 0)], 12, 12),
            EpochOutcome::Begun
        );
        cluster.fence(2);
        cluster.unfence(1);
        assert_eq!(
            cluster.begin_epoch(1, &[at(0, 0)], 15, high_watermark),
            outcome
        );
    }
}

#[test]
fn the_chain_of_a_partition_with_many_elections_stays_short() {
    let mut cluster = with_topic(&[]);
    let mut last = at(0, 0);
    for end in 1..100 {
        cluster.fence(1);
        cluster.fence(2);
        cluster.fence(3);
        cluster.unfence(3);
        assert_eq!(
            cluster.begin_epoch(3, &[last], end, end),
            EpochOutcome::Begun
        );
        last = at(cluster.first().3, end);
    }
    let chain = &cluster.state.integrity.recoveries[&cluster.place()].chain;
    assert_eq!(
        (chain.starts().len(), chain.starts().last()),
        (16, Some(&last))
    );
    cluster.run(MetaCommand::DeleteTopics(vec![cluster.place().0]));
    assert!(cluster.state.integrity.recoveries.is_empty());
}

#[test]
fn a_configured_unclean_election_compares_the_logs_of_the_brokers_that_allow_it() {
    for (of_broker_3, leader, lost_from) in [("true", 3, 20), ("false", 2, 10)] {
        let mut cluster = with_topic(&[]);
        cluster.run(set(ConfigResource::Broker(None), UNCLEAN.into(), "true"));
        let own = ConfigResource::Broker(Some(BrokerId(3)));
        cluster.run(set(own, UNCLEAN.into(), of_broker_3));
        cluster.stop_all();
        [2, 3].into_iter().for_each(|id| cluster.unfence(id));
        cluster.report_log(2, &[at(0, 0)], 10);
        assert_eq!(cluster.standing().2, None);
        cluster.report_log(3, &[at(0, 0)], 20);
        assert_eq!(cluster.standing(), (vec![leader], vec![], Some(leader)));
        cluster.begin_epoch(leader, &[at(0, 0)], lost_from, 0);
        assert_eq!(cluster.state.recoveries()[0].lost_from, Some(lost_from));
        assert_eq!(
            (
                cluster.state.loss_count(),
                cluster.state.elections().unclean
            ),
            (1, 1)
        );
    }
}

#[test]
fn only_a_sole_holder_hands_over() {
    for (min_in_sync, leader) in [("1", 3), ("2", 1)] {
        let mut cluster = with_topic(&[("min.insync.replicas", min_in_sync)]);
        cluster.restart_all();
        [2, 1]
            .into_iter()
            .for_each(|id| cluster.report_log(id, &[at(0, 0)], 10));
        let _ = cluster.alter(1, cluster.wanted(&[3]));
        assert_eq!(cluster.standing().2, Some(leader));
    }
}

#[test]
fn a_reassignment_keeps_enough_holders() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.return_with(4, 1, disk(4));
    [1, 2].into_iter().for_each(|id| cluster.fence(id));
    let (topic, partition) = cluster.place();
    let replicas = Some([1, 2, 4].map(BrokerId).to_vec());
    cluster.run(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition,
        replicas,
    }]));
    cluster.alter(3, cluster.wanted(&[3, 4])).unwrap();
    assert_eq!(cluster.first().0, [1, 2, 4, 3]);
    cluster.unfence(1);
    let _ = cluster.alter(3, cluster.wanted(&[1, 3, 4]));
    assert_eq!(
        (cluster.first().0, cluster.first().1),
        (vec![1, 2, 4], vec![1, 4])
    );
}

#[test]
fn a_leader_with_a_failed_log_stays_until_a_follower_has_caught_up() {
    let mut cluster = with_topic(&[]);
    cluster.alter(1, cluster.wanted(&[1])).unwrap();
    cluster.fail(1);
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
    let _ = cluster.alter(1, cluster.wanted(&[1, 2]));
    assert_eq!(cluster.standing(), (vec![2], vec![], Some(2)));
}

#[test]
fn records_of_an_epoch_that_the_leader_only_continued_are_valid() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.fence(1);
    cluster.begin_epoch(2, &[at(0, 0)], 10, 10);
    let (topic, partition) = cluster.place();
    let replicas = Some([2, 3].map(BrokerId).to_vec());
    cluster.run(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition,
        replicas,
    }]));
    assert_eq!(cluster.first(), (vec![2, 3], vec![2, 3], Some(2), 2));
    cluster.restart_all();
    let history = [at(0, 0), at(1, 10), at(2, 20)];
    cluster.report_log(2, &history, 25);
    cluster.report_log(3, &history, 30);
    assert_eq!(cluster.standing().2, Some(3));
    assert_eq!(cluster.begin_epoch(3, &history, 30, 0), EpochOutcome::Begun);
    let chain = &cluster.state.integrity.recoveries[&cluster.place()].chain;
    assert_eq!(chain.starts(), [&history[..], &[at(4, 30)]].concat());
}

#[test]
fn an_operator_who_is_faster_than_a_report_does_not_get_the_damaged_replica() {
    let mut cluster = with_topic(&[]);
    cluster.stop_all();
    cluster.return_with(2, 2, disk(9));
    cluster.report_log(2, &[at(0, 0)], 3);
    cluster.return_with(3, 2, disk(3));
    cluster.elect(true);
    assert_eq!(cluster.standing().2, Some(3));
}

#[test]
fn an_election_without_an_undamaged_holder_records_a_loss() {
    let mut cluster = with_topic(&[]);
    cluster.lose_last_complete_replica(at(0, 10));
    for (id, log_end) in [(1, 5), (2, 20), (3, 10)] {
        cluster.report_log(id, &[at(0, 0)], log_end);
    }
    cluster.begin_epoch(2, &[at(0, 0)], 20, 0);
    assert_eq!(cluster.state.recoveries()[0].lost_from, Some(20));
}

#[test]
fn a_report_that_precedes_the_check_of_an_older_disk_counts_after_it() {
    let mut cluster = with_topic(&[]);
    let epoch = cluster.broker(1).epoch;
    cluster.report_generation(1, epoch, 5);
    cluster.stop_all();
    cluster.return_with(2, 2, disk(2));
    cluster.report_log(2, &[at(0, 0)], 10);
    cluster.register_with(1, 2, disk(1));
    cluster.report_log(1, &[at(0, 0)], 5);
    assert!(cluster.report_generation(1, epoch, 4));
    cluster.unfence(1);
    assert_eq!(cluster.awaited(), [3]);
    cluster.unfence(3);
    cluster.report_log(3, &[at(0, 0)], 20);
    assert_eq!(cluster.standing().2, Some(3));
}

#[test]
fn giving_up_the_records_of_a_diverged_follower_records_a_loss() {
    let mut cluster = with_topic(&[]);
    let diverged = ReplicaCondition {
        diverged: true,
        ..HEALTHY
    };
    cluster.report(3, ReplicaEvent::Condition(diverged));
    cluster.elect(true);
    cluster.begin_epoch(1, &[at(0, 0)], 20, 20);
    assert_eq!(cluster.state.loss_count(), 1);
    assert_eq!(cluster.state.recoveries()[0].lost_from, Some(0));
}

#[test]
fn a_new_leader_learns_the_highest_log_start_that_its_predecessor_committed_in_time() {
    let mut cluster = with_topic(&MIN_TWO);
    assert!(cluster.commit_log_start(0, 7));
    assert!(cluster.commit_log_start(0, 3));
    cluster.fence(1);
    assert!(!cluster.commit_log_start(0, 9));
    assert_eq!(
        cluster.begin_epoch(2, &[at(0, 0)], 10, 10),
        EpochOutcome::BegunWithLogStart(7)
    );
}

#[test]
fn a_late_start_of_an_epoch_does_not_lower_a_log_start_of_that_epoch() {
    let mut cluster = with_topic(&MIN_TWO);
    cluster.fence(1);
    assert!(cluster.commit_log_start(cluster.first().3, 20));
    assert_eq!(
        cluster.begin_epoch(2, &[at(0, 0)], 10, 10),
        EpochOutcome::BegunWithLogStart(20)
    );
}
