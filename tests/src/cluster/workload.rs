//! What clients do in a simulated cluster, each until it is told to stop.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::rc::Rc;

use control_api::ids::TopicId;
use control_api::image::TopicRecord;
use dataplane::io::{BLOCK_BYTES, Io};
use dataplane::limits::TAIL_BUFFER_BYTES;
use dataplane::task::event::Event;
use wire::{BatchBuilder, ErrorCode};

use super::by_id::Place;
use super::checks::availability::Availability;
use super::checks::log_start::Deletion;
use super::checks::records::{Attempt, Records};
use super::checks::share::Shares;
use super::checks::transactions::Transactions;
use super::client::Produced;
use super::control::ControlPlane;
use super::coverage::Effect;
use super::customer::{Customer, Leader};
use super::keyed::{self, Label};
use super::kinds::{Kind, Kinds};
use super::{Cluster, Processes};

pub(super) const RETRY_MS_MAX: u64 = 40;
/// Between two reads of a consumer.
const READ_PAUSE_MS_MAX: u64 = 150;
const RECORDS_PER_BATCH_MAX: u64 = 3;
const RECORD_BYTES_MAX: u64 = 1_500;
/// Segments are recycled only if they are large, and have left the tail in memory.
const RECYCLING_RECORD_BYTES_MAX: u64 = 70_000;
const DELETE_PAUSE_MS_MAX: u64 = 700;
/// Topics whose names begin so are never created again.
pub(super) const UNIQUE_PREFIX: &str = "topic-";
const LARGE_ONE_IN: u64 = 100;

/// How much of everything there is in a history.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// Replicas of each partition, and how many of them have a record before it is acknowledged.
    pub factor: i16,
    pub in_sync_min: i16,
    pub topics_max: usize,
    pub partitions_max: u64,
    /// Between two changes of what topics there are, and between two records of a producer.
    pub topics_pause_ms_max: u64,
    pub records_pause_ms_max: u64,
    /// Now and then a batch is about as long as a buffer.
    pub has_large_batches: bool,
    /// No topic is deleted, so logs grow long.
    pub keeps_topics: bool,
    pub kinds: Kinds,
}

/// What all of them share.
pub struct Work {
    pub habits: Habits,
    pub records: Records,
    pub transactions: Transactions,
    pub shares: Shares,
    pub(crate) availability: Availability,
    pub control: Rc<RefCell<ControlPlane>>,
    pub(crate) processes: Processes,
    pub stop: Cell<bool>,
    /// The topic that is deleted for a while.
    pub pending_undeletion: Cell<Option<TopicId>>,
    /// The topics that were deleted for a while.
    pub undeleted: RefCell<BTreeSet<TopicId>>,
    resting: Cell<bool>,
    /// There is work again.
    woken: Event,
    /// Clients that have not stopped yet.
    pub busy: Cell<usize>,
}

impl Work {
    pub fn new(habits: Habits, cluster: &Cluster) -> Rc<Work> {
        Rc::new(Work {
            habits,
            records: Records::default(),
            transactions: Transactions::default(),
            shares: Shares::default(),
            availability: Availability::default(),
            control: cluster.control.clone(),
            processes: cluster.processes.clone(),
            stop: Cell::new(false),
            pending_undeletion: Cell::new(None),
            undeleted: RefCell::default(),
            resting: Cell::new(false),
            woken: Event::default(),
            busy: Cell::new(0),
        })
    }

