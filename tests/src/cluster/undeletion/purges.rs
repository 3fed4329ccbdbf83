//! Purges topics under producers, consumers and transactions, while brokers crash and the store has
//! outages. A broker or store that reports a purge as finished must have no record of the topic,
//! and the history of the other topics must stay whole.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use control_api::backup::replacement_name;
use control_api::calls::PurgeTopics;
use control_api::ids::{BrokerId, TopicId};
use control_api::retained::Purge;
use dataplane::io::Io;

use super::gaps::Timeline;
use super::remains::Values;
use crate::cluster::broker::{DATA, JournalOptions, OLD_BUFFERS, TAIL_BUFFERS};
use crate::cluster::by_id::Place;
use crate::cluster::control::ControlPlane;
use crate::cluster::customer::Customer;
use crate::cluster::history::{self, DAY_MS};
use crate::cluster::kinds::{Kind, Kinds};
use crate::cluster::run::{Outcome, start_some};
use crate::cluster::workload::{self, Habits, Work, look_through};
use crate::cluster::{Cluster, backup, committed, host, topics, transactional};
use crate::sim::{CrashKind, SimOptions};

const PURGES: usize = 2;
const STEP_MS: u64 = 500;
/// Clients work for this part of each step, which keeps a history cheap.
const WORK_MS: u64 = 60;
/// Of each topic's records before its purge.
const WRITING_MS: u64 = 4_000;
/// Far longer than the interval of the backup.
const OUTAGE_MS: u64 = 12_000;
/// After a purge, the store is faulty and brokers crash for so long, in one step of so many.
const FAULTS_MS: u64 = 20_000;
const CRASHES_ONE_IN: u64 = 10;
const PATIENCE_MS: u64 = 90_000;

struct Run {
    cluster: Cluster,
    work: Rc<Work>,
    timeline: Timeline,
    purged: Vec<TopicId>,
}

pub fn run(seed: u64) -> Outcome {
    let mut run = Run::start(seed);
    let mut times = Vec::new();
    let mut outage_ms = 0;
    for number in 0..PURGES {
        let victim = run.cluster.pick(run.work.records.places()).unwrap();
        let values = collect_values(&run, victim.id);
        run.pass(WRITING_MS);
        times.push(run.now_ms());
        if number == 0 {
            run.begin_outage();
            run.pass(OUTAGE_MS - 1_000);
            outage_ms = run.now_ms();
        }
        run.pass(run.cluster.draw(WRITING_MS));
        run.purge(&victim, &values);
        times.push(run.now_ms());
    }
    run.finish(&times, outage_ms);
    Outcome::of(&run.cluster, run.work.records.acknowledged(), Kinds::NONE)
}

/// Starts a consumer of each partition, which notes the values that it gets.
fn collect_values(run: &Run, topic: TopicId) -> Rc<RefCell<Values>> {
    let values = Rc::new(RefCell::new(Values::default()));
    for place in run
        .work
        .records
        .places()
        .into_iter()
        .filter(|it| it.id == topic)
    {
        let values = values.clone();
        let collect = async move |work: Rc<Work>, mut customer: Customer| {
            let mut next = 0;
            while work.records.has(&place) {
                let fetching = customer.ask_leader(&place, async |client, leader| {
                    client.fetch_from(&place, leader.epoch, next).await
                });
                match fetching.await.filter(|it| it.next_offset > next) {
                    Some(fetched) => {
                        next = fetched.next_offset;
                        let records = fetched.records.iter();
                        for record in records.filter(|it| !transactional::is_marker(&it.value)) {
                            values.borrow_mut().add(&record.value);
                        }
                    }
                    None => customer.forget(&place),
                }
                customer.pause(STEP_MS).await;
            }
        };
        run.work.start(run.cluster.customer(), collect);
    }
    values
}

impl Run {
    fn start(seed: u64) -> Run {
        let options = SimOptions {
            keeps_memory: true,
            buffers: OLD_BUFFERS + TAIL_BUFFERS,
            ..SimOptions::seeded(seed)
        };
        let journal = JournalOptions {
            slots: 2 + (seed % 5) as usize,
            staged_ms_max: 30_000,
        };
        let shape = (3, 1 + (seed % 2) as usize);
        let cluster = Cluster::with_store(ControlPlane::new(), options, shape, Some(journal), true);
        backup::set_interval(&cluster, 1_000);
        history::set_length(&cluster, DAY_MS);
        super::set_retention(&cluster, DAY_MS * (seed / 2 % 2));
        let mut kinds = Kinds::of(&[Kind::Transactions, Kind::Journal, Kind::Backup]);
        if seed.is_multiple_of(3) {
            kinds = kinds.with(Kind::Tiering);
        }
        let habits = Habits {
            factor: 3,
            in_sync_min: 2,
            topics_max: PURGES + 1,
            partitions_max: 2,
            topics_pause_ms_max: 100,
            records_pause_ms_max: 300,
            has_large_batches: false,
            keeps_topics: true,
            kinds,
        };
        let work = Work::new(habits, &cluster);
        work.start(cluster.customer(), topics::administer);
        while work.busy.get() > 0 {
            cluster.pass(STEP_MS);
        }
        backup::wait_for_recovery_point(&cluster, cluster.clients.wall_clock_ms());
        work.start(cluster.customer(), workload::produce);
        work.start(cluster.customer(), workload::consume);
        transactional::workload::start(&cluster, &work);
        Run {
            cluster,
            work,
            timeline: Timeline::default(),
            purged: Vec::new(),
        }
    }

