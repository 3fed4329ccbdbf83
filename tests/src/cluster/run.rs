//! One history of a cluster, drawn from a seed: clients work while things go wrong one after the other; then all is well again and
//! everything is looked at.

use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use controlplane::command::MetaCommand;
use dataplane::io::Io;

use super::backup::{self, Backup};
use super::balancing::{self, MoveChecks};
use super::broker::{JournalOptions, OLD_BUFFERS, TAIL_BUFFERS};
use super::bucket_restore;
use super::by_id::Place;
use super::checks::deleted::Deleted;
use super::checks::elections::Elections;
use super::checks::service::Service;
use super::checks::{backup_objects, compaction, replicas, stable, tiers};
use super::control::ControlPlane;
use super::coverage::{Coverage, Effect};
use super::full_disk;
use super::kinds::{Kind, Kinds};
use super::mirror::Destination;
use super::shard_moves::ShardMoves;
use super::troubles::Troubles;
use super::workload::{self, Habits, Work, look_through};
use super::{
    Cluster, incident, keyed, logged_effects, operator, share, small_budgets, stored,
    transactional, undeletion,
};
use crate::sim::{CrashKind, FaultPlan, SimOptions};

const PRODUCERS_MAX: u64 = 5;
const CONSUMERS: usize = 2;
/// A request to a controller, or its answer, is lost in one of so many cases.
const LOSES_ONE_IN: u64 = 30;
/// All brokers are in service again so long after the last thing went wrong, and everybody has an answer.
const RECOVERY_MS_MAX: u64 = 30_000;

/// In one history of so many, shards have so few buffers that appends wait for them: one of zeros, and what the largest batch takes.
const TIGHT_ONE_IN: u64 = 5;
const TIGHT_BUFFERS_MIN: usize = 5;

/// Between two pairs of batches of a single producer: about a segment a second.
const RECYCLING_PAUSE_MS_MAX: u64 = 200;
/// A process recycles only the segments that it wrote itself, so faults wait until recycling is under way.
const RECYCLING_WARM_UP_MS: u64 = 6_000;

/// A journal is written back after this long at the latest.
const STAGED_MS_MAX: u64 = 2_000;

/// Of deleted topics.
const RETENTIONS_MS: [u64; 3] = [0, 2_000, 86_400_000];

/// Whoever is dead is missed by then.
const MISSED_MS: u64 = 3_000;

/// For how long things go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// So many things, one hard on the heels of the other.
    Steps(u64),
    /// So many minutes of the cluster's time. Now and then clients rest and nothing more goes wrong, which costs next to nothing.
    Minutes(u64),
}

/// Between two things that go wrong.
const TROUBLES_PAUSE_MS_MAX: u64 = 800;
/// After one thing in so many that has gone wrong, a long history has a rest.
const RESTS_ONE_IN: u64 = 10;
const REST_MS_MAX: u64 = 120_000;

/// What a history came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Over all that happened, in order.
    pub trace_hash: u64,
    pub events: u64,
    pub virtual_ms: u64,
    pub acknowledged: usize,
    pub kinds: Kinds,
    pub coverage: Coverage,
}

impl Outcome {
    pub(super) fn of(cluster: &Cluster, acknowledged: usize, kinds: Kinds) -> Outcome {
        Outcome {
            trace_hash: cluster.simulation.trace_hash(),
            events: cluster.simulation.events(),
            virtual_ms: cluster.simulation.now_nanos() / 1_000_000,
            acknowledged,
            kinds,
            coverage: cluster.coverage.clone(),
        }
    }
}

/// Runs the history of a seed, with so many replicas of each partition and some of the `allowed` kinds of faults.
pub fn run(seed: u64, length: Length, factor: i16, allowed: Kinds) -> Outcome {
    run_with(seed, length, factor, allowed.draw(seed))
}