    /// Starts a client.
    pub fn start<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        customer: Customer,
        client: impl FnOnce(Rc<Work>, Customer) -> F,
    ) {
        self.busy.set(self.busy.get() + 1);
        let (work, io) = (self.clone(), customer.io.clone());
        let client = client(self.clone(), customer);
        io.spawn(async move {
            client.await;
            work.busy.set(work.busy.get() - 1);
        });
    }

    /// For a while clients do nothing, however far they have come.
    pub fn rest(&self, resting: bool) {
        self.resting.set(resting);
        self.woken.notify();
    }

    /// A client does nothing for up to so long, and while all rest.
    pub async fn pause(&self, customer: &Customer, ms_max: u64) {
        customer.pause(customer.draw(ms_max)).await;
        while self.resting.get() {
            let seen = self.woken.generation();
            self.woken.changed_since(seen).await;
        }
    }

    /// A partition of any topic, if there is one.
    pub fn any_partition(&self, customer: &Customer) -> Option<Place> {
        let mut places = self.records.places();
        let chosen = customer.draw(places.len().max(1) as u64) as usize;
        (!places.is_empty()).then(|| places.swap_remove(chosen))
    }

    /// Whether the partition still exists, and has had no unclean election.
    pub fn is_intact(&self, place: &Place) -> bool {
        self.records.has(place) && self.records.counts_from(place) == 0
    }

    pub(super) fn topic(&self, name: &str) -> Option<TopicRecord> {
        self.control.borrow().image().topic(name).cloned()
    }
}

/// Deletes records before any offset that is known to exist, often inside a batch and often close to the end.
pub async fn delete_records(work: Rc<Work>, mut customer: Customer) {
    while !work.stop.get() {
        work.pause(&customer, DELETE_PAUSE_MS_MAX).await;
        let place = work.any_partition(&customer);
        // A late request must not reach another topic of the same name.
        let Some(place) = place.filter(|place| place.topic.starts_with(UNIQUE_PREFIX)) else {
            continue;
        };
        let (records, end) = (&work.records, work.records.end(&place));
        let before = end - (customer.draw(end as u64 + 1) >> customer.draw(6)) as i64;
        let answer = customer.ask_leader(&place, async |client, leader| {
            let counts_from = records.counts_from(&place);
            let earlier = records.log_start(&place, |it| it.note_request(before))?;
            let error = client.delete_records(&place, before).await?;
            tracing::debug!(%place, before, ?leader, ?error, "deleted records");
            let counts = leader.epoch >= counts_from && records.counts_from(&place) == counts_from;
            if error != ErrorCode::None || !counts {
                return None;
            }
            let deletion = Deletion {
                before,
                leader_epoch: leader.epoch,
            };
            records.log_start(&place, |it| it.note_response(earlier, deletion))
        });
        match answer.await {
            Some(()) => records.coverage.count(Effect::DeleteRecordsAcknowledged),
            None => customer.forget(&place),
        }
    }
}

/// How an idempotent producer goes on in a partition.
#[derive(Clone, Copy, Default)]
struct Sequence {
    epoch: i16,
    next: i32,
}

/// Produces with acks=all, one batch after the other, each until it is acknowledged or its topic is to go.
pub async fn produce(work: Rc<Work>, mut customer: Customer) {
    let producer = customer.producer_id().await;
    let mut sequences: BTreeMap<Place, Sequence> = BTreeMap::new();
    let mut number = 0;
    while !work.stop.get() {
        let Some(place) = work.any_partition(&customer) else {
            work.pause(&customer, RETRY_MS_MAX).await;
            continue;
        };
        sequences.retain(|place, _| work.records.has(place));
        let sequence = sequences.entry(place.clone()).or_default();
        let mut draw = || {
            let count = 1 + customer.draw(RECORDS_PER_BATCH_MAX);
            let value = |number| draw_value(&work, &customer, &place, producer, number);
            let values: Vec<Vec<u8>> = (number..number + count).map(value).collect();
            number += count;
            values
        };
        let (first, second) = (draw(), draw());
        note_sent(&work, &place, &first);
        note_sent(&work, &place, &second);
        let mut attempt = Attempt {
            is_first: true,
            created_ms: customer.io.wall_clock_ms(),
        };
        let by = (producer, &mut *sequence);
        let behind = send(&work, &mut customer, &place, by, (&first, attempt), &second).await;
        if behind != Behind::Acknowledged {
            attempt.is_first = behind == Behind::Unsent;
            let by = (producer, sequence);
            send(&work, &mut customer, &place, by, (&second, attempt), &[]).await;
        }
        work.pause(&customer, work.habits.records_pause_ms_max)
            .await;
    }
}

