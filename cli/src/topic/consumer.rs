//! The consumer of `millrace topic consume`: fetches from each leader in turn and prints.

use super::printer::Printer;
use super::progress::{GroupProgress, NEW_PARTITION, Positions};
use super::record_json::Origin;
use super::subscription::Subscription;
use crate::output;
use anyhow::{Context, Result, ensure};
use kafka_client::error::check;
use kafka_client::offsets::TopicPartition;
use kafka_client::records::AbortedFilter;
use kafka_client::records::read_records;
use kafka_client::{Client, retry};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use wire::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use wire::{Array, ErrorCode};

const PARTITION_BYTES_MAX: i32 = 1 << 20;
pub(super) const FETCH_BYTES_MAX: i32 = 16 << 20;
/// How long one idle round over all leaders takes.
pub(super) const IDLE_ROUND_MS: usize = 300;
/// A heartbeat may give a partition to another member, which would repeat the record that is in the
/// pipe. So it waits for the reader this long, which is well below the default session timeout.
const HEARTBEAT_DELAY_MAX: Duration = Duration::from_secs(20);

pub(super) struct Consumer<'a> {
    pub(super) subscription: Subscription,
    pub(super) printer: Printer,
    pub(super) positions: Positions,
    /// Whether partitions that are added later are read too.
    pub(super) reads_new_partitions: bool,
    pub(super) group: Option<GroupProgress<'a>>,
    pub(super) read_committed: bool,
}

type ByTopic = BTreeMap<String, Vec<FetchPartition>>;

