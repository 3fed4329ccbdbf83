//! The streams of one shard to the followers of the partitions that it leads, and the in-sync sets that it proposes.
//!
//! A partition's follower is on one shard of its broker, which says how many it has when it is first connected to. So there is a stream to
//! each shard of each broker that has such a follower; each connects anew whenever it breaks. A partition is first opened on the shard with
//! the leader's own number, and the follower redirects it if another one holds it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use config_tables::topic_config::{REPLICA_SLOW_MS, broker_value};
use control_api::calls::AlterPartitions;
use control_api::ids::{BrokerId, Incarnation, LeaderEpoch, RegisteredBroker};
use control_api::image::MetadataImage;
use control_api::partitions::{InSyncChange, InSyncRefusal};

use super::cause::Cause;
use super::connect;
use super::dial::Dialer;
use super::failures::{FailureHistory, FailureLog};
use super::handshake::{HandshakeError, Purpose};
use super::invariants;
use super::leader::{Lags, Standing};
use super::link::{Link, RECONNECT_BACKOFF, Role, STABLE_MS};
use super::protocol::ProtocolError;
use super::receiver::StreamError;
use super::sender::{Fed, Sender};
use super::slow::{Resignation, Review, SlowBrokers};
use super::throttle::{Throttle, Throttles};
use crate::io::{Instant, Io};
use crate::limits::{REPLICA_REVIEW_MS, return_ms};
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::leader::watermark::{Follower, Watermark};
use crate::partition::maintenance::worklist::Task;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::Shard;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::task::event::Event;
use crate::task::select;

/// A follower without heartbeats looks silent while it waits for its disk, and each new stream would block there too. So after this
/// many silent streams in a row each one waits twice as long, until a stream has worked for `SILENCES_FORGOTTEN_MS`.
const SILENCES_WITHOUT_BACKOFF: u32 = 2;
const SILENCES_FORGOTTEN_MS: u64 = 10_000;

/// While a broker's replicas catch up, those that have are not let into in-sync sets until this long after the last has begun: producers
/// would wait for a disk that is busy with the others.
const JOINING_PUT_OFF_MS_MAX: u64 = 2_000;

struct Streams<I: Io> {
    shard: Rc<Shard<I>>,
    brokers: RefCell<BTreeMap<BrokerId, Rc<Broker<I>>>>,
    /// The led partitions that each review visits.
    led: RefCell<BTreeMap<PartitionKey, Led<I>>>,
    /// The others, whose followers are all in the ISR and have every record. They return to `led` through the shard's worklist.
    resting: RefCell<BTreeMap<PartitionKey, Led<I>>>,
    reviewed_at: Cell<Instant>,
    /// There is another one.
    leads_more: Event,
    throttles: Throttles,
    dialer: Dialer,
    failures: FailureLog,
    slow: Rc<SlowBrokers<I>>,
}

/// Another broker, and a sender to each of its shards.
struct Broker<I: Io> {
    id: BrokerId,
    leader_shard: ShardId,
    /// The process that answered last.
    incarnation: Cell<Option<Incarnation>>,
    /// The same for each of its shards. A stream forgets what an earlier process stored only when it connects again.
    answered: RefCell<BTreeMap<usize, Incarnation>>,
    /// One until it has said how many.
    shards: Cell<u32>,
    senders: RefCell<Vec<Rc<Sender<I>>>>,
    /// The shards to which it has redirected partitions.
    redirected: RefCell<BTreeMap<PartitionKey, usize>>,
    /// Since when it lives and has replicas that lack something, and how many those were at most.
    catching_up: Cell<Option<(Instant, u64)>>,
    /// Of what its replicas that catch up get.
    throttle: Rc<Throttle>,
}

/// A partition with followers that this shard leads.
struct Led<I: Io> {
    partition: Rc<Partition<I>>,
    epoch: LeaderEpoch,
    lags: Lags,
    /// The log end at the last review.
    reviewed_end: Cell<Offset>,
    resignation: Cell<Resignation>,
}

