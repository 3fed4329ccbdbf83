//! A leader flushes and replicates batches at once, unless `replica.linger.ms` is set.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, NewTopic};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::Cluster;
use millrace_tests::cluster::broker::JournalOptions;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::sim::{CrashKind, SimOptions};
use millrace_tests::sweep::for_each_seed;
use wire::{BatchBuilder, ErrorCode};

use super::{BROKERS, TOPIC};

const PARTITIONS: i32 = 4;
const PRODUCERS: i32 = 16;
/// Much longer than the simulated disk and network take.
const INTERVAL_MS: u64 = 20;
/// Between the requests that a producer has in flight together.
const SEND_GAP_MS: u64 = 3;
const MEASURED_MS: u64 = 2_000;

/// The partition, the offset and the value of a batch's first record.
type Acknowledged = (i32, i64, Vec<u8>);

/// Producers that each send some requests, wait for the responses and pause.
struct Load {
    cluster: Cluster,
    acks: i16,
    acknowledged: Rc<RefCell<Vec<Acknowledged>>>,
    /// Of the last request in flight.
    latencies_ms: Rc<RefCell<Vec<u64>>>,
    is_stopped: Rc<Cell<bool>>,
}

struct Measurement {
    batches: u64,
    /// Messages of the leader that waited for a round.
    delayed_sends: u64,
    /// Of each broker's first shard.
    journal_writes: [u64; 3],
    p90_ms: u64,
}

fn place(partition: i32) -> Place {
    Place {
        id: TopicId([1; 16]),
        topic: TOPIC.into(),
        partition,
    }
}

fn batch(value: &[u8], now_ms: i64, span_ms: i64) -> Vec<u8> {
    let mut batch = BatchBuilder::new(now_ms - span_ms);
    batch.record(now_ms - span_ms, None, Some(value), &[]);
    batch.record(now_ms, None, Some(b"second"), &[]);
    batch.build()
}

impl Load {
    /// Broker 1 leads all partitions. An interval of 0 leaves the default.
    fn new(seed: u64, shards: usize, interval_ms: u64, configs: &[(&str, &str)]) -> Load {
        Load::with_leaders(1, seed, shards, interval_ms, configs)
    }

    fn with_leaders(
        leaders: usize,
        seed: u64,
        shards: usize,
        interval_ms: u64,
        configs: &[(&str, &str)],
    ) -> Load {
        let journal = JournalOptions {
            slots: 8,
            staged_ms_max: 60_000,
        };
        let cluster =
            Cluster::with_journal(SimOptions::seeded(seed), BROKERS, shards, Some(journal));
        cluster.pass(1_000);
        if interval_ms > 0 {
            let interval = [("replica.linger.ms", &*interval_ms.to_string())];
            cluster.set_configs(ConfigResource::Broker(None), &interval);
        }
        let replicas = |partition| {
            let mut brokers: Vec<_> = cluster.brokers().collect();
            brokers.rotate_left(partition % leaders);
            brokers
        };
        let topic = NewTopic {
            name: TOPIC.into(),
            id: place(0).id,
            partitions: PARTITIONS,
            replication_factor: BROKERS as i16,
            assignment: (0..PARTITIONS as usize).map(replicas).collect(),
            configs: configs.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
        };
        let creation = MetaCommand::CreateTopics(vec![topic]);
        cluster.control.borrow_mut().propose(&creation);
        cluster.pass(1_000);
        Load {
            cluster,
            acks: -1,
            acknowledged: Rc::default(),
            latencies_ms: Rc::default(),
            is_stopped: Rc::default(),
        }
    }

    /// Starts producers whose batches have two records, `span_ms` apart.
    fn start(&self, span_ms: i64, in_flight: i32) {
        let acks = self.acks;
        for producer in 0..PRODUCERS {
            let (io, mut customer) = (self.cluster.clients.clone(), self.cluster.customer());
            let (acknowledged, is_stopped) = (self.acknowledged.clone(), self.is_stopped.clone());
            let (place, latencies_ms) = (place(producer % PARTITIONS), self.latencies_ms.clone());
            self.cluster.clients.spawn(async move {
                for number in (0..).take_while(|_| !is_stopped.get()) {
                    customer.pause(3 + customer.draw(20)).await;
                    let producing = customer.ask_leader(&place, async |client, _| {
                        client.acks = acks;
                        let (mut values, mut last_sent) = (Vec::new(), io.now());
                        for index in 0..in_flight {
                            last_sent =
                                last_sent.after_ms(if index == 0 { 0 } else { SEND_GAP_MS });
                            io.sleep_until(last_sent).await;
                            let value = format!("{producer}-{number}-{index}").into_bytes();
                            let batch = batch(&value, io.wall_clock_ms(), span_ms);
                            client.send_produce(&place, &batch).await?;
                            values.push(value);
                        }
                        for (later, value) in (0..in_flight).rev().zip(values) {
                            if let (ErrorCode::None, offset) =
                                client.produce_response(later).await?
                            {
                                (acknowledged.borrow_mut()).push((place.partition, offset, value));
                            }
                        }
                        Some(io.now().nanos_since(last_sent) / 1_000_000)
                    });
                    match producing.await {
                        Some(latency_ms) => latencies_ms.borrow_mut().push(latency_ms),
                        None => customer = customer.another(),
                    }
                }
            });
        }
        // Connections move to their partition's shard after about 2 s.
        self.cluster.pass(3_250);
    }

