//! Replication throttles: Kafka's (KIP-73), as `kafka-reassign-partitions --throttle` sets them, and that of the balancer's moves.
//!
//! ```text
//! broker   leader.replication.throttled.rate       bytes per second that the broker sends to throttled replicas, in total
//!          follower.replication.throttled.rate     bytes per second that its throttled replicas receive, in total
//! topic    leader.replication.throttled.replicas   PARTITION:BROKER of the leader, or *
//!          follower.replication.throttled.replicas PARTITION:BROKER of the follower, or *
//! ```
//! Leaders push, so they enforce both rates. All shards of a leader draw from the same token buckets. A follower's rate is divided equally
//! among the brokers that lead its throttled replicas outside the ISR, which each of them reads from the metadata. Replicas in the ISR are
//! never throttled.
//!
//! A replica that the balancer adds, or of a topic that is being loaded from the backup, gets
//! `balancer.bytes.per.second` on both sides from separate buckets, unless such a throttle names it.
//! Records that are produced meanwhile do not count, so the move ends at any produce rate.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use config_tables::balancer::BalancerConfig;
use control_api::ids::{BrokerId, Position};
use control_api::image::MetadataImage;
use control_api::replica_state::ReplicaState;

use crate::io::{Instant, Io};
use crate::limits::REPLICA_BYTES_PER_TURN_MAX;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::task::rate::Rate;
use crate::task::token_bucket::transfer_nanos;

/// A bucket saves up at most this much unused time. It makes up for late timers and for the time that a read takes.
const BURST_NANOS: u64 = 100_000_000;

/// At a low rate, one read takes only this fraction of a second's bytes.
const READS_PER_SECOND_MIN: u64 = 8;

/// What limits a replica. It is an index into [`Buckets`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Limiter {
    #[default]
    Operator,
    Balancer,
}

type Buckets = [Rate; 2];

/// The token buckets of one broker. Clones share them.
#[derive(Clone, Default)]
pub struct Throttles {
    leader: Buckets,
    /// Locked once for each pair of shard and follower, when the shard first replicates to that broker.
    followers: Arc<Mutex<BTreeMap<BrokerId, Buckets>>>,
}

impl Throttles {
    pub(super) fn for_follower(&self, follower: BrokerId) -> Throttle {
        let followers = self.followers.lock();
        let mut followers = followers.unwrap_or_else(PoisonError::into_inner);
        let of_follower = followers.entry(follower).or_default();
        Throttle {
            follower,
            buckets: [self.leader.clone(), of_follower.clone()],
            rates: RefCell::default(),
            balancer_rates: Cell::default(),
        }
    }
}

/// The bytes that a moving replica may receive on top of its rate, because they were produced during the move.
#[derive(Default)]
pub(super) struct Credit {
    /// The log's size at the last check.
    log_bytes: Cell<Option<u64>>,
    /// Negative after a read that was larger than the credit.
    bytes: Cell<i64>,
}

impl Credit {
    /// Adds the log's growth, and returns whether the next read is free of the throttle.
    pub(super) fn is_available(&self, rates: Rates, log_bytes: impl FnOnce() -> u64) -> bool {
        if rates.1 != Limiter::Balancer {
            self.reset();
            return false;
        }
        let now = log_bytes();
        let growth = now.saturating_sub(self.log_bytes.replace(Some(now)).unwrap_or(now));
        self.bytes.update(|it| it.saturating_add_unsigned(growth));
        self.bytes.get() > 0
    }

    pub(super) fn spend(&self, bytes: usize) {
        (self.bytes).update(|it| it.saturating_sub_unsigned(bytes as u64));
    }

    pub(super) fn reset(&self) {
        self.log_bytes.set(None);
        self.bytes.set(0);
    }
}

/// Bytes per second on the leader's side and on the follower's side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rates([Option<u64>; 2], Limiter);