/// The same with exactly these kinds.
pub fn run_with(seed: u64, length: Length, factor: i16, kinds: Kinds) -> Outcome {
    tracing::debug!(%kinds, "drawn");
    // A history that failed has left its counts.
    logged_effects::take();
    let shards = 1 + (seed % 2) as usize + usize::from(kinds.has(Kind::ShardMoves));
    let brokers = 3 + (seed / 2 % 3) as i32;
    let is_tight = seed % TIGHT_ONE_IN == TIGHT_ONE_IN - 1 || kinds.has(Kind::Recycling);
    let tail_buffers = match is_tight {
        true => TIGHT_BUFFERS_MIN + (seed / TIGHT_ONE_IN % 4) as usize,
        false => TAIL_BUFFERS,
    };
    let options = SimOptions {
        keeps_memory: !(seed / 6).is_multiple_of(2),
        buffers: OLD_BUFFERS + tail_buffers,
        ..SimOptions::seeded(seed)
    };
    let journal = kinds.has(Kind::Journal).then(|| JournalOptions {
        slots: (2 + (seed / 7 % 8) as usize).min(tail_buffers - TIGHT_BUFFERS_MIN + 2),
        staged_ms_max: STAGED_MS_MAX >> (seed / 11 % 4),
    });
    let is_tiered = kinds.has(Kind::Tiering);
    let mut control = ControlPlane::new();
    if kinds.has(Kind::SmallBudgets) {
        control.shrink_budgets();
    }
    control.active_shards_min = kinds.has(Kind::ShardMoves).then_some(1);
    let has_store = is_tiered || kinds.has(Kind::Backup);
    let mut cluster = Cluster::with_store(control, options, (brokers, shards), journal, has_store);
    cluster.bucket.iter().for_each(|it| it.is_faulty.set(true));
    cluster.control.borrow_mut().loses_one_in = LOSES_ONE_IN;
    if cluster.clients.random_u64().is_multiple_of(2) {
        make_leaders_impatient(&cluster);
    }
    if factor == 1 && !seed.is_multiple_of(4) {
        // The recommended default also applies to topics with fewer replicas.
        cluster.set_configs(
            ConfigResource::Broker(None),
            &[("min.insync.replicas", "2")],
        );
    }
    if !kinds.has(Kind::Undelete) {
        undeletion::set_retention(&cluster, RETENTIONS_MS[(seed / 13 % 3) as usize]);
    } else if kinds.has(Kind::WrongClock) {
        undeletion::set_retention(&cluster, i64::MAX as u64);
    }
    if kinds.has(Kind::Compaction) {
        keyed::configure_cleaners(&cluster);
    }
    if kinds.has(Kind::Balancing) {
        balancing::enable(&cluster);
    }
    let (producers, consumers) = match kinds.has(Kind::Transactions) {
        true => (1, 1),
        false => (1 + cluster.clients.random_u64() % PRODUCERS_MAX, CONSUMERS),
    };
    let mut habits = draw_habits(&cluster, seed, factor, is_tight, kinds);
    if kinds.has(Kind::Recycling) {
        (habits.topics_max, habits.partitions_max) = (1, 1);
        habits.keeps_topics = true;
        habits.records_pause_ms_max = RECYCLING_PAUSE_MS_MAX * producers;
    }
    let work = Work::new(habits, &cluster);
    witness(&cluster, &work);
    work.start(cluster.customer(), super::topics::administer);
    work.start(cluster.customer(), operator::operate);
    if kinds.has(Kind::DeleteRecords) {
        work.start(cluster.customer(), workload::delete_records);
    }
    (0..producers).for_each(|_| work.start(cluster.customer(), workload::produce));
    (0..consumers).for_each(|_| work.start(cluster.customer(), workload::consume));
    if kinds.has(Kind::Transactions) {
        transactional::workload::start(&cluster, &work);
    }
    if kinds.has(Kind::Shares) {
        share::workload::start(&cluster, &work);
    }
    if kinds.has(Kind::SmallBudgets) {
        small_budgets::start(&cluster, &work, kinds.has(Kind::Transactions));
    }
    let start_backup = || Backup::start(&cluster, &work, kinds.has(Kind::Transactions));
    let mut backup = kinds.has(Kind::Backup).then(start_backup);
    if kinds.has(Kind::Recycling) {
        cluster.pass(RECYCLING_WARM_UP_MS);
    }
    let mut mirror = kinds
        .has(Kind::Mirror)
        .then(|| Destination::start(&cluster, &work));
    let start_moves = || ShardMoves::start(&cluster, 50 << cluster.draw(5));
    let shard_moves = kinds.has(Kind::ShardMoves).then(start_moves);
    let mut troubles = Troubles::default();
    let begun = cluster.clients.now();
    for step in 0.. {
        let is_over = match length {
            Length::Steps(steps) => step == steps,
            Length::Minutes(minutes) => cluster.clients.now() >= begun.after_ms(minutes * 60_000),
        };
        if is_over {
            break;
        }
        troubles.begin(&mut cluster, &work);
        mirror.iter_mut().for_each(|it| it.step(&cluster));
        let pause_ms = cluster.clients.random_u64() % TROUBLES_PAUSE_MS_MAX;
        cluster.pass(pause_ms);
        compaction::check_running(&cluster, &work, troubles.damage.is_absent());
        stable::check_in_sync(&cluster, &work);
        if is_tiered && !kinds.has(Kind::MissingFile) {
            tiers::check_local_starts(&cluster);
        }
        troubles.end_due(&cluster);
        start_some(&mut cluster, 2);
        backup.iter_mut().for_each(|it| it.step(&cluster));
        if let Length::Minutes(_) = length
            && cluster.clients.random_u64().is_multiple_of(RESTS_ONE_IN)
        {
            work.rest(true);
            let rest_ms = cluster.clients.random_u64() % REST_MS_MAX;
            cluster.pass(rest_ms);
            work.rest(false);
        }
    }
    let moved = shard_moves.map_or(0, |it| it.count());
    cluster.coverage.add(Effect::MovedBetweenShards, moved);
    let evictions = cluster.control.borrow().evictions;
    cluster.coverage.add(Effect::PackedIdEvicted, evictions);
    troubles.end_all(&cluster);
    backup.iter().for_each(|it| it.resume(&cluster));
    mirror.iter_mut().for_each(Destination::end_troubles);
    recover(&mut cluster, &work, &mut troubles, backup.as_mut());
    backup.iter_mut().for_each(|it| it.finish(&cluster));
    mirror.iter_mut().for_each(|it| it.finish(&cluster));
    cluster
        .brokers()
        .for_each(|id| cluster.count_storage_effects(id));
    cluster.coverage.merge(&work.records.coverage);
    (cluster.bucket.iter()).for_each(|it| cluster.coverage.merge(&it.coverage));
    cluster.coverage.merge(&logged_effects::take());
    // It knows the work, which knows the control plane.
    cluster.control.borrow_mut().witness = None;
    if kinds.has(Kind::Incident) && factor == 3 {
        incident::check(&cluster, &incident::draw(&cluster));
    } else if kinds.has(Kind::FullDisk) && is_tight && factor > 1 {
        full_disk::check(&cluster, full_disk::Fault::draw(&cluster));
    } else if is_tiered {
        bucket_restore::check(&mut cluster);
    } else if backup.is_some() {
        backup::set_interval(&cluster, 0);
        backup_objects::check_deleted(&cluster);
    }
    Outcome::of(&cluster, work.records.acknowledged(), kinds)
}

