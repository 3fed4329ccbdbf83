//! The broker's metrics: families registered once, counted on each shard without atomics, and flushed once a second.
//!
//! Names follow what Kafka dashboards already query where such a name exists; our own start with `millrace_`.

pub mod authorization;
pub mod cleaner;
pub mod corruption;
pub mod health;
pub mod mirror;
pub mod page;
pub mod partitions;
pub mod quotas;
pub mod replicas;
pub mod requests;
pub mod resources;
pub mod sasl;
pub mod sends;
pub mod share;
pub mod tiering;
pub mod tls;
pub mod transaction_coordinator;
pub mod transactions;
mod writes;

use self::cleaner::CleanerFamilies;
use self::corruption::CorruptionFamilies;
use self::mirror::MirrorMetrics;
use self::partitions::PartitionFamilies;
use self::replicas::{ReplicaFamilies, ReplicaShare};
use self::requests::{RequestCounts, RequestFamilies};
use self::sends::SendFamilies;
use self::share::ShareMetrics;
use self::tiering::TieringMetrics;
use self::writes::WriteFamilies;
use process_support::process::ProcessCollector;
use prometheus::core::{AtomicU64, GenericLocalCounter};
use prometheus::local::LocalHistogram;
use prometheus::{
    GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts,
    Registry,
};
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use wire::{APIS, ApiKey};

/// Where a request's time goes. The stages of one request add up to its total.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// Waiting for the connection's earlier requests: for their being begun and, but for Produce, for their answers.
    Queue,
    /// Of a Produce request some of whose batches are another shard's: until these are as safe as it asked, and their answer is back.
    Hop,
    /// Checked, stamped and copied into the log's tail; for other requests than Produce, handled.
    Append,
    /// Of any other Produce request: waiting for the write, or for stable storage, as it asked, and for earlier answers.
    Flush,
    /// Waiting for the socket to take the answer.
    Send,
    /// All of it.
    Total,
}

const STAGES: usize = Stage::Total as usize + 1;

impl Stage {
    const fn label(self) -> &'static str {
        match self {
            Stage::Queue => "queue",
            Stage::Hop => "hop",
            Stage::Append => "append",
            Stage::Flush => "flush",
            Stage::Send => "send",
            Stage::Total => "total",
        }
    }
}

/// The families. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    pub registry: Registry,
    request_seconds: HistogramVec,
    requests: IntCounterVec,
    offset_commit_seconds: Histogram,
    offset_commits: IntCounter,
    group_store_failures: IntCounter,
    cross_shard_appends: IntCounter,
    pub partition_visits: IntCounterVec,
    pub connection_moves: IntCounterVec,
    topic_bytes_in: IntCounterVec,
    topic_bytes_out: IntCounterVec,
    topic_messages_in: IntCounterVec,
    topic_produces: RequestFamilies,
    topic_fetches: RequestFamilies,
    pub partitions: PartitionFamilies,
    pub replicas: ReplicaFamilies,
    pub cleaner: CleanerFamilies,
    pub corruption: CorruptionFamilies,
    pub tiering: TieringMetrics,
    pub mirror: MirrorMetrics,
    pub share: ShareMetrics,
    pub oversized_dead_letters: IntCounter,
    pub writes: WriteFamilies,
    pub resources: resources::ResourceMetrics,
    pub sends: SendFamilies,
    pub tls: tls::TlsMetrics,
    pub sasl: sasl::SaslMetrics,
    pub authorization: authorization::AuthorizationMetrics,
    pub quotas: quotas::QuotaMetrics,
    pub transactions: transactions::TransactionMetrics,
    pub transaction_coordinator: transaction_coordinator::TransactionCoordinatorMetrics,
    pub unauthenticated_closes: IntCounterVec,
    pub unsupported_requests: IntCounter,
    pub connections: IntGaugeVec,
    pub shard_busy: GaugeVec,
    pub ring_enters: IntCounterVec,
    pub shard_allocations: IntCounterVec,
    pub shard_allocated_bytes: IntCounterVec,
    pub spare_segments: IntGaugeVec,
    pub segments_recycled: IntCounterVec,
    pub tail_bytes: IntGaugeVec,
    pub kept_bytes: IntGaugeVec,
    pub kept_bytes_max: IntGaugeVec,
    pub acked_unflushed_bytes: IntGaugeVec,
    pub poisoned_partitions: IntGaugeVec,
    pub stalled_partitions: IntGaugeVec,
}

