//! ISRs, elections, reassignments, and what brokers report about their replicas and disks.

use super::{Backend, Handlers, RaftGroup};
use crate::admission;
use crate::command::MetaCommand;
use crate::limits::IN_SYNC_CHANGES_PER_COMMAND;
use crate::meta::MetaState;
use control_api::calls::{
    AlterPartitions, BeginEpochs, ChangeStorage, CommitLogStarts, DescribeRecovery,
    DescribeReplicaHealth, DescribeStorage, DiskCheck, ElectLeaders, Handler, ListReassignments,
    Outcome, PartitionsFailed, ReassignPartitions, ReportDiskGeneration, ReportReplicas,
    ReportUnflushed,
};
use control_api::ids::BrokerId;
use control_api::image::BrokerRecord;
use control_api::message::{BROKER_HEARTBEAT, ControlError};
use control_api::partitions::{InSyncChange, InSyncRefusal};
use control_api::replica_health::{REPORTS_MAX, ReplicaEvent};
use control_api::storage_health::StorageChange;
use tracing::{info, warn};

/// A description covers at most this many partitions, as many as a cluster can have.
const DESCRIBED_MAX: usize = 100_000;

impl<B: Backend> Handler<AlterPartitions> for Handlers<B> {
    async fn handle(&self, call: AlterPartitions) -> Outcome<AlterPartitions> {
        let verdicts = call
            .changes
            .iter()
            .map(|it| self.has_silent_successor(call.broker.id, it));
        let refused = Vec::from_iter(verdicts);
        let accepted = call
            .changes
            .into_iter()
            .zip(&refused)
            .filter(|(_, is_refused)| !**is_refused);
        let accepted = Vec::from_iter(accepted.map(|(change, _)| change));
        let mut results = Vec::with_capacity(refused.len());
        for changes in accepted.chunks(IN_SYNC_CHANGES_PER_COMMAND) {
            let (broker, changes) = (call.broker, changes.to_vec());
            let command = MetaCommand::AlterPartitions { broker, changes };
            results.append(&mut self.change_meta(command).await?);
        }
        let mut results = results.into_iter();
        let result = |is_refused| match is_refused {
            true => Some(Err(InSyncRefusal::PartitionChanged)),
            false => results.next(),
        };
        Ok(refused.into_iter().map_while(result).collect())
    }
}

impl<B: Backend> Handlers<B> {
    /// A leader must not resign in favor of brokers that are dead but not fenced yet.
    fn has_silent_successor(&self, leader: BrokerId, change: &InSyncChange) -> bool {
        if change.in_sync.iter().any(|it| it.id == leader) {
            return false;
        }
        // A single successor from outside the ISR needs the state machine's definite response.
        let are_members = self.0.meta(|state| {
            let topic = state.image().topics.get(&change.topic);
            let record = topic.and_then(|it| it.partitions.get(change.partition as usize));
            let mut successors = change.in_sync.iter();
            record.is_some_and(|record| successors.all(|it| record.in_sync.contains(&it.id)))
        });
        if !are_members && change.in_sync.len() == 1 {
            return false;
        }
        // A follower has no sessions, and redirects the call.
        if self.0.require_leader(RaftGroup::Meta).is_err() {
            return false;
        }
        let recently = self.0.now().saturating_sub(4 * BROKER_HEARTBEAT);
        let sessions = self.0.state().sessions();
        change
            .in_sync
            .iter()
            .any(|it| sessions.last_heard(*it) < Some(recently))
    }
}

impl<B: Backend> Handler<ElectLeaders> for Handlers<B> {
    async fn handle(&self, call: ElectLeaders) -> Outcome<ElectLeaders> {
        let command = MetaCommand::ElectLeaders {
            partitions: call.partitions,
            unclean: call.unclean,
        };
        self.change_meta(command).await
    }
}

impl<B: Backend> Handler<ReassignPartitions> for Handlers<B> {
    async fn handle(&self, call: ReassignPartitions) -> Outcome<ReassignPartitions> {
        let command = MetaCommand::ReassignPartitions(call.partitions);
        self.change_meta(command).await
    }
}

impl<B: Backend> Handler<ListReassignments> for Handlers<B> {
    async fn handle(&self, _: ListReassignments) -> Outcome<ListReassignments> {
        self.scan_meta(MetaState::reassignments).await
    }
}

impl<B: Backend> Handler<PartitionsFailed> for Handlers<B> {
    async fn handle(&self, call: PartitionsFailed) -> Outcome<PartitionsFailed> {
        for partitions in call.partitions.chunks(IN_SYNC_CHANGES_PER_COMMAND) {
            let (broker, partitions) = (call.broker, partitions.to_vec());
            let command = MetaCommand::PartitionsFailed { broker, partitions };
            self.change_meta::<()>(command).await?;
        }
        warn!(
            broker = call.broker.id.0,
            partitions = call.partitions.len(),
            "broker reported failed partition logs; leadership moves to other replicas where possible"
        );
        Ok(())
    }
}

