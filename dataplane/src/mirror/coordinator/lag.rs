//! Turns the lag in offsets into seconds and bytes.

use super::round::{Round, Topic};
use crate::io::Instant;
use crate::partition::placement::routes::ShardId;
use anyhow::Result;
use control_api::ids::TopicId;
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::{EARLIEST, Offsets};
use prometheus::{IntGauge, Opts, Registry};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const SIZES_INTERVAL_MS: u64 = 60_000;
/// Beyond this, every second sample of a topic is dropped.
const SAMPLES_MAX: usize = 16;

/// The lag of the mirrors that one shard coordinates.
pub(crate) struct LagGauges {
    seconds: IntGauge,
    bytes: IntGauge,
    by_mirror: RefCell<BTreeMap<String, Lag>>,
}

#[derive(Clone, Copy)]
pub(super) struct Lag {
    pub(super) seconds: u64,
    pub(super) bytes: u64,
}

impl LagGauges {
    pub(crate) fn register(registry: &Registry, shard: ShardId) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| {
            let options = Opts::new(name, help).const_label("shard", shard.0.to_string());
            let gauge = IntGauge::with_opts(options)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        Ok(LagGauges {
            seconds: gauge(
                "millrace_mirror_lag_seconds",
                "Seconds since every copy was last known to be complete. It also grows while a source is unreachable.",
            )?,
            bytes: gauge(
                "millrace_mirror_lag_bytes",
                "Estimate of the bytes of the sources that are not copied yet.",
            )?,
            by_mirror: RefCell::default(),
        })
    }

    /// `None` when this shard no longer coordinates the mirror.
    pub(super) fn set(&self, mirror: &str, lag: Option<Lag>) {
        let mut all = self.by_mirror.borrow_mut();
        match lag {
            Some(lag) => all.insert(mirror.to_owned(), lag),
            None => all.remove(mirror),
        };
        let seconds = all.values().map(|it| it.seconds).max().unwrap_or(0);
        let bytes = all.values().map(|it| it.bytes).fold(0, u64::saturating_add);
        self.seconds.set(i64::try_from(seconds).unwrap_or(i64::MAX));
        self.bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

#[derive(Default)]
pub(super) struct LagMeter {
    topics: BTreeMap<TopicId, History>,
    /// At the source. Empty if it does not describe its log directories.
    bytes_per_offset: BTreeMap<TopicId, f64>,
    sizes_due: Instant,
    /// When this coordinator began, until it has reached the source.
    waiting_since_ms: Option<i64>,
}

struct History {
    /// The copy has all that the source had at this time, or was first seen then.
    complete_ms: i64,
    /// The source's ends that the copy has yet to reach, oldest first.
    samples: VecDeque<Sample>,
}

struct Sample {
    taken_ms: i64,
    ends: Vec<Option<i64>>,
}

impl LagMeter {
    pub(super) fn new(now_ms: i64) -> Self {
        LagMeter {
            waiting_since_ms: Some(now_ms),
            ..LagMeter::default()
        }
    }

    pub(super) fn note_round(&mut self, round: &Round) {
        self.waiting_since_ms = None;
        let mut before = std::mem::take(&mut self.topics);
        for topic in round.topics.iter().filter(|it| !it.record.is_promoted()) {
            let mut history = before.remove(&topic.id).unwrap_or(History {
                complete_ms: round.started_ms,
                samples: VecDeque::new(),
            });
            if history.samples.len() == SAMPLES_MAX {
                let mut is_kept = false;
                history.samples.retain(|_| {
                    is_kept = !is_kept;
                    is_kept
                });
            }
            history.samples.push_back(Sample {
                taken_ms: round.started_ms,
                ends: topic.source_ends.clone(),
            });
            if let Some(last) = history
                .samples
                .iter()
                .rposition(|it| topic.has_reached(&it.ends))
            {
                history.complete_ms = history.samples[last].taken_ms;
                history.samples.drain(..=last);
            }
            self.topics.insert(topic.id, history);
        }
    }

    /// Forgets the topics that are no longer copies, even if the source is unreachable.
    pub(super) fn retain(&mut self, copies: &BTreeSet<TopicId>) {
        self.topics.retain(|id, _| copies.contains(id));
        self.waiting_since_ms.take_if(|_| copies.is_empty());
    }

    /// How long before `now_ms` every copy was last known to be complete. It also grows while the
    /// source is unreachable.
    pub(super) fn seconds(&self, now_ms: i64) -> u64 {
        let complete_ms = self.topics.values().map(|it| it.complete_ms).min();
        let complete_ms = complete_ms.or(self.waiting_since_ms);
        complete_ms.map_or(0, |ms| (now_ms - ms).max(0).unsigned_abs() / 1_000)
    }

    /// `None` if the size of a topic with lag is unknown.
    pub(super) async fn bytes(
        &mut self,
        client: &mut Client,
        metadata: &Metadata,
        round: &Round,
        now: Instant,
    ) -> Option<u64> {
        let has_lag = |it: &&Topic| !it.record.is_promoted() && it.lag() > Some(0);
        let behind = Vec::from_iter(round.topics.iter().filter(has_lag));
        if !behind.is_empty() && now >= self.sizes_due {
            self.sizes_due = now.after_ms(SIZES_INTERVAL_MS);
            // The estimate is optional, and needs a permission that the copy does not.
            let measured = measure_sizes(client, metadata, round).await;
            self.bytes_per_offset = measured.unwrap_or_default();
        }
        let bytes =
            |it: &&Topic| Some((it.lag()? as f64 * self.bytes_per_offset.get(&it.id)?) as u64);
        behind
            .iter()
            .map(bytes)
            .try_fold(0_u64, |sum, it| Some(sum.saturating_add(it?)))
    }
}

async fn measure_sizes(
    client: &mut Client,
    metadata: &Metadata,
    round: &Round,
) -> Result<BTreeMap<TopicId, f64>> {
    let mut sizes = Offsets::new();
    for address in metadata.brokers.values() {
        for directory in client.log_dirs(address).await? {
            sizes.extend(directory.sizes);
        }
    }
    let partitions = Vec::from_iter(round.topics.iter().flat_map(Topic::partitions));
    let starts = client.offsets_at(&partitions, EARLIEST).await?;
    let sum = |values: Vec<Option<i64>>| {
        values
            .into_iter()
            .flatten()
            .map(|it| it as f64)
            .sum::<f64>()
    };
    let mean = |topic: &Topic| {
        let offsets = sum(topic.source_ends.clone()) - sum(topic.pick(&starts));
        (offsets > 0.0).then(|| (topic.id, sum(topic.pick(&sizes)) / offsets))
    };
    Ok(round.topics.iter().filter_map(mean).collect())
}