fn draw_value(
    work: &Work,
    customer: &Customer,
    place: &Place,
    producer: i64,
    number: u64,
) -> Vec<u8> {
    let mut value = format!("{producer}:{number}:").into_bytes();
    if work.records.is_keyed(place) {
        let (key, is_tombstone) = keyed::draw_key(customer, work.records.end(place));
        let label = Label {
            producer,
            number,
            key,
            is_tombstone,
        };
        value = label.text().into_bytes();
        if is_tombstone {
            return value;
        }
    }
    value.resize(value.len() + draw_bytes(&work.habits, customer), b'.');
    value
}

fn note_sent(work: &Work, place: &Place, values: &[Vec<u8>]) {
    for value in values {
        let keyed = work.records.table(place, |it| it.note_sent(value));
        let bytes = value.len() + keyed.map_or(0, |()| keyed::OVERHEAD_BYTES);
        work.records.log_start(place, |it| it.note_sent(bytes));
    }
}

/// Of a record. A large one may fill a buffer, or need a second one, by what its log has in its last block.
/// The largest are received in place.
fn draw_bytes(habits: &Habits, customer: &Customer) -> usize {
    if habits.kinds.has(Kind::Recycling) {
        return customer.draw(RECYCLING_RECORD_BYTES_MAX) as usize;
    }
    match habits.has_large_batches && customer.draw(LARGE_ONE_IN) == 0 {
        true => {
            TAIL_BUFFER_BYTES + 2 * BLOCK_BYTES - customer.draw(5 * BLOCK_BYTES as u64) as usize
        }
        false => customer.draw(RECORD_BYTES_MAX) as usize,
    }
}

/// What became of a batch behind the one that is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behind {
    Unsent,
    /// It may be stored all the same.
    Unanswered,
    Acknowledged,
}

/// Until `values` are acknowledged. Producers have several batches under way, so `behind` may come before they are sent again.
async fn send(
    work: &Work,
    customer: &mut Customer,
    place: &Place,
    (producer, sequence): (i64, &mut Sequence),
    (values, mut attempt): (&[Vec<u8>], Attempt),
    behind: &[Vec<u8>],
) -> Behind {
    let mut fate = Behind::Unsent;
    while work.records.has(place) {
        let after = Sequence {
            next: sequence.next + values.len() as i32,
            ..*sequence
        };
        let response = try_send(customer, place, (producer, *sequence), values).await;
        // An unverified transactional batch causes the same error, also for other producers.
        if let Some((_, (error, _))) = response
            && !work.habits.kinds.has(Kind::Transactions)
        {
            work.availability.check(place, error);
        }
        match response {
            Some((leader, (ErrorCode::None, offset))) => {
                for (offset, value) in (offset..).zip(values) {
                    (work.records).acknowledge(place, leader, offset, value, attempt);
                }
                *sequence = after;
                if fate == Behind::Acknowledged {
                    sequence.next += behind.len() as i32;
                }
                return fate;
            }
            Some((_, (ErrorCode::OutOfOrderSequenceNumber, _))) => {
                // Of a topic that is to go by now nobody remembers an unclean election.
                assert!(
                    work.records.counts_from(place) > 0 || !work.records.has(place),
                    "{place} lacks what producer {producer} sent before"
                );
                // What this one goes on from was given up.
                note_sent(work, place, values);
                sequence.epoch += 1;
                sequence.next = 0;
            }
            Some(_) if fate != Behind::Acknowledged && !behind.is_empty() => {
                fate = Behind::Unanswered;
                match try_send(customer, place, (producer, after), behind).await {
                    Some((leader, (ErrorCode::None, offset))) => {
                        attempt.is_first = false;
                        for (offset, value) in (offset..).zip(behind) {
                            (work.records).acknowledge(place, leader, offset, value, attempt);
                        }
                        fate = Behind::Acknowledged;
                    }
                    // Told that, librdkafka sends again what is under way to other partitions, as if it were new.
                    Some((_, (ErrorCode::OutOfOrderSequenceNumber, _))) => assert!(
                        work.records.counts_from(place) > 0 || !work.records.has(place),
                        "{place}: a batch behind one that was refused is called out of order"
                    ),
                    _ => {}
                }
            }
            _ => {}
        }
        attempt.is_first = false;
        customer.forget(place);
        work.pause(customer, RETRY_MS_MAX).await;
    }
    fate
}

