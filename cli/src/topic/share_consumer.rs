//! `millrace topic consume --share-group`. It accepts a record only after writing it to stdout,
//! and after the reader has taken it if that is a pipe.

use super::consumer::IDLE_ROUND_MS;
use super::interrupt::Interrupt;
use super::membership::{Membership, Protocol};
use super::printer::Printer;
use super::record_json::Origin;
use super::share_session::{Acknowledgements, Outcome, Partitions, Run, ShareSession};
use super::subscription::Subscription;
use crate::output;
use anyhow::{Context, Result, ensure};
use kafka_client::configs::{Config, Resource};
use kafka_client::error::{check, code_of, name_permission};
use kafka_client::metadata::Metadata;
use kafka_client::offsets::Offsets;
use kafka_client::records::AbortedFilter;
use kafka_client::records::read_records;
use kafka_client::{Client, retry};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;
use wire::messages::share_fetch::{PartitionData, ShareFetchResponse};
use wire::{ApiKey, ErrorCode};

const FETCH_RECORDS_MAX: u64 = 500;
const RESET_CONFIG: &str = "share.auto.offset.reset";

struct ShareConsumer<'a> {
    group: &'a str,
    subscription: Subscription,
    printer: Printer,
    membership: Membership<'a>,
    /// By the broker's address.
    sessions: BTreeMap<String, ShareSession<'a>>,
    /// Whether the last round has printed records whose acceptance was not confirmed.
    has_unconfirmed: bool,
    interrupt: Interrupt,
    /// How many records the reader of the pipe has taken since it was last slow.
    taken_quickly: u64,
}

/// What became of one response.
struct Delivery {
    acknowledgements: Vec<Acknowledgements>,
    /// The error of a partition that delivered nothing. The others must still be acknowledged.
    refusal: Result<()>,
}

pub(super) async fn run(
    client: &mut Client,
    group: &str,
    subscription: Subscription,
    printer: Printer,
    until_end: bool,
) -> Result<()> {
    // A consumer need not have the permission to read them.
    let configs = client.configs(Resource::Group(group)).await;
    let configs = configs.unwrap_or_default();
    let ends = match until_end {
        true => Some(Ends::read(client, &subscription, &configs).await?),
        false => None,
    };
    explain_start(client, group, &configs).await;
    let mut consumer = ShareConsumer {
        group,
        subscription,
        printer,
        membership: Membership::new(group, Protocol::Share),
        sessions: BTreeMap::new(),
        has_unconfirmed: false,
        interrupt: Interrupt::install()?,
        taken_quickly: 0,
    };
    let result = consumer.consume(client, ends.as_ref()).await;
    for session in consumer.sessions.into_values() {
        session.close(client).await;
    }
    consumer.membership.leave(client).await;
    result
}

/// Where `--until-end` stops.
struct Ends {
    /// The end of each partition that has records.
    offsets: Offsets,
    /// Whether the group skips the existing records of a partition that is new to it.
    starts_at_end: bool,
}

impl Ends {
    async fn read(client: &mut Client, topics: &Subscription, configs: &[Config]) -> Result<Ends> {
        let is_set = |name: &str, value: &str| {
            let mut all = configs.iter();
            all.any(|it| it.name == name && it.value.as_deref() == Some(value))
        };
        let partitions = topics.partitions();
        let ranges = client.log_ranges(&partitions).await?;
        let stable = match is_set("share.isolation.level", "read_committed") {
            true => client.last_stable_offsets(&partitions).await?,
            false => Offsets::new(),
        };
        let mut offsets = Offsets::new();
        for partition in partitions {
            let (topic, index) = &partition;
            let log = ranges.get(&partition);
            let log = log.with_context(|| format!("partition {topic}-{index} has no leader"))?;
            let end = stable
                .get(&partition)
                .map_or(log.end, |it| log.end.min(*it));
            offsets.extend((end > log.start).then_some((partition, end)));
        }
        Ok(Ends {
            offsets,
            starts_at_end: is_set(RESET_CONFIG, "latest"),
        })
    }
}

/// Unlike a plain `consume`, a new share group skips the existing records by default.
async fn explain_start(client: &mut Client, group: &str, configs: &[Config]) {
    if !matches!(client.describe_group(group).await, Ok(None)) {
        return;
    }
    let reset = configs.iter().find(|it| it.name == RESET_CONFIG);
    if reset.is_some_and(|it| it.source == "default") {
        output::note(&format!(
            "share group {group} is new, so it starts at the end of each partition; \
             `millrace group reset-offsets` moves it back"
        ));
    }
}