/// The checks read segment files. A transaction that times out without records still appends markers, which are in the journal at first.
fn await_write_back(cluster: &Cluster) {
    let log_ends = || {
        let places = cluster.places().into_iter();
        let replicas = places.flat_map(|place| {
            cluster
                .brokers()
                .filter_map(move |id| stored::replica(cluster, id, &place))
        });
        Vec::from_iter(replicas.map(|replica| replica.log_end()))
    };
    loop {
        let before = log_ends();
        cluster.pass(STAGED_MS_MAX);
        if log_ends() == before {
            return;
        }
    }
}

/// Few troubles last for as long as a leader waits by default before it has a follower leave the in-sync set.
fn make_leaders_impatient(cluster: &Cluster) {
    let lag = [("replica.lag.time.max.ms", "1000")];
    cluster.set_configs(ConfigResource::Broker(None), &lag);
}

/// Some histories have all their records in one partition, others a few in each of many.
fn draw_habits(cluster: &Cluster, seed: u64, factor: i16, is_tight: bool, kinds: Kinds) -> Habits {
    let draw = |below: u64| cluster.clients.random_u64() % below;
    let most_have_two = factor > 1 && !seed.is_multiple_of(4);
    Habits {
        factor,
        in_sync_min: if most_have_two { 2 } else { 1 },
        topics_max: 1 + draw(6) as usize,
        partitions_max: 1 + draw(4),
        topics_pause_ms_max: 2_000 << draw(3),
        records_pause_ms_max: 20 << draw(3),
        has_large_batches: is_tight,
        keeps_topics: kinds != Kinds::NONE && draw(2) == 0,
        kinds,
    }
}

