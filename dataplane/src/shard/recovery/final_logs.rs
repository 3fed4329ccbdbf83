//! Reports where the logs that a shard led end at its clean stop. Nothing is committed beyond that,
//! so any replica that reaches it may lead next (`docs/internals/recovery.md`).

use std::rc::Rc;

use control_api::calls::ReportReplicas;
use control_api::ids::RegisteredBroker;
use control_api::replica_health::{
    FINAL_SEQUENCE, LogPosition, REPORTS_MAX, ReplicaEvent, ReplicaReport, ReplicaReports,
};

use crate::io::Io;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;

/// The replicated partitions that the shard leads.
pub(crate) struct FinalLogs<I: Io>(Vec<(PartitionKey, Rc<Partition<I>>)>);

impl<I: Io> FinalLogs<I> {
    /// Call it before the logs are closed.
    pub(crate) fn list(shard: &Shard<I>) -> Self {
        let held = shard.held.borrow();
        let open = held
            .keys()
            .filter_map(|key| Some((*key, shard.open_partition(*key)?)));
        FinalLogs(
            open.filter(|(_, it)| it.leads() && it.leader().led_since().is_some())
                .collect(),
        )
    }

    /// Call it once the logs are closed. If a report is lost, the controllers compare logs instead.
    pub(crate) async fn report(mut self, shard: &Shard<I>) {
        let Some(epoch) = shard.metadata.registration.get() else {
            return;
        };
        self.0
            .retain(|(_, it)| !it.is_poisoned() && !it.completeness().has_lost_records());
        for partitions in self.0.chunks(REPORTS_MAX) {
            let reports = partitions.iter().map(|(key, partition)| {
                assert!(!partition.leads(), "a final log must take no more records");
                // A successor must have followed DeleteRecords. It applies retention by itself.
                let mut log = partition.completeness().summary();
                log.epochs = vec![LogPosition {
                    epoch: partition.epoch(),
                    offset: partition.deletion().requested_start().0,
                }];
                ReplicaReport {
                    topic: key.topic,
                    partition: key.partition as u32,
                    event: ReplicaEvent::LogEnd {
                        leader_epoch: partition.epoch(),
                        log,
                    },
                }
            });
            let request = ReportReplicas(ReplicaReports {
                broker: RegisteredBroker {
                    id: shard.broker,
                    epoch,
                },
                shard: shard.id.0 as u32,
                sequence: FINAL_SEQUENCE,
                reports: reports.collect(),
            });
            shard.peers.notify_controller(request.into()).await;
        }
    }
}
