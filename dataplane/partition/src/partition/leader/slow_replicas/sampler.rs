//! Times how long each replica of a few active partitions takes to store the leader's log end.
//!
//! Time is counted in ticks, so a leader that was paused blames nobody.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use control_api::ids::{BrokerId, LeaderEpoch};
use smallvec::SmallVec;

use super::verdicts::Waits;
use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::partition::Partition;

/// How often to call [`Sampler::tick`] while the sampler is not idle.
pub const TICK_MS: u64 = 20;
const WATCHED_MAX: usize = 16;
/// A partition is watched for this long after its last append.
const IDLE_MS_MAX: u64 = 1_000;
/// A sample ends after this long, so that one stuck replica does not hide the others.
const SAMPLE_MS_MAX: u64 = 4_000;

pub struct Sampler<I: Io> {
    leader: BrokerId,
    watched: Vec<Watched<I>>,
    waits: BTreeMap<BrokerId, Waits>,
    /// Where the next choice among the active partitions starts.
    rotation: usize,
}

struct Watched<I: Io> {
    partition: Weak<Partition<I>>,
    epoch: LeaderEpoch,
    /// The log end when the last sample began, and the time since then.
    target: Offset,
    age_ms: u64,
    /// Empty between samples.
    replicas: SmallVec<[Timed; 3]>,
}

struct Timed {
    broker: BrokerId,
    is_in_sync: bool,
    waited_ms: u64,
    /// With write caching, it has not flushed its earlier records in time.
    is_flush_late: bool,
}

impl<I: Io> Sampler<I> {
    pub fn new(leader: BrokerId) -> Self {
        Sampler {
            leader,
            watched: Vec::new(),
            waits: BTreeMap::new(),
            rotation: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.watched.is_empty()
    }

    /// Watches some of these partitions, which have recent or uncommitted records.
    pub fn watch(&mut self, active: &[&Rc<Partition<I>>], now: Instant) {
        for partition in active.iter().filter(|it| it.write_caching()) {
            let flush_ms = partition.log().config().flush_ms;
            let deadline = &partition.leadership.flush_deadline;
            deadline.update(|it| it.advanced(partition.log_end(), flush_ms, now));
        }
        if active.len() > WATCHED_MAX {
            self.watched.retain(|it| !it.replicas.is_empty());
        }
        self.rotation = (self.rotation + WATCHED_MAX) % active.len().max(1);
        let (earlier, later) = active.split_at(self.rotation);
        for partition in later.iter().chain(earlier) {
            if self.watched.len() == WATCHED_MAX {
                break;
            }
            let weak = Rc::downgrade(partition);
            if self.watched.iter().all(|it| !it.partition.ptr_eq(&weak)) {
                self.watched.push(Watched {
                    partition: weak,
                    epoch: partition.epoch(),
                    target: partition.high_watermark(),
                    age_ms: 0,
                    replicas: SmallVec::new(),
                });
            }
        }
    }

    /// A follower outside the ISR is timed only if it `is_excluded`; others are catching up.
    pub fn tick(&mut self, is_excluded: impl Fn(BrokerId) -> bool) {
        self.watched.retain_mut(|watched| {
            let partition = watched.partition.upgrade();
            let Some(partition) = partition.filter(|it| it.leads() && it.epoch() == watched.epoch)
            else {
                return false;
            };
            watched.age_ms += TICK_MS;
            let has_work = |target| target < partition.log_end() || partition.has_blocked_appends();
            if watched.replicas.is_empty() && has_work(watched.target) {
                watched.begin(&partition, self.leader, &is_excluded);
            }
            if watched.is_waiting(&partition, self.leader) && watched.age_ms < SAMPLE_MS_MAX {
                return true;
            }
            add_waits(&mut self.waits, &watched.replicas);
            watched.replicas.clear();
            watched.age_ms < IDLE_MS_MAX || has_work(watched.target)
        });
    }

    /// Ends the samples of a broker that is no longer in service.
    pub fn retain(&mut self, is_kept: impl Fn(BrokerId) -> bool) {
        for watched in &mut self.watched {
            watched.replicas.retain(|it| is_kept(it.broker));
        }
    }

    /// The samples since the last call, including those that are still running.
    pub fn take(&mut self) -> BTreeMap<BrokerId, Waits> {
        for watched in &self.watched {
            add_waits(&mut self.waits, &watched.replicas);
        }
        std::mem::take(&mut self.waits)
    }
}

impl<I: Io> Watched<I> {
    fn begin(
        &mut self,
        partition: &Partition<I>,
        leader: BrokerId,
        is_excluded: &impl Fn(BrokerId) -> bool,
    ) {
        self.target = partition.log_end();
        self.age_ms = 0;
        let timed = |broker, is_in_sync| Timed {
            broker,
            is_in_sync,
            waited_ms: 0,
            is_flush_late: false,
        };
        self.replicas.push(timed(leader, true));
        // A moving replica is throttled.
        let is_moving = partition.adding_replica_count() > 0;
        partition.leader().with_followers(|known| {
            for it in known.followers() {
                if it.in_sync || !is_moving && it.stored.is_some() && is_excluded(it.broker) {
                    self.replicas.push(timed(it.broker, it.in_sync));
                }
            }
        });
    }

    /// Charges the sample's age to each replica that lacks the target.
    fn is_waiting(&mut self, partition: &Partition<I>, leader: BrokerId) -> bool {
        let is_blocked = partition.has_blocked_appends() && partition.log_end() == self.target;
        let mut is_waiting = is_blocked;
        let write_caching = partition.write_caching();
        let deadline = partition.leadership.flush_deadline.get();
        for timed in &mut self.replicas {
            let stored = match timed.broker == leader {
                true => Some(partition.stored()),
                false => partition
                    .leader()
                    .follower(timed.broker)
                    .and_then(|it| it.stored),
            };
            timed.is_flush_late =
                write_caching && stored.is_some_and(|it| deadline.is_missed(it.flushed));
            // A caching leader's slow disk shows only in the appends that wait for its memory.
            let blocks_appends = is_blocked && timed.broker == leader && timed.is_flush_late;
            if blocks_appends || stored.is_none_or(|it| it.end(write_caching) < self.target) {
                timed.waited_ms = self.age_ms + TICK_MS;
                is_waiting = true;
            }
        }
        is_waiting
    }
}

/// Each replica is compared with the median of the other ISR members, the slower one of two.
fn add_waits(waits: &mut BTreeMap<BrokerId, Waits>, replicas: &[Timed]) {
    for timed in replicas {
        // A peer whose disk falls behind too is faster only until its own memory is full.
        let waited_ms = |peer: &Timed| match peer.is_flush_late {
            true => peer.waited_ms.max(timed.waited_ms),
            false => peer.waited_ms,
        };
        let peers = replicas
            .iter()
            .filter(|it| it.is_in_sync && it.broker != timed.broker);
        let mut peers: SmallVec<[u64; 4]> = peers.map(waited_ms).collect();
        if peers.len() >= 2 {
            peers.sort_unstable();
            let sums = waits.entry(timed.broker).or_default();
            sums.samples += 1;
            sums.own_ms += timed.waited_ms;
            sums.peers_ms += peers[peers.len() / 2];
        }
    }
}