fn witness(cluster: &Cluster, work: &Rc<Work>) {
    let mut service = Service::new(cluster.processes.clone());
    let mut deleted = Deleted::default();
    let mut elections = Elections::new(work.clone());
    let (mut moves, work) = (MoveChecks::default(), work.clone());
    let saw = move |command: &_, response: &_, state: &_| {
        if work.habits.kinds.has(Kind::Balancing) {
            moves.saw(command, response, state, &work.records.coverage);
        }
        if let MetaCommand::RecordUnknownTransactions { partitions, .. } = command {
            work.transactions.note_reported_loss(partitions);
            (work.records.coverage).count(Effect::UnknownTransactionReported);
        }
        service.saw(command, response, state);
        deleted.saw(command, response, state);
        tiers::saw(command, response, state);
        elections.saw(command, state);
        work.availability.saw(state);
    };
    cluster.control.borrow_mut().witness = Some(Box::new(saw));
}

/// Of the brokers that do not run, or have logs that have failed, one in so many is started.
pub(super) fn start_some(cluster: &mut Cluster, one_in: u64) {
    for id in cluster.brokers() {
        let process = cluster.processes.borrow()[&id].clone();
        let ended = process.ended.borrow().is_some();
        let down = cluster.running(id).is_none() || ended;
        let has_failed_logs = process.has_failed_logs();
        // One that ends does not wait for room.
        assert!(
            cluster.logs_may_fail || !has_failed_logs || process.leaving.get(),
            "a log of broker {id} has failed although none of its writes did"
        );
        if (down || has_failed_logs) && cluster.clients.random_u64().is_multiple_of(one_in) {
            cluster.boot(id);
        }
    }
}

