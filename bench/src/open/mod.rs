//! The open loop: records are made at a fixed rate, whatever the broker does, and each one's latency counts from when it was meant to be
//! sent. So a broker that stalls is charged for every record that it kept waiting, and not for the few that a closed loop would have sent.
//!
//! ```text
//! schedule --> pacer --> router --> outbox of a connection --(full or lingered)--> producer --> broker
//!              or peak                  pending batches                             window
//! ```
//! Keyed producers batch in the same way at maximum throughput, so there `peak` takes the place of the schedule and the pacer.

pub mod batch;
pub mod outbox;
pub mod pacer;
pub mod peak;
pub mod pending;
pub mod producer;
pub mod requests;
pub mod router;
pub mod schedule;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::LocalBoxFuture;

pub use pacer::Overload;

use crate::filler::Filler;
use crate::lanes::{record_bytes_fitting, record_room};
use crate::meter::{Meter, Output, SILENT_SECONDS_MAX};
use crate::report::Report;
use crate::run::{Limits, Run};
use crate::shares;
use crate::stamp::{TIMED_STAMP_BYTES, producer_stream, random_stream};
use crate::topic::Topic;
use crate::workload::Workload;
use batch::{KEY_BYTES, RecordFormat, RecordWriter};
use outbox::Outbox;
use pacer::Pacer;
use pending::Pending;
use producer::Producer;
use router::Router;
use schedule::Schedule;

const NS_PER_MS: u64 = 1_000_000;
/// Each keyed producer has state for each partition. This bounds their product.
const PRODUCER_PARTITIONS_MAX: usize = 1_000_000;

/// Flags of commands with an open loop, besides its rate.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Linger {
    /// At a fixed rate or with --keyed, how long a partial batch waits for more records [default: 5]
    #[arg(long, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub linger_ms: Option<u64>,
}

/// That of Kafka's producer since version 4.
const LINGER_MS_DEFAULT: u64 = 5;

impl Linger {
    fn ms(self) -> u64 {
        self.linger_ms.unwrap_or(LINGER_MS_DEFAULT)
    }
}

/// How fast records are made, and when a run gives up.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub records_per_second: u64,
    /// A broker that is as many seconds of records behind does not keep up.
    pub backlog_seconds_max: u64,
}

impl Rate {
    /// A rate that is given up later than a broker that answers nothing at all.
    pub fn patient(records_per_second: u64) -> Self {
        Self {
            records_per_second,
            backlog_seconds_max: SILENT_SECONDS_MAX + 2,
        }
    }
}

/// When records are generated.
#[derive(Clone, Copy, Debug)]
pub enum Demand {
    Fixed(Rate),
    /// Whenever the producers hold less than `buffer_bytes` of unacknowledged values each.
    Peak {
        buffer_bytes: usize,
    },
}

/// Connections that are open and wait for records.
pub struct OpenLoop<'a> {
    workload: &'a Workload,
    /// One for each of the router's outboxes.
    producers: Vec<Producer>,
    router: Router,
    record_bytes: usize,
    late_ns_max: Cell<u64>,
    /// Marks the records of this run.
    pub stream: u64,
}

impl<'a> OpenLoop<'a> {
    pub async fn prepare(workload: &'a Workload, topic: &Topic, linger: Linger) -> Result<Self> {
        let format = RecordFormat {
            keyed: workload.keyed,
            value_bytes: record_bytes(workload)?,
        };
        let (connections, partitions) = (workload.connections as usize, topic.leaders.len());
        // A producer serves a partition through one connection, which keeps its records in order.
        let (clients, shares) = match workload.keyed {
            true => (connections, shares::shares(&topic.leaders, 1)?),
            false => (
                1,
                shares::shares(&topic.leaders, connections.min(partitions))?,
            ),
        };
        ensure!(
            clients * partitions <= PRODUCER_PARTITIONS_MAX,
            "producers times partitions must be at most {PRODUCER_PARTITIONS_MAX}; lower --connections"
        );
        let stream = random_stream();
        let filler = Rc::new(RefCell::new(Filler::new(format.value_bytes)));
        let linger_ns = linger.ms() * NS_PER_MS;
        let (mut producers, mut outboxes) = (Vec::new(), Vec::new());
        for client in 0..clients {
            for share in &shares {
                let records = RecordWriter {
                    format,
                    stream: producer_stream(stream, client),
                    filler: Rc::clone(&filler),
                };
                producers.push(Producer::open(workload, topic, share, records).await?);
                let pending = Pending::new(
                    share.partitions.len(),
                    format,
                    workload.batch_bytes,
                    linger_ns,
                );
                outboxes.push(Outbox::new(pending));
            }
        }
        Ok(Self {
            workload,
            producers,
            router: Router::new(&shares, outboxes, workload.keys),
            record_bytes: format.value_bytes,
            late_ns_max: Cell::new(0),
            stream,
        })
    }

