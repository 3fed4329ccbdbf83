//! The state of the model in a few dozen bytes, and its conversion to the types of the functions under test.
//!
//! Partition epochs and broker epochs are only compared for equality, so a flag stands for each: current or stale.

use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
use control_api::recovery::{EpochChain, EpochStart, Leadership, LogReport};

pub(crate) const REPLICAS: [Id; 3] = [0, 1, 2];
pub(crate) const RECORDS_MAX: usize = 2;
pub(crate) const MESSAGES_MAX: usize = 2;
pub(crate) const CURRENT_PARTITION_EPOCH: PartitionEpoch = PartitionEpoch(1);

pub(crate) type Id = u8;
pub(crate) type Epoch = u8;

/// A set of replicas, by their ids.
pub(crate) type Set = [bool; 3];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct State {
    pub(crate) controller: Controller,
    pub(crate) replicas: [Replica; 3],
    /// Requests on their way to the controller.
    pub(crate) messages: [Option<Message>; MESSAGES_MAX],
    /// An older copy of one replica's log.
    pub(crate) backup: Option<(Id, Log)>,
    /// What the controller has stored of a leader's clean stop.
    pub(crate) final_end: Option<FinalEnd>,
    /// What producers were told. No process sees this or the following fields.
    pub(crate) committed: Log,
    /// A committed record was truncated or overwritten.
    pub(crate) has_lost_record: bool,
    pub(crate) elections: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FinalEnd {
    pub(crate) epoch: Epoch,
    pub(crate) offset: u8,
}

/// The leader epoch of each record. Deleted records stay here for the checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Log {
    pub(crate) start: u8,
    pub(crate) end: u8,
    epochs: [Epoch; RECORDS_MAX],
}

/// By offset, the epoch that starts there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Chain([Option<Epoch>; RECORDS_MAX + 1]);

