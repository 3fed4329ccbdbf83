//! A partition on brokers 1, 2 and 3, led by broker 1, and the steps that tests of damaged replicas share.

use std::ops::Range;
use std::path::PathBuf;

use control_api::ids::{BrokerId, TopicId};
use control_api::image::PartitionRecord;
use control_api::level::Level;
use control_api::message::NewTopic;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use dataplane::task::select::until;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::client::Produced;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::cluster::customer::Customer;
use millrace_tests::cluster::stored::{self, StoredLog};
use millrace_tests::cluster::{Cluster, host};
use millrace_tests::sim::{CrashKind, SimOptions};
use wire::{BatchBuilder, ErrorCode};

use super::{BROKERS, TOPIC};

pub(crate) const RECORDS_PER_BATCH: i64 = 10;
/// Simulated time after which a step counts as stuck.
const PATIENCE_MS: u64 = 60_000;

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) place: Place,
    customer: Customer,
    /// Offsets and values that were acknowledged and must be readable.
    pub(crate) acknowledged: Vec<(i64, Vec<u8>)>,
    batches: i64,
}

impl Rig {
    /// Odd seeds have shared memory. Every five batches begin a new segment.
    pub(crate) fn new(seed: u64, in_sync_min: &str) -> Rig {
        Rig::with_configs(seed, &[("min.insync.replicas", in_sync_min)])
    }

    pub(crate) fn with_configs(seed: u64, configs: &[(&str, &str)]) -> Rig {
        Rig::at(Level::NEWEST, seed, configs)
    }

    pub(crate) fn at(level: Level, seed: u64, configs: &[(&str, &str)]) -> Rig {
        Rig::with_replicas(BROKERS, level, seed, configs)
    }

    pub(crate) fn with_replicas(
        replicas: i32,
        level: Level,
        seed: u64,
        configs: &[(&str, &str)],
    ) -> Rig {
        let is_tiered = configs.contains(&("remote.storage.enable", "true"));
        Rig::build((replicas, 1), level, seed, configs, is_tiered)
    }

    /// The brokers have an object store, also if the topic is not tiered.
    pub(crate) fn with_store(replicas: i32) -> Rig {
        Rig::build((replicas, 1), Level::NEWEST, 0, &[], true)
    }

    /// One broker with an object store.
    pub(crate) fn with_shards(shards: usize, configs: &[(&str, &str)]) -> Rig {
        Rig::build((1, shards), Level::NEWEST, 0, configs, true)
    }

    fn build(
        (replicas, shards): (i32, usize),
        level: Level,
        seed: u64,
        configs: &[(&str, &str)],
        has_store: bool,
    ) -> Rig {
        let options = SimOptions {
            keeps_memory: seed % 2 == 1,
            ..SimOptions::seeded(seed)
        };
        let cluster = Cluster::with_store(
            ControlPlane::at(level),
            options,
            (replicas, shards),
            None,
            has_store,
        );
        cluster.pass(1_000);
        let place = Place {
            id: TopicId([1; 16]),
            topic: TOPIC.into(),
            partition: 0,
        };
        let configs = configs.iter().chain(&[("segment.ms", "4")]);
        let topic = NewTopic {
            name: TOPIC.into(),
            id: place.id,
            partitions: 1,
            replication_factor: replicas as i16,
            assignment: vec![cluster.brokers().collect()],
            configs: configs.map(|&(k, v)| (k.into(), v.into())).collect(),
        };
        let creation = MetaCommand::CreateTopics(vec![topic]);
        cluster.control.borrow_mut().propose(&creation);
        Rig {
            customer: cluster.customer(),
            cluster,
            place,
            acknowledged: Vec::new(),
            batches: 0,
        }
    }

    /// After `cluster` was replaced.
    pub(crate) fn reconnect(&mut self) {
        self.customer = self.cluster.customer();
    }

    pub(crate) fn record(&self) -> PartitionRecord {
        self.cluster.partition(&self.place).unwrap()
    }