/// Feeds followers for as long as the shard runs.
pub async fn run<I: Io>(shard: Rc<Shard<I>>, history: FailureHistory, throttles: Throttles) {
    let streams = Rc::new(Streams {
        shard: shard.clone(),
        brokers: RefCell::default(),
        led: RefCell::default(),
        resting: RefCell::default(),
        reviewed_at: Cell::default(),
        leads_more: Event::default(),
        slow: SlowBrokers::start(&shard.io, shard.broker),
        throttles,
        dialer: history.dialer.clone(),
        failures: FailureLog::new(
            Role::Leader,
            shard.metrics.families.replicas.connection_failures.clone(),
            history,
        ),
    });
    let own = [shard.broker.to_string(), shard.id.0.to_string()];
    shard
        .metrics
        .families
        .replicas
        .slow
        .with_label_values(&own)
        .set(0);
    shard.io.spawn(review(streams.clone()));
    if shard.id.0 == 0 {
        shard.io.spawn(connect::prefetch_addresses(shard.clone()));
    }
    loop {
        let seen = shard.metadata.changed.generation();
        let newly_led = shard.replication.newly_led.take();
        for (key, partition) in newly_led {
            streams.lead(key, partition);
        }
        shard.metadata.changed.changed_since(seen).await;
    }
}

impl<I: Io> Streams<I> {
    /// This shard leads the partition, perhaps in a new epoch, perhaps as before.
    fn lead(self: &Rc<Self>, key: PartitionKey, partition: Rc<Partition<I>>) {
        let followers = partition.leader().followers();
        for follower in &followers {
            let broker = self.broker(*follower);
            self.sender(&broker, key).feed(key, partition.clone());
        }
        let epoch = partition.epoch();
        let now = self.shard.io.now();
        self.wake(key);
        let mut led = self.led.borrow_mut();
        match led.get_mut(&key) {
            Some(known) if known.epoch == epoch && Rc::ptr_eq(&known.partition, &partition) => {
                known.lags.assigned(followers, now)
            }
            Some(_) | None => {
                let lags = Lags::new(followers, now);
                let new = Led {
                    resignation: Cell::default(),
                    reviewed_end: Cell::new(partition.log_end()),
                    partition,
                    epoch,
                    lags,
                };
                led.insert(key, new);
                self.leads_more.notify();
            }
        }
    }

    /// Has reviews visit the partition again, if it is resting.
    fn wake(&self, key: PartitionKey) {
        if let Some(mut led) = self.resting.borrow_mut().remove(&key) {
            led.lags.caught_up_until(self.reviewed_at.get());
            self.led.borrow_mut().insert(key, led);
        }
    }

    /// Wakes the partitions that have changed, and forgets those that this shard no longer leads.
    fn update_led(&self, now: Instant) {
        for key in self.shard.worklists.take(Task::Isr) {
            self.wake(key);
        }
        self.reviewed_at.set(now);
        let mut led = self.led.borrow_mut();
        led.retain(|key, led| {
            let is_current = led.partition.leads() && led.partition.epoch() == led.epoch;
            for broker in self.brokers.borrow().values().filter(|_| !is_current) {
                broker.redirected.borrow_mut().remove(key);
            }
            is_current
        });
        self.shard.metrics.periodic_visits.inc_by(led.len() as u64);
    }

    fn broker(&self, id: BrokerId) -> Rc<Broker<I>> {
        let mut brokers = self.brokers.borrow_mut();
        let new = || {
            Rc::new(Broker {
                id,
                leader_shard: self.shard.id,
                incarnation: Cell::new(None),
                answered: RefCell::default(),
                shards: Cell::new(1),
                senders: RefCell::default(),
                redirected: RefCell::default(),
                catching_up: Cell::default(),
                throttle: Rc::new(self.throttles.for_follower(id)),
            })
        };
        brokers.entry(id).or_insert_with(new).clone()
    }

    fn sender(self: &Rc<Self>, broker: &Rc<Broker<I>>, key: PartitionKey) -> Rc<Sender<I>> {
        let shard = broker.shard_of(key);
        let mut senders = broker.senders.borrow_mut();
        while senders.len() <= shard {
            let sender = Sender::new(self.shard.clone(), broker.id, broker.throttle.clone());
            let stream = keep(self.clone(), broker.clone(), sender.clone(), senders.len());
            self.shard.io.spawn(stream);
            senders.push(sender);
        }
        senders[shard].clone()
    }

