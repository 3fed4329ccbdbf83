//! Encodes a Fetch response, and counts what it delivers.

use control_api::ids::TopicId;
use wire::messages::fetch::*;
use wire::{Array, ErrorCode, Records, Uuid};

use super::reading::{LastTopic, Visit, is_unknown, route_of};
use super::sessions::SessionUse;
use super::slots::{FetchTopicName, Slots};
use crate::handlers::leader_hints::LeaderHints;
use crate::io::{Gather, Io, Slice};
use crate::metrics::TopicMetrics;
use crate::partition::reading::fetch::{AbortedList, ReadOutcome};
use crate::request::context::RequestContext;
use crate::request::errors::RequestError;
use crate::request::respond;
use crate::shard::Shard;
use crate::task::pace::Pace;

/// From this version on a response names the leader of a partition that is not here, or that has a newer epoch (KIP-951).
const LEADER_HINT_VERSION: i16 = 16;

/// About what a partition takes in a response, apart from its records.
const PARTITION_BYTES: usize = 44;

/// The partitions of a response, and how many consecutive ones belong to each topic.
#[derive(Default)]
struct Listing<'a> {
    topics: Vec<(u32, usize)>,
    partitions: Vec<PartitionData<'a>>,
    /// How many of [`Slots::listed`] are done.
    passed: usize,
}

impl<'a> Listing<'a> {
    /// Adds the listed slots that needed no read, up to the visited slot `until` or to the end.
    async fn add_unchanged(
        &mut self,
        slots: &Slots,
        until: Option<u32>,
        isolation_level: i8,
        pace: &mut Pace,
    ) {
        for &number in &slots.listed()[self.passed..] {
            self.passed += 1;
            if Some(number) == until {
                return;
            }
            let slot = slots.get(number);
            let [high_watermark, last_stable_offset, log_start_offset] = slot.unchanged_offsets();
            let partition = PartitionData {
                partition_index: slot.partition,
                high_watermark,
                last_stable_offset,
                log_start_offset,
                aborted_transactions: (isolation_level == 1).then(Array::default),
                records: Some(Records::external(0)),
                ..Default::default()
            };
            self.add(slot.topic, partition);
            pace.step().await;
        }
    }

    #[inline]
    fn add(&mut self, topic: u32, partition: PartitionData<'a>) {
        self.partitions.push(partition);
        match self.topics.last_mut() {
            Some((last, count)) if *last == topic => *count += 1,
            _ => self.topics.push((topic, 1)),
        }
    }
}

/// Lists the visits in their order, and records in `slots` what the client then has.
pub(super) async fn encode<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    isolation_level: i8,
    session: SessionUse,
    slots: &mut Slots,
    mut visits: Vec<Visit>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (to, image) = (context.to, shard.image());
    let successors = shard.partitions.lease.successors();
    let mut hints = LeaderHints::new(
        &image,
        successors,
        shard.broker,
        &context.peer.listener.name,
    );
    let slices = visits.iter().map(|(_, it)| it.records.slices.len());
    let mut records: Vec<Slice> = Vec::with_capacity(slices.sum());
    let with_records = visits.iter().filter(|(_, it)| it.bytes() > 0).count();
    answer.charges.reserve(with_records);
    answer.parts.reserve(records.capacity() + with_records + 1);
    let (mut listing, mut unread) = (Listing::default(), Vec::new());
    listing
        .partitions
        .reserve(visits.len().max(slots.listed().len()));
    let has_unchanged = slots.listed().len() > visits.len();
    let (mut routes, mut pace) = (LastTopic::new(), Pace::default());
    for (number, outcome) in &mut visits {
        pace.step().await;
        if has_unchanged {
            listing
                .add_unchanged(slots, Some(*number), isolation_level, &mut pace)
                .await;
        }
        let is_incremental = matches!(session, SessionUse::Incremental(_));
        let is_listed = !is_incremental || slots.is_news(*number, outcome);
        if session != SessionUse::None {
            slots.note_sent(*number, outcome);
        }
        if !is_listed {
            continue;
        }
        let slot = slots.get(*number);
        let topic = slots.topic(slot.topic);
        if (outcome.bytes() > 0 || is_failure(outcome))
            && let Ok(route) = routes.get(slot.topic, || route_of(shard, topic))
        {
            count_read(&route.metrics, outcome);
        }
        let mut slices = std::mem::take(&mut outcome.records.slices);
        records.append(&mut slices);
        shard.log_shared.slice_lists.recycle(slices);
        answer.charges.extend(outcome.records.charge.take());
        if let Some(aborted) = &mut outcome.aborted {
            answer.charges.extend(aborted.charge.take());
        }
        let outcome = &*outcome;
        let mut partition = partition_data(isolation_level, slot.partition, outcome);
        if to.version >= LEADER_HINT_VERSION && is_led_by_another(outcome) {
            partition.current_leader = current_leader(&mut hints, topic, slot.partition);
        }
        match is_unknown_or_denied(outcome.error) {
            true => unread.push((slot.topic, partition)),
            false => listing.add(slot.topic, partition),
        }
    }
    if has_unchanged {
        listing
            .add_unchanged(slots, None, isolation_level, &mut pace)
            .await;
    }
    // Kafka lists these last, starting with unknown ids. They have no records, so the order of `records` holds.
    unread.sort_by_key(|(_, partition)| partition.error_code != ErrorCode::UnknownTopicId as i16);
    for (topic, partition) in unread {
        pace.step().await;
        listing.add(topic, partition);
    }
    (answer.inline).reserve(PARTITION_BYTES * (listing.partitions.len() + 1));
    let mut rest = &listing.partitions[..];
    let mut responses = Vec::with_capacity(listing.topics.len());
    for (topic, count) in listing.topics {
        pace.step().await;
        let (own, others) = rest.split_at(count);
        rest = others;
        let (topic, topic_id) = match slots.topic(topic) {
            FetchTopicName::Name(name) => (&**name, Uuid::ZERO),
            FetchTopicName::Id(id) => ("", *id),
        };
        responses.push(FetchableTopicResponse {
            topic,
            topic_id,
            partitions: Array::from(own),
        });
    }
    let node_endpoints = hints.nodes().map(|node| NodeEndpoint {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
    });
    let node_endpoints: Vec<NodeEndpoint<'_>> = node_endpoints.collect();
    let response = FetchResponse {
        session_id: session.id(),
        responses: Array::from(&responses[..]),
        node_endpoints: Array::from(&node_endpoints),
        ..Default::default()
    };
    let appended = respond::append_in_turns(answer, to, records, async |writer, version| {
        writer.reserve_splices(with_records);
        response.encode_in_turns(writer, version).await
    });
    Ok(appended.await?)
}

