//! Fetches from one source broker for one shard. A partition with any setback goes back to the copier.

use super::connection::{Connection, FETCH_BYTES_MAX};
use super::cursor::{Cursor, Setback, SourceKey};
use super::session::{Contents, Session};
use super::source::Source;
use crate::io::{Instant, Io};
use crate::partition::placement::routes::PartitionKey;
use crate::task::pace::Pace;
use crate::task::token_bucket::{TokenBucket, transfer_nanos};
use anyhow::{Context, Result, ensure};
use control_api::ids::TopicId;
use control_api::mirror::StopReason;
use kafka_client::error::check;
use kafka_client::offsets::READ_COMMITTED;
use kafka_client::request::{encode_request, response_body};
use kafka_client::transport::Transport;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::messages::fetch::{FetchRequest, FetchResponse, FetchTopic, ForgottenTopic};
use wire::{ApiKey, Array, ErrorCode, FrameError, Uuid};

/// The first version that names topics by id, so a recreated topic is never read.
const VERSION: i16 = 13;
const WAIT_MS: i32 = 500;
/// A response that moves no partition is followed by the next request no sooner than this after its own.
const IDLE_MS_MIN: u64 = 50;
const THROTTLE_MS_MAX: i32 = 30_000;
/// How long one response waits for the local replicas.
const REPLICAS_MS_MAX: u64 = 1_000;
const FETCH_BYTES_MIN: u64 = 16 << 10;
/// The longest single sleep while throttled, so that a new rate limit applies soon.
const PAUSE_STEP_MS: u64 = 500;

/// Between the copier and its fetchers.
pub(super) struct Exchange<I: Io> {
    pub(super) returned: RefCell<Vec<(Rc<Cursor<I>>, Setback)>>,
    /// Partitions whose log start is below the source's.
    pub(super) to_trim: RefCell<BTreeMap<PartitionKey, Rc<Cursor<I>>>>,
    /// The last failure of a connection or a partition, until the copier reports it.
    pub(super) failure: Cell<Option<anyhow::Error>>,
    /// Rises whenever cursors are retired.
    pub(super) retirements: Cell<u64>,
    /// This shard's share of the rate limit. 0 is no limit.
    pub(super) bytes_per_second: Cell<u64>,
    pub(super) bucket: TokenBucket,
}

impl<I: Io> Default for Exchange<I> {
    fn default() -> Self {
        Exchange {
            returned: RefCell::default(),
            to_trim: RefCell::default(),
            failure: Cell::new(None),
            retirements: Cell::new(0),
            bytes_per_second: Cell::new(0),
            bucket: TokenBucket::default(),
        }
    }
}

/// The partitions that a fetcher has yet to take over. It is `None` once the fetcher has ended.
pub(super) type Inbox<I> = Rc<RefCell<Option<Vec<Rc<Cursor<I>>>>>>;

struct Fetcher<I: Io> {
    source: Rc<Source<I>>,
    exchange: Rc<Exchange<I>>,
    address: String,
    inbox: Inbox<I>,
    cursors: BTreeMap<SourceKey, Rc<Cursor<I>>>,
    retirements: u64,
    session: Session,
    /// The wall clock when the last request was sent that got a response.
    answered_as_of_ms: i64,
}

/// The fetcher ends after a failed connection, and when it has no partition left.
pub(super) fn start<I: Io>(
    source: &Rc<Source<I>>,
    exchange: &Rc<Exchange<I>>,
    address: &str,
) -> Inbox<I> {
    let inbox = Rc::new(RefCell::new(Some(Vec::new())));
    let mut fetcher = Fetcher {
        source: source.clone(),
        exchange: exchange.clone(),
        address: address.to_owned(),
        inbox: inbox.clone(),
        cursors: BTreeMap::new(),
        retirements: exchange.retirements.get(),
        session: Session::default(),
        answered_as_of_ms: 0,
    };
    source.shard.io.spawn(async move {
        if let Err(error) = fetcher.run().await {
            fetcher.source.metrics().fetch_failures.inc();
            fetcher.exchange.failure.set(Some(
                error.context(format!("source broker {}", fetcher.address)),
            ));
        }
        fetcher.update_partitions();
        fetcher.inbox.take();
        for key in Vec::from_iter(fetcher.cursors.keys().copied()) {
            fetcher.give_back(key, Setback::Transient);
        }
    });
    inbox
}

