//! One instance of a transactional producer. It retries as Kafka's clients do, and reports what it is told to the checks.
//!
//! In the old protocol a broker cannot tell a late request from one of the next transaction (KAFKA-17754). So an instance that may have a
//! request in flight raises its epoch before its next transaction, and the checks excuse nothing.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::transactions::Producer;
use dataplane::io::{Instant, Io};
use wire::{BatchAttributes, BatchBuilder, ErrorCode};

use super::RecordId;
use super::calls::{
    Body, Call, CoordinatorType, GROUP, NO_PRODUCER, Protocol, Reply, is_retriable,
};
use crate::cluster::by_id::Place;
use crate::cluster::checks::records::Attempt;
use crate::cluster::checks::transactions::Outcome;
use crate::cluster::coverage::Effect;
use crate::cluster::customer::{Customer, Leader};
use crate::cluster::workload::Work;

const RETRY_MS_MAX: u64 = 40;
const PADDING_BYTES_MAX: u64 = 600;
/// Half of the records share so many keys. The others have a key of their own, so compaction must keep them.
const SHARED_KEYS: u64 = 4;
/// More than a record's key and its share of the markers add to a log.
const OVERHEAD_BYTES: usize = 200;
const TRANSACTIONAL: BatchAttributes = BatchAttributes(1 << 4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The transaction cannot commit, but the instance can abort it and go on.
    Abortable,
    Fatal(ErrorCode),
}

/// Whether another instance with the same transactional id has taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fencing {
    No,
    /// Another InitProducerId may take effect at any time.
    Possible,
    Certain,
}

struct PendingBatch {
    place: Place,
    bytes: Rc<[u8]>,
    values: Vec<Vec<u8>>,
    attempt: Attempt,
}

pub struct Instance {
    pub customer: Customer,
    pub id: Rc<str>,
    pub protocol: Protocol,
    pub producer: Producer,
    /// The current transaction, as the checks number it.
    pub transaction: usize,
    /// The requests of the current transaction, and where they went.
    pub sent: Vec<(BrokerId, Call)>,
    /// A request with the current epoch may still arrive, or a sequence number is in doubt.
    pub has_strays: bool,
    work: Rc<Work>,
    timeout_ms: i32,
    fencing: Rc<Cell<Fencing>>,
    predecessor: Option<Rc<Cell<Fencing>>>,
    /// An InitProducerId of a new instance got no response, and may fence any later instance.
    has_stray_init: bool,
    coordinators: BTreeMap<CoordinatorType, BrokerId>,
    sequences: BTreeMap<Place, i32>,
    /// The partitions in which it uses sequence numbers of the current epoch a second time.
    rewound: BTreeSet<Place>,
    added: BTreeSet<Place>,
    begun: Instant,
    /// Attempts of the last request whose outcome is unknown.
    retries: usize,
}

impl Instance {
    pub fn new(
        work: &Rc<Work>,
        customer: Customer,
        id: &str,
        protocol: Protocol,
        timeout_ms: i32,
    ) -> Instance {
        Instance {
            begun: customer.io.now(),
            customer,
            id: id.into(),
            protocol,
            producer: NO_PRODUCER,
            transaction: 0,
            sent: Vec::new(),
            has_strays: false,
            work: work.clone(),
            timeout_ms,
            fencing: Rc::new(Cell::new(Fencing::No)),
            predecessor: None,
            has_stray_init: false,
            coordinators: BTreeMap::new(),
            sequences: BTreeMap::new(),
            rewound: BTreeSet::new(),
            added: BTreeSet::new(),
            retries: 0,
        }
    }

    /// Another instance with the same transactional id. Its [`Instance::init`] makes this one a zombie.
    pub fn successor(&self, protocol: Protocol) -> Instance {
        self.fencing.set(Fencing::Possible);
        let customer = self.customer.another();
        Instance {
            predecessor: Some(self.fencing.clone()),
            has_stray_init: self.has_stray_init,
            ..Instance::new(&self.work, customer, &self.id, protocol, self.timeout_ms)
        }
    }

