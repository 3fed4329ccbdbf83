//! The pure machines together, in a world of three brokers, one partition and no I/O: a seed decides who crashes, what is lost, late or sent
//! again, and who leads.
//!
//! What must hold at every moment: whoever the control plane names as leader has every record that was acknowledged and every record that a
//! consumer may have seen, where it was.

use control_api::ids::{BrokerId, LeaderEpoch};
use std::collections::VecDeque;

use super::divergence::{self, History};
use super::fencing::{Following, Standing};
use super::leader::{self, Feed, Lags, Step};
use super::protocol::Refusal;
use crate::io::Instant;
use crate::log::{EpochStart, Offset};
use crate::partition::leader::watermark::{Stored, Watermark};

const BROKERS: usize = 3;
const LAG_MS_MAX: u64 = 40;
const SEEDS: u64 = 1_000;
const STEPS: usize = 1_000;

/// A record: the epoch of its leader, and a value that no other has.
type Record = (i32, u64);

/// What the control plane has committed of the partition.
#[derive(Clone, Debug)]
struct Committed {
    leader: Option<usize>,
    leader_epoch: i32,
    partition_epoch: i32,
    in_sync: Vec<usize>,
}

enum Frame {
    Open(u32, i32),
    Opened(u32, Vec<EpochStart>, usize),
    Cut(u32, usize),
    Ready(u32, Stored),
    Append(u32, usize, Vec<Record>),
    Progress(u32, usize),
    Stored(u32, Stored),
    Refused(u32, Refusal),
}

/// From one broker to another, in order.
type Line = VecDeque<Frame>;

struct Leading {
    watermark: Watermark,
    lags: Lags,
    epoch_start: usize,
    feeds: [(u32, Feed); BROKERS],
}

struct Broker {
    log: Vec<Record>,
    epochs: Vec<EpochStart>,
    flushed: usize,
    high_watermark: usize,
    known: Committed,
    /// It leads in no epoch of an earlier life.
    born_after: i32,
    leading: Option<Leading>,
    /// A leader's order that is being carried out: whose, on which slot, and up to where the log is kept.
    cutting: Option<(usize, u32, usize)>,
    /// By leader.
    following: [Option<(u32, Following)>; BROKERS],
}

struct World {
    random: u64,
    now: Instant,
    brokers: Vec<Broker>,
    live: [bool; BROKERS],
    committed: Committed,
    /// From, to.
    lines: Vec<Vec<Line>>,
    proposals: Vec<(usize, Committed)>,
    next_slot: u32,
    next_value: u64,
    acknowledged: Vec<(usize, Record)>,
    /// What consumers may have read.
    seen: Vec<Record>,
}

fn id(broker: usize) -> BrokerId {
    BrokerId(broker as i32)
}

fn ids(brokers: &[usize]) -> Vec<BrokerId> {
    brokers.iter().map(|broker| id(*broker)).collect()
}

impl Broker {
    fn stored(&self) -> Stored {
        Stored {
            written: Offset(self.log.len() as i64),
            flushed: Offset(self.flushed as i64),
        }
    }

    fn standing(&self) -> Option<Standing> {
        Some(Standing {
            leads: self.leading.is_some(),
            leader_epoch: LeaderEpoch(self.known.leader_epoch),
            has_failed: false,
        })
    }

    fn begin_epoch(&mut self, epoch: i32) {
        let start = Offset(self.log.len() as i64);
        let epoch = LeaderEpoch(epoch);
        if self.epochs.last().is_none_or(|last| last.epoch < epoch) {
            self.epochs.retain(|entry| entry.start < start);
            self.epochs.push(EpochStart { epoch, start });
        }
    }

    fn append(&mut self, record: Record) {
        self.begin_epoch(record.0);
        self.log.push(record);
    }

    fn cut(&mut self, end: usize) {
        self.log.truncate(end);
        let end = self.log.len();
        self.epochs.retain(|entry| entry.start.0 < end as i64);
        self.flushed = self.flushed.min(end);
        self.high_watermark = self.high_watermark.min(end);
    }
}