async fn try_send(
    customer: &mut Customer,
    place: &Place,
    (producer, sequence): (i64, Sequence),
    values: &[Vec<u8>],
) -> Option<(Leader, (ErrorCode, i64))> {
    let now = customer.io.wall_clock_ms();
    let mut batch = BatchBuilder::new(now);
    batch.producer(producer, sequence.epoch, sequence.next);
    let batch = keyed::build_batch(batch, now, values);
    let answer = customer.ask_leader(place, async |client, leader| {
        let answer = client.produce_to(place, &batch).await;
        tracing::debug!(%place, producer, sequence.next, ?leader, ?answer, "produced");
        Some((leader, answer?))
    });
    answer.await
}

/// How far a consumer has seen a partition.
#[derive(Clone, Copy, Default)]
struct Position {
    end: i64,
    /// The last record that it was given: its offset, and the epoch of the leader that appended it.
    last: Option<(i64, i32)>,
    /// Since an unclean election in this epoch, if there was one.
    counts_from: i32,
}

/// Reads here and there, and asks how far there is something to read.
pub async fn consume(work: Rc<Work>, mut customer: Customer) {
    let mut positions: BTreeMap<Place, Position> = BTreeMap::new();
    while !work.stop.get() {
        work.pause(&customer, READ_PAUSE_MS_MAX).await;
        let Some(place) = work.any_partition(&customer) else {
            continue;
        };
        positions.retain(|place, _| work.records.has(place));
        let position = positions.entry(place.clone()).or_default();
        let counts_from = work.records.counts_from(&place);
        if position.counts_from != counts_from {
            *position = Position {
                counts_from,
                ..Position::default()
            };
        }
        if let Some(last) = position.last.filter(|_| customer.draw(4) == 0)
            && work.records.is_first(&place)
            && !work.records.may_lose(&place)
        {
            look_for_truncation(&work, &mut customer, &place, last).await;
            continue;
        }
        let end = &mut position.end;
        if customer.draw(3) == 0 && work.records.is_first(&place) {
            let answer = customer.ask_leader(&place, async |client, leader| {
                let end = client.end_of(&place, leader.epoch).await?;
                Some((leader, end))
            });
            match answer.await {
                // What it had seen may have been given up meanwhile.
                Some((leader, told))
                    if work.records.counts_from(&place) == counts_from
                        && leader.epoch >= counts_from =>
                {
                    work.records.hear_end(&place, leader, *end, told);
                    *end = told;
                }
                Some(_) => {}
                None => customer.forget(&place),
            }
            continue;
        }
        // Mostly what is new.
        let from = match customer.draw(4) {
            0 => customer.draw(*end as u64 + 1) as i64,
            _ => *end,
        };
        match fetch(&work, &mut customer, &place, from).await {
            Some(Read::Records(records, next)) => {
                let last = records.last();
                *end = next.max(*end);
                let last = last.map(|last| (last.offset, last.leader_epoch));
                position.last = position.last.max(last);
            }
            Some(Read::StartsAt(start)) => *end = start.max(*end),
            None => {}
        }
    }
}