    /// Gets a producer id, or raises the epoch of the one that it has. Either aborts an open transaction.
    pub async fn init(&mut self) -> Result<(), Failure> {
        let (is_new, timeout_ms) = (self.producer == NO_PRODUCER, self.timeout_ms);
        let was_fenced = self.fencing.get() == Fencing::Certain;
        let reply = self.request(Body::Init { timeout_ms }).await;
        assert!(
            !is_new || reply.error == ErrorCode::None,
            "a new instance of {} got {}",
            self.id,
            reply.error
        );
        self.judge(reply.error, None)?;
        let is_forgotten = self.work.control.borrow().losses > 0;
        assert!(
            !was_fenced || is_forgotten,
            "a zombie of {} got a new epoch",
            self.id
        );
        self.has_stray_init |= is_new && self.has_strays;
        if let Some(predecessor) = self.predecessor.take() {
            predecessor.set(Fencing::Certain);
        }
        self.adopt(reply.producer);
        Ok(())
    }

    pub async fn begin(&mut self) -> Result<(), Failure> {
        if self.has_strays {
            self.init().await?;
        }
        self.transaction = self.work.transactions.begin();
        self.begun = self.customer.io.now();
        self.sent.clear();
        self.added.clear();
        Ok(())
    }

    /// Sends so many batches to each partition without waiting in between, until all are acknowledged.
    pub async fn produce(&mut self, places: &[Place], batches: usize) -> Result<(), Failure> {
        let mut pending = Vec::new();
        for place in places.iter().collect::<BTreeSet<_>>() {
            self.add(place).await?;
            pending.extend((0..batches).map(|_| self.build_batch(place)));
        }
        while !pending.is_empty() {
            let before = pending.len();
            let sent = self.send_to_one_leader(&mut pending).await;
            self.has_strays |= sent.is_err();
            sent?;
            if pending.len() == before {
                self.work.pause(&self.customer, RETRY_MS_MAX).await;
            }
        }
        Ok(())
    }

    /// A Produce request of this transaction that the caller delivers whenever it likes. The transaction must not commit.
    pub async fn withhold_batch(&mut self, place: &Place) -> Result<Call, Failure> {
        self.add(place).await?;
        let batch = self.build_batch(place);
        self.has_strays = true;
        Ok(self.call(Body::Produce(vec![(batch.place, batch.bytes)])))
    }

    /// Stores a batch, and then acts as librdkafka does if the response is lost: the next batch
    /// gets the same sequence. The transaction must not commit.
    pub async fn give_up_batch(&mut self, place: &Place) -> Result<(), Failure> {
        let sequence = self.sequences.get(place).copied().unwrap_or_default();
        self.produce(std::slice::from_ref(place), 1).await?;
        self.sequences.insert(place.clone(), sequence);
        self.rewound.insert(place.clone());
        Ok(())
    }

    /// Makes the transaction commit the end of these offsets as the group's position in its input.
    pub async fn send_offsets(&mut self, place: &Place, input: Range<i64>) -> Result<(), Failure> {
        if self.protocol == Protocol::V1 {
            let reply = self.request(Body::AddOffsets).await;
            self.judge(reply.error, None)?;
        }
        let (transaction, offset) = (self.transaction, input.end);
        self.work.transactions.note_input(transaction, input);
        let body = Body::CommitOffset {
            place: place.clone(),
            offset,
            transaction,
        };
        let reply = self.request(body).await;
        self.judge(reply.error, None)
    }

    pub async fn commit(&mut self) -> Result<(), Failure> {
        let (work, transaction) = (self.work.clone(), self.transaction);
        if self.fencing.get() != Fencing::Certain {
            work.transactions.allow_commit(transaction);
        }
        let may_reopen = self.protocol == Protocol::V1 && self.has_strays;
        let ended = self.end(true).await;
        if ended.is_ok() {
            work.transactions.tell(transaction, Outcome::Committed);
            work.records.coverage.count(match self.protocol {
                Protocol::V1 => Effect::TransactionCommittedV1,
                Protocol::V2 => Effect::TransactionCommittedV2,
            });
        } else if self.retries == 0 || self.is_sole() && !may_reopen {
            // Otherwise an earlier attempt may have committed before the instance was fenced.
            work.transactions.tell(transaction, Outcome::Refused);
        }
        ended
    }

    pub async fn abort(&mut self) -> Result<(), Failure> {
        // The old protocol cannot end a transaction that the coordinator does not know.
        match self.protocol == Protocol::V1 && self.added.is_empty() {
            true => self.init().await?,
            false => self.end(false).await?,
        }
        (self.work.records.coverage).count(Effect::TransactionAborted);
        Ok(())
    }

    pub fn call(&self, body: Body) -> Call {
        Call {
            id: self.id.clone(),
            protocol: self.protocol,
            producer: self.producer,
            body,
        }
    }