impl Rates {
    /// How much to read from the log at a time.
    pub(super) fn read_bytes_max(self) -> usize {
        let lowest = self.0.into_iter().flatten().min().unwrap_or(u64::MAX);
        let bytes = lowest.div_ceil(READS_PER_SECOND_MIN);
        bytes.min(REPLICA_BYTES_PER_TURN_MAX as u64) as usize
    }
}

/// Throttles what one shard sends to one follower.
pub struct Throttle {
    follower: BrokerId,
    buckets: [Buckets; 2],
    /// Cached for one version of the metadata.
    rates: RefCell<Option<(Position, Rates)>>,
    balancer_rates: Cell<Option<(Position, Rates)>>,
}

impl Throttle {
    /// The rates that apply to the follower's replica of a partition while it is outside the ISR.
    pub(super) fn rates<I: Io>(&self, shard: &Shard<I>, key: PartitionKey) -> Rates {
        let rates = self.operator_rates(shard, key);
        let image = shard.image();
        let state = image.replica_state(key.topic, key.partition as u32);
        let is_loaded = image.backup.unfinished_load(key.topic).is_some();
        let is_moved = is_loaded || state.is_some_and(|it| self.is_moved_here(it));
        match rates == Rates::default() && is_moved {
            true => self.balancer_rates(&image),
            false => rates,
        }
    }

    fn is_moved_here(&self, state: &ReplicaState) -> bool {
        state.is_automatic && state.adding.contains(&self.follower)
    }

    fn balancer_rates(&self, image: &MetadataImage) -> Rates {
        if let Some((position, rates)) = self.balancer_rates.get()
            && position == image.position()
        {
            return rates;
        }
        let moves = image.replica_states.iter();
        let moves = moves.filter(|(_, state)| self.is_moved_here(state));
        let leaders = moves.filter_map(|((topic, number), _)| {
            let partitions = &image.topics.get(topic)?.partitions;
            partitions.get(*number as usize)?.leader
        });
        let loads = image.backup.unfinished_loads();
        let loaded = loads.filter_map(|(topic, _)| image.topics.get(topic));
        let loaded = loaded.flat_map(|it| &it.partitions).filter(|it| {
            it.replicas.contains(&self.follower) && !it.in_sync.contains(&self.follower)
        });
        let leaders = leaders.chain(loaded.filter_map(|it| it.leader));
        let leaders = leaders.collect::<BTreeSet<_>>().len().max(1) as u64;
        let rate = BalancerConfig::resolve(image.broker_configs.get(&None)).bytes_per_second;
        let rates = Rates(
            [Some(rate), Some(rate.div_ceil(leaders))],
            Limiter::Balancer,
        );
        self.balancer_rates.set(Some((image.position(), rates)));
        rates
    }

    fn operator_rates<I: Io>(&self, shard: &Shard<I>, key: PartitionKey) -> Rates {
        let Some(topic) = shard.partitions.topic_with_id(key.topic) else {
            return Rates::default();
        };
        let (config, number) = (&topic.config, key.partition);
        let by_leader = (config.leader_throttled_replicas).contains(number, shard.broker);
        let by_follower = (config.follower_throttled_replicas).contains(number, self.follower);
        if !by_leader && !by_follower {
            return Rates::default();
        }
        let Rates([leader, follower], limiter) = self.broker_rates(shard);
        let sides = [
            leader.filter(|_| by_leader),
            follower.filter(|_| by_follower),
        ];
        Rates(sides, limiter)
    }

    /// When the next bytes may be sent.
    pub(super) fn free_at(&self, rates: Rates, now: Instant) -> Instant {
        let times = self.limited(rates);
        let times = times.map(|(bucket, rate)| free_at(bucket, rate, now));
        times.max().unwrap_or(now)
    }

    pub(super) fn record(&self, rates: Rates, bytes: usize, now: Instant) {
        for (bucket, rate) in self.limited(rates) {
            record(bucket, bytes, rate, now);
        }
    }

    fn limited(&self, rates: Rates) -> impl Iterator<Item = (&Rate, u64)> {
        let sides = self.buckets.iter().zip(rates.0);
        sides.filter_map(move |(buckets, rate)| Some((&buckets[rates.1 as usize], rate?)))
    }