/// Nothing goes wrong any more: every broker comes into service, every client has its answer, and all that was promised is there.
fn recover(
    cluster: &mut Cluster,
    work: &Rc<Work>,
    troubles: &mut Troubles,
    backup: Option<&mut Backup>,
) {
    cluster.control.borrow_mut().loses_one_in = 0;
    cluster.simulation.set_faults(FaultPlan::default());
    cluster.bucket.iter().for_each(|it| it.is_faulty.set(false));
    let balances = work.habits.kinds.has(Kind::Balancing);
    if balances {
        (cluster.brokers()).for_each(|id| balancing::reactivate(cluster, id));
    }
    // What was to fail has failed by then.
    cluster.pass(100);
    let deadline = cluster.clients.now().after_ms(RECOVERY_MS_MAX);
    while !all_in_service(cluster) {
        assert!(cluster.clients.now() < deadline, "a broker stays away");
        start_some(cluster, 1);
        cluster.pass(100);
    }
    elect_where_nobody_may_lead(cluster, work);
    work.stop.set(true);
    while work.busy.get() > 0 {
        let late = cluster.clients.now() >= deadline;
        assert!(!late, "a client has no answer: {}", out_of_sync(cluster));
        cluster.pass(20);
    }
    wait_for_replicas(cluster);
    let deadline = cluster.clients.now().after_ms(RECOVERY_MS_MAX);
    while !troubles.damage.is_repaired(cluster, work) {
        let late = cluster.clients.now() >= deadline;
        assert!(!late, "not repaired: {}", troubles.damage.describe());
        cluster.pass(500);
    }
    backup.into_iter().for_each(|it| it.check_loads(cluster));
    if balances {
        restart_brokers_with_failed_disks(cluster);
        balancing::check_settles(cluster);
    }
    wait_for_replicas(cluster);
    do_without_one(cluster);
    // A leader lets consumers see all that was acknowledged once enough replicas are in sync, and it has heard of that.
    wait_for_replicas(cluster);
    cluster.pass(500);
    let has_transactions = work.habits.kinds.has(Kind::Transactions);
    if has_transactions {
        stable::check(cluster, work);
    }
    if work.habits.kinds.has(Kind::Shares) {
        share::workload::check(cluster, work);
    }
    let mut customer = cluster.customer();
    for place in work.records.places() {
        let looking = look_through(work, &mut customer, &place, RECOVERY_MS_MAX);
        let end = work.records.end(&place);
        assert!(cluster.run(looking), "{place} is not there up to {end}");
    }
    if work.habits.kinds.has(Kind::Journal) {
        await_write_back(cluster);
    }
    replicas::check(cluster, work);
    undeletion::check_erased(cluster);
    tiers::check_swept(cluster);
    compaction::check_running(cluster, work, true);
    compaction::check_final(cluster, work);
    // A topic that was restored while most brokers were down has one replica.
    let is_replicated = |it: &_| {
        cluster
            .partition(it)
            .is_some_and(|it| it.replicas.len() > 1)
    };
    let are_replicated = work.habits.factor > 1 && cluster.places().iter().all(is_replicated);
    if work.habits.kinds.has(Kind::Compaction) && are_replicated {
        replace_a_disk(cluster);
        compaction::check_final(cluster, work);
    }
    if has_transactions && work.habits.kinds.has(Kind::Compaction) {
        stable::check(cluster, work);
    }
}

/// `status` asks for this, even if the failed log has since been moved or deleted.
fn restart_brokers_with_failed_disks(cluster: &mut Cluster) {
    let failed = cluster.control.borrow().meta().failed_disks().clone();
    for broker in failed {
        cluster.crash(broker, CrashKind::ProcessKilled);
        cluster.pass(MISSED_MS);
        cluster.boot(broker);
        wait_for_replicas(cluster);
    }
}

/// One broker learns everything anew, from logs that are fully cleaned.
fn replace_a_disk(cluster: &mut Cluster) {
    let broker = cluster.pick(cluster.brokers().collect()).unwrap();
    cluster.crash(broker, CrashKind::ProcessKilled);
    cluster.pass(MISSED_MS);
    cluster.lose_disk(broker);
    cluster.boot(broker);
    wait_for_replicas(cluster);
    cluster.pass(500);
}

/// The balancer's moves and the loads of topics are throttled, so they get more time for as long as they advance.
fn wait_for_replicas(cluster: &Cluster) {
    let mut deadline = cluster.clients.now().after_ms(RECOVERY_MS_MAX);
    let mut behind = out_of_sync(cluster);
    while !all_in_sync(cluster) {
        if cluster.clients.now() >= deadline {
            let before = std::mem::replace(&mut behind, out_of_sync(cluster));
            let is_loading = cluster.control.borrow().image().backup.has_requests();
            let advances = behind != before && (is_loading || balancing::is_moving(cluster));
            assert!(advances, "a replica stays behind: {behind}");
            deadline = deadline.after_ms(RECOVERY_MS_MAX);
        }
        cluster.pass(100);
    }
}