fn count_read(metrics: &TopicMetrics, outcome: &ReadOutcome) {
    metrics.bytes_out.inc_by(outcome.bytes() as u64);
    metrics.fetches.count();
    if is_failure(outcome) {
        metrics.fetches.count_failure();
    }
}

fn is_failure(outcome: &ReadOutcome) -> bool {
    outcome.error != ErrorCode::None
        && outcome.error != ErrorCode::UnknownLeaderEpoch
        && outcome.error != ErrorCode::TopicAuthorizationFailed
        && !is_led_by_another(outcome)
}

fn is_led_by_another(outcome: &ReadOutcome) -> bool {
    matches!(
        outcome.error,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    )
}

fn is_unknown_or_denied(error: ErrorCode) -> bool {
    is_unknown(error) || error == ErrorCode::TopicAuthorizationFailed
}

fn current_leader(
    hints: &mut LeaderHints<'_>,
    topic: &FetchTopicName,
    partition: i32,
) -> LeaderIdAndEpoch {
    // Versions that have hints name topics by id alone.
    let leader = match topic {
        FetchTopicName::Id(id) => hints.leader(TopicId(id.0), partition),
        FetchTopicName::Name(_) => None,
    };
    let (leader_id, leader_epoch) = leader.unwrap_or((-1, -1));
    LeaderIdAndEpoch {
        leader_id,
        leader_epoch,
    }
}

fn partition_data(
    isolation_level: i8,
    partition_index: i32,
    outcome: &ReadOutcome,
) -> PartitionData<'_> {
    let diverging_epoch = outcome
        .diverging
        .map_or_else(EpochEndOffset::default, |end| EpochEndOffset {
            epoch: end.leader_epoch,
            end_offset: end.end_offset,
        });
    PartitionData {
        partition_index,
        error_code: outcome.error as i16,
        high_watermark: outcome.high_watermark,
        last_stable_offset: outcome.last_stable,
        log_start_offset: outcome.log_start,
        diverging_epoch,
        preferred_read_replica: outcome.nearer.map_or(-1, |nearer| nearer.0),
        // As Kafka has it: a partition that is not there or is denied has none, with other errors it is null.
        aborted_transactions: match outcome.error {
            ErrorCode::None => isolation_level == 1,
            error => is_unknown_or_denied(error),
        }
        .then(|| {
            outcome
                .aborted
                .as_deref()
                .map_or_else(Array::default, listed)
        }),
        records: Some(Records::external(outcome.bytes())),
        ..Default::default()
    }
}

fn listed(aborted: &AbortedList) -> Array<'_, AbortedTransaction> {
    Array::from(&aborted.transactions[..])
}