impl<B: Backend> Handler<ReportUnflushed> for Handlers<B> {
    async fn handle(&self, ReportUnflushed(report): ReportUnflushed) -> Outcome<ReportUnflushed> {
        self.0.require_leader(RaftGroup::Meta)?;
        let survivors = self.0.meta(|state| {
            let sessions = self.0.state().sessions();
            // Brokers that failed together with this one may not be fenced yet.
            let has_survived = |it: &&BrokerRecord| {
                state.is_intact_since(it.id, report.metadata_index)
                    && sessions.is_beating(it.id, self.0.now())
            };
            let survivors = state.image().live_brokers().filter(has_survived);
            survivors.map(|it| it.id).collect()
        });
        let command = MetaCommand::RecordUnflushed {
            broker: report.broker,
            topics: report.topics,
            survivors,
        };
        self.change_meta(command).await
    }
}

impl<B: Backend> Handler<ReportDiskGeneration> for Handlers<B> {
    async fn handle(&self, call: ReportDiskGeneration) -> Outcome<ReportDiskGeneration> {
        let ReportDiskGeneration { broker, generation } = call;
        let command = MetaCommand::ReportDiskGeneration { broker, generation };
        let check: DiskCheck = self.change_meta(command).await?;
        if check.is_older {
            warn!(
                broker = broker.id.0,
                "the broker started on an older copy of its data directory; its replicas leave the ISR until they have caught up"
            );
        }
        Ok(check)
    }
}

impl<B: Backend> Handler<ReportReplicas> for Handlers<B> {
    async fn handle(&self, ReportReplicas(all): ReportReplicas) -> Outcome<ReportReplicas> {
        if all.reports.len() > REPORTS_MAX {
            let text = format!("a request carries at most {REPORTS_MAX} replica reports");
            return Err(ControlError::InvalidRequest(text));
        }
        let (mut incomplete, mut stalled, mut corrupt, mut diverged) = (0, 0, 0, 0);
        for report in &all.reports {
            match report.event {
                ReplicaEvent::Incomplete { .. } => incomplete += 1,
                ReplicaEvent::Condition(condition) => {
                    stalled += u32::from(condition.stalled);
                    corrupt += u32::from(condition.corrupt);
                    diverged += u32::from(condition.diverged);
                }
                ReplicaEvent::LogEnd { .. } => {}
            }
        }
        let broker = all.broker.id.0;
        let index = self.change_meta(MetaCommand::ReportReplicas(all)).await?;
        if incomplete + stalled + corrupt + diverged > 0 {
            warn!(
                broker,
                incomplete, stalled, corrupt, diverged, "the broker reports unhealthy replicas"
            );
        }
        Ok(index)
    }
}

impl<B: Backend> Handler<BeginEpochs> for Handlers<B> {
    async fn handle(&self, BeginEpochs { broker, epochs }: BeginEpochs) -> Outcome<BeginEpochs> {
        if epochs.len() > REPORTS_MAX {
            let text = format!("a request begins at most {REPORTS_MAX} leader epochs");
            return Err(ControlError::InvalidRequest(text));
        }
        self.change_meta(MetaCommand::BeginEpochs { broker, epochs })
            .await
    }
}

impl<B: Backend> Handler<CommitLogStarts> for Handlers<B> {
    async fn handle(&self, CommitLogStarts(starts): CommitLogStarts) -> Outcome<CommitLogStarts> {
        if starts.len() > REPORTS_MAX {
            let text = format!("a request commits at most {REPORTS_MAX} log starts");
            return Err(ControlError::InvalidRequest(text));
        }
        self.change_meta(MetaCommand::CommitLogStarts(starts)).await
    }
}

impl<B: Backend> Handler<DescribeRecovery> for Handlers<B> {
    async fn handle(&self, _: DescribeRecovery) -> Outcome<DescribeRecovery> {
        self.scan_meta(MetaState::recoveries).await
    }
}

impl<B: Backend> Handler<DescribeReplicaHealth> for Handlers<B> {
    async fn handle(&self, call: DescribeReplicaHealth) -> Outcome<DescribeReplicaHealth> {
        let partitions = call.0.as_deref();
        if partitions.is_some_and(|it| it.len() > DESCRIBED_MAX) {
            let text = format!("a request names at most {DESCRIBED_MAX} partitions");
            return Err(ControlError::InvalidRequest(text));
        }
        self.scan_meta(move |state| state.replica_health(call.0.as_deref()))
            .await
    }
}

impl<B: Backend> Handler<DescribeStorage> for Handlers<B> {
    async fn handle(&self, _: DescribeStorage) -> Outcome<DescribeStorage> {
        let mut health = self.scan_meta(MetaState::storage_health).await?;
        let memory_bytes = self.config().memory_bytes;
        health.refuses_new_groups =
            !(self.0).offsets(|state| admission::has_room_for_groups(state, memory_bytes));
        Ok(health)
    }
}

impl<B: Backend> Handler<ChangeStorage> for Handlers<B> {
    async fn handle(&self, ChangeStorage(change): ChangeStorage) -> Outcome<ChangeStorage> {
        // Every broker reports at its start, and most have nothing new.
        if let StorageChange::ReportStrays { broker, totals } = change
            && self.read_meta(|state| state.strays(broker)).await? == totals
        {
            return Ok(());
        }
        self.change_meta::<()>(MetaCommand::ChangeStorage(change))
            .await?;
        if let StorageChange::AcknowledgeLosses { topic, .. } = change {
            let topic = topic.map_or_else(|| "all".to_owned(), |id| id.to_string());
            info!(%topic, "an operator acknowledged data loss");
        }
        Ok(())
    }
}