/// While one broker is away another one comes back, and is in sync again wherever somebody leads.
fn do_without_one(cluster: &mut Cluster) {
    let brokers: Vec<_> = cluster.brokers().collect();
    let first = cluster.clients.random_u64() as usize % brokers.len();
    let (away, returns) = (brokers[first], brokers[(first + 1) % brokers.len()]);
    cluster.crash(away, CrashKind::ProcessKilled);
    cluster.crash(returns, CrashKind::ProcessKilled);
    cluster.pass(MISSED_MS);
    cluster.boot(returns);
    let deadline = cluster.clients.now().after_ms(RECOVERY_MS_MAX);
    while !all_but_one_in_sync(cluster, away) {
        let late = cluster.clients.now() >= deadline;
        assert!(
            !late,
            "{away} keeps others out of sync: {}",
            out_of_sync(cluster)
        );
        cluster.pass(100);
    }
    cluster.boot(away);
    while !all_in_service(cluster) {
        let late = cluster.clients.now() >= deadline;
        assert!(!late, "{away} stays away");
        cluster.pass(100);
    }
}

fn all_but_one_in_sync(cluster: &Cluster, away: BrokerId) -> bool {
    let control = cluster.control.borrow();
    let topics = control.image().topics.values();
    let partitions = topics.flat_map(|topic| &topic.partitions);
    let mut led = partitions.filter(|partition| partition.leader.is_some());
    led.all(|partition| {
        let is_in_sync = |id: &BrokerId| partition.in_sync.contains(id);
        let mut others = partition.replicas.iter().filter(|id| **id != away);
        partition.leader != Some(away) && others.all(is_in_sync)
    })
}

/// A topic that was made on a broker alone whose disk had just gone, before anybody missed it, has no replica that may have everything. As
/// nothing in it was acknowledged, an operator gives up nothing, which the checks show.
/// Partitions with records must find their leader without an operator, unless the controllers wait for a complete disk that is gone.
fn elect_where_nobody_may_lead(cluster: &Cluster, work: &Work) {
    let places = cluster.places();
    let mut control = cluster.control.borrow_mut();
    let needs_operator = |place: &Place| {
        work.records.end(place) == 0 || control.awaits_disk(place.id, place.partition as u32)
    };
    let left: Vec<_> = (places.into_iter().filter(needs_operator))
        .map(|place| (place.id, place.partition as u32))
        .filter(|(topic, partition)| control.complete(*topic, *partition).is_empty())
        .collect();
    control.propose(&MetaCommand::ElectLeaders {
        partitions: Some(left),
        unclean: true,
    });
}

/// For the message of a failed check: the partitions without a leader or a full ISR, with each replica's log start, high watermark and end.
fn out_of_sync(cluster: &Cluster) -> String {
    let mut text = String::new();
    for place in cluster.places() {
        let record = cluster.partition(&place).unwrap();
        if record.leader.is_some() && record.in_sync.len() == record.replicas.len() {
            continue;
        }
        text += &format!("\n{place}: {record:?}");
        for id in record.replicas {
            let log = stored::replica(cluster, id, &place);
            let offsets = log.map(|it| [it.log_start().0, it.high_watermark().0, it.log_end().0]);
            text += &format!(" {id}: {offsets:?}");
        }
    }
    text
}

/// Every replica of every partition is one that may lead.
fn all_in_sync(cluster: &Cluster) -> bool {
    let control = cluster.control.borrow();
    let topics = control.image().topics.values();
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    partitions.all(|partition| partition.in_sync.len() == partition.replicas.len())
}

fn all_in_service(cluster: &Cluster) -> bool {
    cluster.brokers().all(|id| cluster.is_in_service(id))
}
