//! Keeps a cursor for each partition of a mirror that this shard leads, and gives it to the fetcher of its source leader.

use super::configs::{self, DELETE_RETENTION_MS};
use super::cursor::{Cursor, Setback, SourceRetention};
use super::fetcher::{self, Exchange, Inbox};
use super::log_start;
use super::protection::{self, Exposure};
use super::source::Source;
use crate::io::{Instant, Io};
use crate::partition::placement::routes::PartitionKey;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use anyhow::{Result, anyhow};
use control_api::calls::ReportFailure;
use control_api::failures::FailureKind;
use control_api::handover::CONFIG_KEY;
use control_api::ids::TopicId;
use control_api::mirror::{MirrorChange, MirrorImage, StopReason};
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::{EARLIEST, Offsets};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wire::ErrorCode;

const TICK_MS: u64 = 100;
const RETRY_MS: u64 = 300;
const FAULT_RETRY_MS: u64 = 1_000;
/// One broker's word may be stale, so a partition stops only after so many faults in a row.
const FAULTS_MAX: u32 = 4;
/// Shorter trouble is normal during an election.
const QUIET_FAILURE_MS: u64 = 10_000;
const STOPS_PER_CALL_MAX: usize = 10_000;
const CONFIGS_PER_CALL_MAX: usize = 100;
/// Within this time, the coordinator copies the source's configs.
const CONFIGS_DELAY_MS: u64 = 60_000;
const PROTECTION_INTERVAL_MS: u64 = 5_000;

/// What the source has said about the partitions that wait.
struct Lookup {
    metadata: Metadata,
    /// Of the partitions that are out of range.
    starts: Offsets,
    exposure: Exposure,
}

struct Waiting<I: Io> {
    cursor: Rc<Cursor<I>>,
    due: Instant,
    is_out_of_range: bool,
    has_unexpected_gap: bool,
}

struct Copier<I: Io> {
    source: Rc<Source<I>>,
    exchange: Rc<Exchange<I>>,
    cursors: BTreeMap<PartitionKey, Rc<Cursor<I>>>,
    /// What `cursors` was made for: the mirrors, and the shard's routing generation.
    planned: Option<(MirrorImage, u64)>,
    waiting: Vec<Waiting<I>>,
    /// Not yet known to the controllers.
    stops: Vec<(TopicId, u32, StopReason)>,
    fetchers: BTreeMap<String, Inbox<I>>,
    client: Option<Client>,
    client_turn: usize,
    /// The first and the last time of the current run of failures.
    failing: Option<(Instant, Instant)>,
    log_limit: LogLimit,
    protection_due: Instant,
}

pub(super) async fn run<I: Io>(source: Rc<Source<I>>) {
    let exchange = Rc::new(Exchange::default());
    source
        .shard
        .io
        .spawn(log_start::follow(source.clone(), exchange.clone()));
    let mut copier = Copier {
        source: source.clone(),
        exchange,
        cursors: BTreeMap::new(),
        planned: None,
        waiting: Vec::new(),
        stops: Vec::new(),
        fetchers: BTreeMap::new(),
        client: None,
        client_turn: 0,
        failing: None,
        log_limit: LogLimit::default(),
        protection_due: Instant(0),
    };
    while !source.has_ended() {
        copier.plan();
        for (cursor, setback) in copier.exchange.returned.take() {
            copier.defer(cursor, setback);
        }
        copier.assign_due().await;
        copier.retire_exposed().await;
        copier.report_stops().await;
        copier.report_failure();
        source.sleep(TICK_MS).await;
    }
    copier
        .cursors
        .values()
        .for_each(|it| it.is_retired.set(true));
}

