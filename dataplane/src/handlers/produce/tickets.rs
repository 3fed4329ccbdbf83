//! Gets a ticket for each transactional batch of a Produce request, before any of its batches is appended (KIP-890).
//!
//! A partition in which the producer has an open transaction needs no coordinator. One call to the coordinator covers all others: it
//! verifies that they are in the transaction or, from version 12 on, adds them. The connection is not read meanwhile.

use crate::io::Io;
use crate::partition::admission::checks::{Author, check_writable};
use crate::partition::admission::tickets::{Ticket, UNVERIFIED};
use crate::partition::placement::routes::{PartitionKey, Place, ShardId, TopicRoute};
use crate::request::access::Access;
use crate::shard::Shard;
use control_api::ids::TopicId;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use control_api::transactions::{PartitionId, Producer};
use std::collections::{BTreeMap, BTreeSet};
use wire::messages::produce::ProduceRequest;
use wire::{ApiKey, Batch, ErrorCode};

/// From this version on Produce adds its partitions to the transaction.
const IMPLICIT_ADD_VERSION: i16 = 12;

/// The tickets of one request.
pub(super) struct Admission {
    transactional_id: String,
    producer: Producer,
    version: i16,
    tickets: BTreeMap<PartitionKey, Result<Ticket, ErrorCode>>,
    /// The partitions that have no ticket yet, by the shard that holds them.
    waiting: BTreeMap<ShardId, BTreeSet<PartitionKey>>,
}

impl Admission {
    /// Gives out the tickets that this shard can give at once. `None` if no batch is transactional. An error is for the whole request.
    #[inline(never)]
    pub(super) fn begin<I: Io>(
        shard: &Shard<I>,
        request: &ProduceRequest<'_>,
        transactional_id: &str,
        version: i16,
        access: &Access<'_>,
    ) -> Result<Option<Box<Admission>>, ErrorCode> {
        let mut admission: Option<Box<Admission>> = None;
        let may_append = !shard.partitions.lease.is_revoked() && (-1..=1).contains(&request.acks);
        for topic in request.topic_data.iter() {
            let route = match version >= 13 {
                true => shard.partitions.topic_with_id(TopicId(topic.topic_id.0)),
                false => shard.partitions.topic_named(topic.name),
            };
            // The append checks the permission again, and audits a denial.
            let route = route.filter(|route| {
                may_append
                    && access.may_silently(Operation::Write, ResourceType::Topic, route.name())
            });
            for data in topic.partition_data.iter() {
                let Some((batch, bytes)) = (data.records)
                    .and_then(|records| Some((Batch::first(&records).ok()?, records.len())))
                else {
                    continue;
                };
                let producer = Producer {
                    id: batch.header.producer_id,
                    epoch: batch.header.producer_epoch,
                };
                if !batch.header.attributes.is_transactional() || producer.id < 0 {
                    continue;
                }
                let admission = admission.get_or_insert_with(|| {
                    Box::new(Admission {
                        transactional_id: transactional_id.to_owned(),
                        producer,
                        version,
                        tickets: BTreeMap::new(),
                        waiting: BTreeMap::new(),
                    })
                });
                if admission.producer != producer {
                    return Err(ErrorCode::InvalidProducerIdMapping);
                }
                if let Some(route) = &route
                    && (request.acks != -1 || shard.partitions.min_isr.is_met(route, data.index))
                    && may_be_accepted(route, &batch, bytes)
                {
                    admission.add(shard, route, data.index);
                }
            }
        }
        Ok(admission)
    }