/// As stock clients do when they hear of another leader (KIP-320), whoever says so: a log that ends before what they have seen was cut.
async fn look_for_truncation(
    work: &Work,
    customer: &mut Customer,
    place: &Place,
    last: (i64, i32),
) {
    let counts_from = work.records.counts_from(place);
    let (offset, epoch) = last;
    let broker = customer.any_broker();
    let newest = customer.newest_epoch(place).unwrap_or(epoch).max(epoch);
    let asked = customer.ask(broker, async |client| {
        client.epoch_end(place, newest, epoch).await
    });
    // An operator's unclean election may have come meanwhile.
    if let Some((ErrorCode::None, end)) = asked.await
        && work.records.has(place)
        && work.records.counts_from(place) == counts_from
    {
        assert!(
            end > offset,
            "broker {broker} says that epoch {epoch} of {place} ended at {end}, but {offset} was read"
        );
    }
}

/// What a fetch came to.
enum Read {
    /// With the offset to fetch next.
    Records(Vec<Produced>, i64),
    /// The offset is before the log start.
    StartsAt(i64),
}

/// What a consumer that has seen a partition up to `from` is given next; `None` if nobody serves it now.
async fn fetch(work: &Work, customer: &mut Customer, place: &Place, from: i64) -> Option<Read> {
    let (records, io) = (&work.records, customer.io.clone());
    let counts_from = records.counts_from(place);
    let deleted = records.log_start(place, |it| it.acknowledged());
    let deleted = deleted.unwrap_or_default();
    let answer = customer.ask_leader(place, async |client, leader| {
        let mut fetched = client.fetch_from(place, leader.epoch, from).await?;
        if fetched.error == ErrorCode::OffsetOutOfRange {
            fetched.log_start = match records.log_start_may_move(place) {
                true => client.start_of(place, leader.epoch).await?,
                false => 0,
            };
        }
        Some((leader, fetched))
    });
    // A leader that was deposed by an unclean election may show what was given up.
    let counts = |(leader, _): &(Leader, _)| leader.epoch >= records.counts_from(place);
    if let Some((leader, fetched)) = answer.await.filter(counts) {
        let start = fetched.log_start;
        match fetched.error {
            ErrorCode::None => {
                assert!(
                    fetched.records.is_empty() || from >= deleted.before.min(start),
                    "{place}@{from} is served after {deleted:?}: {leader:?}"
                );
                let next = fetched.next_offset;
                records.see(place, leader, &fetched.records);
                records.check_gaps(
                    place,
                    leader,
                    from..next,
                    &fetched.records,
                    io.wall_clock_ms(),
                );
                records.hear_start(place, leader, start, deleted, io.wall_clock_ms());
                return Some(Read::Records(fetched.records, next));
            }
            ErrorCode::OffsetOutOfRange if records.counts_from(place) == counts_from => {
                if from < start {
                    records.hear_start(place, leader, start, deleted, io.wall_clock_ms());
                    return Some(Read::StartsAt(start));
                }
                records.miss(place, leader, from);
            }
            _ => {}
        }
    }
    customer.forget(place);
    None
}

/// Reads a partition from its start up to where anybody knows that it goes, and looks whether all is there. False if that was not
/// possible in time. Once nobody produces any more it reads to the end.
pub async fn look_through(
    work: &Work,
    customer: &mut Customer,
    place: &Place,
    ms_max: u64,
) -> bool {
    let deadline = customer.io.now().after_ms(ms_max);
    let end = work.records.end(place);
    let counts_from = work.records.counts_from(place);
    let (mut start, mut reached, mut found) = (0, 0, Vec::new());
    while customer.io.now() < deadline {
        let next = reached;
        let read = fetch(work, customer, place, next).await;
        if work.records.counts_from(place) != counts_from {
            // What was found so far may be of another log.
            return true;
        }
        let mut is_end = false;
        match read {
            Some(Read::Records(records, behind)) => {
                (is_end, reached) = (behind == next, behind);
                found.extend(records);
            }
            Some(Read::StartsAt(later)) => {
                work.records.check_all(place, start, &found);
                (start, reached, found) = (later, later, Vec::new());
            }
            None => {}
        }
        if reached >= end && (is_end || !work.stop.get()) {
            work.records.check_all(place, start, &found);
            return true;
        }
        if reached == next {
            work.pause(customer, RETRY_MS_MAX).await;
        }
    }
    false
}