const LATENCY_SECONDS: &[f64] = &[
    0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1,
    0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

impl Metrics {
    pub fn new() -> prometheus::Result<Metrics> {
        let registry = Registry::new();
        registry.register(Box::new(ProcessCollector::new(env!("CARGO_PKG_VERSION"))?))?;
        let counters =
            |name: &str, help: &str, labels: &[&str]| -> prometheus::Result<IntCounterVec> {
                let family = IntCounterVec::new(Opts::new(name, help), labels)?;
                registry.register(Box::new(family.clone()))?;
                Ok(family)
            };
        let gauges = |name: &str, help: &str, labels: &[&str]| -> prometheus::Result<IntGaugeVec> {
            let family = IntGaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(family.clone()))?;
            Ok(family)
        };
        let request_seconds = HistogramVec::new(
            HistogramOpts::new(
                "millrace_request_seconds",
                "Request latency by API and stage. The stage total runs from the last byte received to the last byte sent; the other stages add up to it.",
            )
            .buckets(LATENCY_SECONDS.to_vec()),
            &["api", "stage"],
        )?;
        registry.register(Box::new(request_seconds.clone()))?;
        let offset_commit_seconds = Histogram::with_opts(
            HistogramOpts::new(
                "millrace_offset_commit_seconds",
                "Time from the coordinator accepting an offset commit until the controllers have flushed it.",
            )
            .buckets(LATENCY_SECONDS.to_vec()),
        )?;
        registry.register(Box::new(offset_commit_seconds.clone()))?;
        let offset_commits = IntCounter::new(
            "millrace_offset_commits_total",
            "Offsets committed by consumer groups, counted once for each partition.",
        )?;
        registry.register(Box::new(offset_commits.clone()))?;
        let group_store_failures = IntCounter::new(
            "millrace_group_store_failures_total",
            "Consumer group membership changes that the controllers rejected or did not acknowledge.",
        )?;
        registry.register(Box::new(group_store_failures.clone()))?;
        let cross_shard_appends = IntCounter::new(
            "millrace_cross_shard_appends_total",
            "Messages that carried batches of a Produce request from the connection's shard to the shard of their partitions.",
        )?;
        registry.register(Box::new(cross_shard_appends.clone()))?;
        let partition_visits = counters(
            "millrace_partition_visits_total",
            "Partitions that a shard examined, by cause: fetch, or periodic for its housekeeping. Both follow the partitions that change.",
            &["cause"],
        )?;
        let connection_moves = counters(
            "millrace_connection_moves_total",
            "Producer connections sent to the shard that owns most of their traffic, by result: moved, or failed and closed.",
            &["result"],
        )?;
        for result in ["moved", "failed"] {
            connection_moves.with_label_values(&[result]);
        }
        let unauthenticated_closes = counters(
            "millrace_unauthenticated_connections_closed_total",
            "Connections closed for lack of a valid login, by cause: timeout, evicted after a stall while others waited, refused_request, or stale_metadata on this broker.",
            &["cause"],
        )?;
        for cause in ["timeout", "evicted", "refused_request", "stale_metadata"] {
            unauthenticated_closes.with_label_values(&[cause]);
        }
        let shard_busy = GaugeVec::new(
            Opts::new(
                "millrace_shard_busy_ratio",
                "Fraction of the last second in which the shard's thread was busy, from 0 to 1.",
            ),
            &["shard"],
        )?;
        registry.register(Box::new(shard_busy.clone()))?;
        let partitions = PartitionFamilies::new()?;
        registry.register(Box::new(partitions.clone()))?;
        Ok(Metrics {
            request_seconds,
            offset_commit_seconds,
            offset_commits,
            group_store_failures,
            cross_shard_appends,
            partition_visits,
            connection_moves,
            shard_busy,
            requests: counters(
                "kafka_network_requestmetrics_requests_total",
                "Requests that got a response, by API.",
                &["request"],
            )?,
            topic_bytes_in: counters(
                "kafka_server_brokertopicmetrics_bytesin_total",
                "Bytes of record batches appended by producers.",
                &["topic"],
            )?,
            topic_bytes_out: counters(
                "kafka_server_brokertopicmetrics_bytesout_total",
                "Bytes of record batches sent to consumers.",
                &["topic"],
            )?,
            topic_messages_in: counters(
                "kafka_server_brokertopicmetrics_messagesin_total",
                "Records appended by producers.",
                &["topic"],
            )?,
            topic_produces: RequestFamilies::produce(&registry)?,
            topic_fetches: RequestFamilies::fetch(&registry)?,
            partitions,
            replicas: ReplicaFamilies::new(&registry)?,
            cleaner: CleanerFamilies::new(&registry)?,
            corruption: CorruptionFamilies::new(&registry)?,
            mirror: MirrorMetrics::new(&registry)?,
            share: ShareMetrics::new(&registry)?,
            tiering: TieringMetrics::new(&registry)?,
            writes: WriteFamilies::new(&registry)?,
            resources: resources::ResourceMetrics::new(&registry)?,
            sends: SendFamilies::new(&registry)?,
            tls: tls::TlsMetrics::new(&registry)?,
            sasl: sasl::SaslMetrics::new(&registry)?,
            authorization: authorization::AuthorizationMetrics::new(&registry)?,
            quotas: quotas::QuotaMetrics::new(&registry)?,
            transactions: transactions::TransactionMetrics::new(&registry)?,
            transaction_coordinator: transaction_coordinator::TransactionCoordinatorMetrics::new(
                &registry,
            )?,
            unauthenticated_closes,
            oversized_dead_letters: counters("millrace_share_oversized_dead_letters_total", "Dead letters written without their key and value, which exceed the largest batch.", &[])?.with_label_values::<&str>(&[]),
            unsupported_requests: counters(
                "millrace_unsupported_requests_total",
                "Connections closed because the client sent an API or a version that is not served.",
                &[],
            )?
            .with_label_values::<&str>(&[]),
            connections: gauges(
                "millrace_connections_open",
                "Open client connections.",
                &["shard"],
            )?,
            ring_enters: counters(
                "millrace_ring_enters_total",
                "io_uring_enter system calls.",
                &["shard"],
            )?,
            segments_recycled: counters(
                "millrace_segments_recycled_total",
                "New segments that reused the file of a segment deleted by retention.",
                &["shard"],
            )?,
            spare_segments: gauges(
                "millrace_spare_segments",
                "Preallocated segment files that are ready for use.",
                &["shard"],
            )?,
            tail_bytes: gauges(
                "millrace_tail_bytes",
                "Current size of the tail, the memory that buffers writes and caches recent records.",
                &["shard"],
            )?,
            kept_bytes: gauges(
                "millrace_kept_bytes",
                "Bytes of records that are in shared memory and not yet written to disk. They survive a crash of the process.",
                &["shard"],
            )?,
            kept_bytes_max: gauges(
                "millrace_kept_bytes_max",
                "Most bytes that the shard acknowledges before writing them to disk. 0 means no shared memory: every acknowledgement waits for the write.",
                &["shard"],
            )?,
            acked_unflushed_bytes: gauges(
                "millrace_acked_unflushed_bytes",
                "Estimated bytes acknowledged under acks=1 or write.caching and not yet flushed. A power failure would remove them from this broker.",
                &["shard"],
            )?,
            shard_allocated_bytes: counters(
                "millrace_shard_allocated_bytes_total",
                "Total size of the heap allocations by the shard's thread.",
                &["shard"],
            )?,
            shard_allocations: counters(
                "millrace_shard_allocations_total",
                "Heap allocations by the shard's thread. Steady produce traffic needs none.",
                &["shard"],
            )?,
            poisoned_partitions: gauges(
                "millrace_partitions_poisoned",
                "Partitions that reject appends until a restart because a write or flush failed.",
                &["shard"],
            )?,
            stalled_partitions: gauges(
                "millrace_partitions_stalled",
                "Partitions whose appends are paused for lack of disk space, file descriptors or memory.",
                &["shard"],
            )?,
            registry,
        })
    }
}

