//! Only a replica that has everything is elected, except where the topic allows another, or an operator wants one: then what clients know
//! of the partition is given up. Without an ISR, the controllers may also elect a replica that has reported its log; that gives up nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch, TopicId};
use control_api::image::PartitionRecord;
use control_api::replica_health::ReplicaEvent;
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;

use crate::cluster::control::complete;
use crate::cluster::workload::Work;

pub struct Elections {
    work: Rc<Work>,
    /// Each partition's state, and who had everything, after the last command.
    known: BTreeMap<(TopicId, u32), (PartitionRecord, Vec<BrokerId>)>,
    /// The last leader epoch in which each partition had one replica, and that replica. A reassignment may add others before it is elected.
    sole: BTreeMap<(TopicId, u32), (LeaderEpoch, BrokerId)>,
    /// Each partition's last ISR that had a leader.
    last_isr: BTreeMap<(TopicId, u32), Vec<BrokerId>>,
    /// The replicas that have reported their logs, and in which leader epoch.
    reported: BTreeSet<(TopicId, u32, LeaderEpoch, BrokerId)>,
}

impl Elections {
    pub fn new(work: Rc<Work>) -> Elections {
        Elections {
            work,
            known: BTreeMap::new(),
            sole: BTreeMap::new(),
            last_isr: BTreeMap::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Sees a command that was applied, and the state after it.
    pub fn saw(&mut self, command: &MetaCommand, state: &MetaState) {
        let is_wanted = matches!(command, MetaCommand::ElectLeaders { unclean: true, .. });
        // The same command may add the new leader to the ISR.
        let changes_isr = matches!(command, MetaCommand::AlterPartitions { .. });
        if let MetaCommand::ReportReplicas(all) = command {
            for report in &all.reports {
                if let ReplicaEvent::LogEnd { leader_epoch, .. } = report.event {
                    (self.reported).insert((
                        report.topic,
                        report.partition,
                        leader_epoch,
                        all.broker.id,
                    ));
                }
            }
        }
        let mut now = BTreeMap::new();
        for topic in state.image().topics.values() {
            for (number, record) in (0..).zip(&topic.partitions) {
                let place = (topic.id, number);
                if let Some((before, had_all)) = self.known.get(&place)
                    && let Some(leader) = record.leader
                    && record.leader_epoch != before.leader_epoch
                {
                    if !self
                        .last_isr
                        .get(&place)
                        .unwrap_or(&before.in_sync)
                        .contains(&leader)
                    {
                        self.work.records.elected_outside_isr(topic.id, number);
                    }
                    let health = state.replica_health(Some(&[place]));
                    let is_allowed = if health[0].unclean_epoch == Some(record.leader_epoch) {
                        let epoch = record.leader_epoch.0;
                        // A sole replica must be elected even if it cannot prove that it is complete. The record checks still accept no loss.
                        let is_sole = record.replicas == [leader]
                            || self.sole.get(&place) == Some(&(before.leader_epoch, leader));
                        self.work.records.give_up(topic.id, number, epoch) || is_wanted || is_sole
                    } else {
                        let report = (topic.id, number, before.leader_epoch, leader);
                        had_all.contains(&leader) || self.reported.contains(&report) || changes_isr
                    };
                    assert!(
                        is_allowed,
                        "{}-{number} is led by {leader}, and {had_all:?} had everything",
                        topic.name
                    );
                }
                if record.leader.is_some() {
                    self.last_isr.insert(place, record.in_sync.clone());
                }
                if let [only] = record.replicas[..] {
                    self.sole.insert(place, (record.leader_epoch, only));
                }
                now.insert(place, (record.clone(), complete(state, topic.id, number)));
            }
        }
        // The first leader of an undeleted partition is judged by the state at the deletion.
        let mut retained = std::mem::replace(&mut self.known, now);
        retained.retain(|(topic, _), _| state.image().deleted_topics.is_retained(*topic));
        self.known.append(&mut retained);
    }
}