impl<I: Io> Copier<I> {
    /// Makes `cursors` match the metadata. It costs nothing while that does not change.
    fn plan(&mut self) {
        let source = self.source.clone();
        let (shard, image) = (&source.shard, source.shard.image());
        let generation = shard.routing_generation();
        if self
            .planned
            .as_ref()
            .is_some_and(|it| it.0.ptr_eq(&image.mirrors) && it.1 == generation)
        {
            return;
        }
        self.planned = Some((image.mirrors.clone(), generation));
        let mirror = image
            .mirrors
            .by_name
            .get(&source.name)
            .filter(|it| !it.is_paused && !it.source_cluster_id.is_empty());
        let (mut old, mut total) = (std::mem::take(&mut self.cursors), 0);
        for (topic, record) in image
            .mirrors
            .topics_of(&source.name)
            .filter(|it| mirror.is_some() && !it.1.is_promoted())
        {
            let count = image
                .topics
                .get(&topic)
                .map_or(0, |it| it.partitions.len() as u32);
            total += (count as usize).saturating_sub(record.stopped.len()) as u128;
            for number in (0..count).filter(|it| !record.stopped.contains_key(it)) {
                let key = PartitionKey {
                    topic,
                    partition: number as i32,
                };
                let Ok(partition) = shard.partitions.held_here(key) else {
                    continue;
                };
                let is_valid = |it: &Rc<Cursor<I>>| {
                    it.leader_epoch == partition.leader_epoch() && !it.is_retired.get()
                };
                let known = old
                    .get(&key)
                    .is_some_and(is_valid)
                    .then(|| old.remove(&key))
                    .flatten();
                let cursor = known.unwrap_or_else(|| {
                    let cursor = Rc::new(Cursor::new(
                        source.clone(),
                        key,
                        record.source_id,
                        &partition,
                    ));
                    self.waiting.push(Waiting {
                        cursor: cursor.clone(),
                        due: Instant(0),
                        is_out_of_range: false,
                        has_unexpected_gap: false,
                    });
                    cursor
                });
                self.cursors.insert(key, cursor);
            }
        }
        if !old.is_empty() {
            old.values().for_each(|it| it.is_retired.set(true));
            self.exchange.retirements.update(|it| it + 1);
        }
        let rate = u128::from(mirror.map_or(0, |it| it.bytes_per_second));
        let share = (rate * self.cursors.len() as u128).div_ceil(total.max(1)) as u64;
        if self.exchange.bytes_per_second.replace(share) != share {
            self.exchange.bucket.reset();
        }
    }

    fn defer(&mut self, cursor: Rc<Cursor<I>>, setback: Setback) {
        if cursor.is_retired.get() {
            return;
        }
        cursor.source_retention.set(None);
        let mut pause_ms = match setback {
            Setback::OutOfRange => 0,
            Setback::Exposed => FAULT_RETRY_MS,
            Setback::Transient | Setback::UnexpectedGap | Setback::Fault(_) => RETRY_MS,
        };
        if let Setback::Fault(reason) = setback {
            // Another broker is asked next time.
            self.client = None;
            pause_ms = FAULT_RETRY_MS;
            cursor.faults.update(|it| it + 1);
            if cursor.faults.get() >= FAULTS_MAX {
                return self.stop(&cursor, reason);
            }
        }
        let due = self.source.shard.io.now().after_ms(pause_ms);
        self.waiting.push(Waiting {
            cursor,
            due,
            is_out_of_range: setback == Setback::OutOfRange,
            has_unexpected_gap: setback == Setback::UnexpectedGap,
        });
    }

    fn stop(&mut self, cursor: &Cursor<I>, reason: StopReason) {
        cursor.is_retired.set(true);
        self.stops.push((
            cursor.key.topic,
            cursor.key.partition.unsigned_abs(),
            reason,
        ));
        if let Some(suppressed) = self.log_limit.allow(self.source.shard.io.now()) {
            let (mirror, topic, partition, offset) = (
                &self.source.name,
                &cursor.topic,
                cursor.key.partition,
                cursor.position(),
            );
            tracing::error!(
                mirror,
                topic,
                partition,
                offset,
                reason = reason.name(),
                suppressed,
                "stopped mirroring a partition: {}",
                reason.explanation()
            );
        }
    }

    async fn report_stops(&mut self) {
        let count = self.stops.len().min(STOPS_PER_CALL_MAX);
        if count == 0 {
            return;
        }
        self.stops.sort_unstable();
        if self
            .source
            .change(MirrorChange::Stop(self.stops[..count].to_vec()))
            .await
            .is_ok()
        {
            self.stops.drain(..count);
        }
    }

    async fn assign_due(&mut self) {
        let (now, mut pace, mut ready) = (self.source.shard.io.now(), Pace::default(), Vec::new());
        self.waiting.retain(|it| !it.cursor.is_retired.get());
        for waiting in Vec::from_iter(self.waiting.extract_if(.., |it| it.due <= now)) {
            pace.step().await;
            match waiting.cursor.load().await {
                Ok(()) => ready.push(waiting),
                Err(setback) => self.defer(waiting.cursor, setback),
            }
        }
        if ready.is_empty() {
            return;
        }
        let found = self.look_up(&ready).await.map_err(|error| {
            self.source.metrics().fetch_failures.inc();
            self.exchange.failure.set(Some(error));
        });
        if let Ok(Lookup { metadata, .. }) = &found {
            self.confirm_deletions(metadata, &ready).await;
        }
        for Waiting {
            cursor,
            is_out_of_range,
            ..
        } in ready
        {
            let assigned = found.as_ref().map_err(|()| Setback::Transient).and_then(
                |Lookup {
                     metadata,
                     starts,
                     exposure,
                 }| {
                    if exposure.includes(&cursor.topic) {
                        return Err(Setback::Exposed);
                    }
                    let address = find_leader(metadata, &cursor)?;
                    if is_out_of_range {
                        let start = starts.get(&(cursor.topic.clone(), cursor.key.partition));
                        cursor.find_place(*start.ok_or(Setback::Transient)?)?;
                    }
                    Ok(address)
                },
            );
            match assigned {
                Ok(address) => self.assign(cursor, address),
                Err(Setback::Exposed) => self.defer(cursor, Setback::Exposed),
                Err(setback) => {
                    if found.is_ok() && setback == Setback::Transient {
                        let (topic, partition) = (&cursor.topic, cursor.key.partition);
                        let error = anyhow!(
                            "source partition {topic}-{partition} has no leader, or one from before its last copied batch"
                        );
                        self.exchange.failure.set(Some(error));
                    }
                    self.client = None;
                    self.defer(cursor, setback);
                }
            }
        }
    }

