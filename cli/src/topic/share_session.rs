//! A share session with one broker (KIP-932): its epoch, its partitions and its three requests.

use super::consumer::FETCH_BYTES_MAX;
use anyhow::{Context, Result};
use kafka_client::Client;
use kafka_client::error::check;
use kafka_client::offsets::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use wire::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use wire::messages::share_fetch::{
    FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest, ShareFetchResponse,
};
use wire::{Array, Uuid};

const EPOCH_OPEN: i32 = 0;
const EPOCH_CLOSE: i32 = -1;
/// The broker acquires no more than `max_records`, even if that splits a batch (KIP-1206).
const ACQUIRE_RECORD_LIMIT: i8 = 1;

/// Partition indexes by topic id.
pub(super) type Partitions = BTreeMap<Uuid, BTreeSet<i32>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The offsets hold no record: they were compacted, or are transaction markers.
    Gap = 0,
    Accept = 1,
    Release = 2,
    /// Restarts the records' locks (KIP-1222).
    Renew = 4,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) offsets: Range<i64>,
    pub(super) outcome: Outcome,
}

pub(super) struct Acknowledgements {
    pub(super) topic_id: Uuid,
    pub(super) partition: TopicPartition,
    /// In the order of their offsets.
    pub(super) runs: Vec<Run>,
}

impl Acknowledgements {
    /// Removes and returns the part below the offset.
    pub(super) fn take_below(&mut self, offset: i64) -> Acknowledgements {
        let mut below = Vec::new();
        for run in self.runs.iter_mut().filter(|it| it.offsets.start < offset) {
            let end = run.offsets.end.min(offset);
            below.push(Run {
                offsets: run.offsets.start..end,
                outcome: run.outcome,
            });
            run.offsets.start = end;
        }
        self.runs.retain(|it| !it.offsets.is_empty());
        self.with_runs(below)
    }

    /// Keeps all of these offsets locked.
    pub(super) fn renewal(&self) -> Acknowledgements {
        let runs = self.runs.iter().map(|it| Run {
            offsets: it.offsets.clone(),
            outcome: Outcome::Renew,
        });
        self.with_runs(runs.collect())
    }

    fn with_runs(&self, runs: Vec<Run>) -> Acknowledgements {
        Acknowledgements {
            topic_id: self.topic_id,
            partition: self.partition.clone(),
            runs,
        }
    }
}

pub(super) struct ShareSession<'a> {
    group: &'a str,
    member: String,
    broker: String,
    epoch: i32,
    partitions: Partitions,
}

impl<'a> ShareSession<'a> {
    /// The first fetch opens the session.
    pub(super) fn new(group: &'a str, member: &str, broker: &str) -> Self {
        ShareSession {
            group,
            member: member.to_owned(),
            broker: broker.to_owned(),
            epoch: EPOCH_OPEN,
            partitions: Partitions::new(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.epoch != EPOCH_OPEN
    }

    /// Acquires records. After an error, the next fetch opens a new session.
    pub(super) async fn fetch<T>(
        &mut self,
        client: &mut Client,
        partitions: &Partitions,
        max_records: i32,
        max_wait_ms: i32,
        read: impl FnOnce(ShareFetchResponse<'_>) -> T,
    ) -> Result<T> {
        let wanted = Vec::from_iter(partitions.values().map(|indexes| {
            Vec::from_iter(indexes.iter().map(|&partition_index| FetchPartition {
                partition_index,
                ..Default::default()
            }))
        }));
        let topics = partitions.keys().zip(&wanted).map(|(id, it)| FetchTopic {
            topic_id: *id,
            partitions: Array::from(it),
        });
        let topics = Vec::from_iter(topics);
        let mut dropped: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for (id, indexes) in self.partitions.iter().filter(|_| self.is_open()) {
            let is_wanted = |index| partitions.get(id).is_some_and(|it| it.contains(index));
            for index in indexes.iter().filter(|it| !is_wanted(*it)) {
                dropped.entry(*id).or_default().push(*index);
            }
        }
        let forgotten = Vec::from_iter(dropped.iter().map(|(id, it)| ForgottenTopic {
            topic_id: *id,
            partitions: Array::from(it),
        }));
        let request = ShareFetchRequest {
            group_id: Some(self.group),
            member_id: Some(&self.member),
            share_session_epoch: self.epoch,
            max_wait_ms,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records,
            batch_size: max_records,
            share_acquire_mode: ACQUIRE_RECORD_LIMIT,
            is_renew_ack: false,
            topics: Array::from(&topics),
            forgotten_topics_data: Array::from(&forgotten),
        };
        let fetched = client.call(&self.broker, &request, |response| {
            check(response.error_code, response.error_message)?;
            Ok(read(response))
        });
        let fetched = fetched.await;
        self.advance(fetched.is_ok());
        self.partitions.clone_from(partitions);
        fetched
    }

    /// Returns once the broker has confirmed every acknowledgement.
    pub(super) async fn acknowledge(
        &mut self,
        client: &mut Client,
        all: &[Acknowledgements],
    ) -> Result<()> {
        let sent = self.send(client, self.epoch, all).await;
        self.advance(sent.is_ok());
        sent?
    }

    /// Releases the records that are still acquired. So does a disconnect, if this fails.
    pub(super) async fn close(self, client: &mut Client) {
        if self.is_open() {
            let _ = self.send(client, EPOCH_CLOSE, &[]).await;
        }
    }

    fn advance(&mut self, is_intact: bool) {
        self.epoch = match is_intact {
            true => self.epoch.checked_add(1).unwrap_or(1),
            false => EPOCH_OPEN,
        };
    }

    /// The outer error is the session's, and the inner one a partition's.
    async fn send(
        &self,
        client: &mut Client,
        epoch: i32,
        all: &[Acknowledgements],
    ) -> Result<Result<()>> {
        static TYPES: [[i8; 1]; 5] = [[0], [1], [2], [3], [4]];
        let mut runs = all.iter().flat_map(|it| &it.runs);
        let is_renew_ack = runs.any(|it| it.outcome == Outcome::Renew);
        let batch = |run: &Run| AcknowledgementBatch {
            first_offset: run.offsets.start,
            last_offset: run.offsets.end - 1,
            acknowledge_types: Array::from(&TYPES[run.outcome as usize]),
        };
        let batches = Vec::from_iter(
            all.iter()
                .map(|it| Vec::from_iter(it.runs.iter().map(batch))),
        );
        let mut by_topic: BTreeMap<Uuid, Vec<_>> = BTreeMap::new();
        for (it, batches) in all.iter().zip(&batches) {
            by_topic
                .entry(it.topic_id)
                .or_default()
                .push(AcknowledgePartition {
                    partition_index: it.partition.1,
                    acknowledgement_batches: Array::from(batches),
                });
        }
        let topics = Vec::from_iter(by_topic.iter().map(|(id, it)| AcknowledgeTopic {
            topic_id: *id,
            partitions: Array::from(it),
        }));
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.group),
            member_id: Some(&self.member),
            share_session_epoch: epoch,
            is_renew_ack,
            topics: Array::from(&topics),
        };
        let sent = client.call(&self.broker, &request, |response| {
            check(response.error_code, response.error_message)?;
            let mut partitions = response
                .responses
                .iter()
                .flat_map(|it| it.partitions.iter());
            Ok(partitions.try_for_each(|it| {
                check(it.error_code, it.error_message)
                    .with_context(|| format!("partition {}", it.partition_index))
            }))
        });
        sent.await
    }
}