impl Consumer<'_> {
    pub(super) async fn run(mut self, client: &mut Client) -> Result<()> {
        let result = self.consume(client).await;
        if let Some(group) = &self.group {
            group.leave(client).await;
        }
        result
    }

    async fn consume(&mut self, client: &mut Client) -> Result<()> {
        let has_end = !self.reads_new_partitions;
        let mut idle = false;
        loop {
            let in_flight_for = self.printer.in_flight_for();
            if let Some(group) = &mut self.group
                && in_flight_for.is_none_or(|it| it >= HEARTBEAT_DELAY_MAX)
            {
                let topics = self.subscription.topics();
                group
                    .heartbeat(client, &topics, &mut self.positions, has_end)
                    .await?;
            }
            let before = self.positions.clone();
            let had_unread = self.printer.has_unread();
            let fetched = retry(async || {
                let fetched = self.fetch_round(client, idle).await;
                fetched.inspect_err(|_| self.subscription.expire_metadata())
            });
            let fetched = fetched.await;
            self.take_back_unowned();
            self.printer.flush()?;
            fetched.context("cannot consume")?;
            idle = self.positions == before && !had_unread;
            let is_at_end = has_end && self.positions.values().all(|it| it.next >= it.stop);
            let mut finished = self.printer.records_left() == 0 || is_at_end;
            finished &= !self.printer.has_unread();
            if let Some(group) = &mut self.group {
                let first_unread = self.printer.first_unread();
                let committed = group.commit(client, &self.positions, &first_unread).await?;
                finished = committed && (finished || group.interrupt.should_stop(&self.printer));
            }
            self.take_back_unowned();
            if finished {
                return Ok(());
            }
            output::check_open()?;
        }
    }

    /// Another member prints the rest of a partition that this one has lost.
    fn take_back_unowned(&mut self) {
        let Some(group) = &mut self.group else {
            return;
        };
        let is_owned = |it: &TopicPartition| self.positions.contains_key(it) && group.owns(it);
        for (partition, offset) in self.printer.retain(is_owned) {
            if let Some(position) = self.positions.get_mut(&partition) {
                position.next = offset;
                group.note_unprinted(partition, offset);
            }
        }
    }

    /// One fetch from each leader. Only an idle consumer lets a leader wait, so that an idle leader
    /// cannot slow down a busy one.
    async fn fetch_round(&mut self, client: &mut Client, idle: bool) -> Result<()> {
        let metadata = self.subscription.metadata(client).await?;
        if self.reads_new_partitions {
            self.positions
                .retain(|(topic, _), _| self.subscription.has_topic(topic));
            for partition in self.subscription.partitions() {
                self.positions.entry(partition).or_insert(NEW_PARTITION);
            }
        }
        if self.printer.has_unread() {
            return Ok(());
        }
        let mut by_leader: BTreeMap<&str, ByTopic> = BTreeMap::new();
        for (partition, position) in &self.positions {
            let is_owned = self.group.as_ref().is_none_or(|it| it.owns(partition));
            if !is_owned || position.next >= position.stop {
                continue;
            }
            let (topic, index) = partition;
            let topics = by_leader
                .entry(metadata.leader(topic, *index)?)
                .or_default();
            topics
                .entry(topic.clone())
                .or_default()
                .push(FetchPartition {
                    partition: *index,
                    fetch_offset: position.next,
                    partition_max_bytes: PARTITION_BYTES_MAX,
                    ..Default::default()
                });
        }
        if idle && by_leader.is_empty() {
            monoio::time::sleep(Duration::from_millis(IDLE_ROUND_MS as u64)).await;
        }
        for (leader, topics) in &by_leader {
            let wait_ms = IDLE_ROUND_MS.div_ceil(by_leader.len()) as i32;
            self.fetch(client, leader, topics, if idle { wait_ms } else { 0 })
                .await?;
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        client: &mut Client,
        leader: &str,
        topics: &ByTopic,
        max_wait_ms: i32,
    ) -> Result<()> {
        let topics = Vec::from_iter(topics.iter().map(|(topic, partitions)| FetchTopic {
            topic,
            partitions: Array::from(partitions),
            ..Default::default()
        }));
        let request = FetchRequest {
            max_wait_ms,
            isolation_level: i8::from(self.read_committed),
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            topics: Array::from(&topics),
            ..Default::default()
        };
        let response = client.call(leader, &request, |response| self.print_response(response));
        for partition in response.await? {
            self.skip_deleted(client, &partition).await?;
        }
        Ok(())
    }

    /// Returns the partitions whose position is out of range.
    fn print_response(&mut self, response: FetchResponse<'_>) -> Result<Vec<TopicPartition>> {
        check(response.error_code, None)?;
        let mut out_of_range = Vec::new();
        for topic in response.responses.iter() {
            for data in topic.partitions.iter() {
                let partition = (topic.topic.to_owned(), data.partition_index);
                if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                    out_of_range.push(partition);
                    continue;
                }
                check(data.error_code, None)
                    .and_then(|()| self.print_records(&partition, &data))
                    .with_context(|| {
                        format!("partition {}-{}", topic.topic, data.partition_index)
                    })?;
            }
        }
        Ok(out_of_range)
    }

    fn print_records(
        &mut self,
        partition: &TopicPartition,
        data: &PartitionData<'_>,
    ) -> Result<()> {
        let position = self.positions.get_mut(partition);
        let position = position.context("the partition was not requested")?;
        let origin = Origin {
            topic: &partition.0,
            partition: partition.1,
            delivery_count: None,
        };
        let unread = read_records(data.records, AbortedFilter::new(data), |fetched| {
            if !self.printer.has_capacity() || fetched.offset >= position.stop {
                return Ok(ControlFlow::Break(()));
            }
            if fetched.offset >= position.next {
                self.printer.print(origin, &fetched)?;
                position.next = fetched.offset + 1;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        position.next = unread.min(position.stop).max(position.next);
        Ok(())
    }

    /// Continues at the log start if retention has overtaken the consumer.
    async fn skip_deleted(
        &mut self,
        client: &mut Client,
        partition: &TopicPartition,
    ) -> Result<()> {
        let ranges = client.log_ranges(std::slice::from_ref(partition)).await?;
        let (Some(log), Some(position)) =
            (ranges.get(partition), self.positions.get_mut(partition))
        else {
            return Ok(());
        };
        let (topic, index) = partition;
        let next = position.next;
        ensure!(
            next <= log.end,
            "partition {topic}-{index} now ends at offset {}, before offset {next}: it was truncated or recreated",
            log.end
        );
        if next < log.start {
            output::note(&format!(
                "offsets {next} to {} of partition {topic}-{index} were deleted before they were read",
                log.start - 1
            ));
            position.next = log.start;
        }
        Ok(())
    }
}