impl ShareConsumer<'_> {
    async fn consume(&mut self, client: &mut Client, ends: Option<&Ends>) -> Result<()> {
        let mut idle = false;
        while self.printer.records_left() > 0 && !self.interrupt.should_stop(&self.printer) {
            self.heartbeat(client).await?;
            self.has_unconfirmed = false;
            let before = self.printer.records_left();
            let fetched = retry(async || {
                let fetched = self.fetch_round(client, idle).await;
                fetched.inspect_err(|_| self.subscription.expire_metadata())
            });
            fetched.await.context("cannot consume")?;
            idle = self.printer.records_left() == before;
            if let Some(ends) = ends
                && self.has_reached(client, ends).await?
            {
                return Ok(());
            }
            if self.printer.records_left() > 0 {
                output::check_open()?;
            }
        }
        ensure!(
            !self.has_unconfirmed,
            "the last records were printed, but not acknowledged"
        );
        Ok(())
    }

    async fn heartbeat(&mut self, client: &mut Client) -> Result<()> {
        if !self.membership.is_heartbeat_due() {
            return Ok(());
        }
        let topics = self.subscription.topics();
        self.membership.heartbeat(client, &topics).await
    }

    /// Whether the group, through any of its members, has finished every record below `ends`.
    /// Kafka stores start offsets late, so its lag is checked too.
    async fn has_reached(&self, client: &mut Client, ends: &Ends) -> Result<bool> {
        let offsets = client.share_offsets(self.group).await?;
        Ok(ends
            .offsets
            .iter()
            .all(|(key, end)| match offsets.get(key) {
                Some(offset) => offset.start >= *end || offset.lag == Some(0),
                None => ends.starts_at_end && self.membership.partitions().contains(key),
            }))
    }

    /// One fetch from each leader. Only an idle consumer lets a leader wait.
    async fn fetch_round(&mut self, client: &mut Client, idle: bool) -> Result<()> {
        let metadata = self.subscription.metadata(client).await?;
        let mut by_leader: BTreeMap<&str, Partitions> = BTreeMap::new();
        for (topic, index) in self.membership.partitions() {
            // The assignment can be newer or older than the metadata.
            let is_known = metadata
                .topics
                .get(topic)
                .is_some_and(|it| it.contains_key(index));
            let id = metadata.topic_ids.get(topic);
            if let Some(id) = id.filter(|id| is_known && self.membership.is_assigned(id)) {
                let topics = by_leader
                    .entry(metadata.leader(topic, *index)?)
                    .or_default();
                topics.entry(*id).or_default().insert(*index);
            }
        }
        for (broker, session) in std::mem::take(&mut self.sessions) {
            match by_leader.contains_key(broker.as_str()) {
                true => drop(self.sessions.insert(broker, session)),
                false => session.close(client).await,
            }
        }
        if idle && by_leader.is_empty() {
            monoio::time::sleep(Duration::from_millis(IDLE_ROUND_MS as u64)).await;
        }
        for (leader, partitions) in &by_leader {
            if self.printer.records_left() > 0 && !self.printer.has_unread() {
                output::check_open()?;
                let wait_ms = IDLE_ROUND_MS.div_ceil(by_leader.len()) as i32;
                self.fetch(
                    client,
                    &metadata,
                    leader,
                    partitions,
                    if idle { wait_ms } else { 0 },
                )
                .await?;
            }
        }
        Ok(())
    }

    /// If the records cannot be written, closing the session releases them.
    async fn fetch(
        &mut self,
        client: &mut Client,
        metadata: &Metadata,
        leader: &str,
        partitions: &Partitions,
        wait_ms: i32,
    ) -> Result<()> {
        let records_max = self.records_max();
        let records_left = self.printer.records_left();
        let session = self.sessions.entry(leader.to_owned());
        let session =
            session.or_insert_with(|| ShareSession::new(self.group, self.membership.id(), leader));
        let was_open = session.is_open();
        let fetched = session.fetch(client, partitions, records_max, wait_ms, |response| {
            print_response(&mut self.printer, metadata, &response)
        });
        let delivery = match fetched.await {
            Err(error) if was_open && is_session_lost(&error) => return Ok(()),
            delivery => delivery??,
        };
        self.taken_quickly += records_left - self.printer.records_left();
        self.finish(client, leader, delivery.acknowledgements)
            .await?;
        delivery.refusal
    }

    /// A record that is acquired and not read uses up one of its few delivery attempts. So a fetch
    /// for a pipe acquires no more records than its reader has already taken.
    fn records_max(&self) -> i32 {
        let mut records = self.printer.records_left().min(FETCH_RECORDS_MAX);
        if self.printer.tracks_reader() {
            records = records.min(self.taken_quickly.max(1));
        }
        records as i32
    }

    /// Acknowledges the records as the reader takes them, and keeps the others locked.
    async fn finish(
        &mut self,
        client: &mut Client,
        leader: &str,
        mut pending: Vec<Acknowledgements>,
    ) -> Result<()> {
        loop {
            self.printer.flush()?;
            let first_unread = self.printer.first_unread();
            let read = pending.iter_mut().map(|it| {
                it.take_below(first_unread.get(&it.partition).copied().unwrap_or(i64::MAX))
            });
            let read = Vec::from_iter(read.filter(|it| !it.runs.is_empty()));
            pending.retain(|it| !it.runs.is_empty());
            let session = self.sessions.get_mut(leader);
            let session = session.expect("the fetch should have added its session");
            if !read.is_empty()
                && let Err(error) = session.acknowledge(client, &read).await
            {
                self.has_unconfirmed = true;
                output::report(
                    &error.context("cannot acknowledge records, which may be delivered again"),
                );
            }
            if pending.is_empty() || self.interrupt.should_stop(&self.printer) {
                return Ok(());
            }
            output::check_open()?;
            self.taken_quickly = 0;
            let renewals = Vec::from_iter(pending.iter().map(Acknowledgements::renewal));
            // A group may forbid renewals. If a lock then expires, the acknowledgement reports it.
            let _ = session.acknowledge(client, &renewals).await;
            self.heartbeat(client).await?;
        }
    }
}