    /// All faults of a partition may have come from one broker with stale metadata. So before the
    /// last one counts, several brokers are asked in a row, and any that has the topic clears them.
    async fn confirm_deletions(&mut self, metadata: &Metadata, ready: &[Waiting<I>]) {
        let cursors = ready.iter().map(|it| &*it.cursor);
        let last_faults = cursors.filter(|it| it.faults.get() + 1 >= FAULTS_MAX);
        let doubtful = Vec::from_iter(last_faults.filter(|it| !has_topic(metadata, it)));
        let names = BTreeSet::from_iter(doubtful.iter().map(|it| it.topic.as_str()));
        let names = Vec::from_iter(names);
        for _ in (0..FAULTS_MAX).filter(|_| !names.is_empty()) {
            let Ok(mut client) = self.source.new_client(&mut self.client_turn).await else {
                return;
            };
            let Ok(other) = self.source.metadata(&mut client, Some(&names)).await else {
                continue;
            };
            let present = doubtful.iter().filter(|it| has_topic(&other, it));
            present.for_each(|it| it.faults.set(0));
        }
    }

    async fn take_client(&mut self) -> Result<Client> {
        match self.client.take() {
            Some(client) => Ok(client),
            None => self.source.new_client(&mut self.client_turn).await,
        }
    }

    /// The source may begin to protect a topic at any time. Its partitions then get new cursors,
    /// which wait.
    async fn retire_exposed(&mut self) {
        let now = self.source.shard.io.now();
        if now < self.protection_due || !protection::is_at_risk(&self.source) {
            return;
        }
        self.protection_due = now.after_ms(PROTECTION_INTERVAL_MS);
        let waiting = BTreeSet::from_iter(self.waiting.iter().map(|it| it.cursor.key));
        let copying = self
            .cursors
            .values()
            .filter(|it| !waiting.contains(&it.key));
        let copying = Vec::from_iter(copying.filter(|it| !it.is_retired.get()).cloned());
        let names = BTreeSet::from_iter(copying.iter().map(|it| it.topic.as_str()));
        if names.is_empty() {
            return;
        }
        let checking = async {
            let mut client = self.take_client().await?;
            let names = Vec::from_iter(names);
            let exposure = protection::find_exposure(&self.source, &mut client, &names).await?;
            self.client = Some(client);
            anyhow::Ok(exposure)
        };
        match checking.await {
            Ok(exposure) => {
                for cursor in copying.iter().filter(|it| exposure.includes(&it.topic)) {
                    cursor.is_retired.set(true);
                    self.planned = None;
                }
            }
            Err(error) => self.exchange.failure.set(Some(error)),
        }
    }

    async fn look_up(&mut self, ready: &[Waiting<I>]) -> Result<Lookup> {
        let mut client = self.take_client().await?;
        let names = Vec::from_iter(BTreeSet::from_iter(
            ready.iter().map(|it| it.cursor.topic.as_str()),
        ));
        let metadata = self.source.metadata(&mut client, Some(&names)).await?;
        let lost = ready
            .iter()
            .filter(|it| it.is_out_of_range && find_leader(&metadata, &it.cursor).is_ok());
        let lost =
            Vec::from_iter(lost.map(|it| (it.cursor.topic.clone(), it.cursor.key.partition)));
        let starts = match lost.is_empty() {
            true => Offsets::new(),
            false => client.offsets_at(&lost, EARLIEST).await?,
        };
        let exposure = protection::find_exposure(&self.source, &mut client, &names).await?;
        self.read_retentions(&mut client, ready).await?;
        self.client = Some(client);
        Ok(Lookup {
            metadata,
            starts,
            exposure,
        })
    }