    /// Produces batches with `acks=all`, each until it is acknowledged.
    pub(crate) fn write(&mut self, batches: usize) {
        for _ in 0..batches {
            self.batches += 1;
            let timestamp = SimOptions::seeded(0).wall_clock_ms + self.batches;
            let value = |number| format!("{}-{number}-{:100}", self.batches, "").into_bytes();
            let values: Vec<Vec<u8>> = (0..RECORDS_PER_BATCH).map(value).collect();
            let mut batch = BatchBuilder::new(timestamp);
            for value in &values {
                batch.record(timestamp, None, Some(value), &[]);
            }
            let base = self.produce(&batch.build());
            self.acknowledged.extend((base..).zip(values));
        }
    }

    /// Sends one batch until it is acknowledged, and returns its base offset.
    pub(crate) fn produce(&mut self, batch: &[u8]) -> i64 {
        self.retry("a produce request", async |customer, place| {
            let answer = customer.ask_leader(place, async |client, _| {
                client.produce_to(place, batch).await
            });
            let (error, offset) = answer.await?;
            (error == ErrorCode::None).then_some(offset)
        })
    }

    /// What the leader serves of these offsets.
    pub(crate) fn consume(&mut self, offsets: Range<i64>) -> Vec<Produced> {
        let (mut next, mut found) = (offsets.start, Vec::new());
        while next < offsets.end {
            let fetched = self.retry(&format!("a fetch of {next}"), async |customer, place| {
                let fetched = customer.ask_leader(place, async |client, leader| {
                    client.fetch_from(place, leader.epoch, next).await
                });
                fetched.await.filter(|it| it.next_offset > next)
            });
            next = fetched.next_offset;
            found.extend(fetched.records);
        }
        found
    }

    /// Produces a batch that the leader stores and cannot acknowledge, because the caller has made a member of the ISR unreachable.
    pub(crate) fn write_unacknowledged(&mut self) {
        self.write_once(-1);
    }

    /// Sends one batch that need not survive, whatever the response.
    pub(crate) fn write_once(&mut self, acks: i16) {
        let timestamp = SimOptions::seeded(0).wall_clock_ms + self.batches;
        let mut batch = BatchBuilder::new(timestamp);
        batch.record(timestamp, None, Some(b"unacknowledged"), &[]);
        let (batch, place) = (batch.build(), &self.place);
        let producing = (self.customer).ask_leader(place, async |client, _| {
            client.acks = acks;
            client.produce_to(place, &batch).await
        });
        let io = &self.cluster.clients;
        self.cluster
            .run(until(io, io.now().after_ms(200), producing));
        self.customer = self.cluster.customer();
    }

    pub(crate) fn set_cut(&self, from: i32, to: &[i32], is_cut: bool) {
        for to in to {
            let (from, to) = (host(BrokerId(from)), host(BrokerId(*to)));
            self.cluster.simulation.set_cut(&from, &to, is_cut);
        }
    }

    pub(crate) fn delete_records(&mut self, before: i64) {
        self.retry("DeleteRecords", async |customer, place| {
            let answer = customer.ask_leader(place, async |client, _| {
                client.delete_records(place, before).await
            });
            (answer.await? == ErrorCode::None).then_some(())
        });
        self.acknowledged.retain(|(offset, _)| *offset >= before);
    }

    /// Reads every acknowledged record from the leader.
    pub(crate) fn assert_nothing_lost(&mut self) {
        let expected = self.acknowledged.clone();
        let mut found: Vec<(i64, Vec<u8>)> = Vec::new();
        for (offset, value) in expected {
            if found.last().is_none_or(|(last, _)| *last < offset) {
                found = self.retry(&format!("a fetch of {offset}"), async |customer, place| {
                    let fetched = customer.ask_leader(place, async |client, leader| {
                        client.fetch_from(place, leader.epoch, offset).await
                    });
                    let records = fetched.await?.records.into_iter();
                    let records: Vec<_> = records.map(|it| (it.offset, it.value)).collect();
                    (!records.is_empty()).then_some(records)
                });
            }
            assert!(found.contains(&(offset, value)), "{offset} has changed");
        }
    }

    /// Waits until the ISR is full and all disks hold the same batches, then reads everything.
    pub(crate) fn assert_recovers(&mut self) {
        self.wait_for_isr(&[1, 2, 3]);
        let offset = |record: Option<&(i64, _)>| record.unwrap().0;
        let offsets = offset(self.acknowledged.first())..offset(self.acknowledged.last()) + 1;
        self.wait_until("all disks hold the same batches", |rig| {
            let logs = [1, 2, 3].map(|id| rig.stored(id));
            let is_whole = |log: &StoredLog| log.covers(offsets.clone());
            (logs.iter()).all(|log| is_whole(log) && log.is_part_of(&logs[0], offsets.clone()))
        });
        self.assert_nothing_lost();
    }