impl World {
    fn new(seed: u64) -> World {
        let committed = Committed {
            leader: Some(0),
            leader_epoch: 0,
            partition_epoch: 0,
            in_sync: vec![0, 1, 2],
        };
        let broker = |_| Broker {
            log: Vec::new(),
            epochs: Vec::new(),
            flushed: 0,
            high_watermark: 0,
            known: Committed {
                leader: None,
                leader_epoch: -1,
                ..committed.clone()
            },
            born_after: -1,
            leading: None,
            cutting: None,
            following: Default::default(),
        };
        World {
            random: seed,
            now: Instant::default(),
            brokers: (0..BROKERS).map(broker).collect(),
            live: [true; BROKERS],
            committed,
            lines: (0..BROKERS)
                .map(|_| (0..BROKERS).map(|_| Line::new()).collect())
                .collect(),
            proposals: Vec::new(),
            next_slot: 0,
            next_value: 0,
            acknowledged: Vec::new(),
            seen: Vec::new(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn step(&mut self) {
        let (one, other) = (self.below(BROKERS), self.below(BROKERS));
        self.now = self.now.after_ms(1);
        if self.below(25) == 0 {
            self.end_cut(other);
        }
        match self.below(100) {
            0..15 => self.produce(one),
            15..30 => {
                let broker = &mut self.brokers[one];
                let (flushed, end) = (broker.flushed, broker.log.len());
                self.brokers[one].flushed = flushed + self.below(end - flushed + 1);
                self.advance(one);
            }
            30..50 if one != other => self.feed(one, other),
            50..80 if one != other => self.deliver(one, other),
            80..84 if one != other => self.disconnect(one, other),
            84..88 => self.report(one),
            88..93 => self.learn(one),
            93..96 => self.review(one),
            96 => self.decide(),
            97 => self.crash(one),
            98 => self.fence(one),
            _ => self.unfence(one),
        }
        self.check();
    }

    fn produce(&mut self, broker: usize) {
        if self.brokers[broker].leading.is_some() {
            self.next_value += 1;
            let record = (self.brokers[broker].known.leader_epoch, self.next_value);
            self.brokers[broker].append(record);
        }
    }

    /// The leader's high watermark follows what is stored; everything below it is acknowledged and may be read.
    fn advance(&mut self, broker: usize) {
        let leader = &mut self.brokers[broker];
        // As the log, which says nothing of itself meanwhile.
        let (Some(leading), None) = (&leader.leading, leader.cutting) else {
            return;
        };
        let own = Stored {
            written: Offset(leader.log.len() as i64),
            flushed: Offset(leader.flushed as i64),
        };
        let end = leading.watermark.end(own, false).unwrap_or_default().0 as usize;
        let before = leader.high_watermark;
        leader.high_watermark = before.max(end);
        for offset in before..leader.high_watermark {
            let record = leader.log[offset];
            if record.0 == leader.known.leader_epoch {
                self.acknowledged.push((offset, record));
            }
            if offset >= self.seen.len() {
                self.seen.push(record);
            }
        }
    }

    /// The leader does one thing for a follower.
    fn feed(&mut self, from: usize, to: usize) {
        let leader = &mut self.brokers[from];
        if leader.cutting.is_some() {
            return;
        }
        let (end, high_watermark) = (leader.log.len(), leader.high_watermark);
        let Some(leading) = &mut leader.leading else {
            return;
        };
        let (slot, feed) = &mut leading.feeds[to];
        let seen = Offset(high_watermark as i64);
        let frame = match feed.next(Offset(end as i64), seen, self.now) {
            Step::Open => {
                self.next_slot += 1;
                *slot = self.next_slot;
                feed.opening();
                Frame::Open(*slot, leader.known.leader_epoch)
            }
            Step::Append { from } => {
                let from = from.0 as usize;
                let next = end.min(from + 2);
                feed.sent(Some(Offset(next as i64)), seen);
                Frame::Append(*slot, high_watermark, leader.log[from..next].to_vec())
            }
            Step::Progress => {
                feed.sent(None, seen);
                Frame::Progress(*slot, high_watermark)
            }
            Step::Wait | Step::Pause { .. } => return,
        };
        self.lines[from][to].push_back(frame);
    }

    fn deliver(&mut self, from: usize, to: usize) {
        let cutting = self.brokers[to].cutting;
        if cutting.is_some_and(|(leader, ..)| leader == from) {
            return;
        }
        let Some(frame) = self.lines[from][to].pop_front() else {
            return;
        };
        if let Some(answer) = self.take(from, to, frame) {
            self.lines[to][from].push_back(answer);
        }
        self.advance(to);
    }

    fn take(&mut self, from: usize, to: usize, frame: Frame) -> Option<Frame> {
        let now = self.now;
        let broker = &mut self.brokers[to];
        let standing = broker.standing();
        let known = |following: &Option<(u32, Following)>, slot| {
            following.filter(|(open, _)| *open == slot).map(|it| it.1)
        };
        match frame {
            Frame::Open(slot, _) if broker.cutting.is_some() => {
                Some(Frame::Refused(slot, Refusal::NotYet))
            }
            Frame::Open(slot, epoch) => match Following::open(LeaderEpoch(epoch), standing) {
                Ok(following) => {
                    broker.following[from] = Some((slot, following));
                    Some(Frame::Opened(slot, broker.epochs.clone(), broker.log.len()))
                }
                Err(refusal) => Some(Frame::Refused(slot, refusal)),
            },
            Frame::Cut(slot, end) => {
                let following = known(&broker.following[from], slot)?;
                if let Err(refusal) = following.check(standing) {
                    broker.following[from] = None;
                    return Some(Frame::Refused(slot, refusal));
                }
                assert!(end >= broker.high_watermark, "seen records are never cut");
                broker.cutting = Some((from, slot, end));
                None
            }
            Frame::Append(slot, high_watermark, records) => {
                let following = known(&broker.following[from], slot)?;
                if let Err(refusal) = following.check_append(standing) {
                    broker.following[from] = None;
                    return Some(Frame::Refused(slot, refusal));
                }
                records.iter().for_each(|record| broker.append(*record));
                let seen = high_watermark.min(broker.log.len());
                broker.high_watermark = broker.high_watermark.max(seen);
                None
            }
            Frame::Progress(slot, high_watermark) => {
                let following = known(&broker.following[from], slot)?;
                following.check_append(standing).ok()?;
                let seen = high_watermark.min(broker.log.len());
                broker.high_watermark = broker.high_watermark.max(seen);
                None
            }
            answer => self.answered(from, to, answer, now),
        }
    }

    /// The files are as a leader wanted them, which may lead no more, or this broker may by now.
    fn end_cut(&mut self, number: usize) {
        let broker = &mut self.brokers[number];
        let Some((leader, slot, end)) = broker.cutting.take() else {
            return;
        };
        broker.cut(end);
        if let Some(leading) = &mut broker.leading {
            leading.epoch_start = end.min(broker.log.len());
            broker.begin_epoch(broker.known.leader_epoch);
            return self.advance(number);
        }
        let (standing, stored) = (broker.standing(), broker.stored());
        let following = broker.following[leader].as_mut();
        if let Some((_, following)) = following.filter(|(open, _)| *open == slot) {
            let answer = match following.check(standing) {
                Ok(()) => {
                    following.agree(stored);
                    Frame::Ready(slot, stored)
                }
                Err(refusal) => Frame::Refused(slot, refusal),
            };
            self.lines[number][leader].push_back(answer);
        }
    }

    /// What a follower told its leader.
    fn answered(&mut self, from: usize, to: usize, frame: Frame, now: Instant) -> Option<Frame> {
        let broker = &mut self.brokers[to];
        let end = Offset(broker.log.len() as i64);
        let leading = broker.leading.as_mut()?;
        let (slot, feed) = &mut leading.feeds[from];
        match frame {
            Frame::Opened(of, epochs, log_end) if of == *slot => {
                feed.cutting().then_some(())?;
                let history = |epochs, log_end| History {
                    log_start: Offset(0),
                    log_end,
                    epochs,
                };
                let theirs = history(&epochs, Offset(log_end as i64));
                let cut = divergence::common_end(history(&broker.epochs, end), theirs);
                Some(Frame::Cut(of, cut.0 as usize))
            }
            Frame::Ready(of, stored) if of == *slot && feed.ready(stored.written) => {
                leading.watermark.acknowledged(id(from), stored);
                None
            }
            Frame::Stored(of, stored) if of == *slot => {
                leading.watermark.acknowledged(id(from), stored);
                None
            }
            Frame::Refused(of, refusal) if of == *slot => {
                feed.refused(refusal, now);
                None
            }
            _ => None,
        }
    }

    fn report(&mut self, broker: usize) {
        for leader in 0..BROKERS {
            let follower = &mut self.brokers[broker];
            let (standing, stored) = (follower.standing(), follower.stored());
            if let Some((slot, following)) = &mut follower.following[leader]
                && let Some(stored) = following.report(standing, stored)
            {
                let frame = Frame::Stored(*slot, stored);
                self.lines[broker][leader].push_back(frame);
            }
        }
    }

    /// Both streams between two brokers break, with all that was under way.
    fn disconnect(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.lines[from][to].clear();
            self.brokers[to].following[from] = None;
            if let Some(leading) = &mut self.brokers[from].leading {
                leading.feeds[to] = (0, Feed::default());
                leading.watermark.forget(id(to));
            }
        }
    }

    /// A broker's metadata catches up.
    fn learn(&mut self, number: usize) {
        let committed = self.committed.clone();
        let in_sync = ids(&committed.in_sync);
        let broker = &mut self.brokers[number];
        let same_epoch = broker.known.leader_epoch == committed.leader_epoch;
        let news = broker.known.partition_epoch != committed.partition_epoch;
        let leads = committed.leader == Some(number) && committed.leader_epoch > broker.born_after;
        match &mut broker.leading {
            Some(leading) if same_epoch && news => leading.watermark.committed(&in_sync),
            Some(_) if same_epoch => {}
            _ if !leads => broker.leading = None,
            _ => {
                let followers = || (0..BROKERS).filter(|it| *it != number).map(id);
                broker.leading = Some(Leading {
                    watermark: Watermark::new(followers(), &in_sync),
                    lags: Lags::new(followers(), self.now),
                    epoch_start: broker.log.len(),
                    feeds: Default::default(),
                });
                broker.begin_epoch(committed.leader_epoch);
            }
        }
        broker.known = committed;
        self.advance(number);
    }

    fn review(&mut self, number: usize) {
        let broker = &mut self.brokers[number];
        let Some(leading) = &mut broker.leading else {
            return;
        };
        let standing = leader::Standing {
            log_end: Offset(broker.log.len() as i64),
            high_watermark: Offset(broker.high_watermark as i64),
            epoch_start: Offset(leading.epoch_start as i64),
            write_caching: false,
        };
        let watermark = &leading.watermark;
        let wanted = (leading.lags).review(watermark, standing, self.now, LAG_MS_MAX);
        if let Some(wanted) = wanted {
            let joining = wanted.joining.iter();
            joining.for_each(|broker| leading.watermark.propose(*broker));
            let followers = wanted.in_sync.iter().map(|broker| broker.0 as usize);
            let proposal = Committed {
                in_sync: followers.chain([number]).collect(),
                ..broker.known.clone()
            };
            self.proposals.push((number, proposal));
        }
    }

    /// The control plane takes a proposal, or it is lost on its way.
    fn decide(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        let (broker, proposal) = self.proposals.remove(0);
        let committed = &mut self.committed;
        let fits = committed.leader == Some(broker)
            && committed.leader_epoch == proposal.leader_epoch
            && committed.partition_epoch == proposal.partition_epoch;
        let in_sync = &proposal.in_sync;
        if fits && in_sync.iter().all(|member| self.live[*member]) {
            committed.in_sync = proposal.in_sync;
            committed.partition_epoch += 1;
        }
    }

    fn crash(&mut self, number: usize) {
        for other in (0..BROKERS).filter(|other| *other != number) {
            self.disconnect(number, other);
        }
        self.proposals.retain(|(broker, _)| *broker != number);
        let (flushed, end) = (self.brokers[number].flushed, self.brokers[number].log.len());
        let left = flushed + self.below(end - flushed + 1);
        let remembered = self.below(self.brokers[number].high_watermark + 1);
        let broker = &mut self.brokers[number];
        broker.cut(left);
        broker.flushed = left;
        broker.high_watermark = remembered.min(left);
        broker.leading = None;
        broker.cutting = None;
        broker.born_after = self.committed.leader_epoch;
        self.fence(number);
    }

    fn fence(&mut self, broker: usize) {
        self.live[broker] = false;
        let committed = &mut self.committed;
        if committed.in_sync.len() > 1 {
            committed.in_sync.retain(|member| *member != broker);
        }
        committed.partition_epoch += 1;
        if committed.leader == Some(broker) {
            self.elect();
        }
    }

    fn unfence(&mut self, broker: usize) {
        self.live[broker] = true;
        if self.committed.leader.is_none() {
            self.elect();
        }
    }

    fn elect(&mut self) {
        let committed = &mut self.committed;
        let mut members = committed.in_sync.iter();
        committed.leader = members.find(|member| self.live[**member]).copied();
        committed.leader_epoch += 1;
        committed.partition_epoch += 1;
    }

    fn check(&self) {
        let Some(leader) = self.committed.leader else {
            return;
        };
        let log = &self.brokers[leader].log;
        for (offset, record) in &self.acknowledged {
            assert_eq!(log.get(*offset), Some(record), "an acknowledged record");
        }
        assert!(log.starts_with(&self.seen), "a record that was seen");
        for broker in &self.brokers {
            let seen = &broker.log[..broker.high_watermark];
            assert!(self.seen.starts_with(seen), "replicas are the same");
        }
    }
}

#[test]
fn no_acknowledged_or_seen_record_is_lost_whoever_crashes_and_leads() {
    let (mut acknowledged, mut epochs) = (0, 0);
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for step in 0..STEPS {
            let tried = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.step()));
            assert!(tried.is_ok(), "seed {seed}, step {step}");
        }
        acknowledged += world.acknowledged.len();
        epochs += world.committed.leader_epoch as u64;
    }
    // Worlds in which nothing happens prove nothing.
    assert!(acknowledged as u64 > 10 * SEEDS, "{acknowledged}");
    assert!(epochs > 2 * SEEDS, "{epochs}");
}