    /// The batches so far, the leader's delayed sends, and each broker's journal writes.
    fn counts(&self) -> [u64; 5] {
        let processes = self.cluster.processes.borrow();
        let families = |id| {
            let shards = processes[&BrokerId(id)].shards.borrow();
            shards[0].shard.metrics.families.clone()
        };
        let writes = |id| (families(id).writes.journal_writes.with_label_values(&["0"])).get();
        let batches = self.acknowledged.borrow().len() as u64;
        let sends = families(1).replicas.rounds.get();
        [batches, sends, writes(1), writes(2), writes(3)]
    }

    fn measure(&self) -> Measurement {
        // Journal writes are published once a second, and the count must not include the time before all producers started.
        self.cluster.pass(1_000);
        let before = self.counts();
        self.latencies_ms.take();
        self.cluster.pass(MEASURED_MS);
        let after = self.counts();
        let [batches, delayed_sends, journal_writes @ ..] =
            [0, 1, 2, 3, 4].map(|index| after[index] - before[index]);
        let mut latencies_ms = self.latencies_ms.take();
        latencies_ms.sort_unstable();
        Measurement {
            batches,
            delayed_sends,
            journal_writes,
            p90_ms: latencies_ms[latencies_ms.len() * 9 / 10],
        }
    }

    fn assert_nothing_lost(&self) {
        let mut customer = self.cluster.customer();
        let mut acknowledged = self.acknowledged.take();
        acknowledged.sort();
        let mut fetched = BTreeMap::new();
        for (partition, offset, value) in acknowledged {
            let place = place(partition);
            if !fetched.contains_key(&(partition, offset)) {
                let fetching = customer.ask_leader(&place, async |client, leader| {
                    client.fetch_from(&place, leader.epoch, offset).await
                });
                let records = self.cluster.run(fetching).unwrap().records.into_iter();
                fetched.extend(records.map(|it| ((partition, it.offset), it.value)));
            }
            assert_eq!(
                fetched.get(&(partition, offset)),
                Some(&value),
                "{place} {offset}"
            );
        }
    }
}

#[test]
fn a_round_costs_each_replica_one_journal_write_however_many_requests_it_has() {
    let load = Load::new(0, 1, INTERVAL_MS, &[]);
    load.start(5, 2);
    let (measured, rounds) = (load.measure(), MEASURED_MS / INTERVAL_MS);
    assert!(measured.batches > 8 * rounds, "{}", measured.batches);
    assert!(measured.delayed_sends >= rounds);
    // The counter is published periodically, and includes the writes of the journal's header.
    let writes = measured.journal_writes;
    let expected = rounds / 2..3 * rounds / 2;
    assert!(writes.iter().all(|it| expected.contains(it)), "{writes:?}");
    assert!((INTERVAL_MS / 2..3 * INTERVAL_MS / 2).contains(&measured.p90_ms));
}

#[test]
fn the_delay_does_not_depend_on_how_a_producer_sends() {
    let load = Load::new(0, 1, INTERVAL_MS, &[]);
    load.start(0, 1);
    assert!((INTERVAL_MS / 2..3 * INTERVAL_MS / 2).contains(&load.measure().p90_ms));
}

#[test]
fn nothing_waits_by_default_or_with_write_caching() {
    for (interval_ms, write_caching) in [(INTERVAL_MS, "true"), (0, "false")] {
        let load = Load::new(0, 1, interval_ms, &[("write.caching", write_caching)]);
        load.start(5, 2);
        let measured = load.measure();
        assert!(measured.batches > 500, "{}", measured.batches);
        assert_eq!(measured.delayed_sends, 0);
        assert!(measured.p90_ms < INTERVAL_MS / 2);
    }
}

#[test]
fn a_batch_that_may_not_wait_takes_the_waiting_ones_with_it() {
    let mut load = Load::new(0, 1, INTERVAL_MS, &[]);
    load.start(5, 2);
    let delayed_latencies_ms = std::mem::take(&mut load.latencies_ms);
    load.acks = 1;
    load.start(0, 2);
    load.latencies_ms = delayed_latencies_ms;
    let p90_ms = load.measure().p90_ms;
    assert!(p90_ms < INTERVAL_MS / 2, "{p90_ms}");
}

#[test]
fn a_power_loss_during_a_round_loses_no_acknowledged_record() {
    for_each_seed(3, |seed| {
        let shards = 1 + seed as usize % 2;
        let leaders = 3 - (seed + seed / 3) as usize % 3;
        let mut load = Load::with_leaders(
            leaders,
            seed,
            shards,
            INTERVAL_MS,
            &[("min.insync.replicas", "2")],
        );
        load.start(5, 2);
        load.cluster.pass(load.cluster.draw(3 * INTERVAL_MS));
        assert!(load.counts()[1] > 0, "no batch has waited");
        let lost: Vec<_> = load.cluster.brokers().take(1 + seed as usize % 3).collect();
        (lost.iter()).for_each(|id| load.cluster.crash(*id, CrashKind::PowerLost));
        load.cluster.pass(3_000);
        lost.iter().for_each(|id| load.cluster.boot(*id));
        load.is_stopped.set(true);
        load.cluster.pass(15_000);
        load.assert_nothing_lost();
    });
}
