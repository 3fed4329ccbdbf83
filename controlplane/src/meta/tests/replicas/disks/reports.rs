//! What comes of brokers' reports about their disks and replicas.

mod recovery;

use super::*;
use control_api::ids::{BrokerEpoch, LeaderEpoch};
use control_api::replica_health::{
    DiskGeneration, LogPosition, LogSummary, ReplicaCondition, ReplicaEvent, ReplicaReport,
    ReplicaReports,
};

const HEALTHY: ReplicaCondition = ReplicaCondition {
    stalled: false,
    disk_full: false,
    corrupt: false,
    diverged: false,
    uncleanable: false,
};
const STALLED: ReplicaCondition = ReplicaCondition {
    stalled: true,
    ..HEALTHY
};
const CORRUPT: ReplicaCondition = ReplicaCondition {
    corrupt: true,
    ..HEALTHY
};

fn at(epoch: i32, offset: i64) -> LogPosition {
    let epoch = LeaderEpoch(epoch);
    LogPosition { epoch, offset }
}

impl Cluster {
    fn place(&self) -> (TopicId, u32) {
        (self.state.image().topic("t").unwrap().id, 0)
    }

    /// Returns whether the disk was found to be an older copy.
    fn report_generation(&mut self, id: i32, broker_epoch: BrokerEpoch, sequence: u64) -> bool {
        let (broker, generation) = (
            self.broker(id),
            DiskGeneration {
                broker_epoch,
                sequence,
            },
        );
        self.run(MetaCommand::ReportDiskGeneration { broker, generation })
            == Response::DiskChecked { is_older: true }
    }

    fn report_numbered(&mut self, id: i32, sequence: u64, event: ReplicaEvent) {
        let (topic, partition) = self.place();
        self.run(MetaCommand::ReportReplicas(ReplicaReports {
            broker: self.broker(id),
            shard: 0,
            sequence,
            reports: vec![ReplicaReport {
                topic,
                partition,
                event,
            }],
        }));
    }

    fn report(&mut self, id: i32, event: ReplicaEvent) {
        let last = self.state.integrity.sequences.get(&(BrokerId(id), 0));
        self.report_numbered(id, last.map_or(1, |last| last + 1), event);
    }

    fn report_log(&mut self, id: i32, epochs: &[LogPosition], log_end: i64) {
        let log = LogSummary {
            epochs: epochs.to_vec(),
            log_end,
            lacks_prefix: false,
        };
        let leader_epoch = self.partition("t", 0).leader_epoch;
        self.report(id, ReplicaEvent::LogEnd { leader_epoch, log });
    }

    fn elect(&mut self, unclean: bool) {
        let partitions = Some(vec![self.place()]);
        self.run(MetaCommand::ElectLeaders {
            partitions,
            unclean,
        });
    }

    fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.state.replica_health(Some(&[self.place()]))[0].unclean_epoch
    }

    /// Broker 1 is the last member of the ISR.
    fn stop_all(&mut self) {
        [3, 2, 1].into_iter().for_each(|id| self.fence(id));
    }

    /// All three are back, and broker 1 has lost records up to this high watermark.
    fn lose_last_complete_replica(&mut self, committed: LogPosition) {
        self.stop_all();
        self.register_with(1, 2, disk(1));
        self.report(1, ReplicaEvent::Incomplete { committed });
        (1..=3).for_each(|id| self.return_with(id, 2, disk(id)));
        assert_eq!(self.standing(), (vec![], vec![], None));
    }
}

#[test]
fn an_older_copy_of_a_disk_does_not_lead_and_the_current_one_does() {
    for (sequence, leader) in [(4, 2), (5, 1)] {
        let mut cluster = with_topic_at(LEGACY, &[("min.insync.replicas", "2")]);
        let epoch = cluster.broker(1).epoch;
        cluster.report_generation(1, epoch, 5);
        cluster.stop_all();
        cluster.register_with(1, 2, disk(1));
        assert_eq!(cluster.report_generation(1, epoch, sequence), leader != 1);
        cluster.unfence(1);
        cluster.return_with(2, 2, disk(2));
        assert_eq!(cluster.standing().2, Some(leader));
    }
}

#[test]
fn without_a_complete_replica_the_longest_log_leads_once_all_have_reported() {
    let mut cluster = with_topic(&[]);
    cluster.lose_last_complete_replica(at(0, 450));
    cluster.report_log(1, &[at(0, 0)], 100);
    cluster.report_log(2, &[at(0, 0)], 450);
    assert_eq!(cluster.standing().2, None, "broker 3 may have more");
    cluster.report_log(3, &[at(0, 0), at(1, 450)], 460);
    assert_eq!(cluster.standing(), (vec![3], vec![], Some(3)));
    assert_eq!(
        cluster.unclean_epoch(),
        None,
        "no follower may lose records"
    );
}

#[test]
fn only_an_unclean_election_gives_up_records() {
    let lacks_committed = (at(0, 500), vec![at(0, 0)]);
    let has_diverged = (at(0, 100), vec![at(0, 0), at(1, 300)]);
    for (committed, epochs_of_3) in [lacks_committed, has_diverged] {
        let mut cluster = with_topic(&[]);
        cluster.lose_last_complete_replica(committed);
        cluster.report_log(1, &[at(0, 0)], 100);
        cluster.report_log(2, &[at(0, 0)], 400);
        cluster.report_log(3, &epochs_of_3, 450);
        assert_eq!(cluster.standing().2, None);
        cluster.elect(true);
        assert_eq!(cluster.standing().2, Some(3), "it has the newest records");
        let leader_epoch = cluster.partition("t", 0).leader_epoch;
        assert_eq!(cluster.unclean_epoch(), Some(leader_epoch));
    }
}