    fn now_ms(&self) -> i64 {
        self.cluster.clients.wall_clock_ms()
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(STEP_MS) {
            self.timeline.note(&self.cluster, &self.work);
            self.work.rest(false);
            self.cluster.pass(WORK_MS);
            self.work.rest(true);
            self.cluster.pass(STEP_MS - WORK_MS);
        }
    }

    fn begin_outage(&self) {
        let end = self.cluster.clients.now().after_ms(OUTAGE_MS);
        self.cluster.bucket.as_ref().unwrap().down_until.set(end);
    }

    fn purge(&mut self, victim: &Place, values: &RefCell<Values>) {
        let cluster = &mut self.cluster;
        let begun_ms = self.timeline.start_ms() + WRITING_MS as i64;
        let load = history::begin_load(
            cluster,
            victim,
            &replacement_name(&victim.topic),
            Some(begun_ms),
        );
        cluster.pass(cluster.draw(2) * 1_500);
        let stopped = cluster.pick(cluster.brokers().collect()).unwrap();
        cluster.crash(stopped, CrashKind::ProcessKilled);
        let stray = Path::new(DATA).join(format!("stray/old-{}/0/0.log", victim.id));
        let value = values.borrow().any().unwrap().to_vec();
        cluster.simulation.plant_file(&host(stopped), stray, &value);
        assert!(!values.borrow().find_on(cluster, stopped).is_empty());
        self.work.records.remove_topic(victim.id);
        assert!(super::delete(cluster, victim.id));
        let purge = Purge {
            topics: vec![victim.id],
            index_max: u64::MAX,
            includes_tiers: true,
        };
        committed::call(cluster, PurgeTopics(purge)).unwrap();
        // A replacement stays hidden until a command gives it its name.
        let topics = Vec::from_iter([victim.id].into_iter().chain(load.map(|it| it.id)));
        self.purged.extend(&topics);
        if self.cluster.draw(2) == 0 {
            self.begin_outage();
        }
        self.await_purge(&topics, values);
    }

    /// Checks the store and each broker at the moment when it reports the purge as finished.
    fn await_purge(&mut self, topics: &[TopicId], values: &RefCell<Values>) {
        let calm_from = self.cluster.clients.now().after_ms(FAULTS_MS);
        let deadline = calm_from.after_ms(PATIENCE_MS);
        let mut brokers = BTreeSet::from_iter(self.cluster.brokers());
        let mut awaits_store = true;
        while awaits_store || !brokers.is_empty() {
            let now = self.cluster.clients.now();
            assert!(
                now < deadline,
                "the purge does not end: {brokers:?}, store: {awaits_store}"
            );
            self.pass(STEP_MS);
            let cluster = &mut self.cluster;
            (cluster.bucket.as_ref().unwrap().is_faulty).set(now < calm_from);
            let values = values.borrow();
            for broker in brokers.clone() {
                if !has_finished(cluster, broker, topics) {
                    continue;
                }
                brokers.remove(&broker);
                let found = values.find_on(cluster, broker);
                assert!(
                    found.is_empty(),
                    "broker {broker} keeps purged records in {found:?}"
                );
            }
            let image = cluster.control.borrow().image().clone();
            assert!(topics.iter().all(|it| image.is_purged(*it)));
            if awaits_store && !topics.iter().any(|it| image.is_purging(*it)) {
                awaits_store = false;
                let found = values.find_in_store(cluster);
                assert!(
                    found.is_empty(),
                    "the store keeps purged records in {found:?}"
                );
            }
            start_some(cluster, 4);
            let are_all_running = cluster.brokers().all(|id| cluster.is_in_service(id));
            if now < calm_from && are_all_running && cluster.draw(CRASHES_ONE_IN) == 0 {
                let broker = cluster.pick(cluster.brokers().collect()).unwrap();
                cluster.crash(broker, CrashKind::ProcessKilled);
            }
        }
        start_some(&mut self.cluster, 1);
        for broker in self.cluster.brokers() {
            let found = values.borrow().find_on(&self.cluster, broker);
            assert!(
                found.is_empty(),
                "purged records have returned to broker {broker}: {found:?}"
            );
        }
    }

    fn finish(&mut self, times: &[i64], outage_ms: i64) {
        let cluster = &self.cluster;
        self.work.stop.set(true);
        self.work.rest(false);
        backup::wait_for_recovery_point(cluster, self.now_ms());
        let mut customer = cluster.customer();
        let places = self.work.records.places();
        for place in &places {
            assert!(cluster.run(look_through(&self.work, &mut customer, place, PATIENCE_MS)));
        }
        for at_ms in times {
            self.timeline.check_cluster(cluster, *at_ms, &self.purged);
        }
        self.timeline.check_topic(cluster, &places[0], outage_ms);
        self.timeline.check_topic(cluster, &places[0], times[0]);
        let is_refused = self
            .timeline
            .check_cluster(cluster, outage_ms, &self.purged);
        assert!(is_refused, "the outage has left no gap");
    }
}

fn has_finished(cluster: &Cluster, broker: BrokerId, topics: &[TopicId]) -> bool {
    let paths = cluster.simulation.paths(&host(broker));
    topics.iter().all(|topic| {
        let prefix = format!("{DATA}/purged/{topic}-");
        paths
            .iter()
            .any(|it| it.to_string_lossy().starts_with(&prefix))
    })
}
