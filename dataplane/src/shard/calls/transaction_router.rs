//! Routes transaction requests to the shard or the broker that serves them.
//!
//! Every method may be called on any shard and has a deadline. A request that cannot be delivered, or whose outcome is unknown, fails
//! with a retriable error.

use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::messages::transaction::{
    CoordinatorAnswer, CoordinatorRequest, CoordinatorResponse, FirstOffsets, MarkerResult,
};
use crate::partition::leader::transactions::{abort_open, write_marker};
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Place, ShardId};
use crate::shard::calls::broker_calls::{BrokerCalls, CallError, PendingCall};
use crate::shard::calls::peers::Peers;
use crate::shard::calls::question::Question;
use crate::shard::metadata::view::MetadataView;
use crate::task::lasting::Started;
use crate::task::select;
use control_api::ids::BrokerId;
use control_api::image::coordinator_shard;
use control_api::transactions::calls::{AdmitRequest, Admitted, MarkerSafety, WriteMarkersRequest};
use control_api::transactions::{Marker, PartitionId, Producer};
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::ErrorCode;

/// How long a coordinator may hold a request.
const COORDINATOR_WAIT_MS_MAX: u64 = 30_000;

/// How long a leader waits for a marker to be replicated.
const MARKER_WAIT_MS_MAX: u64 = 20_000;

/// Each hop waits this much longer than the next one, so that the more precise error arrives first.
const HOP_MS_MAX: u64 = 2_000;

/// Longer lists are split over several calls.
pub(crate) const MARKERS_PER_CALL_MAX: usize = 4_096;

pub(crate) struct TransactionRouter<I: Io> {
    pub(in crate::shard) shard: ShardId,
    pub(in crate::shard) broker: BrokerId,
    pub(in crate::shard) io: I,
    pub(in crate::shard) metadata: Rc<MetadataView<I>>,
    pub(in crate::shard) partitions: Rc<Partitions<I>>,
    pub(in crate::shard) peers: Rc<Peers<I>>,
    pub(crate) broker_calls: BrokerCalls,
}