impl<I: Io> Fetcher<I> {
    async fn run(&mut self) -> Result<()> {
        let io = self.source.shard.io.clone();
        let mut connection = self.source.connect(&self.address).await?;
        let version = connection
            .versions()
            .agreed_at_most(ApiKey::Fetch, VERSION)?;
        ensure!(
            version == VERSION,
            "the source cannot fetch by topic id; it needs Kafka 3.1 or later"
        );
        loop {
            self.update_partitions();
            if self.cursors.is_empty() || self.source.has_ended() {
                return Ok(());
            }
            let next_fetch = self.exchange.bucket.paid_at();
            if io.now() < next_fetch {
                io.sleep_until(next_fetch.min(io.now().after_ms(PAUSE_STEP_MS)))
                    .await;
                continue;
            }
            if connection.is_expiring() {
                connection = self.source.connect(&self.address).await?;
            }
            let contents = self.session.next(self.cursors.keys().copied());
            match self.fetch(&mut connection, &contents, WAIT_MS).await {
                Err(error) if is_too_large(&error) => connection = self.find_oversized().await?,
                fetched => {
                    let not_before = fetched?;
                    connection.release();
                    if io.now() < not_before {
                        io.sleep_until(not_before).await;
                    }
                }
            }
        }
    }

    fn update_partitions(&mut self) {
        if std::mem::replace(&mut self.retirements, self.exchange.retirements.get())
            != self.retirements
        {
            let retired = self.cursors.iter().filter(|(_, it)| it.is_retired.get());
            for key in Vec::from_iter(retired.map(|(key, _)| *key)) {
                self.give_back(key, Setback::Transient);
            }
        }
        let new = self.inbox.borrow_mut().as_mut().map(std::mem::take);
        for cursor in new.into_iter().flatten().filter(|it| !it.is_retired.get()) {
            self.session.note_changed(cursor.source_key);
            self.cursors.insert(cursor.source_key, cursor);
        }
    }

    fn give_back(&mut self, key: SourceKey, setback: Setback) {
        if let Some(cursor) = self.cursors.remove(&key) {
            cursor.note_quiet_until(self.answered_as_of_ms);
            self.session.forget(key);
            self.exchange.returned.borrow_mut().push((cursor, setback));
        }
    }

    /// A response that is too large to read does not say which partition it is for, so each is fetched alone.
    async fn find_oversized(&mut self) -> Result<Connection<I>> {
        let mut connection = self.source.connect(&self.address).await?;
        for key in Vec::from_iter(self.cursors.keys().copied()) {
            match self.fetch(&mut connection, &Contents::single(key), 0).await {
                Err(error) if is_too_large(&error) => {
                    self.give_back(key, Setback::Fault(StopReason::BatchTooLarge));
                    connection = self.source.connect(&self.address).await?;
                }
                fetched => drop(fetched?),
            }
        }
        connection.release();
        self.session.restart();
        Ok(connection)
    }

    /// Returns when the next request may be sent.
    async fn fetch(
        &mut self,
        connection: &mut Connection<I>,
        contents: &Contents,
        wait_ms: i32,
    ) -> Result<Instant> {
        let (io, id) = (
            self.source.shard.io.clone(),
            connection.next_correlation_id(),
        );
        let (sent, sent_ms) = (io.now(), io.wall_clock_ms());
        connection.send(self.encode(contents, id, wait_ms)?).await?;
        let frame = connection.receive().await?;
        let response = FetchResponse::decode(
            &mut response_body(frame, ApiKey::Fetch, VERSION, id)?,
            VERSION,
        )?;
        let idle_end = sent.after_ms(IDLE_MS_MIN);
        if let Some(ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch) =
            ErrorCode::from_i16(response.error_code)
        {
            self.session.restart();
            return Ok(idle_end);
        }
        check(response.error_code, None).context("Fetch failed")?;
        let (served, bytes) = self.take(&response).await;
        self.charge(bytes, sent);
        if contents.epoch >= 0 {
            self.session
                .note_response(contents, response.session_id, served);
        }
        if response.throttle_time_ms > 0 {
            return Ok(io.now().after_ms(
                response
                    .throttle_time_ms
                    .min(THROTTLE_MS_MAX)
                    .unsigned_abs()
                    .into(),
            ));
        }
        if contents.epoch >= 0 {
            self.answered_as_of_ms = sent_ms;
        }
        Ok(if served > 0 { sent } else { idle_end })
    }

