//! Responses to the requests about transactions.

use crate::command::OffsetsCommand;
use crate::group::accepted;
use crate::limits::TRANSACTION_PAGE_BYTES;
use crate::node::Node;
use crate::offsets::{OffsetsState, TransactionStore};
use control_api::message::{ControlError, OffsetSelection, Response};
use control_api::transactions::record::TransactionChange;
use control_api::transactions::{PartitionId, RESOLUTIONS_MAX};
use tracing::error;

type Answer = Result<Response, ControlError>;

pub(crate) async fn change(node: &Node, changes: Vec<TransactionChange>) -> Answer {
    let answer = match propose_offsets(node, &OffsetsCommand::ChangeTransactions(changes)).await {
        // Brokers go by the feature level of `meta`, which `offsets` reaches a moment later.
        Err(ControlError::UnsupportedVersion) => return Err(ControlError::Unavailable),
        answer => answer?,
    };
    if let Response::Done(results) = &answer {
        node.metrics.transactions.count_changes(results);
    }
    Ok(answer)
}

pub(crate) async fn load(node: &Node, shards: Vec<u32>, after: Option<String>) -> Answer {
    node.offsets.read_barrier().await?;
    scan(node, move |store| {
        Response::Transactions(store.page(&shards, after.as_deref(), TRANSACTION_PAGE_BYTES))
    })
    .await
}

pub(crate) async fn resolve(node: &Node, entries: &[(i64, PartitionId)]) -> Answer {
    if entries.len() > RESOLUTIONS_MAX {
        return Err(ControlError::InvalidRequest(format!(
            "one request may resolve at most {RESOLUTIONS_MAX} transactions"
        )));
    }
    node.offsets.read_barrier().await?;
    let resolve = |state: &OffsetsState| state.resolution_response(entries);
    Ok(node.offsets.shared.read(resolve))
}

pub(crate) async fn fetch_stable(node: &Node, group: &str, which: &OffsetSelection) -> Answer {
    node.offsets.read_barrier().await?;
    let fetch = |state: &OffsetsState| state.fetch_stable(group, which);
    Ok(Response::StableOffsets(node.offsets.shared.read(fetch)))
}

pub(crate) async fn summarize(node: &Node) -> Answer {
    scan(node, |store| Response::TransactionSummary(store.summary())).await
}

/// Runs on another thread and on a clone, so that visiting every record delays neither commits nor heartbeats.
async fn scan(
    node: &Node,
    scan: impl FnOnce(TransactionStore) -> Response + Send + 'static,
) -> Answer {
    let store = node.offsets.shared.read(OffsetsState::transaction_store);
    let scanned = tokio::task::spawn_blocking(|| scan(store)).await;
    scanned.map_err(|error| {
        error!(%error, "cannot read the transaction records");
        ControlError::Unavailable
    })
}

pub(crate) async fn propose_offsets(node: &Node, command: &OffsetsCommand) -> Answer {
    node.metrics.proposals.with_label_values(&["offsets"]).inc();
    accepted(node.offsets.propose(command).await?)
}