    /// The broker's shard `from` says that its shard `to` holds the partition.
    fn redirect(
        self: &Rc<Self>,
        broker: &Rc<Broker<I>>,
        fed: &Fed<I>,
        from: usize,
        to: u32,
    ) -> Result<(), ProtocolError> {
        if to >= broker.shards.get() || to as usize == from {
            return Err(ProtocolError::Value);
        }
        broker.redirected.borrow_mut().insert(fed.key, to as usize);
        let sender = self.sender(broker, fed.key);
        sender.feed(fed.key, fed.partition.clone());
        Ok(())
    }

    /// The broker has another number of shards than was thought: its partitions are on others of them.
    fn spread(self: &Rc<Self>, broker: &Rc<Broker<I>>, shards: u32) {
        broker.shards.set(shards);
        broker.redirected.take();
        let senders = broker.senders.borrow().clone();
        for fed in senders.iter().flat_map(|sender| sender.take_all()) {
            if fed.is_current(broker.id) {
                fed.partition.leader().unheard(fed.epoch, broker.id);
                let sender = self.sender(broker, fed.key);
                sender.feed(fed.key, fed.partition.clone());
            }
        }
    }

    /// Looks at who is in sync; what has to change goes to the control plane in one proposal.
    async fn propose(&self) {
        let Some((ours, changes)) = self.changes() else {
            return;
        };
        let asked: Vec<_> = changes
            .iter()
            .map(|change| (change.topic, change.partition, change.leader_epoch))
            .collect();
        let request = AlterPartitions {
            broker: ours,
            changes,
        };
        let answer = self.shard.peers.call_controller(request).await;
        let Ok(results) = answer else {
            // It may have been committed all the same, so who was proposed goes on counting until the metadata says.
            return;
        };
        for ((topic, partition, epoch), result) in asked.into_iter().zip(results) {
            let Err(refusal) = result else { continue };
            tracing::debug!(%topic, partition, %refusal, "the controller refused an ISR change");
            let key = PartitionKey {
                topic,
                partition: partition as i32,
            };
            let mut led = self.led.borrow_mut();
            let Some(led) = led.get_mut(&key) else {
                continue;
            };
            if let InSyncRefusal::Ineligible(member) = refusal {
                led.lags.ineligible(member, self.shard.io.now());
            }
            if let InSyncRefusal::Ineligible(_) | InSyncRefusal::WithoutLeader = refusal {
                led.partition.refused(epoch);
            }
        }
    }