    /// Whether [`Admission::complete`] has nothing to do.
    pub(super) fn is_complete(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Asks the other shards, and then the coordinator.
    pub(super) async fn complete<I: Io>(&mut self, shard: &Shard<I>) {
        let mut closed = Vec::new();
        for (owner, keys) in std::mem::take(&mut self.waiting) {
            let asked = keys.iter().copied().collect();
            let open = shard
                .transaction_router
                .open_transactions(owner, self.producer, asked)
                .await;
            for (key, first_offset) in keys.into_iter().zip(open) {
                match first_offset {
                    Some(offset) => drop(self.tickets.insert(key, Ok(Ticket::open(offset)))),
                    None => closed.push(key),
                }
            }
        }
        if !closed.is_empty() {
            self.ask_coordinator(shard, closed).await;
        }
    }

    fn add<I: Io>(&mut self, shard: &Shard<I>, route: &TopicRoute<I>, partition: i32) {
        let here = shard.id;
        let topic = route.id;
        let key = PartitionKey { topic, partition };
        let (owner, open) = match route.leader(partition) {
            Ok(Place::Here(partition)) => (
                here,
                partition.transactions().open_transaction(self.producer),
            ),
            Ok(Place::There(owner)) => (owner, None),
            Err(_) if shard.partitions.move_gate.is_closed_for(key) => (here, None),
            Err(_) => return,
        };
        if let Some(first_offset) = open {
            self.tickets.insert(key, Ok(Ticket::open(first_offset)));
        } else {
            self.waiting.entry(owner).or_default().insert(key);
        }
    }

    async fn ask_coordinator<I: Io>(&mut self, shard: &Shard<I>, keys: Vec<PartitionKey>) {
        let id = |key: &PartitionKey| -> PartitionId { (key.topic, key.partition.unsigned_abs()) };
        let (mode, ticket): (_, fn(i32) -> Ticket) = match self.version >= IMPLICIT_ADD_VERSION {
            true => (AdmitMode::AddImplicitly, Ticket::added),
            false => (AdmitMode::Verify, Ticket::verified),
        };
        let request = AdmitRequest {
            transactional_id: std::mem::take(&mut self.transactional_id),
            producer: self.producer,
            partitions: keys.iter().map(id).collect(),
            mode,
        };
        let answer = shard.transaction_router.admit(request).await;
        let answer = answer.map(|it| (it.number, BTreeSet::from_iter(it.missing)));
        let is_adding = mode == AdmitMode::AddImplicitly;
        // The partition would refuse a batch that needs a marker during a backup's cut.
        if is_adding
            && answer
                .as_ref()
                .is_ok_and(|(_, missing)| !missing.is_empty())
        {
            Box::pin(shard.partitions.cut_gate.pass(&shard.io)).await;
        }
        for key in keys {
            let result = match &answer {
                Ok((number, missing)) if is_adding && missing.contains(&id(&key)) => {
                    Ok(Ticket::added_after_commit(*number))
                }
                Ok((_, missing)) if missing.contains(&id(&key)) => {
                    Err(ErrorCode::TransactionAbortable)
                }
                Ok((number, _)) => Ok(ticket(*number)),
                Err(error) => Err(*error),
            };
            let result = result.map_err(|error| produce_error(error, self.version));
            self.tickets.insert(key, result);
        }
    }

    /// A partition has no ticket if its batch could not be accepted when the request arrived. The partition then asks for a retry.
    pub(super) fn ticket(&self, key: PartitionKey) -> Result<Ticket, ErrorCode> {
        self.tickets.get(&key).copied().unwrap_or(Ok(Ticket::None))
    }
}

/// The checks that need only the header. A batch that fails them does not add its partition to a transaction.
fn may_be_accepted<I: Io>(route: &TopicRoute<I>, batch: &Batch<'_>, bytes: usize) -> bool {
    let header = &batch.header;
    check_writable(route, Author::Client).is_ok()
        && !header.attributes.is_control()
        && header.base_offset == 0
        && header.base_sequence >= 0
        && batch.bytes.len() == bytes
        && bytes <= route.config.max_message_bytes as usize
}

/// What a producer is told of a coordinator's error. Whatever is not a verdict on the transaction is retriable.
fn produce_error(error: ErrorCode, version: i16) -> ErrorCode {
    let error = error.for_version(ApiKey::Produce, version);
    match error {
        ErrorCode::ConcurrentTransactions if version >= IMPLICIT_ADD_VERSION => error,
        ErrorCode::TransactionAbortable
        | ErrorCode::InvalidTxnState
        | ErrorCode::InvalidProducerEpoch
        | ErrorCode::InvalidProducerIdMapping
        | ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::InvalidRequest
        | ErrorCode::PolicyViolation => error,
        _ => UNVERIFIED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_gets_only_errors_that_its_version_knows() {
        use ErrorCode::*;
        for (error, version, told) in [
            (TransactionAbortable, 10, InvalidTxnState),
            (TransactionAbortable, 11, TransactionAbortable),
            (ConcurrentTransactions, 11, NotEnoughReplicas),
            (ConcurrentTransactions, 12, ConcurrentTransactions),
            (ProducerFenced, 13, InvalidProducerEpoch),
            (InvalidProducerIdMapping, 3, InvalidProducerIdMapping),
            (CoordinatorNotAvailable, 13, NotEnoughReplicas),
            (CoordinatorLoadInProgress, 13, NotEnoughReplicas),
            (NotCoordinator, 3, NotEnoughReplicas),
        ] {
            assert_eq!(produce_error(error, version), told, "{error:?} v{version}");
        }
    }
}
