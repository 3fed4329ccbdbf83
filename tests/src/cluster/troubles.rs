//! What goes wrong in a simulated cluster, one thing after the other. Some of it lasts for a while, so that troubles meet.

use control_api::ids::BrokerId;
use controlplane::offsets::OffsetsState;
use dataplane::io::{Instant, Io};
use dataplane::limits::SHARD_SILENT_MS_MAX;

use super::broker::Process;
use super::by_id::Place;
use super::control::Way;
use super::coverage::Effect;
use super::damage::{self, Damage};
use super::kinds::Kind;
use super::losses::{Loss, Losses};
use super::partial_faults::PartialFault;
use super::run::start_some;
use super::workload::{UNIQUE_PREFIX, Work};
use super::wrong_clock::WrongClock;
use super::{CLIENTS, Cluster, balancing, full_disk, host, keyed, scenarios, vanishing};
use super::{controller_restore, undeletion};
use crate::sim::{CrashKind, FileFault, SimIo};

/// Brokers refuse records of more than an hour ahead.
const CLOCK_MS_MAX: u64 = 1_800_000;

/// Of so many steps, one has a fault of an optional kind, if the history has any.
const OPTIONAL_ONE_IN: u64 = 4;
/// Longer than a broker needs to give up on its disk, and than the interval of retention.
const LONG_MS: u64 = 11_000;

/// What goes wrong in a step.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    Nothing,
    /// If the broker runs; it is started again after some steps.
    Crash(BrokerId, CrashKind),
    /// Its process dies, and everything on its disk is gone.
    DiskLost(BrokerId),
    ShutDown(BrokerId),
    /// It does not run for so long, and then goes on.
    Hold(BrokerId, u64),
    /// The same of one shard, while the rest of the process runs.
    HoldShard(BrokerId, u64),
    SlowDisk(BrokerId),
    /// There is no room on it for so long.
    FullDisk(BrokerId, u64),
    /// Its clock is put to another time.
    Clock(BrokerId),
    /// The next write to the log of any partition fails; that replica is of no use until its broker is started again.
    LogFails,
    NewLeader,
    /// No majority of controllers for so long.
    NoMajority(u64),
    /// For so long, nothing gets from one to the other.
    Cut(BrokerId, Peer, Ways, u64),
}