/// A counter of one shard, flushed into the shared family by [`ShardMetrics::flush`].
pub type LocalCounter = GenericLocalCounter<AtomicU64>;

/// One topic's counters on one shard.
pub struct TopicMetrics {
    pub bytes_in: LocalCounter,
    pub bytes_out: LocalCounter,
    pub messages_in: LocalCounter,
    pub produces: RequestCounts,
    pub fetches: RequestCounts,
}

/// One shard's part of the metrics.
pub struct ShardMetrics {
    pub families: Metrics,
    /// By API key; what was never asked for is not made.
    apis: Vec<ApiMetrics>,
    offset_commit_seconds: LocalHistogram,
    offset_commits: LocalCounter,
    group_store_failures: IntCounter,
    pub cross_shard_appends: LocalCounter,
    pub fetch_visits: LocalCounter,
    pub periodic_visits: LocalCounter,
    pub connections_open: Cell<i64>,
    pub replicas: ReplicaShare,
}

/// APIs are in order of their keys.
const KEY_MAX: usize = APIS[APIS.len() - 1].key as usize;

#[derive(Default)]
struct ApiMetrics {
    requests: OnceCell<LocalCounter>,
    stages: [OnceCell<LocalHistogram>; STAGES],
}

impl ShardMetrics {
    pub fn new(families: Metrics) -> Self {
        ShardMetrics {
            offset_commit_seconds: families.offset_commit_seconds.local(),
            offset_commits: families.offset_commits.local(),
            group_store_failures: families.group_store_failures.clone(),
            cross_shard_appends: families.cross_shard_appends.local(),
            fetch_visits: (families.partition_visits.with_label_values(&["fetch"])).local(),
            periodic_visits: (families.partition_visits.with_label_values(&["periodic"])).local(),
            families,
            apis: (0..=KEY_MAX).map(|_| ApiMetrics::default()).collect(),
            connections_open: Cell::new(0),
            replicas: ReplicaShare::default(),
        }
    }