fn is_session_lost(error: &anyhow::Error) -> bool {
    matches!(
        code_of(error),
        Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch)
    )
}

fn print_response(
    printer: &mut Printer,
    metadata: &Metadata,
    response: &ShareFetchResponse<'_>,
) -> Result<Delivery> {
    let mut delivery = Delivery {
        acknowledgements: Vec::new(),
        refusal: Ok(()),
    };
    for topic in response.responses.iter() {
        let found = metadata
            .topic_ids
            .iter()
            .find(|(_, id)| **id == topic.topic_id);
        let (name, _) = found.context("the response has a topic that was not requested")?;
        for data in topic.partitions.iter() {
            let context = || format!("partition {name}-{}", data.partition_index);
            // New metadata resolves these too, so they become an error that is retried.
            let code = match ErrorCode::from_i16(data.error_code) {
                Some(ErrorCode::UnknownTopicId) => ErrorCode::UnknownTopicOrPartition.code(),
                Some(ErrorCode::FencedLeaderEpoch) => ErrorCode::NotLeaderOrFollower.code(),
                _ => data.error_code,
            };
            if let Err(error) = check(code, data.error_message) {
                delivery.refusal =
                    Err(name_permission(ApiKey::ShareFetch, error).context(context()));
            } else if !data.acquired_records.is_empty() {
                delivery.acknowledgements.push(Acknowledgements {
                    topic_id: topic.topic_id,
                    partition: (name.clone(), data.partition_index),
                    runs: print_acquired(printer, name, &data).with_context(context)?,
                });
            }
        }
    }
    Ok(delivery)
}

/// The batches may also hold records that other members have acquired.
fn print_acquired(
    printer: &mut Printer,
    topic: &str,
    data: &PartitionData<'_>,
) -> Result<Vec<Run>> {
    let mut acquired = Vec::from_iter(data.acquired_records.iter());
    acquired.sort_unstable_by_key(|it| it.first_offset);
    let mut printed = Vec::new();
    // The broker does not acquire the records of aborted transactions.
    let unread = read_records(data.records, AbortedFilter::default(), |fetched| {
        let range = acquired.get(acquired.partition_point(|it| it.last_offset < fetched.offset));
        if let Some(range) = range.filter(|it| it.first_offset <= fetched.offset) {
            if printer.records_left() == 0 {
                return Ok(ControlFlow::Break(()));
            }
            let origin = Origin {
                topic,
                partition: data.partition_index,
                delivery_count: Some(range.delivery_count),
            };
            printer.print(origin, &fetched)?;
            printed.push(fetched.offset);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let ranges = acquired
        .iter()
        .map(|it| it.first_offset..it.last_offset.saturating_add(1));
    Ok(outcomes(ranges, &printed, unread))
}

/// An acquired offset that was not printed is a gap if it is below `unread`, and else is released.
fn outcomes(acquired: impl Iterator<Item = Range<i64>>, printed: &[i64], unread: i64) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let mut push = |offsets: Range<i64>, outcome| match runs.last_mut() {
        _ if offsets.is_empty() => {}
        Some(last) if last.outcome == outcome && last.offsets.end == offsets.start => {
            last.offsets.end = offsets.end
        }
        _ => runs.push(Run { offsets, outcome }),
    };
    let mut printed = printed.iter().copied().peekable();
    for range in acquired {
        let mut next = range.start;
        while let Some(offset) = printed.next_if(|it| *it < range.end) {
            push(next..offset, Outcome::Gap);
            push(offset..offset + 1, Outcome::Accept);
            next = offset + 1;
        }
        let first_released = unread.min(range.end).max(next);
        push(next..first_released, Outcome::Gap);
        push(first_released..range.end, Outcome::Release);
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printed_offsets_are_accepted_and_unread_ones_are_released() {
        let runs = outcomes([0..4, 6..10, 12..14].into_iter(), &[1, 2, 6], 8);
        let expected = [
            (0..1, Outcome::Gap),
            (1..3, Outcome::Accept),
            (3..4, Outcome::Gap),
            (6..7, Outcome::Accept),
            (7..8, Outcome::Gap),
            (8..10, Outcome::Release),
            (12..14, Outcome::Release),
        ];
        assert_eq!(
            runs,
            expected.map(|(offsets, outcome)| Run { offsets, outcome })
        );
    }
}