/// Whom a broker is cut off from.
#[derive(Clone, Copy, Debug)]
enum Peer {
    Clients,
    Controllers,
    Broker(BrokerId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ways {
    FromBroker,
    ToBroker,
    Both,
}

/// What lasts.
enum Lasting {
    Held(SimIo),
    FullDisk(BrokerId),
    /// At every step, another program takes what the broker has released from its reserve.
    FilledDisk(BrokerId),
    HungDisk(BrokerId),
    NoMajority,
    Cut(BrokerId, Peer, Ways),
    Partial(PartialFault),
}

#[derive(Default)]
pub struct Troubles {
    losses: Losses,
    pub(super) damage: Damage,
    wrong_clock: Option<WrongClock>,
    offsets_backup: Option<OffsetsState>,
    /// What goes on, and until when.
    lasting: Vec<(Instant, Lasting)>,
}

impl Troubles {
    /// For a second cluster. A failing write may hit any host, so only the first cluster asks for one.
    pub(super) fn begin_beside(&mut self, cluster: &mut Cluster, work: &Work) {
        let trouble = draw(cluster);
        tracing::debug!(?trouble, "drawn for the second cluster");
        let has_wrong_clock = work.habits.kinds.has(Kind::WrongClock);
        let is_skipped = has_wrong_clock && matches!(trouble, Trouble::Clock(_));
        if !is_skipped && !matches!(trouble, Trouble::LogFails) {
            self.go_through(cluster, work, trouble);
        }
    }

    /// One more thing goes wrong.
    pub fn begin(&mut self, cluster: &mut Cluster, work: &Work) {
        let kinds = work.habits.kinds;
        if kinds.has(Kind::Restore) {
            self.take_backups(cluster);
        }
        if kinds.has(Kind::ControllerRestore) && cluster.draw(6) == 0 {
            self.offsets_backup = Some(cluster.control.borrow().offsets.clone());
        }
        let is_fault = |kind: &Kind| {
            !matches!(
                kind,
                Kind::Recycling | Kind::DeleteRecords | Kind::Transactions | Kind::ShardMoves
            )
        };
        let optional = cluster.pick(kinds.iter().filter(is_fault).collect());
        if let Some(kind) = optional.filter(|_| cluster.draw(OPTIONAL_ONE_IN) == 0) {
            return self.inject(cluster, work, kind);
        }
        let trouble = draw(cluster);
        tracing::debug!(?trouble, "drawn");
        self.go_through(cluster, work, trouble);
    }

    /// Ends what has lasted for as long as it was to.
    pub fn end_due(&mut self, cluster: &Cluster) {
        let now = cluster.clients.now();
        for (_, lasting) in self.lasting.extract_if(.., |(until, _)| *until <= now) {
            end(cluster, lasting);
        }
        // Of several that say the same, the longest counts.
        let still = self.lasting.iter();
        still.for_each(|(_, lasting)| set(cluster, lasting, true));
    }

    /// All is well again.
    pub fn end_all(&mut self, cluster: &Cluster) {
        let all = self.lasting.drain(..);
        all.for_each(|(_, lasting)| end(cluster, lasting));
        for id in cluster.brokers() {
            cluster.simulation.restore_disk_speed(&host(id));
        }
    }

    fn take_backups(&mut self, cluster: &Cluster) {
        for id in cluster.brokers() {
            let one_in = match (self.damage.has_copy(id), cluster.is_alive(id)) {
                (false, _) | (true, false) => 3,
                (true, true) => 20,
            };
            if cluster.draw(one_in) == 0 {
                self.damage.copy_disk(cluster, id);
            }
        }
    }

    /// One fault of an optional kind, on a replica of any partition.
    fn inject(&mut self, cluster: &mut Cluster, work: &Work, kind: Kind) {
        let Some(place) = cluster.pick(work.records.places()) else {
            return;
        };
        let record = cluster.partition(&place).unwrap();
        let leader = record.leader.filter(|_| cluster.draw(2) == 0);
        let broker = leader.or_else(|| cluster.pick(record.replicas)).unwrap();
        tracing::debug!(?kind, %broker, %place, "drawn");
        let may_lose = work.habits.factor > 1 && self.nothing_is_lost(cluster, work);
        match kind {
            Kind::Recycling | Kind::DeleteRecords | Kind::Transactions | Kind::ShardMoves => {
                unreachable!("{kind:?} is workload")
            }
            Kind::Retention if cluster.draw(2) == 0 => scenarios::idle(cluster, work, LONG_MS),
            Kind::UncleanElection if may_lose => {
                scenarios::elect_uncleanly(cluster, work, broker, &place);
            }
            Kind::BitFlip | Kind::MissingFile if !may_lose || cluster.draw(4) == 0 => {
                damage::damage_metadata(cluster, work, kind, broker, &place);
            }
            Kind::Restore | Kind::BitFlip | Kind::MissingFile if may_lose => {
                let target = (broker, &place);
                scenarios::destroy_records(cluster, work, &mut self.damage, kind, target);
            }
            Kind::FullDisk
                if !(self.losses).allow_full_disk(broker, may_lose, &cluster.control.borrow()) => {}
            Kind::HungDisk | Kind::FullDisk => self.block_disk(cluster, work, kind, broker),
            Kind::Compaction if cluster.draw(2) == 0 => keyed::change_policy(cluster, work, &place),
            Kind::Compaction => scenarios::miss_tombstones(cluster, work, broker),
            Kind::Balancing => balancing::disturb(cluster, work, broker),
            Kind::Incident => {
                let fault = PartialFault::draw(cluster);
                let ms = cluster.draw(LONG_MS);
                self.last(cluster, ms, Lasting::Partial(fault));
                cluster.pass(ms / 2);
            }
            Kind::WrongClock => {
                self.jump_clock(cluster);
                // Retention must run while the clock is wrong.
                scenarios::idle(cluster, work, LONG_MS);
            }
            Kind::VanishingDirectory if may_lose && cluster.is_in_service(broker) => {
                // A broker that is paused, or whose disk hangs, notices nothing.
                self.end_all(cluster);
                if cluster.draw(2) == 0 {
                    vanishing::remove_partition(cluster, work, &mut self.damage, broker, &place);
                } else if (self.losses).allow(broker, Loss::Disk, &cluster.control.borrow()) {
                    vanishing::remove_data(cluster, broker);
                }
            }
            // A late request to create a topic could take any other name meanwhile.
            Kind::Undelete if place.topic.starts_with(UNIQUE_PREFIX) => {
                self.delete_for_a_while(cluster, work, &place);
            }
            // Restored controllers cannot tell which disks were lost.
            Kind::ControllerRestore if self.nothing_is_lost(cluster, work) => {
                let backup = self.offsets_backup.clone();
                controller_restore::inject(cluster, work, backup, |it| self.end_due(it));
            }
            Kind::SilentConnection => silence(cluster, broker),
            Kind::Journal => {
                let damage = may_lose.then_some(&mut self.damage);
                scenarios::damage_journal(cluster, work, damage, (broker, &place));
            }
            _ => {}
        }
    }

    fn delete_for_a_while(&mut self, cluster: &mut Cluster, work: &Work, place: &Place) {
        // A disk that is full already may have the last complete replica.
        let is_full = |(_, it): &(Instant, Lasting)| {
            matches!(it, Lasting::FullDisk(_) | Lasting::FilledDisk(_))
        };
        if self.lasting.iter().any(is_full) || cluster.has_full_disk() {
            return;
        }
        // Damage is not tracked while its topic is deleted.
        let may_lose = self.nothing_is_lost(cluster, work);
        undeletion::delete_for_a_while(cluster, work, place, |cluster, is_waiting| {
            self.losses.note_deletion(place.id);
            if is_waiting {
                cluster.pass(50);
                self.end_due(cluster);
                return start_some(cluster, 20);
            }
            for _ in 0..cluster.draw(4) {
                cluster.pass(cluster.draw(1_500) >> cluster.draw(6));
                self.end_due(cluster);
                start_some(cluster, 2);
                match draw(cluster) {
                    Trouble::DiskLost(_)
                    | Trouble::LogFails
                    | Trouble::FullDisk(..)
                    | Trouble::Crash(_, CrashKind::PowerLost)
                        if !may_lose => {}
                    trouble => self.go_through(cluster, work, trouble),
                }
            }
            if may_lose && cluster.draw(2) == 0 {
                let broker = cluster.pick(cluster.brokers().collect()).unwrap();
                let losses = [Trouble::DiskLost(broker), Trouble::FullDisk(broker, 2_000)];
                self.go_through(cluster, work, losses[cluster.draw(2) as usize]);
            }
            if may_lose && !self.losses.are_known(&cluster.control.borrow()) {
                cluster.coverage.count(Effect::DeletedTopicSurvivedLoss);
            }
            cluster.pass(cluster.draw(1_500) >> cluster.draw(10));
        });
    }

    fn jump_clock(&mut self, cluster: &Cluster) {
        let clock = (self.wrong_clock).get_or_insert_with(|| WrongClock::draw(cluster));
        clock.jump(cluster);
    }

    /// Whether one more copy of the records may go: no earlier loss is unknown to the controllers or unrepaired.
    fn nothing_is_lost(&mut self, cluster: &Cluster, work: &Work) -> bool {
        cluster.simulation.aimed_faults() == 0
            && !has_failed_logs(cluster)
            && self.losses.are_known(&cluster.control.borrow())
            && self.damage.is_repaired(cluster, work)
    }

    /// A disk hangs or is full. Sometimes the history waits for the cluster to react before anything else goes wrong.
    fn block_disk(&mut self, cluster: &Cluster, work: &Work, kind: Kind, broker: BrokerId) {
        let (lasting, effect) = match kind {
            Kind::HungDisk => (Lasting::HungDisk(broker), Effect::LeaderLeftHungDisk),
            _ if cluster.draw(2) == 0 => {
                full_disk::limit_disk(cluster, broker);
                (Lasting::FilledDisk(broker), Effect::LeaderLeftFullDisk)
            }
            _ => (Lasting::FullDisk(broker), Effect::LeaderLeftFullDisk),
        };
        self.last(cluster, cluster.draw(LONG_MS), lasting);
        if cluster.draw(3) > 0 {
            return;
        }
        let leads = |place: &_| cluster.partition(place).map(|it| it.leader == Some(broker));
        let mut led = cluster.places_on(broker);
        led.retain(|place| leads(place) == Some(true));
        cluster.pass(300);
        scenarios::idle(cluster, work, LONG_MS);
        let has_left = |place: &_| {
            let record = cluster.partition(place);
            record.is_some_and(|it| it.replicas.contains(&broker) && !it.in_sync.contains(&broker))
        };
        if cluster.is_in_service(broker) && led.iter().any(has_left) {
            cluster.coverage.count(effect);
        }
    }

    fn go_through(&mut self, cluster: &mut Cluster, work: &Work, trouble: Trouble) {
        let is_repaired = self.damage.is_repaired(cluster, work);
        let control = cluster.control.clone();
        let log_fails = cluster.simulation.aimed_faults() > 0 || has_failed_logs(cluster);
        let losses = &mut self.losses;
        let mut may_lose = |broker, loss| {
            is_repaired && !log_fails && losses.allow(broker, loss, &control.borrow())
        };
        match trouble {
            Trouble::Nothing => {}
            Trouble::Crash(broker, CrashKind::PowerLost) if !may_lose(broker, Loss::Power) => {}
            Trouble::Crash(broker, kind) => cluster.crash(broker, kind),
            Trouble::DiskLost(broker) => {
                if may_lose(broker, Loss::Disk) {
                    cluster.lose_disk(broker);
                }
            }
            Trouble::ShutDown(broker) => {
                if cluster.running(broker).is_some() {
                    cluster.processes.borrow()[&broker].shut_down();
                }
            }
            Trouble::Hold(broker, ms) => {
                if let Some(io) = cluster.running(broker).cloned() {
                    self.last(cluster, ms, Lasting::Held(io));
                }
            }
            Trouble::HoldShard(broker, ms) => {
                if let Some(io) = cluster.any_shard(broker) {
                    self.last(cluster, ms, Lasting::Held(io));
                }
            }
            Trouble::SlowDisk(broker) => {
                let times = 1 + cluster.clients.random_u64() % 40;
                cluster.simulation.slow_disk(&host(broker), times);
            }
            Trouble::FullDisk(broker, ms) => {
                if losses.allow_full_disk(broker, is_repaired && !log_fails, &control.borrow()) {
                    self.last(cluster, ms, Lasting::FullDisk(broker));
                }
            }
            Trouble::Clock(_) if work.habits.kinds.has(Kind::WrongClock) => {
                self.jump_clock(cluster)
            }
            Trouble::Clock(broker) => {
                let ahead = cluster.clients.random_u64() % (2 * CLOCK_MS_MAX);
                let mut ahead_ms = ahead as i64 - CLOCK_MS_MAX as i64;
                // A recovery point is checked only as exactly as the clocks agree.
                if work.habits.kinds.has(Kind::Backup) && cluster.draw(8) > 0 {
                    ahead_ms /= 10_000;
                }
                if ahead_ms >= 120_000 {
                    cluster.coverage.count(Effect::BrokerClockMinutesAhead);
                }
                work.records.note_clock(ahead_ms);
                cluster.simulation.skew_clock(&host(broker), ahead_ms);
            }
            // What a disk that was lost had may be in that log alone.
            Trouble::LogFails => {
                if is_repaired && losses.are_known(&control.borrow()) {
                    cluster.logs_may_fail = true;
                    let simulation = &cluster.simulation;
                    simulation.fail_once(FileFault::WriteError, ".log", 0);
                }
            }
            Trouble::NewLeader => cluster.control.borrow_mut().elect(),
            Trouble::Cut(broker, peer, ways, ms) => {
                self.last(cluster, ms, Lasting::Cut(broker, peer, ways));
            }
            Trouble::NoMajority(ms) => self.last(cluster, ms, Lasting::NoMajority),
        }
    }

    fn last(&mut self, cluster: &Cluster, ms: u64, lasting: Lasting) {
        set(cluster, &lasting, true);
        let until = cluster.clients.now().after_ms(ms);
        self.lasting.push((until, lasting));
    }
}

fn draw(cluster: &Cluster) -> Trouble {
    let draw = |below: u64| cluster.clients.random_u64() % below;
    let brokers: Vec<BrokerId> = cluster.brokers().collect();
    let any = || brokers[draw(brokers.len() as u64) as usize];
    let broker = any();
    match draw(22) {
        0..=2 => Trouble::Crash(broker, CrashKind::ProcessKilled),
        3..=4 => Trouble::Crash(broker, CrashKind::PowerLost),
        5..=6 => Trouble::ShutDown(broker),
        7 => Trouble::Hold(broker, draw(2_500)),
        8 => Trouble::SlowDisk(broker),
        9..=10 => Trouble::NewLeader,
        11 => Trouble::NoMajority(draw(1_500)),
        12..=15 => {
            let peer = match draw(4) {
                0 => Peer::Clients,
                1 => Peer::Controllers,
                _ => Peer::Broker(any()),
            };
            let ways = [Ways::FromBroker, Ways::ToBroker, Ways::Both];
            Trouble::Cut(broker, peer, ways[draw(3) as usize], draw(4_000))
        }
        16 => Trouble::DiskLost(broker),
        17 => Trouble::LogFails,
        18 => Trouble::Clock(broker),
        19 => Trouble::FullDisk(broker, draw(6_000)),
        20 => Trouble::HoldShard(broker, draw(2 * SHARD_SILENT_MS_MAX) >> draw(4)),
        _ => Trouble::Nothing,
    }
}

/// The connections between a broker and the clients or another broker go silent for good.
fn silence(cluster: &Cluster, broker: BrokerId) {
    let other = cluster.pick(cluster.brokers().collect());
    let (other, effect) = match other.filter(|other| *other != broker) {
        Some(other) => (host(other), Effect::ReplicationConnectionSilenced),
        None => (CLIENTS.to_owned(), Effect::ClientConnectionSilenced),
    };
    let silenced = cluster
        .simulation
        .silence_connections(&host(broker), &other);
    cluster.coverage.add(effect, silenced as u64);
}

fn end(cluster: &Cluster, lasting: Lasting) {
    set(cluster, &lasting, false);
}

/// Begins what lasts, or ends it.
fn set(cluster: &Cluster, lasting: &Lasting, on: bool) {
    let mut control = cluster.control.borrow_mut();
    match lasting {
        Lasting::Held(io) if on => io.stop(),
        Lasting::Held(io) => io.go_on(),
        Lasting::FullDisk(broker) => {
            let bytes = if on { 0 } else { u64::MAX };
            cluster.simulation.set_disk_bytes(&host(*broker), bytes);
        }
        Lasting::FilledDisk(broker) => cluster
            .simulation
            .fill_disk(&host(*broker), on.then_some(0)),
        Lasting::HungDisk(broker) => cluster.simulation.hang_disk(&host(*broker), on),
        Lasting::Partial(fault) => {
            drop(control);
            fault.set(cluster, on);
        }
        Lasting::NoMajority => control.set_available(!on),
        Lasting::Cut(broker, peer, ways) => {
            let from_broker = *ways != Ways::ToBroker;
            let to_broker = *ways != Ways::FromBroker;
            let other = match peer {
                Peer::Controllers => {
                    let ways = [(Way::FromBroker, from_broker), (Way::ToBroker, to_broker)];
                    for (way, _) in ways.into_iter().filter(|(_, is_meant)| *is_meant) {
                        match on {
                            true => control.cuts.insert((*broker, way)),
                            false => control.cuts.remove(&(*broker, way)),
                        };
                    }
                    return;
                }
                Peer::Clients => CLIENTS.to_owned(),
                Peer::Broker(other) => host(*other),
            };
            let broker = host(*broker);
            if from_broker {
                cluster.simulation.set_cut(&broker, &other, on);
            }
            if to_broker {
                cluster.simulation.set_cut(&other, &broker, on);
            }
        }
    }
}

/// Partitions of any process take nothing more, or controllers would still believe a process that said so. Such a replica counts as lost,
/// so another loss would be the second: docs/concepts/durability.md says what that costs cached records.
fn has_failed_logs(cluster: &Cluster) -> bool {
    let processes = cluster.processes.borrow();
    let (control, replaced) = (cluster.control.borrow(), &cluster.replaced_with_failed_logs);
    let mut registered = control.image().brokers.values();
    processes.values().any(Process::has_failed_logs)
        || registered.any(|broker| replaced.contains(&broker.incarnation))
}