    fn changes(&self) -> Option<(RegisteredBroker, Vec<InSyncChange>)> {
        let image = self.shard.image();
        let ours = image.brokers.get(&self.shard.broker)?;
        let ours = RegisteredBroker {
            id: ours.id,
            epoch: ours.epoch,
        };
        let now = self.shard.io.now();
        let lag_ms_max = lag_ms_max(&image, self.shard.broker);
        self.update_led(now);
        let mut led = self.led.borrow_mut();
        self.note_who_catches_up(led.values(), &image, now);
        let handles_slow = self.review_speeds(led.values(), &image, now);
        let (mut changes, mut at_rest) = (Vec::new(), Vec::new());
        for (key, led) in led.iter_mut() {
            let partition = &led.partition;
            let Some((epoch_start, partition_epoch)) = partition.leader().led_since() else {
                continue;
            };
            if let Some(successor) = partition.verification().successor() {
                if partition.deletion().awaits_deletion_by(successor) {
                    continue;
                }
                changes.push(InSyncChange {
                    topic: key.topic,
                    partition: key.partition as u32,
                    leader_epoch: led.epoch,
                    partition_epoch,
                    in_sync: vec![self.connected_process(successor, &image)],
                });
                continue;
            }
            let standing = Standing {
                log_end: partition.log_end(),
                high_watermark: partition.high_watermark(),
                epoch_start,
                write_caching: partition.write_caching(),
            };
            let lags = &mut led.lags;
            let wanted = partition
                .leader()
                .with_followers(|known| lags.review(known, standing, now, lag_ms_max));
            let mut wanted = wanted.flatten();
            partition.leader().set_resigning(false);
            if handles_slow && let Some(topic) = self.shard.partitions.topic_with_id(key.topic) {
                let review = Review {
                    partition,
                    lags,
                    image: &image,
                    min_isr: topic.config.min_insync_replicas as usize,
                    now,
                    confirmed_at: self.shard.partitions.lease.confirmed_at(),
                    resignation: &led.resignation,
                };
                if let Some(successors) = self.slow.adjust(&review, &mut wanted) {
                    let records = successors.iter().filter_map(|id| image.brokers.get(id));
                    changes.push(InSyncChange {
                        topic: key.topic,
                        partition: key.partition as u32,
                        leader_epoch: led.epoch,
                        partition_epoch,
                        in_sync: records
                            .map(|it| RegisteredBroker {
                                id: it.id,
                                epoch: it.epoch,
                            })
                            .collect(),
                    });
                    continue;
                }
            }
            let Some(wanted) = wanted else {
                if partition
                    .leader()
                    .with_followers(|known| is_settled(known, standing))
                    == Some(true)
                    && !partition.has_blocked_appends()
                {
                    at_rest.push(*key);
                }
                continue;
            };
            invariants::proposing(partition, standing, &wanted);
            let topic = self.shard.partitions.topic_with_id(key.topic);
            let is_pressing = !topic
                .is_some_and(|topic| self.shard.partitions.min_isr.is_met(&topic, key.partition));
            // Another process under its id may lack what this one had (KIP-903), and has not said anything yet. Nor has one that ended said so.
            let may_join = |id: &BrokerId| {
                let known = self.brokers.borrow();
                let (Some(known), Some(broker)) = (known.get(id), image.brokers.get(id)) else {
                    return false;
                };
                !broker.fenced
                    && !broker.shutting_down
                    && known.answered.borrow().get(&known.shard_of(*key))
                        == Some(&broker.incarnation)
                    && partition.deletion().has_followed_deletions(*id)
                    && (is_pressing || known.has_caught_up(now))
            };
            let joining = wanted.joining.iter().copied();
            let joining: Vec<_> = joining.filter(may_join).collect();
            let stays = |id: &BrokerId| !wanted.joining.contains(id) || joining.contains(id);
            partition.leader().keep_only(&wanted.in_sync);
            let members = wanted.in_sync.into_iter().filter(stays);
            let members = members.filter_map(|id| {
                let epoch = image.brokers.get(&id)?.epoch;
                Some(RegisteredBroker { id, epoch })
            });
            let members: Vec<_> = std::iter::once(ours).chain(members).collect();
            let in_sync =
                |known: &Watermark| known.followers().iter().filter(|it| it.in_sync).count();
            if joining.is_empty()
                && partition.leader().with_followers(in_sync) == Some(members.len() - 1)
            {
                continue;
            }
            // From now on they count: the control plane may have them in the set before this broker hears of it.
            partition.leader().propose(&joining);
            let brokers = self.brokers.borrow();
            let senders = joining
                .iter()
                .filter_map(|id| brokers.get(id)?.sender_of(*key));
            senders.for_each(|sender| sender.hurry(*key));
            changes.push(InSyncChange {
                topic: key.topic,
                partition: key.partition as u32,
                leader_epoch: led.epoch,
                partition_epoch,
                in_sync: members,
            });
        }
        self.show_lags(led.values(), now);
        for (key, led) in at_rest.iter().filter_map(|key| led.remove_entry(key)) {
            led.partition.worklists().taken(Task::Isr);
            self.resting.borrow_mut().insert(key, led);
        }
        (!changes.is_empty()).then_some((ours, changes))
    }

