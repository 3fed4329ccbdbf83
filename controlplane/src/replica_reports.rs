//! Handles what brokers report about their disks and replicas: proposes it and logs it. `meta/reports.rs` applies it.

use crate::admission;
use crate::command::{MetaCommand, RegisteredBroker};
use crate::node::Node;
use control_api::ids::TopicId;
use control_api::message::{ControlError, Response};
use control_api::replica_health::{DiskGeneration, REPORTS_MAX, ReplicaEvent, ReplicaReports};
use control_api::storage_health::StorageChange;
use tracing::{info, warn};

/// A description covers at most this many partitions, as many as a cluster can have.
const DESCRIBED_MAX: usize = 100_000;

pub(crate) async fn disk_generation(
    node: &Node,
    broker: RegisteredBroker,
    generation: DiskGeneration,
) -> Result<Response, ControlError> {
    let command = MetaCommand::ReportDiskGeneration { broker, generation };
    let response = node.change(command, false).await?;
    if response == (Response::DiskChecked { is_older: true }) {
        warn!(
            broker = broker.id.0,
            "the broker started on an older copy of its data directory; its replicas leave the ISR until they have caught up"
        );
    }
    Ok(response)
}

pub(crate) async fn replicas(node: &Node, all: ReplicaReports) -> Result<Response, ControlError> {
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
    let response = node.change(MetaCommand::ReportReplicas(all), false).await?;
    if incomplete + stalled + corrupt + diverged > 0 {
        warn!(
            broker,
            incomplete, stalled, corrupt, diverged, "the broker reports unhealthy replicas"
        );
    }
    Ok(response)
}

pub(crate) async fn describe(
    node: &Node,
    places: Option<Vec<(TopicId, u32)>>,
) -> Result<Response, ControlError> {
    if places.as_ref().is_some_and(|it| it.len() > DESCRIBED_MAX) {
        let text = format!("a request names at most {DESCRIBED_MAX} partitions");
        return Err(ControlError::InvalidRequest(text));
    }
    node.meta.read_barrier().await?;
    let described = (node.meta.shared).read(|state| state.replica_health(places.as_deref()));
    Ok(Response::ReplicaHealth(described))
}

pub(crate) async fn describe_storage(node: &Node) -> Result<Response, ControlError> {
    node.meta.read_barrier().await?;
    let mut health = node.meta.shared.read(|state| state.storage_health());
    health.refuses_new_groups = (node.offsets.shared)
        .read(|state| !admission::has_room_for_groups(state, node.config.memory_bytes));
    Ok(Response::StorageHealth(health))
}

pub(crate) async fn change_storage(
    node: &Node,
    change: StorageChange,
) -> Result<Response, ControlError> {
    // Every broker reports at its start, and most have nothing new.
    if let StorageChange::ReportStrays { broker, totals } = change {
        node.meta.read_barrier().await?;
        if node.meta.shared.read(|state| state.strays(broker)) == totals {
            return Ok(Response::Done(vec![Ok(())]));
        }
    }
    let response = node
        .change(MetaCommand::ChangeStorage(change), false)
        .await?;
    if let StorageChange::AcknowledgeLosses { topic, .. } = change {
        let topic = topic.map_or_else(|| "all".to_owned(), |id| id.to_string());
        info!(%topic, "an operator acknowledged data loss");
    }
    Ok(response)
}