    /// Returns how many partitions have moved, and the bytes of all records.
    async fn take(&mut self, response: &FetchResponse<'_>) -> (usize, usize) {
        let deadline = self.source.shard.io.now().after_ms(REPLICAS_MS_MAX);
        let mut pace = Pace::default();
        let (mut served, mut bytes) = (0, 0);
        for topic in response.responses.iter() {
            for data in topic.partitions.iter() {
                pace.step().await;
                bytes += data.records.map_or(0, |it| it.len());
                let key = (TopicId(topic.topic_id.0), data.partition_index);
                let Some(cursor) = self.cursors.get(&key).cloned() else {
                    continue;
                };
                if let Err(error) = check(data.error_code, None) {
                    self.exchange.failure.set(Some(
                        error.context(format!("source partition {}-{}", cursor.topic, key.1)),
                    ));
                }
                cursor.note_quiet_until(self.answered_as_of_ms);
                let before = (cursor.request(0), cursor.source_start.get());
                if let Err(setback) = cursor.take(&data, deadline).await {
                    self.give_back(key, setback);
                    continue;
                }
                if cursor.request(0) != before.0 {
                    served += 1;
                    self.session.note_changed(key);
                }
                if cursor.source_start.get() > before.1 {
                    self.exchange
                        .to_trim
                        .borrow_mut()
                        .insert(cursor.key, cursor);
                }
            }
        }
        (served, bytes)
    }

    fn charge(&self, bytes: usize, sent: Instant) {
        let cost_nanos = transfer_nanos(bytes as u64, self.exchange.bytes_per_second.get());
        self.exchange.bucket.charge(cost_nanos, sent);
    }

    fn encode(
        &self,
        contents: &Contents,
        correlation_id: i32,
        max_wait_ms: i32,
    ) -> Result<Vec<u8>> {
        let bytes_max = match self.exchange.bytes_per_second.get() {
            0 => FETCH_BYTES_MAX as i32,
            rate => (rate / 4).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX as u64) as i32,
        };
        let partitions = by_topic(&contents.partitions, |key| {
            Some(self.cursors.get(key)?.request(bytes_max))
        });
        let topics = Vec::from_iter(partitions.iter().map(|(topic_id, partitions)| FetchTopic {
            topic_id: *topic_id,
            partitions: Array::from(partitions),
            ..Default::default()
        }));
        let numbers = by_topic(&contents.forgotten, |key| Some(key.1));
        let forgotten = Vec::from_iter(numbers.iter().map(|(topic_id, numbers)| ForgottenTopic {
            topic_id: *topic_id,
            partitions: Array::from(numbers),
            ..Default::default()
        }));
        let request = FetchRequest {
            max_wait_ms,
            min_bytes: 1,
            max_bytes: bytes_max,
            isolation_level: READ_COMMITTED,
            session_id: contents.id,
            session_epoch: contents.epoch,
            topics: Array::from(&topics),
            forgotten_topics_data: Array::from(&forgotten),
            ..Default::default()
        };
        let mut frame = Vec::new();
        encode_request(
            &mut frame,
            ApiKey::Fetch,
            VERSION,
            correlation_id,
            |writer| request.encode(writer, VERSION),
        )?;
        Ok(frame)
    }
}

/// Groups neighbours of the same topic, and keeps the order.
fn by_topic<T>(keys: &[SourceKey], entry: impl Fn(&SourceKey) -> Option<T>) -> Vec<(Uuid, Vec<T>)> {
    let topics = keys.chunk_by(|a, b| a.0 == b.0);
    topics
        .map(|keys| (Uuid(keys[0].0.0), keys.iter().filter_map(&entry).collect()))
        .collect()
}

fn is_too_large(error: &anyhow::Error) -> bool {
    // An error in opening a connection never comes here, so this is the response to a fetch.
    matches!(error.downcast_ref(), Some(FrameError::TooLong { .. }))
}
