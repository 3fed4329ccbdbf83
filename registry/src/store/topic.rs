//! Reads `_schemas`, and appends to it in transactions.

use super::Cluster;
use crate::record::Record;
use crate::state::State;
use anyhow::{Context, Result, bail, ensure};
use kafka_client::configs::Resource;
use kafka_client::error::{Refusal, check, code_of};
use kafka_client::offsets::{EARLIEST, LATEST, READ_COMMITTED, READ_UNCOMMITTED};
use kafka_client::records::{AbortedFilter, read_records};
use kafka_client::settings::Settings;
use kafka_client::transaction::{KeyedRecord, Transaction};
use kafka_client::{Client, ErrorCode, clock};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::{Array, Uuid};

pub(crate) const NAME: &str = kafka_client::schemas::TOPIC;
/// Every instance uses it, so each write fences all earlier ones.
const TRANSACTIONAL_ID: &str = "_schemas";
const CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("deletion.protection", "true"),
    // JSON escapes can make a schema six times as large.
    ("max.message.bytes", "8388608"),
    ("unclean.leader.election.enable", "false"),
    ("write.caching", "false"),
];
const FETCH_BYTES_MAX: i32 = 1 << 20;
const FETCH_WAIT_MS: i32 = 500;
/// A paused broker would otherwise hold a request for the client's whole timeout.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
const LOCATION_AGE_MAX: Duration = Duration::from_secs(1);

/// A state, and the place in the log that it belongs to.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) state: State,
    pub(crate) skipped_records: u64,
    /// How often the log was replaced or truncated, which begins a new state.
    generation: u64,
    topic_id: Option<Uuid>,
    leader_epoch: i32,
    next_offset: i64,
    /// The offset after the last committed record.
    records_end: i64,
    /// The highest id that a record has had.
    highest_stored_id: i32,
}

impl Snapshot {
    pub(super) fn position(&self) -> (u64, i64) {
        (self.generation, self.next_offset)
    }

    /// A restore to a time drops records, and new ones continue after their offsets. Each may have
    /// had a new id. One offset is that of the last transaction's marker.
    fn skip_lost_ids(&mut self) {
        let lost = i32::try_from(self.next_offset - self.records_end - 1).unwrap_or(i32::MAX);
        let highest = self.highest_stored_id.saturating_add(lost);
        self.state.highest_id = self.state.highest_id.max(highest);
    }

    /// The record that keeps the highest id, if no other has it.
    pub(super) fn unstored_highest_id(&self) -> Option<Record> {
        let id = self.state.highest_id;
        (id > self.highest_stored_id).then(|| Record::highest_id(id))
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let highest = std::mem::replace(&mut self.state.highest_id, self.highest_stored_id);
        let applied = self.state.apply(key, value);
        self.highest_stored_id = self.state.highest_id;
        self.state.highest_id = highest.max(self.highest_stored_id);
        applied
    }

    fn begin_again(&mut self) {
        tracing::warn!("the topic {NAME} was replaced or truncated; reading it again");
        let highest_id = self.state.highest_id;
        *self = Snapshot {
            generation: self.generation + 1,
            ..Snapshot::default()
        };
        self.state.highest_id = highest_id;
    }
}

#[derive(Clone)]
struct Location {
    topic_id: Uuid,
    leader: String,
    leader_epoch: i32,
    found_at: Instant,
}

pub(super) struct Topic {
    cluster: Cluster,
    client: Client,
    location: Option<Location>,
    /// So many partitions were found to be the first or empty.
    checked_partitions: i32,
    /// The controllers have at least this id.
    used_id: i32,
    /// An offset, and whether a committed record was read at it.
    pub(super) watched: Option<(i64, bool)>,
}

/// Another writer was faster.
fn overtaken() -> anyhow::Error {
    Refusal(ErrorCode::ProducerFenced.code()).into()
}

async fn in_time<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Refusal(ErrorCode::RequestTimedOut.code());
    (monoio::time::timeout(CALL_TIME_MAX, call).await).map_err(late)?
}

pub(super) fn is_conflict(error: &anyhow::Error) -> bool {
    matches!(
        code_of(error),
        Some(
            ErrorCode::ProducerFenced
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::InvalidTxnState
        )
    )
}

impl Topic {
    pub(super) fn new(cluster: Cluster) -> Topic {
        Topic {
            client: Client::unconnected(cluster.bootstrap.clone(), cluster.settings.clone()),
            cluster,
            location: None,
            checked_partitions: 0,
            used_id: 0,
            watched: None,
        }
    }

    /// After an error, the leader may have changed.
    pub(super) fn forget_leader(&mut self) {
        self.location = None;
    }

