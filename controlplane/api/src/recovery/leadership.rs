//! The controllers' decisions about one partition.
//!
//! The holders are the ISR and the eligible replicas. Each undamaged holder has every committed record.

use super::chain::{EpochChain, EpochStart};
use crate::ids::{BrokerId, LeaderEpoch, PartitionEpoch, RegisteredBroker};
use crate::replica_health::LogPosition;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leadership {
    pub replicas: Vec<BrokerId>,
    /// `min.insync.replicas`, or the number of replicas if that is lower.
    pub min_in_sync: usize,
    pub leader: Option<BrokerId>,
    /// It also rises when the partition loses its leader, which lets reports fence that leader.
    pub leader_epoch: LeaderEpoch,
    /// It rises with every change that brokers act on.
    pub partition_epoch: PartitionEpoch,
    /// It may be empty.
    pub in_sync: Vec<BrokerId>,
    /// The replicas that have left the ISR since it fell below `min_in_sync` (KIP-966).
    pub eligible: Vec<BrokerId>,
    /// The eligible replicas whose process has changed since they were in the ISR. They may have lost records unnoticed.
    pub restarted: Vec<BrokerId>,
    /// From the replicas' current processes, in the current leader epoch.
    pub reports: Vec<(BrokerId, LogReport)>,
    pub chain: EpochChain,
    /// The leader epoch of the last unclean election.
    pub unclean_epoch: Option<LeaderEpoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogReport {
    pub valid_end: i64,
    /// Set if the replica knows of a loss: the valid end of the committed records that it knows it had, or 0.
    pub lost_end: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The broker was fenced, or the leader removed it from the ISR.
    Left(BrokerId),
    /// A new process has registered under this id.
    Restarted(BrokerId),
    Reported {
        replica: RegisteredBroker,
        leader_epoch: LeaderEpoch,
        report: LogReport,
    },
    /// The caller picks a live broker from [`Leadership::candidates`].
    Elected(BrokerId),
    /// The caller picks a live broker from [`Leadership::longest_logs`]. Committed records may be lost.
    ElectedUncleanly(BrokerId),
    /// Another member of the ISR takes over from a leader that stays in it.
    Transferred(BrokerId),
    EpochBegun(EpochStart),
    /// The leader adds a follower that has reached the high watermark and the start of the epoch.
    Joined {
        replica: RegisteredBroker,
        partition_epoch: PartitionEpoch,
    },
    MinInSyncChanged(usize),
    /// A reassignment adds a replica.
    Added(BrokerId),
    /// A reassignment removes a replica, whose broker then deletes it.
    Removed(BrokerId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the broker has no replica of the partition")]
    NotReplica,
    #[error("stale broker epoch")]
    StaleBrokerEpoch,
    #[error("stale leader epoch")]
    StaleLeaderEpoch,
    #[error("stale partition epoch")]
    StalePartitionEpoch,
    #[error("the replica may not lead")]
    NotCandidate,
    #[error("too few holders would be left")]
    TooFewHolders,
}

impl Leadership {
    /// Applies an event. A refused one changes nothing. `is_current` says whether a process is its broker's registered one.
    pub fn step(
        &mut self,
        event: Event,
        is_current: impl Fn(RegisteredBroker) -> bool,
    ) -> Result<(), Refusal> {
        self.step_together([event], is_current)
    }

    /// Applies events as one change, so that all replicas that leave the ISR in it become eligible, or none. After a refusal the caller
    /// must discard the state.
    pub fn step_together(
        &mut self,
        events: impl IntoIterator<Item = Event>,
        is_current: impl Fn(RegisteredBroker) -> bool,
    ) -> Result<(), Refusal> {
        let mut is_changed = false;
        for event in events {
            is_changed |= self.apply(event, &is_current)?;
        }
        self.partition_epoch.0 += i32::from(is_changed);
        // An ISR of `min_in_sync` replicas commits records without the others, which then stop being holders.
        if self.in_sync.len() >= self.min_in_sync {
            self.eligible.clear();
            self.restarted.clear();
        }
        Ok(())
    }

    /// Returns whether brokers have to learn of the change.
    fn apply(
        &mut self,
        event: Event,
        is_current: &impl Fn(RegisteredBroker) -> bool,
    ) -> Result<bool, Refusal> {
        match event {
            Event::Left(broker) => return Ok(self.remove_from_isr(broker)),
            Event::Restarted(broker) => {
                let was_in_sync = self.remove_from_isr(broker);
                self.reports.retain(|(id, _)| *id != broker);
                if self.eligible.contains(&broker) && !self.restarted.contains(&broker) {
                    self.restarted.push(broker);
                }
                return Ok(was_in_sync);
            }
            Event::Reported {
                replica,
                leader_epoch,
                report,
            } => {
                self.check_process(replica, is_current)?;
                let is_wanted = self.leader.is_none() && leader_epoch == self.leader_epoch;
                require(is_wanted, Refusal::StaleLeaderEpoch)?;
                self.reports.retain(|(id, _)| *id != replica.id);
                self.reports.push((replica.id, report));
                return Ok(false);
            }
            Event::EpochBegun(start) => {
                let is_leader = self.leader.is_some() && start.epoch == self.leader_epoch;
                require(is_leader, Refusal::StaleLeaderEpoch)?;
                self.chain.begin(start);
                return Ok(false);
            }
            Event::Elected(leader) => {
                require(self.candidates().contains(&leader), Refusal::NotCandidate)?;
                self.elect(leader);
            }
            Event::ElectedUncleanly(leader) => {
                require(self.longest_logs().contains(&leader), Refusal::NotCandidate)?;
                self.elect(leader);
                self.unclean_epoch = Some(self.leader_epoch);
            }
            Event::Transferred(leader) => {
                require(self.in_sync.contains(&leader), Refusal::NotCandidate)?;
                self.elect(leader);
            }
            Event::Joined {
                replica,
                partition_epoch,
            } => {
                self.check_process(replica, is_current)?;
                let is_unchanged = partition_epoch == self.partition_epoch;
                require(is_unchanged, Refusal::StalePartitionEpoch)?;
                self.add_to_isr(replica.id);
            }
            Event::MinInSyncChanged(count) => self.min_in_sync = count,
            Event::Added(broker) if self.replicas.contains(&broker) => return Ok(false),
            Event::Added(broker) => self.replicas.push(broker),
            Event::Removed(broker) => {
                require(self.replicas.contains(&broker), Refusal::NotReplica)?;
                require(self.may_remove(&[broker]), Refusal::TooFewHolders)?;
                self.replicas.retain(|id| *id != broker);
                self.in_sync.retain(|id| *id != broker);
                self.eligible.retain(|id| *id != broker);
                self.restarted.retain(|id| *id != broker);
                self.min_in_sync = self.min_in_sync.min(self.replicas.len());
                // The new leader epoch voids what the replica has acknowledged or reported.
                self.set_leader(self.leader.filter(|id| *id != broker));
            }
        }
        Ok(true)
    }

    /// Whether a reassignment may remove these replicas. It removes a holder only if enough others are left.
    pub fn may_remove(&self, removed: &[BrokerId]) -> bool {
        let stays = |id: &&BrokerId| !removed.contains(id);
        let holders = self.in_sync.iter().chain(&self.eligible);
        let replicas = self.replicas.iter().filter(stays).count();
        holders.clone().all(|id| stays(&id))
            || holders.filter(stays).count() >= self.min_in_sync.min(replicas).max(1)
    }

    /// While there is no leader: the replicas whose return or report a clean election waits for. Empty if none can bring one about.
    pub fn awaited(&self) -> Vec<BrokerId> {
        let mut awaited = self.candidates();
        if !self.has_enough_reports() || self.has_known_loss() {
            let needs_all = self.eligible.len() < self.min_in_sync || self.has_known_loss();
            let needed = if needs_all {
                &self.replicas
            } else {
                &self.eligible
            };
            let is_missing = |id: &&BrokerId| self.reports.iter().all(|(from, _)| from != *id);
            awaited.extend(needed.iter().filter(is_missing));
        }
        awaited.sort_unstable();
        awaited.dedup();
        awaited
    }

    /// The replicas that may lead now without losing a committed record. Empty while there is a leader.
    pub fn candidates(&self) -> Vec<BrokerId> {
        if self.leader.is_some() {
            return Vec::new();
        }
        if !self.in_sync.is_empty() {
            return self.in_sync.clone();
        }
        let mut candidates = match self.has_enough_reports() && !self.has_known_loss() {
            true => self.longest_logs(),
            false => Vec::new(),
        };
        for replica in &self.eligible {
            if !self.restarted.contains(replica) && !candidates.contains(replica) {
                candidates.push(*replica);
            }
        }
        candidates
    }

    /// The replicas that may lead because they have all that the last leader had at its clean stop.
    /// `final_end` is a stopped leader's epoch and log end.
    pub fn candidates_after_stop(&self, final_end: LogPosition) -> Vec<BrokerId> {
        let was_last_leader = self.leader.is_none() && self.leader_epoch.0 == final_end.epoch.0 + 1;
        if !was_last_leader || !self.in_sync.is_empty() || self.has_known_loss() {
            return Vec::new();
        }
        let reports = self.reports.iter();
        let complete = reports.filter(|(_, report)| report.valid_end >= final_end.offset);
        complete.map(|(id, _)| *id).collect()
    }

    /// Elects one of [`Leadership::candidates_after_stop`].
    pub fn elect_after_stop(
        &mut self,
        leader: BrokerId,
        final_end: LogPosition,
    ) -> Result<(), Refusal> {
        let is_candidate = self.candidates_after_stop(final_end).contains(&leader);
        require(is_candidate, Refusal::NotCandidate)?;
        self.add_to_isr(leader);
        self.step(Event::Elected(leader), |_| true)
    }

    /// The replicas with the highest valid end that was reported. Empty while the ISR has a member.
    pub fn longest_logs(&self) -> Vec<BrokerId> {
        let highest = self.highest_end().filter(|_| self.in_sync.is_empty());
        let reports = self.reports.iter();
        let longest = reports.filter(|(_, report)| Some(report.valid_end) == highest);
        longest.map(|(id, _)| *id).collect()
    }

    /// Fewer than `min_in_sync` holders are damaged unnoticed, so that many without a known loss include an intact one.
    fn has_enough_reports(&self) -> bool {
        let holders = (self.reports.iter())
            .filter(|(id, report)| self.eligible.contains(id) && report.lost_end.is_none());
        holders.count() >= self.min_in_sync || self.reports.len() == self.replicas.len()
    }

    /// Whether a replica knows of committed records that no reported log has.
    pub fn has_known_loss(&self) -> bool {
        let mut reports = self.reports.iter();
        reports.any(|(_, report)| report.lost_end > self.highest_end())
    }

    fn highest_end(&self) -> Option<i64> {
        self.reports.iter().map(|(_, it)| it.valid_end).max()
    }

    fn check_process(
        &self,
        replica: RegisteredBroker,
        is_current: impl Fn(RegisteredBroker) -> bool,
    ) -> Result<(), Refusal> {
        require(self.replicas.contains(&replica.id), Refusal::NotReplica)?;
        require(is_current(replica), Refusal::StaleBrokerEpoch)
    }

    fn elect(&mut self, leader: BrokerId) {
        self.set_leader(Some(leader));
        self.add_to_isr(leader);
    }

    fn set_leader(&mut self, leader: Option<BrokerId>) {
        self.leader = leader;
        self.leader_epoch.0 += 1;
        self.reports.clear();
    }

    fn add_to_isr(&mut self, replica: BrokerId) {
        self.eligible.retain(|id| *id != replica);
        self.restarted.retain(|id| *id != replica);
        if !self.in_sync.contains(&replica) {
            self.in_sync.push(replica);
        }
    }

    /// Returns whether it was a member.
    fn remove_from_isr(&mut self, replica: BrokerId) -> bool {
        if !self.in_sync.contains(&replica) {
            return false;
        }
        self.in_sync.retain(|id| *id != replica);
        self.eligible.push(replica);
        if self.leader == Some(replica) {
            self.set_leader(None);
        }
        true
    }
}

fn require(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    condition.then_some(()).ok_or(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::BrokerEpoch;

    /// All three replicas have restarted. Brokers 2 and 3 were the last in the ISR.
    fn after_outage() -> Leadership {
        let replicas = Vec::from([1, 2, 3].map(BrokerId));
        let mut partition = Leadership {
            min_in_sync: 2,
            leader: Some(BrokerId(1)),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            in_sync: replicas.clone(),
            replicas,
            eligible: Vec::new(),
            restarted: Vec::new(),
            reports: Vec::new(),
            chain: EpochChain::default(),
            unclean_epoch: None,
        };
        for id in 1..=3 {
            let restarted = Event::Restarted(BrokerId(id));
            partition.step(restarted, |_| true).unwrap();
        }
        partition
    }

    fn report(partition: &mut Leadership, id: i32, valid_end: i64, lost_end: Option<i64>) {
        let event = Event::Reported {
            replica: RegisteredBroker {
                id: BrokerId(id),
                epoch: BrokerEpoch(1),
            },
            leader_epoch: partition.leader_epoch,
            report: LogReport {
                valid_end,
                lost_end,
            },
        };
        partition.step(event, |_| true).unwrap();
    }

    #[test]
    fn a_majority_of_reports_is_not_enough_without_the_second_holder() {
        let mut partition = after_outage();
        report(&mut partition, 1, 5, None);
        report(&mut partition, 2, 5, None);
        assert_eq!(partition.candidates(), []);
        assert_eq!(partition.awaited(), [BrokerId(3)]);
        report(&mut partition, 3, 6, None);
        assert_eq!(partition.candidates(), [BrokerId(3)]);
    }

    #[test]
    fn records_that_no_replica_has_need_an_unclean_election() {
        let mut partition = after_outage();
        report(&mut partition, 1, 5, None);
        report(&mut partition, 2, 3, Some(6));
        report(&mut partition, 3, 4, Some(0));
        assert_eq!(partition.awaited(), []);
        let mut step = |event| partition.step(event, |_| true);
        assert_eq!(
            step(Event::Elected(BrokerId(1))),
            Err(Refusal::NotCandidate)
        );
        let shorter = Event::ElectedUncleanly(BrokerId(3));
        assert_eq!(step(shorter), Err(Refusal::NotCandidate));
        assert_eq!(step(Event::ElectedUncleanly(BrokerId(1))), Ok(()));
        assert_eq!(partition.unclean_epoch, Some(partition.leader_epoch));
    }
}