#[test]
fn a_complete_disk_leads_again_after_a_start_without_it() {
    let mut cluster = with_topic_at(LEGACY, &[]);
    cluster.stop_all();
    cluster.return_with(1, 2, disk(9));
    (2..=3).for_each(|id| cluster.return_with(id, 2, disk(id)));
    (1..=3).for_each(|id| cluster.report_log(id, &[at(0, 0)], 10));
    assert_eq!(cluster.standing().2, None, "the disk may come back");
    cluster.fence(1);
    cluster.register_with(1, 3, disk(1));
    cluster.report_generation(1, BrokerEpoch(0), 0);
    cluster.unfence(1);
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
}

#[test]
fn an_absent_disk_is_incomplete_once_others_have_committed_without_it() {
    let mut cluster = with_topic_at(LEGACY, &[]);
    cluster.stop_all();
    cluster.return_with(1, 2, disk(9));
    cluster.return_with(2, 2, disk(2));
    cluster.elect(true);
    [2, 1].into_iter().for_each(|id| cluster.fence(id));
    cluster.register_with(1, 3, disk(1));
    cluster.report_generation(1, BrokerEpoch(0), 0);
    cluster.unfence(1);
    assert_eq!(cluster.standing(), (vec![2], vec![], None));
}

#[test]
fn a_stalled_replica_leaves_the_isr_unless_it_is_the_last() {
    let mut cluster = with_topic(&[]);
    cluster.report(1, ReplicaEvent::Condition(STALLED));
    assert_eq!(cluster.standing(), (vec![2, 3], vec![], Some(2)));
    let refused = cluster.alter(2, cluster.wanted(&[1, 2, 3]));
    assert_eq!(refused, Err(InSyncRefusal::Ineligible(BrokerId(1))));
    cluster.report(3, ReplicaEvent::Condition(STALLED));
    cluster.report(2, ReplicaEvent::Condition(STALLED));
    assert_eq!(cluster.standing(), (vec![2], vec![], Some(2)));
    cluster.report(1, ReplicaEvent::Condition(HEALTHY));
    // The first report arrives once more.
    cluster.report_numbered(1, 1, ReplicaEvent::Condition(STALLED));
    let _ = cluster.alter(2, cluster.wanted(&[1, 2]));
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
}

#[test]
fn a_hung_replica_stays_in_an_isr_that_needs_it_and_does_not_lead() {
    let mut cluster = with_topic(&[("min.insync.replicas", "2")]);
    cluster.report(1, ReplicaEvent::Condition(STALLED));
    cluster.report(2, ReplicaEvent::Condition(STALLED));
    assert_eq!(cluster.standing(), (vec![2, 3], vec![], Some(3)));
    cluster.report(1, ReplicaEvent::Condition(HEALTHY));
    cluster.alter(3, cluster.wanted(&[1, 2, 3])).unwrap();
    assert_eq!(cluster.standing(), (vec![1, 3], vec![], Some(3)));
    // A full disk takes no writes, however long the leader waits.
    let full = ReplicaCondition {
        disk_full: true,
        ..STALLED
    };
    cluster.report(1, ReplicaEvent::Condition(full));
    assert_eq!(cluster.standing(), (vec![3], vec![1], Some(3)));
}

#[test]
fn a_corrupt_replica_stays_in_the_isr_and_leads_only_if_no_other_can() {
    let mut cluster = with_topic(&[]);
    cluster.report(1, ReplicaEvent::Condition(CORRUPT));
    cluster.elect(false);
    assert_eq!(cluster.standing(), (vec![1, 2, 3], vec![], Some(2)));
    [2, 3].into_iter().for_each(|id| cluster.fence(id));
    assert_eq!(cluster.standing(), (vec![1], vec![], Some(1)));
}

#[test]
fn a_leader_hands_over_unless_its_election_was_unclean() {
    let mut cluster = with_topic_at(LEGACY, &[]);
    cluster.stop_all();
    (1..=3).for_each(|id| cluster.return_with(id, 2, disk(id)));
    let _ = cluster.alter(1, cluster.wanted(&[3]));
    assert_eq!(cluster.standing(), (vec![3], vec![], Some(3)));
    cluster.fence(3);
    cluster.elect(true);
    let refused = cluster.alter(1, cluster.wanted(&[2]));
    assert_eq!(refused, Err(InSyncRefusal::WithoutLeader));
}

#[test]
fn an_unclean_election_lets_a_diverged_replica_follow() {
    let mut cluster = with_topic(&[]);
    cluster.elect(true);
    assert_eq!(cluster.unclean_epoch(), None);
    let diverged = ReplicaCondition {
        diverged: true,
        ..HEALTHY
    };
    cluster.report(3, ReplicaEvent::Condition(diverged));
    cluster.elect(true);
    assert_eq!(
        (cluster.standing().2, cluster.unclean_epoch()),
        (Some(1), Some(LeaderEpoch(1)))
    );
}

#[test]
fn a_reassignment_to_fewer_replicas_waits_for_all_of_them() {
    let mut cluster = with_topic(&[]);
    cluster.fence(3);
    let (topic, partition) = cluster.place();
    let replicas = Some([1, 3].map(BrokerId).to_vec());
    cluster.run(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition,
        replicas,
    }]));
    assert_eq!(cluster.first().1, [1, 2]);
    cluster.unfence(3);
    cluster.alter(1, cluster.wanted(&[1, 2, 3])).unwrap();
    let (replicas, in_sync, ..) = cluster.first();
    assert_eq!((replicas, in_sync), (vec![1, 3], vec![1, 3]));
}