    pub fn topic(&self, name: &str) -> Rc<TopicMetrics> {
        Rc::new(TopicMetrics {
            bytes_in: self
                .families
                .topic_bytes_in
                .with_label_values(&[name])
                .local(),
            bytes_out: self
                .families
                .topic_bytes_out
                .with_label_values(&[name])
                .local(),
            messages_in: self
                .families
                .topic_messages_in
                .with_label_values(&[name])
                .local(),
            produces: RequestCounts::default(),
            fetches: RequestCounts::default(),
        })
    }

    /// Publishes what was counted for a topic since the last call.
    pub fn flush_topic(&self, name: &str, topic: &TopicMetrics) {
        topic.bytes_in.flush();
        topic.bytes_out.flush();
        topic.messages_in.flush();
        self.families.topic_produces.flush(name, &topic.produces);
        self.families.topic_fetches.flush(name, &topic.fetches);
    }

    /// Takes a deleted topic out of what is shown.
    pub fn forget_topic(&self, name: &str) {
        let families = &self.families;
        families.partitions.forget_topic(name);
        families.topic_produces.forget(name);
        families.topic_fetches.forget(name);
        // Another shard may have removed the same labels already.
        for family in [
            &families.topic_bytes_in,
            &families.topic_bytes_out,
            &families.topic_messages_in,
        ] {
            let _ = family.remove_label_values(&[name]);
        }
    }

    /// Counts one request's time in a stage.
    pub fn observe(&self, api: ApiKey, stage: Stage, nanos: u64) {
        let histogram = self.apis[api as usize].stages[stage as usize].get_or_init(|| {
            self.families
                .request_seconds
                .with_label_values(&[api.api().name, stage.label()])
                .local()
        });
        histogram.observe(nanos as f64 / 1e9);
    }

    pub fn count_request(&self, api: ApiKey) {
        let requests = self.apis[api as usize].requests.get_or_init(|| {
            self.families
                .requests
                .with_label_values(&[api.api().name])
                .local()
        });
        requests.inc();
    }

    pub fn count_group_store_failure(&self) {
        self.group_store_failures.inc();
    }

    /// Counts offsets that a group has committed together.
    pub fn observe_commit(&self, offsets: usize, nanos: u64) {
        self.offset_commits.inc_by(offsets as u64);
        self.offset_commit_seconds.observe(nanos as f64 / 1e9);
    }

    /// Makes what was counted since the last call visible.
    pub fn flush(&self) {
        self.offset_commit_seconds.flush();
        self.offset_commits.flush();
        self.cross_shard_appends.flush();
        self.fetch_visits.flush();
        self.periodic_visits.flush();
        for api in &self.apis {
            api.stages
                .iter()
                .filter_map(OnceCell::get)
                .for_each(LocalHistogram::flush);
            api.requests.get().inspect(|requests| requests.flush());
        }
    }
}