    fn broker_rates<I: Io>(&self, shard: &Shard<I>) -> Rates {
        let image = shard.image();
        if let Some((position, rates)) = *self.rates.borrow()
            && position == image.position()
        {
            return rates;
        }
        let leader = configured_rate(&image, shard.broker, "leader.replication.throttled.rate");
        let total = configured_rate(&image, self.follower, "follower.replication.throttled.rate");
        let share = total.map(|total| total.div_ceil(self.leader_count(shard)));
        let rates = Rates([leader, share], Limiter::Operator);
        self.rates.replace(Some((image.position(), rates)));
        rates
    }

    /// How many brokers, this one included, lead a throttled replica of the follower that is outside the ISR.
    fn leader_count<I: Io>(&self, shard: &Shard<I>) -> u64 {
        let mut leaders = BTreeSet::from([shard.broker]);
        for topic in shard.partitions.routes.borrow().iter() {
            let throttled = &topic.config.follower_throttled_replicas;
            if throttled.is_empty() {
                continue;
            }
            for (number, record) in (0..).zip(&topic.record.partitions) {
                if record.replicas.contains(&self.follower)
                    && !record.in_sync.contains(&self.follower)
                    && throttled.contains(number, self.follower)
                {
                    leaders.extend(record.leader);
                }
            }
        }
        leaders.len() as u64
    }
}

/// At least 1.
fn configured_rate(image: &MetadataImage, broker: BrokerId, name: &str) -> Option<u64> {
    let layers = [Some(broker), None].into_iter();
    let mut values = layers.filter_map(|of| image.broker_configs.get(&of)?.get(name));
    let rate: u64 = values.next()?.trim().parse().ok()?;
    Some(rate.max(1))
}

/// Shards that check a limit at once may each send one read too early. The wait that follows is
/// longer by as much.
fn free_at(limit: &Rate, rate: u64, now: Instant) -> Instant {
    limit.set(now, rate);
    limit.bucket().paid_at()
}

fn record(limit: &Rate, bytes: usize, rate: u64, now: Instant) {
    let earliest = Instant(now.0.saturating_sub(BURST_NANOS));
    let cost_nanos = transfer_nanos(bytes as u64, rate);
    limit.bucket().charge(cost_nanos, earliest);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::default().after_ms(ms)
    }

    #[test]
    fn late_wake_ups_do_not_lower_the_rate() {
        const RATE: u64 = 1_000_000;
        let bucket = Rate::default();
        let mut sent = 0;
        for now in (5_000..15_000).step_by(30).map(at) {
            if free_at(&bucket, RATE, now) <= now {
                record(&bucket, 100_000, RATE, now);
                sent += 100_000;
            }
        }
        assert_eq!(sent, 10 * RATE + 100_000);
    }

    #[test]
    fn bytes_that_are_still_owed_are_paid_at_the_new_rate() {
        let (bucket, now) = (Rate::default(), at(0));
        assert_eq!(free_at(&bucket, 1, now), now);
        record(&bucket, 1_000, 1, now);
        assert_eq!(free_at(&bucket, 1, now), at(1_000_000));
        assert_eq!(free_at(&bucket, 500, now), at(2_000));
        assert_eq!(free_at(&bucket, 250, at(1_000)), at(3_000));
    }

    #[test]
    fn a_brokers_own_rate_overrides_the_default() {
        let mut image = MetadataImage::default();
        let rate = |image: &MetadataImage, id| configured_rate(image, BrokerId(id), "rate");
        assert_eq!(rate(&image, 1), None);
        for (broker, value) in [(None, "500"), (Some(BrokerId(1)), " 0")] {
            let configs = [("rate".to_owned(), value.to_owned())].into();
            image.broker_configs.insert(broker, configs);
        }
        assert_eq!((rate(&image, 1), rate(&image, 2)), (Some(1), Some(500)));
    }
}