    /// After an error, the password may have changed too.
    pub(super) fn reload_login(&mut self) {
        let cluster = &mut self.cluster;
        if let Some(path) = &cluster.login_file
            && let Ok(settings) = Settings::load(path)
            && settings.has_login()
            && settings.user_and_password() != cluster.settings.user_and_password()
        {
            tracing::info!(path = %path.display(), "the login has changed");
            cluster.settings = Arc::new(settings);
            self.client = Client::unconnected(cluster.bootstrap.clone(), cluster.settings.clone());
        }
    }

    /// `None` before the first write.
    async fn locate(&mut self, snapshot: &Snapshot) -> Result<Option<Location>> {
        let now = clock::now();
        self.location
            .take_if(|it| now > it.found_at + LOCATION_AGE_MAX);
        if self.location.is_none() {
            // This may have to try several brokers.
            self.client.any_broker().await?;
            let metadata = in_time(self.client.metadata(Some(&[NAME]))).await?;
            let Some(partitions) = metadata.topics.get(NAME) else {
                if snapshot.topic_id.is_none() {
                    return Ok(None);
                }
                // A new topic would give its ids to other schemas.
                let missing = Refusal(ErrorCode::UnknownTopicOrPartition.code());
                return Err(missing).context(format!("the topic {NAME} was deleted; undelete it"));
            };
            // Partitions cannot be removed again. Registries write only to the first.
            for index in self.checked_partitions.max(1)..i32::try_from(partitions.len())? {
                let leader = metadata.leader(NAME, index)?;
                let end = (self.client).offset_on(leader, (NAME, index), LATEST, READ_UNCOMMITTED);
                ensure!(
                    end.await? == 0,
                    "partition {index} of the topic {NAME} has records, but only the first may"
                );
                self.checked_partitions = index + 1;
            }
            self.location = Some(Location {
                leader: metadata.leader(NAME, 0)?.to_owned(),
                topic_id: metadata.topic_ids.get(NAME).copied().unwrap_or_default(),
                leader_epoch: partitions[&0].leader_epoch,
                found_at: now,
            });
        }
        Ok(self.location.clone())
    }

    /// Reads everything that any instance has acknowledged.
    pub(super) async fn catch_up(&mut self, snapshot: &mut Snapshot) -> Result<()> {
        match self.locate(snapshot).await? {
            Some(location) => self.read_all(&location, snapshot, READ_COMMITTED).await,
            None => Ok(()),
        }
    }

    async fn read_all(
        &mut self,
        location: &Location,
        snapshot: &mut Snapshot,
        isolation: i8,
    ) -> Result<()> {
        let end = self.offset(location, LATEST, isolation).await?;
        let is_replaced = snapshot.topic_id.is_some_and(|it| it != location.topic_id);
        if is_replaced || end < snapshot.next_offset {
            let is_outdated = !is_replaced && location.leader_epoch <= snapshot.leader_epoch;
            ensure!(!is_outdated, Refusal(ErrorCode::NotLeaderOrFollower.code()));
            snapshot.begin_again();
            self.watched = None;
        }
        snapshot.topic_id = Some(location.topic_id);
        snapshot.leader_epoch = snapshot.leader_epoch.max(location.leader_epoch);
        self.read_to(location, snapshot, end).await?;
        snapshot.skip_lost_ids();
        Ok(())
    }

    async fn offset(&mut self, location: &Location, timestamp: i64, isolation: i8) -> Result<i64> {
        let offset = (self.client).offset_on(&location.leader, (NAME, 0), timestamp, isolation);
        in_time(offset).await
    }

    /// Waits until the transactions below `end` are decided.
    async fn read_to(
        &mut self,
        location: &Location,
        snapshot: &mut Snapshot,
        end: i64,
    ) -> Result<()> {
        while snapshot.next_offset < end {
            let before = snapshot.next_offset;
            match self.fetch(location, snapshot).await {
                Err(error) if code_of(&error) == Some(ErrorCode::OffsetOutOfRange) => {
                    let start = self.offset(location, EARLIEST, READ_UNCOMMITTED).await?;
                    ensure!(
                        start > before,
                        Refusal(ErrorCode::NotLeaderOrFollower.code())
                    );
                    tracing::warn!(start, "the topic {NAME} lacks its first records");
                    snapshot.next_offset = start;
                }
                fetched => fetched?,
            }
            ensure!(
                snapshot.next_offset > before,
                Refusal(ErrorCode::OffsetNotAvailable.code())
            );
        }
        Ok(())
    }