    /// Everything that has to run for the records of a run to be sent and answered.
    pub fn start<'f>(
        &'f mut self,
        run: &'f Run,
        demand: Demand,
        limits: Limits,
    ) -> Vec<LocalBoxFuture<'f, Result<()>>> {
        let source = match demand {
            Demand::Fixed(rate) => {
                let pacer = Pacer {
                    run,
                    schedule: Schedule {
                        records_per_second: rate.records_per_second,
                        records: limits.records(rate.records_per_second, self.record_bytes),
                    },
                    backlog_seconds_max: rate.backlog_seconds_max,
                    router: &self.router,
                    record_bytes: self.record_bytes,
                    blocked: false,
                    late_ns_max: &self.late_ns_max,
                };
                pacer.pace().boxed_local()
            }
            Demand::Peak { buffer_bytes } => {
                let each = buffer_bytes.div_ceil(self.record_bytes) as u64;
                let buffered_max = each * u64::from(self.workload.connections);
                peak::saturate(run, &self.router, buffered_max, self.record_bytes as u64)
                    .boxed_local()
            }
        };
        let mut futures = vec![source];
        for (producer, outbox) in self.producers.drain(..).zip(&self.router.outboxes) {
            futures.push(producer.produce(run, outbox).boxed_local());
        }
        futures
    }

    /// The longest that this program itself kept a record waiting.
    pub fn late_ms_max(&self) -> f64 {
        self.late_ns_max.get() as f64 / NS_PER_MS as f64
    }

    /// For the report.
    pub fn settings(
        &self,
        topic: &Topic,
        linger: Linger,
        demand: Demand,
    ) -> Vec<(&'static str, String)> {
        let mut settings = self.workload.settings(topic);
        settings.extend([
            ("connections", self.router.outboxes.len().to_string()),
            ("batch_bytes", self.workload.batch_bytes.to_string()),
            ("record_bytes", self.record_bytes.to_string()),
            ("linger_ms", linger.ms().to_string()),
            match demand {
                Demand::Fixed(rate) => ("records_per_second", rate.records_per_second.to_string()),
                Demand::Peak { buffer_bytes } => ("buffer_bytes", buffer_bytes.to_string()),
            },
        ]);
        settings
    }
}

/// One run of producers alone: what it measured, and how it ended.
pub async fn run_once(
    workload: &Workload,
    topic: &Topic,
    linger: Linger,
    demand: Demand,
    limits: Limits,
    output: Output,
) -> Result<(Report, Result<()>)> {
    let mut open_loop = OpenLoop::prepare(workload, topic, linger).await?;
    let settings = open_loop.settings(topic, linger, demand);
    let meter = Meter::start(output)?;
    let run = Run::new(limits);
    let futures = open_loop.start(&run, demand, limits);
    let ended = meter.supervise(&run, futures).await;
    let mut report = Report::new(&run, "produce", &settings, &meter.costs(), &ended);
    if matches!(demand, Demand::Fixed(_)) {
        report.generator_late_ms_max = Some(open_loop.late_ms_max());
    }
    Ok((report, ended))
}

/// The size of a record's value, if a batch can hold one.
pub fn record_bytes(workload: &Workload) -> Result<usize> {
    let (wanted, batch_bytes) = (workload.record_bytes, workload.batch_bytes);
    let without_key = batch_bytes.saturating_sub(if workload.keyed { KEY_BYTES } else { 0 });
    let record_bytes = record_bytes_fitting(wanted, without_key, TIMED_STAMP_BYTES)?;
    ensure!(
        record_bytes <= record_room(without_key),
        "a record of {record_bytes} bytes does not fit a batch of {batch_bytes} bytes; raise --batch-bytes or lower --record-bytes"
    );
    Ok(record_bytes)
}