    async fn end(&mut self, commit: bool) -> Result<(), Failure> {
        let reply = self.request(Body::End { commit }).await;
        self.judge(reply.error, None)?;
        if self.protocol == Protocol::V2 {
            self.adopt(reply.producer);
        }
        Ok(())
    }

    fn adopt(&mut self, producer: Producer) {
        let before = std::mem::replace(&mut self.producer, producer);
        assert!(
            producer.id >= 0
                && (0..i16::MAX).contains(&producer.epoch)
                && (producer.id != before.id || producer.epoch > before.epoch),
            "{} got {producer:?} after {before:?}",
            self.id
        );
        self.sequences.clear();
        self.rewound.clear();
        self.has_strays = false;
    }

    pub async fn add(&mut self, place: &Place) -> Result<(), Failure> {
        if self.protocol == Protocol::V1 && !self.added.contains(place) {
            let reply = self.request(Body::AddPartition(place.clone())).await;
            self.judge(reply.error, Some(place))?;
            self.added.insert(place.clone());
        }
        Ok(())
    }

    fn build_batch(&mut self, place: &Place) -> PendingBatch {
        let (customer, work) = (&self.customer, &self.work);
        let created_ms = customer.io.wall_clock_ms();
        let sequence = self.sequences.entry(place.clone()).or_default();
        let mut batch = BatchBuilder::new(created_ms);
        batch.producer(self.producer.id, self.producer.epoch, *sequence);
        batch.attributes(TRANSACTIONAL);
        let mut values = Vec::new();
        for _ in 0..1 + customer.draw(2) {
            let key = match customer.draw(2) {
                0 => customer.draw(SHARED_KEYS),
                _ => customer.io.random_u64(),
            };
            let id = work.transactions.note_sent(self.transaction, place, key);
            let value = id.value(customer.draw(PADDING_BYTES_MAX) as usize);
            let key = format!("x{key}");
            batch.record(created_ms, Some(key.as_bytes()), Some(&value), &[]);
            (work.records).log_start(place, |it| it.note_sent(value.len() + OVERHEAD_BYTES));
            values.push(value);
            *sequence += 1;
        }
        PendingBatch {
            place: place.clone(),
            bytes: batch.build().into(),
            values,
            attempt: Attempt {
                is_first: true,
                created_ms,
            },
        }
    }

    /// Sends the first batch and all others for the same broker, and removes those that are acknowledged.
    async fn send_to_one_leader(&mut self, pending: &mut Vec<PendingBatch>) -> Result<(), Failure> {
        if pending.iter().any(|it| !self.work.records.has(&it.place)) {
            return Err(Failure::Abortable);
        }
        let Some(Leader { broker, .. }) = self.customer.find_leader(&pending[0].place).await else {
            return Ok(());
        };
        // Request n holds the n-th batch of each partition.
        let mut requests: Vec<Vec<(usize, Leader)>> = Vec::new();
        for (index, batch) in pending.iter().enumerate() {
            let leader = self.customer.leader(&batch.place);
            if let Some(leader) = leader.filter(|it| it.broker == broker) {
                let earlier = pending[..index].iter().filter(|it| it.place == batch.place);
                let depth = earlier.count();
                requests.resize(requests.len().max(depth + 1), Vec::new());
                requests[depth].push((index, leader));
            }
        }
        let batch = |&(index, _): &(usize, _)| {
            let batch: &PendingBatch = &pending[index];
            (batch.place.clone(), batch.bytes.clone())
        };
        let calls = requests.iter();
        let calls = calls.map(|it| self.call(Body::Produce(it.iter().map(batch).collect())));
        let calls: Vec<Call> = calls.collect();
        let replies = self.exchange(broker, &calls).await.unwrap_or_default();
        let mut failed = BTreeSet::new();
        for (position, &(index, leader)) in requests.iter().flatten().enumerate() {
            let batch = &mut pending[index];
            match replies.get(position) {
                Some(reply) if reply.error == ErrorCode::None => {
                    self.acknowledge(batch, leader, reply.offset);
                    continue;
                }
                Some(Reply { error, .. }) if !is_retriable(*error) => {
                    let is_behind = failed.contains(&batch.place);
                    if !(is_behind && *error == ErrorCode::OutOfOrderSequenceNumber) {
                        self.judge(*error, Some(&batch.place))?;
                    }
                }
                _ => {}
            }
            batch.attempt.is_first = false;
            self.customer.forget(&batch.place);
            failed.insert(batch.place.clone());
        }
        pending.retain(|batch| !batch.values.is_empty());
        Ok(())
    }