impl<I: Io> TransactionRouter<I> {
    /// Asks the transaction coordinator on a shard of this broker.
    pub(crate) async fn ask_coordinator(
        &self,
        home: ShardId,
        request: CoordinatorRequest,
    ) -> CoordinatorAnswer {
        let deadline = self.io.now().after_ms(COORDINATOR_WAIT_MS_MAX);
        let asking = self.peers.ask_transaction_coordinator(home, request);
        let answer = select::until(&self.io, deadline, asking).await;
        answer.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))
    }

    /// Asks the coordinator of the transactional id, on whichever broker it is.
    pub(crate) async fn admit(&self, request: AdmitRequest) -> Result<Admitted, ErrorCode> {
        let number = coordinator_shard(&request.transactional_id) as usize;
        let owner = self
            .metadata
            .with_image(|image| image.coordinators.get(number)?.owner);
        let owner = owner.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        if owner == self.broker {
            return self.admit_here(request).await;
        }
        let deadline = (self.io.now()).after_ms(COORDINATOR_WAIT_MS_MAX + HOP_MS_MAX);
        let call = self.begin_call(owner, &BrokerRequest::Admit(request));
        match self.finish_call(call, deadline).await {
            Ok(BrokerResponse::Admitted(admitted)) => Ok(admitted),
            Ok(BrokerResponse::Failed(code)) => {
                Err(ErrorCode::from_i16(code).unwrap_or(ErrorCode::CoordinatorNotAvailable))
            }
            Err(CallError::TooLarge) => Err(ErrorCode::InvalidRequest),
            Ok(
                BrokerResponse::MarkersWritten(_)
                | BrokerResponse::Appended
                | BrokerResponse::Ends(_)
                | BrokerResponse::Backup(_)
                | BrokerResponse::Probed(_)
                | BrokerResponse::SchemaIds(_)
                | BrokerResponse::Schemas(_),
            )
            | Err(CallError::Unreachable | CallError::Overloaded | CallError::TimedOut) => {
                Err(ErrorCode::CoordinatorNotAvailable)
            }
        }
    }

    /// Asks this broker's coordinator, and never forwards the request to another broker.
    pub(crate) async fn admit_here(&self, request: AdmitRequest) -> Result<Admitted, ErrorCode> {
        let home = home_of(&request.transactional_id, self.peers.count());
        let connection = None;
        match self
            .ask_coordinator(
                home,
                CoordinatorRequest::Admit {
                    request,
                    connection,
                },
            )
            .await?
        {
            CoordinatorResponse::Admitted(admitted) => Ok(admitted),
            CoordinatorResponse::Producer(_)
            | CoordinatorResponse::Described(_)
            | CoordinatorResponse::Listed(_)
            | CoordinatorResponse::Superseded => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Has `leader`, which may be this broker, append the markers. There is one result for each marker, in order.
    pub(crate) async fn write_markers(
        &self,
        leader: BrokerId,
        markers: Vec<(PartitionId, Marker)>,
        safety: MarkerSafety,
    ) -> Vec<MarkerResult> {
        if leader == self.broker {
            return self.write_markers_here(markers, safety).await;
        }
        let deadline = (self.io.now()).after_ms(MARKER_WAIT_MS_MAX + 2 * HOP_MS_MAX);
        let begin = |chunk: &[(PartitionId, Marker)]| {
            let markers = chunk.to_vec();
            let request = BrokerRequest::WriteMarkers(WriteMarkersRequest { markers, safety });
            (chunk.len(), self.begin_call(leader, &request))
        };
        let calls: Vec<_> = markers.chunks(MARKERS_PER_CALL_MAX).map(begin).collect();
        let mut results = Vec::with_capacity(markers.len());
        for (count, call) in calls {
            let outcome = self.finish_call(call, deadline).await;
            results.extend(marker_results(outcome, count));
        }
        results
    }

    /// Appends markers to partitions that this broker leads, with one message to each other shard. All are begun before any is awaited.
    pub(crate) async fn write_markers_here(
        &self,
        markers: Vec<(PartitionId, Marker)>,
        safety: MarkerSafety,
    ) -> Vec<MarkerResult> {
        let deadline = self.io.now().after_ms(MARKER_WAIT_MS_MAX);
        let mut results = vec![Err(ErrorCode::RequestTimedOut); markers.len()];
        let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<_>)> = BTreeMap::new();
        for (index, ((topic, partition), marker)) in markers.into_iter().enumerate() {
            let partition = i32::try_from(partition).unwrap_or(-1);
            let key = PartitionKey { topic, partition };
            match self.owner_of(key) {
                Ok(owner) => {
                    let (indexes, markers) = by_shard.entry(owner).or_default();
                    indexes.push(index);
                    markers.push((key, marker));
                }
                Err(error) => results[index] = Err(error),
            }
        }
        let (own_indexes, own) = by_shard.remove(&self.shard).unwrap_or_default();
        let own = self.begin_markers(own, safety, deadline);
        let hops = async {
            let mut calls = Vec::with_capacity(by_shard.len());
            for (owner, (indexes, markers)) in by_shard {
                let question = |call| Question::WriteMarkers {
                    call,
                    markers,
                    safety,
                    deadline,
                };
                let call = self.peers.begin_asking(owner, question).await;
                calls.extend(call.map(|call| (indexes, call)));
            }
            for (indexes, call) in calls {
                for (index, result) in indexes.into_iter().zip(call.await) {
                    results[index] = result;
                }
            }
        };
        select::until(&self.io, deadline.after_ms(HOP_MS_MAX), hops).await;
        for (index, write) in own_indexes.into_iter().zip(own) {
            results[index] = write.finish().await;
        }
        // This broker's metadata may be behind, so the caller must not conclude that a topic was deleted.
        for result in &mut results {
            if let Err(ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition) = result {
                *result = Err(ErrorCode::NotLeaderOrFollower);
            }
        }
        results
    }

    /// Aborts a producer's open transaction in a partition that this broker leads, without asking its coordinator (KIP-664).
    pub(crate) async fn abort_by_operator(
        &self,
        key: PartitionKey,
        producer: Producer,
    ) -> Result<(), ErrorCode> {
        let deadline = self.io.now().after_ms(MARKER_WAIT_MS_MAX);
        let owner = self.owner_of(key)?;
        if owner == self.shard {
            return abort_open(&self.partitions, key, producer, None, deadline).await;
        }
        let question = |call| Question::AbortTransaction(call, Box::new((key, producer)), deadline);
        let asking = self.peers.ask(owner, question);
        let answer = select::until(&self.io, deadline.after_ms(HOP_MS_MAX), asking).await;
        answer.ok_or(ErrorCode::RequestTimedOut)??.0
    }

    /// For each partition of the shard `owner`, the first offset of the producer's open transaction. If that shard does not respond, none
    /// counts as open, so the caller asks the coordinator.
    pub(crate) async fn open_transactions(
        &self,
        owner: ShardId,
        producer: Producer,
        keys: Vec<PartitionKey>,
    ) -> Vec<Option<Offset>> {
        if owner == self.shard {
            return self.first_offsets(producer, &keys).0;
        }
        let (count, deadline) = (keys.len(), self.io.now().after_ms(HOP_MS_MAX));
        let question = |call| Question::OpenTransactions(call, producer, keys);
        match select::until(&self.io, deadline, self.peers.ask(owner, question)).await {
            Some(Ok(FirstOffsets(offsets))) => offsets,
            Some(Err(_)) | None => vec![None; count],
        }
    }

    /// [`Self::open_transactions`] on the shard that holds the partitions.
    pub(in crate::shard) fn first_offsets(
        &self,
        producer: Producer,
        keys: &[PartitionKey],
    ) -> FirstOffsets {
        let first_offset = |key: &PartitionKey| {
            let partition = self.partitions.held_here(*key).ok()?;
            partition.transactions().open_transaction(producer)
        };
        FirstOffsets(keys.iter().map(first_offset).collect())
    }

    /// Writes each marker to a partition of this shard in a task of its own, so that an acknowledgement wakes only one of them.
    pub(in crate::shard) fn begin_markers(
        &self,
        markers: Vec<(PartitionKey, Marker)>,
        safety: MarkerSafety,
        deadline: Instant,
    ) -> Vec<Started<MarkerResult>> {
        let begin = |(key, marker)| {
            let partitions = self.partitions.clone();
            let write =
                async move { write_marker(&partitions, key, marker, safety, deadline).await };
            Started::new(&self.io, write)
        };
        markers.into_iter().map(begin).collect()
    }

    fn owner_of(&self, key: PartitionKey) -> Result<ShardId, ErrorCode> {
        Ok(match self.partitions.place_of(key)? {
            Place::Here(_) => self.shard,
            Place::There(owner) => owner,
        })
    }

    pub(in crate::shard) fn begin_call(
        &self,
        broker: BrokerId,
        request: &BrokerRequest,
    ) -> Result<PendingCall, CallError> {
        let (level, is_live) = self.metadata.with_image(|image| {
            let is_live = image.brokers.get(&broker).is_some_and(|it| !it.fenced);
            (image.feature_level, is_live)
        });
        if !is_live {
            return Err(CallError::Unreachable);
        }
        self.broker_calls.begin(broker, level, request)
    }

    pub(in crate::shard) async fn finish_call(
        &self,
        call: Result<PendingCall, CallError>,
        deadline: Instant,
    ) -> Result<BrokerResponse, CallError> {
        let outcome = match call {
            Ok(mut call) => select::until(&self.io, deadline, call.response()).await,
            Err(error) => Some(Err(error)),
        };
        let outcome = outcome.unwrap_or(Err(CallError::TimedOut));
        if let Err(error) = outcome {
            self.broker_calls.report(error, self.io.now());
        }
        outcome
    }
}