    async fn fetch(&mut self, location: &Location, snapshot: &mut Snapshot) -> Result<()> {
        let partitions = [FetchPartition {
            fetch_offset: snapshot.next_offset,
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        }];
        let topics = [FetchTopic {
            topic: NAME,
            partitions: Array::from(&partitions),
            ..Default::default()
        }];
        let request = FetchRequest {
            max_wait_ms: FETCH_WAIT_MS,
            isolation_level: READ_COMMITTED,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            topics: Array::from(&topics),
            ..Default::default()
        };
        let watched = &mut self.watched;
        let fetched = self.client.call(&location.leader, &request, |response| {
            check(response.error_code, None)?;
            let data = response
                .responses
                .iter()
                .find_map(|it| it.partitions.iter().next());
            let data = data.context("the response is empty")?;
            check(data.error_code, None)?;
            let next = read_records(data.records, AbortedFilter::new(&data), |fetched| {
                let offset = fetched.offset;
                if offset >= snapshot.next_offset {
                    snapshot.next_offset = offset + 1;
                    snapshot.records_end = offset + 1;
                    if *watched == Some((offset, false)) {
                        *watched = Some((offset, true));
                    }
                    let key = fetched.record.key.unwrap_or_default();
                    if let Err(error) = snapshot.apply(key, fetched.record.value) {
                        snapshot.skipped_records += 1;
                        if snapshot.skipped_records.is_power_of_two() {
                            tracing::warn!(offset, %error, "skipped a record of {NAME}");
                        }
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
            snapshot.next_offset = snapshot.next_offset.max(next);
            Ok(())
        });
        fetched.await
    }

    /// Fences the other writers, and reads all that they have committed.
    pub(super) async fn begin(&mut self, snapshot: &mut Snapshot) -> Result<Transaction> {
        self.forget_leader();
        if self.locate(snapshot).await?.is_none() {
            let brokers = self.client.metadata(Some(&[])).await?.brokers;
            let broker = brokers.values().next().context("no broker is up")?;
            let deleted = self.client.deleted_topics(broker).await?;
            ensure!(
                deleted.iter().all(|it| it.name != NAME),
                "it was deleted, and a new one would give its ids to other schemas; undelete or purge it"
            );
            match self.client.create_topic(NAME, 1, -1, &CONFIGS).await {
                Err(error) if code_of(&error) == Some(ErrorCode::TopicAlreadyExists) => {}
                created => created.context(format!("cannot create the topic {NAME}"))?,
            }
        }
        let location = self.locate(snapshot).await?;
        let location = location.ok_or(Refusal(ErrorCode::UnknownTopicOrPartition.code()))?;
        let configs = self.client.configs(Resource::Topic(NAME)).await?;
        let policy = configs.iter().find(|it| it.name == "cleanup.policy");
        if policy.and_then(|it| it.value.as_deref()) != Some("compact") {
            bail!("retention would delete schemas; set cleanup.policy=compact on the topic {NAME}");
        }
        self.used_id = (self.client.raise_used_schema_id(&location.leader, 0)).await?;
        let transaction = Transaction::begin(&mut self.client, TRANSACTIONAL_ID).await?;
        self.read_all(&location, snapshot, READ_UNCOMMITTED).await?;
        snapshot.state.highest_id = snapshot.state.highest_id.max(self.used_id);
        self.location = Some(location);
        Ok(transaction)
    }

    /// Has the controllers keep the highest id. Returns whether they do, which needs level 13.
    pub(super) async fn record_used_id(&mut self, snapshot: &Snapshot) -> Result<bool> {
        let id = snapshot.highest_stored_id;
        if id > self.used_id {
            // A leader that was just found is not cut off.
            let location = self.locate(snapshot).await?;
            self.forget_leader();
            let broker = location.context("the topic does not exist")?.leader;
            self.used_id = in_time(self.client.raise_used_schema_id(&broker, id)).await?;
        }
        Ok(id <= self.used_id)
    }

    /// Commits only if the records directly follow the snapshot, and then reads them back.
    pub(super) async fn commit(
        &mut self,
        transaction: Transaction,
        snapshot: &mut Snapshot,
        records: &[KeyedRecord],
    ) -> Result<()> {
        let location = self.location.clone().expect("`begin` should come first");
        let partition = (NAME, 0);
        let offsets = transaction.append(&mut self.client, &location.leader, partition, records);
        let offsets = offsets.await?;
        if offsets != (snapshot.next_offset..snapshot.next_offset + records.len() as i64) {
            transaction.end(&mut self.client, false).await?;
            return Err(overtaken());
        }
        self.watched = Some((offsets.end - 1, false));
        transaction.end(&mut self.client, true).await?;
        self.read_to(&location, snapshot, offsets.end).await
    }
}