    /// Returns whether any broker may be slow or unreachable.
    fn review_speeds<'a>(
        &self,
        led: impl Iterator<Item = &'a Led<I>>,
        image: &MetadataImage,
        now: Instant,
    ) -> bool {
        let configs = configs_of_broker(image, self.shard.broker);
        let threshold_ms = broker_value(&configs, REPLICA_SLOW_MS).parse().unwrap_or(0);
        for broker in self.shard.replication.resigned_leaders.take() {
            self.slow.verdicts.borrow_mut().begin_probation(broker, now);
        }
        let active = led.filter(|led| {
            let end = led.partition.log_end();
            let has_grown = led.reviewed_end.replace(end) < end;
            let members =
                |known: &Watermark| known.followers().iter().filter(|it| it.in_sync).count();
            let is_waiting = || {
                led.partition.high_watermark() < end
                    && led.partition.leader().with_followers(members) > Some(1)
            };
            led.lags.iter().count() > 1
                && (has_grown || is_waiting() || led.partition.has_blocked_appends())
        });
        let active = Vec::from_iter(active.map(|led| &led.partition));
        self.slow.review(&active, image, threshold_ms, now);
        self.slow
            .publish(&self.shard.metrics.families.replicas.slow, self.shard.id.0);
        threshold_ms > 0 && self.slow.has_findings()
    }

    /// The registration of the process that this shard replicates to. The controllers refuse the default epoch.
    fn connected_process(&self, id: BrokerId, image: &MetadataImage) -> RegisteredBroker {
        let connected = (self.brokers.borrow().get(&id)).and_then(|it| it.incarnation.get());
        let record = image.brokers.get(&id);
        let record = record.filter(|it| Some(it.incarnation) == connected);
        let epoch = record.map(|it| it.epoch).unwrap_or_default();
        RegisteredBroker { id, epoch }
    }

    fn note_who_catches_up<'a>(
        &self,
        led: impl Iterator<Item = &'a Led<I>>,
        image: &MetadataImage,
        now: Instant,
    ) {
        let mut behind = BTreeMap::new();
        for partition in led.map(|led| &led.partition) {
            let (seen, write_caching) = (partition.high_watermark(), partition.write_caching());
            let lacks = |it: &&Follower| {
                let end = it.stored.map(|stored| stored.end(write_caching));
                !it.in_sync && end.is_none_or(|end| end < seen)
            };
            partition.leader().with_followers(|known| {
                for follower in known.followers().iter().filter(lacks) {
                    *behind.entry(follower.broker).or_default() += 1;
                }
            });
        }
        for (id, broker) in &*self.brokers.borrow() {
            let lives = image.brokers.get(id).is_some_and(|known| !known.fenced);
            let (since, most) = broker.catching_up.get().unwrap_or((now, 0));
            let lacking = behind.get(id).filter(|_| lives);
            let catching_up = lacking.map(|lacking| (since, most.max(*lacking)));
            broker.catching_up.set(catching_up);
        }
    }

    /// Makes visible how far each broker is behind.
    fn show_lags<'a>(&self, led: impl Iterator<Item = &'a Led<I>>, now: Instant) {
        let known = self.brokers.borrow();
        let mut behind: BTreeMap<BrokerId, (u64, u64)> =
            known.keys().map(|id| (*id, (0, 0))).collect();
        for led in led {
            for (broker, end, caught_up) in led.lags.iter() {
                let (bytes, nanos) = behind.entry(broker).or_default();
                *bytes += led.partition.log().bytes_from(end);
                *nanos = now.nanos_since(caught_up).max(*nanos);
            }
        }
        let families = &self.shard.metrics.families.replicas;
        let shard = self.shard.id.0.to_string();
        for (broker, (bytes, nanos)) in behind {
            let labels = [&*broker.to_string(), &shard];
            let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
            families.lag_bytes.with_label_values(&labels).set(bytes);
            let seconds = nanos as f64 / 1e9;
            families.lag_seconds.with_label_values(&labels).set(seconds);
        }
    }
}

impl<I: Io> Broker<I> {
    /// To the shard that has the partition, if there is a stream to it.
    fn sender_of(&self, key: PartitionKey) -> Option<Rc<Sender<I>>> {
        self.senders.borrow().get(self.shard_of(key)).cloned()
    }

    /// The shard that holds the partition, as far as this leader knows.
    fn shard_of(&self, key: PartitionKey) -> usize {
        let default = || self.leader_shard.0 % self.shards.get() as usize;
        let redirected = self.redirected.borrow().get(&key).copied();
        redirected.unwrap_or_else(default)
    }

    /// Whether its replicas may join in-sync sets: none lacks anything, or one does for long.
    fn has_caught_up(&self, now: Instant) -> bool {
        self.catching_up.get().is_none_or(|(since, replicas)| {
            now >= since.after_ms(return_ms(replicas) + JOINING_PUT_OFF_MS_MAX)
        })
    }
}