    pub(crate) fn stored(&self, broker: i32) -> StoredLog {
        StoredLog::read(&self.cluster, BrokerId(broker), &self.place)
    }

    pub(crate) fn segments(&self, broker: i32) -> Vec<PathBuf> {
        stored::files(&self.cluster, BrokerId(broker), &self.place, "log")
    }

    pub(crate) fn log_start(&self, broker: i32) -> i64 {
        let replica = stored::replica(&self.cluster, BrokerId(broker), &self.place);
        replica.unwrap().log_start().0
    }

    /// Flips a bit in the batch that holds an offset, so many bytes into the batch.
    pub(crate) fn flip_bit(&self, broker: i32, offset: i64, at: u64) {
        let log = self.stored(broker);
        let batch = log.batches(offset..offset + 1).next().unwrap();
        let (simulation, host) = (&self.cluster.simulation, host(BrokerId(broker)));
        assert!(simulation.flip_bit(&host, &batch.file, batch.position + at, 0));
    }

    pub(crate) fn stop(&mut self, broker: i32) {
        let id = BrokerId(broker);
        self.cluster.processes.borrow()[&id].shut_down();
        self.wait_until("the broker ends", |rig| !rig.cluster.is_alive(id));
        self.kill(broker);
    }

    pub(crate) fn kill(&mut self, broker: i32) {
        let id = BrokerId(broker);
        self.cluster.crash(id, CrashKind::ProcessKilled);
        self.wait_until("the broker is fenced", |rig| {
            rig.cluster.control.borrow().image().brokers[&id].fenced
        });
    }

    pub(crate) fn start(&mut self, broker: i32) {
        let id = BrokerId(broker);
        self.cluster.boot(id);
        self.wait_until("the broker serves", |rig| rig.cluster.is_in_service(id));
    }

    /// Holds a preferred or an unclean election, and waits until that broker leads.
    pub(crate) fn elect(&self, broker: i32, unclean: bool) {
        let election = MetaCommand::ElectLeaders {
            partitions: Some(vec![(self.place.id, 0)]),
            unclean,
        };
        self.wait_until("the broker is elected", |rig| {
            rig.cluster.control.borrow_mut().propose(&election);
            rig.record().leader == Some(BrokerId(broker))
        });
    }

    pub(crate) fn wait_for_isr(&self, brokers: &[i32]) {
        self.wait_until("the ISR is as expected", |rig| {
            let record = rig.record();
            let mut in_sync: Vec<i32> = record.in_sync.iter().map(|id| id.0).collect();
            in_sync.sort_unstable();
            in_sync == brokers && record.leader.is_some()
        });
    }

    pub(crate) fn wait_until(&self, what: &str, is_done: impl Fn(&Rig) -> bool) {
        let deadline = self.cluster.clients.now().after_ms(PATIENCE_MS);
        while !is_done(self) {
            let is_late = self.cluster.clients.now() >= deadline;
            assert!(!is_late, "not reached: {what}: {:?}", self.record());
            self.cluster.pass(100);
        }
    }

    /// Simulated milliseconds that a step takes.
    pub(crate) fn time(&mut self, step: impl FnOnce(&mut Rig)) -> u64 {
        let begun = self.cluster.clients.now();
        step(self);
        self.cluster.clients.now().nanos_since(begun) / 1_000_000
    }

    pub(crate) fn retry<T>(
        &mut self,
        what: &str,
        attempt: impl AsyncFn(&mut Customer, &Place) -> Option<T>,
    ) -> T {
        let (io, customer, place) = (&self.cluster.clients, &mut self.customer, &self.place);
        let attempts = async {
            loop {
                if let Some(result) = attempt(customer, place).await {
                    return result;
                }
                customer.forget(place);
                customer.pause(50).await;
            }
        };
        let deadline = io.now().after_ms(PATIENCE_MS);
        let result = self.cluster.run(until(io, deadline, attempts));
        result.unwrap_or_else(|| panic!("{what} keeps failing: {:?}", self.record()))
    }
}