    /// Tells the cursors that may meet gaps how long the source keeps tombstones. After a pause or
    /// an outage, the copy's configs are stale.
    async fn read_retentions(&self, client: &mut Client, ready: &[Waiting<I>]) -> Result<()> {
        let waiting = ready
            .iter()
            .filter(|it| it.has_unexpected_gap || it.cursor.is_compacted());
        let waiting = Vec::from_iter(waiting.map(|it| &it.cursor));
        let names = BTreeSet::from_iter(waiting.iter().map(|it| it.topic.as_str()));
        let asked_ms = self.source.shard.io.wall_clock_ms();
        let mut retentions = BTreeMap::new();
        for names in Vec::from_iter(names).chunks(CONFIGS_PER_CALL_MAX) {
            let handovers = client.topic_config_values(names, CONFIG_KEY).await?;
            for (name, found) in client.topic_configs(names).await? {
                let found = match found {
                    Ok(found) => found,
                    Err(error) => {
                        let error = error.context(format!("cannot read the configs of {name}"));
                        self.exchange.failure.set(Some(error));
                        continue;
                    }
                };
                let policy = configs::value_of(&found, "cleanup.policy");
                let compacts = policy.is_some_and(|it| it.contains("compact"));
                let ms = configs::value_of(&found, DELETE_RETENTION_MS);
                let ms = ms.and_then(|it| it.parse().ok()).unwrap_or(0);
                let valid_ms = if compacts { CONFIGS_DELAY_MS } else { ms };
                let retention = SourceRetention {
                    delete_retention_ms: (compacts || !handovers.contains_key(&name)).then_some(ms),
                    valid_until_ms: asked_ms.saturating_add_unsigned(valid_ms),
                };
                retentions.insert(name, retention);
            }
        }
        for cursor in waiting {
            let retention = retentions.get(&cursor.topic);
            cursor.source_retention.set(retention.copied());
        }
        Ok(())
    }

    fn assign(&mut self, cursor: Rc<Cursor<I>>, address: &str) {
        self.fetchers.retain(|_, inbox| inbox.borrow().is_some());
        let start = || fetcher::start(&self.source, &self.exchange, address);
        let inbox = self
            .fetchers
            .entry(address.to_owned())
            .or_insert_with(start);
        inbox.borrow_mut().get_or_insert_default().push(cursor);
    }

    /// Logs failures that last, and shows them in `status`.
    fn report_failure(&mut self) {
        let Some(error) = self.exchange.failure.take() else {
            return;
        };
        // The broker that named a failing leader may be cut off from its controllers.
        self.client = None;
        let (shard, mirror) = (self.source.shard.clone(), &self.source.name);
        let now = shard.io.now();
        let since = self
            .failing
            .filter(|(_, last)| now < last.after_ms(3 * QUIET_FAILURE_MS))
            .map_or(now, |it| it.0);
        self.failing = Some((since, now));
        if now < since.after_ms(QUIET_FAILURE_MS) {
            return;
        }
        self.failing = Some((now, now));
        let text = format!("{error:#}");
        tracing::warn!(mirror, error = ?text, "cannot fetch from a mirror's source; retrying");
        let report = ReportFailure {
            broker: shard.broker,
            kind: FailureKind::Mirror,
            text: format!("{mirror}: {text}"),
        };
        shard
            .io
            .clone()
            .spawn(async move { drop(shard.peers.call_controller(report).await) });
    }
}

fn has_topic<I: Io>(metadata: &Metadata, cursor: &Cursor<I>) -> bool {
    let id = metadata.topic_ids.get(&cursor.topic);
    id.is_some_and(|it| TopicId(it.0) == cursor.source_key.0)
}

/// The address of the partition's leader. The cursor gets that leader's epoch.
fn find_leader<'a, I: Io>(metadata: &'a Metadata, cursor: &Cursor<I>) -> Result<&'a str, Setback> {
    match metadata
        .errors
        .get(&cursor.topic)
        .map(|code| ErrorCode::from_i16(*code))
    {
        Some(Some(ErrorCode::TopicAuthorizationFailed)) => {
            return Err(Setback::Fault(StopReason::Denied));
        }
        Some(_) => return Err(Setback::Transient),
        None => {}
    }
    let id = metadata
        .topic_ids
        .get(&cursor.topic)
        .ok_or(Setback::Fault(StopReason::Deleted))?;
    if TopicId(id.0) != cursor.source_key.0 {
        return Err(Setback::Fault(StopReason::Recreated));
    }
    let partition = metadata
        .topics
        .get(&cursor.topic)
        .and_then(|it| it.get(&cursor.key.partition));
    // A leader from before the last copied batch would call that batch unknown.
    let partition = partition
        .filter(|it| it.leader_epoch >= cursor.source_epoch())
        .ok_or(Setback::Transient)?;
    cursor.source_leader_epoch.set(partition.leader_epoch);
    metadata
        .leader(&cursor.topic, cursor.key.partition)
        .map_err(|_| Setback::Transient)
}