/// Whether no review can change the ISR until the partition or a stream changes.
fn is_settled(watermark: &Watermark, standing: Standing) -> bool {
    watermark.followers().iter().all(|follower| {
        let end = follower.stored.map(|it| it.end(standing.write_caching));
        follower.in_sync && !follower.proposed && !follower.lagging && end >= Some(standing.log_end)
    })
}

fn lag_ms_max(image: &MetadataImage, broker: BrokerId) -> u64 {
    let configs = configs_of_broker(image, broker);
    let value = broker_value(&configs, "replica.lag.time.max.ms").parse();
    let wanted: u64 = value.expect("a validated config value should be a number");
    // Of a follower of a busy log it is known only that it has what there was at the look before.
    wanted.max(2 * REPLICA_REVIEW_MS)
}

/// A shard that leads no followers has nothing to look at, and sleeps.
async fn review<I: Io>(streams: Rc<Streams<I>>) {
    let io = streams.shard.io.clone();
    loop {
        let seen = streams.leads_more.generation();
        if streams.led.borrow().is_empty()
            && streams.resting.borrow().is_empty()
            && streams.slow.verdicts.borrow().is_empty()
        {
            streams.leads_more.changed_since(seen).await;
        }
        io.sleep_until(io.now().after_ms(REPLICA_REVIEW_MS)).await;
        streams.propose().await;
    }
}

/// Keeps a stream to one shard of a broker open while there is something to send.
async fn keep<I: Io>(
    streams: Rc<Streams<I>>,
    broker: Rc<Broker<I>>,
    sender: Rc<Sender<I>>,
    to_shard: usize,
) {
    let io = streams.shard.io.clone();
    let (failures, peer) = (&streams.failures, Some(broker.id));
    let mut pause_ms = RECONNECT_BACKOFF.ms_min;
    let mut silences: u32 = 0;
    loop {
        if sender.is_idle() {
            // Without further attempts, the entry would outlast the fault.
            streams.slow.unreachable.borrow_mut().remove(&broker.id);
        }
        sender.wanted().await;
        pause_ms = RECONNECT_BACKOFF.next_ms(pause_ms);
        let (shard, purpose) = (&streams.shard, Purpose::Replication);
        match connect::open(shard, broker.id, to_shard, purpose, &streams.dialer).await {
            Ok((_, welcome, _)) if welcome.shards != broker.shards.get() => {
                streams.spread(&broker, welcome.shards);
                continue;
            }
            Ok((stream, welcome, dialed)) => {
                streams.slow.unreachable.borrow_mut().remove(&broker.id);
                broker.incarnation.set(Some(welcome.incarnation));
                (broker.answered.borrow_mut()).insert(to_shard, welcome.incarnation);
                let opened = io.now();
                let memory = streams.shard.replication.frame_memory.clone();
                let link = Link::new(io.clone(), stream, memory, Role::Leader);
                let obsolete = connect::obsolete(shard, broker.id, welcome.incarnation, dialed);
                let watching = select::either(obsolete, failures.watch_recovery(&io, broker.id));
                let patience =
                    2u64.saturating_pow(silences.saturating_sub(SILENCES_WITHOUT_BACKOFF));
                let redirect = |fed: &Fed<I>, to| streams.redirect(&broker, fed, to_shard, to);
                let sending = sender.run(&link, &redirect);
                let error = link.run(patience, select::either(sending, watching)).await;
                let has_lasted = |ms| io.now() >= opened.after_ms(ms);
                silences = match error {
                    StreamError::Silent(seconds)
                        if !has_lasted(seconds * 1000 + SILENCES_FORGOTTEN_MS) =>
                    {
                        silences + 1
                    }
                    _ => 0,
                };
                if has_lasted(STABLE_MS) {
                    pause_ms = RECONNECT_BACKOFF.ms_min;
                }
                failures.failed(io.now(), peer, Cause::of(&error), &error);
            }
            // The broker was removed from the cluster.
            Err(HandshakeError::NoAddress)
                if !streams.shard.image().brokers.contains_key(&broker.id) => {}
            Err(error) => {
                let mut unreachable = streams.slow.unreachable.borrow_mut();
                unreachable.entry(broker.id).or_insert(io.now());
                broker.answered.borrow_mut().remove(&to_shard);
                failures.failed(io.now(), peer, error.cause(), &error);
            }
        }
        io.sleep_until(io.now().after_ms(pause_ms)).await;
    }
}