/// The shard that coordinates a transactional id. It is the shard of a group of that name, whose claim it shares.
pub(crate) fn home_of(transactional_id: &str, shards: usize) -> ShardId {
    ShardId(coordinator_shard(transactional_id) as usize % shards)
}

/// The results of a call with `count` markers.
fn marker_results(outcome: Result<BrokerResponse, CallError>, count: usize) -> Vec<MarkerResult> {
    let known = |code| ErrorCode::from_i16(code).unwrap_or(ErrorCode::BrokerNotAvailable);
    let error = match outcome {
        Ok(BrokerResponse::MarkersWritten(results)) if results.len() == count => {
            return results.into_iter().map(|it| it.map_err(known)).collect();
        }
        Ok(BrokerResponse::Failed(code)) => known(code),
        Err(CallError::TimedOut) => ErrorCode::RequestTimedOut,
        Ok(
            BrokerResponse::MarkersWritten(_)
            | BrokerResponse::Admitted(_)
            | BrokerResponse::Appended
            | BrokerResponse::Ends(_)
            | BrokerResponse::Backup(_)
            | BrokerResponse::Probed(_)
            | BrokerResponse::SchemaIds(_)
            | BrokerResponse::Schemas(_),
        )
        | Err(CallError::Unreachable | CallError::Overloaded | CallError::TooLarge) => {
            ErrorCode::BrokerNotAvailable
        }
    };
    vec![Err(error); count]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_with_the_wrong_number_of_results_confirms_no_marker() {
        let results = vec![Ok(MarkerSafety::Flushed), Err(6)];
        let response = || Ok(BrokerResponse::MarkersWritten(results.clone()));
        assert_eq!(
            marker_results(response(), 2),
            [
                Ok(MarkerSafety::Flushed),
                Err(ErrorCode::NotLeaderOrFollower)
            ]
        );
        assert_eq!(
            marker_results(response(), 3),
            [Err(ErrorCode::BrokerNotAvailable); 3]
        );
    }
}