/// What every replica reads of the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct View {
    pub(crate) leader: Option<Id>,
    pub(crate) epoch: Epoch,
    pub(crate) chain: Chain,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Controller {
    pub(crate) view: View,
    pub(crate) replicas: Set,
    pub(crate) min_in_sync: u8,
    pub(crate) in_sync: Set,
    pub(crate) eligible: Set,
    pub(crate) restarted: Set,
    pub(crate) reports: [Option<Report>; 3],
    pub(crate) unclean_epoch: Option<Epoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Report {
    pub(crate) valid_end: u8,
    pub(crate) lost_end: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Replica {
    pub(crate) log: Log,
    pub(crate) view: View,
    /// Set if it knows of a loss: the committed records that it had.
    pub(crate) lost: Option<Log>,
    /// It was damaged without knowing it, and is still a holder. No process sees this.
    pub(crate) is_silently_damaged: bool,
    /// Empty unless its view says that it leads.
    pub(crate) leading: Leading,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Leading {
    pub(crate) min_in_sync: u8,
    pub(crate) in_sync: Set,
    pub(crate) has_current_partition_epoch: bool,
    /// The followers that it has asked to add to the ISR.
    pub(crate) proposed: Set,
    /// The log end that each follower acknowledged last.
    pub(crate) acknowledged: [u8; 3],
    /// The followers that have restarted since.
    pub(crate) has_restarted: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Message {
    Report {
        replica: Id,
        is_current_process: bool,
        epoch: Epoch,
        report: Report,
    },
    BeginEpoch {
        epoch: Epoch,
        offset: u8,
    },
    Join {
        replica: Id,
        is_current_process: bool,
        has_current_partition_epoch: bool,
    },
}

impl Log {
    pub(crate) fn records(&self) -> &[Epoch] {
        &self.epochs[..self.end.into()]
    }

    pub(crate) fn has_all(&self, other: &Log) -> bool {
        self.records().starts_with(other.records())
    }

    pub(crate) fn common_end(&self, other: &Log) -> u8 {
        let pairs = self.records().iter().zip(other.records());
        pairs.take_while(|(one, other)| one == other).count() as u8
    }

    pub(crate) fn append(&mut self, epoch: Epoch) {
        self.epochs[usize::from(self.end)] = epoch;
        self.end += 1;
    }

    /// A truncation below the start leaves nothing, not even an offset.
    pub(crate) fn truncated(&self, end: u8) -> Log {
        let mut log = Log::default();
        if end >= self.start {
            log.start = self.start;
            self.records()
                .iter()
                .take(end.into())
                .for_each(|it| log.append(*it));
        }
        log
    }

    /// The epochs of the records from `offset` on.
    pub(crate) fn starts_from(&self, offset: u8) -> Vec<EpochStart> {
        let records = (0..).zip(self.records()).skip(offset.into());
        let mut starts = Vec::from_iter(records.map(|(offset, epoch)| start(*epoch, offset)));
        starts.dedup_by_key(|it| it.epoch);
        starts
    }
}

pub(crate) fn start(epoch: Epoch, offset: u8) -> EpochStart {
    EpochStart {
        epoch: LeaderEpoch(epoch.into()),
        offset: offset.into(),
    }
}

pub(crate) fn broker(id: Id) -> BrokerId {
    BrokerId(id.into())
}

fn brokers(set: Set) -> Vec<BrokerId> {
    let members = REPLICAS.into_iter().filter(|id| set[usize::from(*id)]);
    members.map(broker).collect()
}

fn set(brokers: &[BrokerId]) -> Set {
    REPLICAS.map(|id| brokers.contains(&broker(id)))
}

impl From<Chain> for EpochChain {
    fn from(chain: Chain) -> EpochChain {
        let starts = (0..).zip(chain.0);
        starts
            .filter_map(|(offset, epoch)| Some(start(epoch?, offset)))
            .collect()
    }
}

impl From<&EpochChain> for Chain {
    fn from(chain: &EpochChain) -> Chain {
        let mut by_offset = Chain::default();
        for start in chain.starts() {
            by_offset.0[start.offset as usize] = Some(start.epoch.0 as Epoch);
        }
        by_offset
    }
}

impl View {
    pub(crate) fn has_begun(&self) -> bool {
        self.chain.0.contains(&Some(self.epoch))
    }
}

impl Chain {
    pub(crate) fn last_offset(&self) -> u8 {
        self.0.iter().rposition(Option::is_some).unwrap_or(0) as u8
    }
}

impl From<Report> for LogReport {
    fn from(report: Report) -> LogReport {
        LogReport {
            valid_end: report.valid_end.into(),
            lost_end: report.lost_end.map(i64::from),
        }
    }
}

impl From<Controller> for Leadership {
    fn from(it: Controller) -> Leadership {
        let reports = REPLICAS.into_iter().zip(it.reports);
        let reports = reports.filter_map(|(id, report)| Some((broker(id), report?.into())));
        Leadership {
            replicas: brokers(it.replicas),
            min_in_sync: it.min_in_sync.into(),
            leader: it.view.leader.map(broker),
            leader_epoch: LeaderEpoch(it.view.epoch.into()),
            partition_epoch: CURRENT_PARTITION_EPOCH,
            in_sync: brokers(it.in_sync),
            eligible: brokers(it.eligible),
            restarted: brokers(it.restarted),
            reports: reports.collect(),
            chain: it.view.chain.into(),
            unclean_epoch: it.unclean_epoch.map(|epoch| LeaderEpoch(epoch.into())),
        }
    }
}

impl From<&Leadership> for Controller {
    fn from(it: &Leadership) -> Controller {
        let report = |id| {
            let (_, report) = it.reports.iter().find(|(from, _)| *from == broker(id))?;
            Some(Report {
                valid_end: report.valid_end as u8,
                lost_end: report.lost_end.map(|end| end as u8),
            })
        };
        Controller {
            view: View {
                leader: it.leader.map(|id| id.0 as Id),
                epoch: it.leader_epoch.0 as Epoch,
                chain: Chain::from(&it.chain),
            },
            replicas: set(&it.replicas),
            min_in_sync: it.min_in_sync as u8,
            in_sync: set(&it.in_sync),
            eligible: set(&it.eligible),
            restarted: set(&it.restarted),
            reports: REPLICAS.map(report),
            unclean_epoch: it.unclean_epoch.map(|epoch| epoch.0 as Epoch),
        }
    }
}

impl State {
    /// Renumbers the leader epochs from 0 without gaps. Only their order matters, so any number of elections gives finitely many states.
    pub(crate) fn renumber_epochs(&mut self) {
        let mut used: u64 = 0;
        self.for_each_epoch(|epoch| used |= 1 << *epoch);
        self.for_each_epoch(|epoch| *epoch = (used & ((1 << *epoch) - 1)).count_ones() as Epoch);
    }

    fn for_each_epoch(&mut self, mut visit: impl FnMut(&mut Epoch)) {
        let mut visit_log =
            |log: &mut Log| log.epochs[..log.end.into()].iter_mut().for_each(&mut visit);
        visit_log(&mut self.committed);
        self.backup.iter_mut().for_each(|(_, log)| visit_log(log));
        for replica in &mut self.replicas {
            visit_log(&mut replica.log);
            replica.lost.iter_mut().for_each(&mut visit_log);
        }
        self.final_end
            .iter_mut()
            .for_each(|it| visit(&mut it.epoch));
        let views = self.replicas.iter_mut().map(|it| &mut it.view);
        for view in views.chain([&mut self.controller.view]) {
            visit(&mut view.epoch);
            view.chain.0.iter_mut().flatten().for_each(&mut visit);
        }
        self.controller
            .unclean_epoch
            .iter_mut()
            .for_each(&mut visit);
        for message in self.messages.iter_mut().flatten() {
            if let Message::Report { epoch, .. } | Message::BeginEpoch { epoch, .. } = message {
                visit(epoch);
            }
        }
    }

    /// The same state for all that differ only in the ids of the replicas.
    pub(crate) fn representative(&self) -> State {
        let orders = [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ];
        // Renaming is most of a search's work, so only the orders that sort the keys are tried.
        let keys = REPLICAS.map(|id| self.sort_key(id));
        let sorts_keys = |new: &[Id; 3]| {
            let agree =
                |a: usize, b: usize| keys[a] == keys[b] || (keys[a] < keys[b]) == (new[a] < new[b]);
            agree(0, 1) && agree(0, 2) && agree(1, 2)
        };
        let orders = orders.into_iter().filter(sorts_keys);
        orders.map(|order| self.renamed(order)).min().unwrap()
    }

    /// Properties of a replica that no renaming changes.
    fn sort_key(&self, id: Id) -> u64 {
        let index = usize::from(id);
        let replica = &self.replicas[index];
        let controller = &self.controller;
        u64::from_le_bytes([
            replica.log.end,
            replica.view.epoch,
            u8::from(replica.view.leader == Some(id)),
            u8::from(replica.is_silently_damaged),
            u8::from(controller.in_sync[index]),
            u8::from(controller.eligible[index]),
            u8::from(controller.restarted[index]),
            u8::from(controller.reports[index].is_some()),
        ])
    }

    /// Replica `id` becomes `new[id]`.
    fn renamed(mut self, new: [Id; 3]) -> State {
        fn permute<T: Copy>(values: &mut [T; 3], new: [Id; 3]) {
            for (value, id) in (*values).into_iter().zip(new) {
                values[usize::from(id)] = value;
            }
        }
        let rename = |id: &mut Id| *id = new[usize::from(*id)];
        let controller = &mut self.controller;
        controller.view.leader.iter_mut().for_each(rename);
        permute(&mut controller.replicas, new);
        permute(&mut controller.in_sync, new);
        permute(&mut controller.eligible, new);
        permute(&mut controller.restarted, new);
        permute(&mut controller.reports, new);
        permute(&mut self.replicas, new);
        for Replica { view, leading, .. } in &mut self.replicas {
            view.leader.iter_mut().for_each(rename);
            permute(&mut leading.in_sync, new);
            permute(&mut leading.proposed, new);
            permute(&mut leading.acknowledged, new);
            permute(&mut leading.has_restarted, new);
        }
        self.backup.iter_mut().for_each(|(id, _)| rename(id));
        for message in self.messages.iter_mut().flatten() {
            if let Message::Report { replica, .. } | Message::Join { replica, .. } = message {
                rename(replica);
            }
        }
        self.messages.sort_unstable();
        self
    }
}