    /// Takes the values out of the batch.
    fn acknowledge(&self, batch: &mut PendingBatch, leader: Leader, base_offset: i64) {
        let (place, work) = (&batch.place, &self.work);
        for (offset, value) in (base_offset..).zip(std::mem::take(&mut batch.values)) {
            (work.records).acknowledge(place, leader, offset, &value, batch.attempt);
            if work.is_intact(place) {
                let id = RecordId::parse(&value).unwrap();
                work.transactions.note_stored(place, id, offset);
            }
        }
    }

    /// Sends a request to its coordinator until the reply is definite, or its topic is deleted.
    async fn request(&mut self, body: Body) -> Reply {
        let (of, key) = match body {
            Body::CommitOffset { .. } => (CoordinatorType::Group, GROUP.into()),
            _ => (CoordinatorType::Transaction, self.id.clone()),
        };
        let calls = [self.call(body)];
        self.retries = 0;
        loop {
            let coordinator = match self.coordinators.remove(&of) {
                None => self.customer.find_coordinator(of, &key).await,
                known => known,
            };
            if let Some(broker) = coordinator {
                let is_gone = |work: &Work| match &calls[0].body {
                    Body::AddPartition(place) => !work.records.has(place),
                    _ => false,
                };
                if let Some(&[reply]) = self.exchange(broker, &calls).await.as_deref()
                    && (!is_retriable(reply.error) || is_gone(&self.work))
                {
                    self.coordinators.insert(of, broker);
                    return reply;
                }
                self.retries += 1;
            }
            self.work.pause(&self.customer, RETRY_MS_MAX).await;
        }
    }

    async fn exchange(&mut self, broker: BrokerId, calls: &[Call]) -> Option<Vec<Reply>> {
        let mut was_sent = false;
        let replies = self.customer.ask(broker, async |client| {
            client.connected().await?;
            was_sent = true;
            client.pipeline(calls).await
        });
        let replies = replies.await;
        let (id, producer, transaction) = (&self.id, self.producer, self.transaction);
        let request = calls[0].body.name();
        tracing::debug!(%id, ?producer, transaction, %broker, request, ?replies, "transactional request");
        if was_sent {
            self.has_strays |= replies.is_none();
            (self.sent).extend(calls.iter().map(|call| (broker, call.clone())));
        }
        replies
    }

    pub fn is_sole(&self) -> bool {
        self.fencing.get() == Fencing::No && !self.has_stray_init
    }

    /// Panics at an error for which the instance has given no reason.
    fn judge(&self, error: ErrorCode, place: Option<&Place>) -> Result<(), Failure> {
        if error == ErrorCode::None {
            return Ok(());
        }
        if place.is_some_and(|place| !self.work.is_intact(place)) {
            return Err(Failure::Abortable);
        }
        let refuses_sequence = matches!(
            error,
            ErrorCode::InvalidTxnState | ErrorCode::OutOfOrderSequenceNumber
        );
        if refuses_sequence && place.is_some_and(|place| self.rewound.contains(place)) {
            return Err(Failure::Abortable);
        }
        let records = &self.work.records;
        let age_ms = self.customer.io.now().nanos_since(self.begun) / 1_000_000;
        let may_have_expired =
            age_ms as i64 + 1 + records.clock_spread_ms() >= self.timeout_ms.into();
        // A coordinator may learn of an undeletion at any later time.
        let may_be_aborted = !self.work.control.borrow().image().undeletions.is_empty();
        let is_forgotten = self.work.control.borrow().losses > 0;
        let ends_instance = matches!(
            error,
            ErrorCode::ProducerFenced
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::InvalidProducerIdMapping
                | ErrorCode::InvalidTxnState
                | ErrorCode::TransactionAbortable
        );
        assert!(
            ends_instance
                && (may_have_expired || may_be_aborted || is_forgotten || !self.is_sole()),
            "a healthy producer got {error}: {} as {:?} in transaction {}, {place:?}",
            self.id,
            self.producer,
            self.transaction
        );
        records.coverage.count(match self.is_sole() {
            true => Effect::TransactionTimedOut,
            false => Effect::ZombieFenced,
        });
        Err(Failure::Fatal(error))
    }
}
