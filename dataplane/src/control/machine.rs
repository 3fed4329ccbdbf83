//! What the control link decides: events and the time go in, effects come out.
//!
//! Pure: no clock, no task, no socket, no file. `link.rs` drives it, in the process as in the simulator.
//!
//! ```text
//!   Joining ──registered──> Joined ──may stop──> Stopping ──shards stopped──> Leaving ──goodbye──> End
//!      ^                      │ │
//!      └────unknown there─────┘ └──superseded, refused──> Stopping ──────────────────────────────> End with a reason
//! ```
//! The lease. A broker leads by the metadata, which names the process that it is for; but metadata says nothing to a process that
//! does not run. So every turn of this machine extends the lease by half a session from now, and a machine that finds that it has not
//! run for that long extends nothing until a heartbeat which it sent afterwards was answered, and the shards have the metadata that
//! the leader had at that answer. Heartbeats that nobody answers end nothing: without a majority nobody can take a partition over.
//! While a shard is stuck (`watchdog.rs`) there are no heartbeats and no lease, as if the whole process were. The same holds while
//! the broker is ahead of the controllers (`rollback.rs`).

use super::door::Failure;
pub use super::events::{Beaten, Effect, Event};
use super::failures::Failures;
use super::rollback::{GuardedImage, WATCH_PAUSE_MS};
use super::watchdog::Watchdog;
use crate::io::Instant;
use crate::limits::SHARD_SILENT_MS_MAX;
use crate::shard::calls::message::{Changed, Metadata, Reached};
use control_api::ids::{BrokerEpoch, BrokerId, Incarnation, RegisteredBroker};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{BROKER_HEARTBEAT, BrokerHeartbeat, ControlError, MetadataUpdate};
use std::sync::Arc;

/// How often [`Event::Turn`] is to come.
pub const TURN_MS: u64 = 50;
const HEARTBEAT_PAUSE_MS: u64 = BROKER_HEARTBEAT.as_millis() as u64;
/// Until the first heartbeat's answer says how long a lease is.
const LEASE_MS_UNTOLD: u64 = 500;
const REGISTER_PAUSE_MS: u64 = 200;
/// Metadata that is older than the leader's for longer than this comes from a controller that is cut off.
const BEHIND_MS_MAX: u64 = 3_000;
/// The image on disk may be this much older than the one in memory; what is missing comes again from the control plane.
const STORE_PAUSE_MS: u64 = 500;
/// Another process that is heard for this long under our id is there to stay. The controllers
/// respond with another error while that process is silent, so a longer session does not count.
const REFUSED_MS_MAX: u64 = 10_000;
/// How long a broker that wants to stop waits for its leaderships to be moved.
const SHUTDOWN_MS_MAX: u64 = 5_000;
/// For so long it answers afterwards who leads now. A client that finds nobody where its leader was takes seconds to look elsewhere.
const HAND_OVER_MS: u64 = 500;

/// What the process is to the control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Joining,
    Joined(BrokerEpoch),
    /// The shards are closing their partitions.
    Stopping(Option<BrokerEpoch>),
    Leaving(BrokerEpoch),
    Ended,
}

/// Whether the lease is extended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    /// Not before a heartbeat sent from then on is answered.
    Wanted {
        since: Instant,
    },
    /// Answered: not before the shards have this index.
    Answered {
        index: u64,
    },
    Held,
}

/// How it stands, for those who look on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    pub registered: bool,
    /// Not shown in service by the metadata.
    pub fenced: bool,
    /// A controller answers.
    pub reachable: bool,
    /// What the shards have.
    pub metadata_index: u64,
    /// How far that is behind what the leader had when it was last heard from.
    pub metadata_lag: u64,
    /// How often the image was found not to be the controllers'.
    pub divergences: u64,
    pub shards_stuck: usize,
    /// Halted because the controllers have lost metadata that this broker has.
    pub ahead: bool,
}

#[derive(Clone)]
pub struct Machine {
    broker: BrokerId,
    incarnation: Incarnation,
    copy: GuardedImage,
    /// The image that was on disk, if its level is outdated, until the shards have got it.
    withheld: Option<MetadataImage>,
    standing: Standing,
    confirmation: Confirmation,
    pub(super) lease_ms: u64,
    /// The first registration of this process: metadata that has reached it knows every topic of its earlier lives.
    registered_at: Option<BrokerEpoch>,
    /// The feature levels at which it registered last, and at which that was answered: at a higher one it has more to say of itself.
    registers_at_level: Level,
    registered_at_level: Option<Level>,
    failures: Failures,
    watchdog: Watchdog,
    refused_since: Option<Instant>,
    /// The reason for a failed registration that was logged last.
    logged_refusal: Option<ControlError>,
    /// Why the process stops, if not because it was asked to.
    reason: Option<String>,
    last_turn: Instant,
    /// How far each shard has come.
    reached: Vec<Reached>,
    /// What the leader had at its last answer.
    leader_index: u64,
    /// When that was asked for, until the shards have it too.
    leader_asked: Option<Instant>,
    stored: u64,
    /// What the leader had, and when it should be here too.
    behind: Option<(u64, Instant)>,
    shards_running: usize,
    pub(super) wants_shutdown: bool,
    reachable: bool,
    register_at: Due,
    beat_at: Due,
    watch_at: Due,
    store_at: Due,
    shutdown_at: Due,
    effects: Vec<Effect>,
}

/// When to do something next; nothing while it is under way or not wanted.
type Due = Option<Instant>;

impl Machine {
    /// `stored` is the image that was on disk at the start.
    pub fn new(
        broker: BrokerId,
        incarnation: Incarnation,
        stored: MetadataImage,
        shards: usize,
        now: Instant,
    ) -> Machine {
        Machine {
            broker,
            incarnation,
            stored: stored.index,
            withheld: stored.feature_level.is_outdated().then(|| stored.clone()),
            copy: GuardedImage::new(stored, now),
            standing: Standing::Joining,
            confirmation: Confirmation::Wanted { since: now },
            lease_ms: LEASE_MS_UNTOLD,
            registered_at: None,
            registers_at_level: Level::FIRST,
            registered_at_level: None,
            failures: Failures::default(),
            watchdog: Watchdog::new(shards, now),
            refused_since: None,
            logged_refusal: None,
            reason: None,
            last_turn: now,
            reached: vec![Reached::default(); shards],
            leader_index: 0,
            leader_asked: None,
            behind: None,
            shards_running: shards,
            wants_shutdown: false,
            reachable: true,
            register_at: Some(now),
            beat_at: None,
            watch_at: None,
            store_at: Some(now.after_ms(STORE_PAUSE_MS)),
            shutdown_at: None,
            effects: vec![Effect::Publish],
        }
    }

    pub fn image(&self) -> &Arc<MetadataImage> {
        self.copy.image()
    }

    pub fn view(&self) -> View {
        View {
            registered: matches!(
                self.standing,
                Standing::Joined(_) | Standing::Stopping(Some(_))
            ),
            fenced: !self.is_registered(),
            reachable: self.reachable && self.registered_at.is_some(),
            metadata_index: self.applied(),
            metadata_lag: self.leader_index.saturating_sub(self.applied()),
            divergences: self.copy.divergences(),
            shards_stuck: self.watchdog.stuck(),
            ahead: self.copy.is_halted(),
        }
    }

    /// At which it speaks to controllers.
    fn level(&self) -> Level {
        self.image().feature_level.max(Level::FIRST)
    }

    /// What every shard acts by.
    pub(super) fn applied(&self) -> u64 {
        let applied = self.reached.iter().map(|shard| shard.applied);
        applied.min().unwrap_or_default()
    }

    /// What every shard has all logs open for.
    pub(super) fn served(&self) -> u64 {
        let served = self.reached.iter().map(|shard| shard.served);
        served.min().unwrap_or_default()
    }

    /// What the shards are to know now, in order. They never see an outdated feature level, so
    /// until it is raised they open no log, and the controllers leave this broker fenced.
    pub fn publications(&mut self) -> Vec<Metadata> {
        if self.image().feature_level.is_outdated() {
            return Vec::new();
        }
        // The first metadata tells a shard which logs it must find on its disk.
        let stored = self.withheld.take().map(|stored| Metadata {
            image: Arc::new(MetadataImage {
                feature_level: Level::SERVING_MIN,
                ..stored
            }),
            changed: Changed::Everything,
            deleted: Vec::new(),
            complete: false,
            registered: false,
            registration: None,
        });
        stored.into_iter().chain([self.publication()]).collect()
    }

    /// False while the metadata is withheld from the shards, which have then opened no log.
    pub(super) fn has_published(&self) -> bool {
        !self.image().feature_level.is_outdated() && self.withheld.is_none()
    }

    pub(super) fn publication(&mut self) -> Metadata {
        let (changed, deleted) = self.copy.take_changes();
        let index = self.image().index;
        Metadata {
            image: self.image().clone(),
            changed,
            deleted,
            complete: self
                .registered_at
                .is_some_and(|registered| self.copy.is_followed() && index >= registered.0),
            registered: self.is_registered(),
            registration: (self.image().brokers.get(&self.broker))
                .filter(|own| own.incarnation == self.incarnation)
                .map(|own| own.epoch),
        }
    }

    /// Takes one event and returns what is to be done.
    pub fn step(&mut self, now: Instant, event: Event) -> Vec<Effect> {
        if self.standing == Standing::Ended {
            return Vec::new();
        }
        self.look_at_clock(now);
        let was_halted = self.copy.is_halted();
        match event {
            Event::Turn => {}
            Event::Registered(answer) => self.registered(now, answer),
            Event::Beat { goodbye: true, .. } => self.end(),
            Event::Beat { .. } if was_halted => {}
            Event::Beat { sent, answer, .. } => self.beaten(now, sent, answer),
            Event::Update(update) => self.take(now, update),
            Event::StreamEnded => self.watch_at = Some(now.after_ms(WATCH_PAUSE_MS)),
            Event::Reached(shard, reached) => self.reached[shard.0] = reached,
            Event::Pulse(shard) => self.watchdog.heard(shard, now),
            Event::Failed(partition) => self.failures.add(partition, now),
            Event::FailedLogRemoved(partition) => self.failures.remove(partition),
            Event::ToldFailures {
                epoch,
                partitions,
                heard,
            } => {
                if self.standing_epoch() == Some(epoch) {
                    self.failures.told(&partitions, heard, now);
                }
            }
            Event::Stored(index) => {
                self.stored = index.unwrap_or(self.stored);
                self.store_at = Some(now.after_ms(STORE_PAUSE_MS));
            }
            Event::WantsShutdown => self.want_shutdown(now),
            Event::ShardStopped => self.shard_stopped(),
        }
        if self.copy.is_halted() != was_halted {
            self.halt_or_resume(now);
        }
        self.copy.report(now);
        self.extend_lease(now);
        self.do_what_is_due(now);
        std::mem::take(&mut self.effects)
    }

    /// Notices that this process did not run while its lease ended, or that a shard does not.
    fn look_at_clock(&mut self, now: Instant) {
        if now > self.last_turn.after_ms(self.lease_ms) {
            if self.confirmation == Confirmation::Held {
                tracing::warn!(
                    "this process was paused for longer than its lease; until a controller confirms its registration, only partitions with an in-sync follower accept appends"
                );
            }
            // The lease has expired by itself. It is not revoked, so replicated appends continue.
            self.confirmation = Confirmation::Wanted { since: now };
        }
        // A long session's lease outlasts a pause after which the shards would count as stuck.
        let pause_ms_max = self.lease_ms.min(SHARD_SILENT_MS_MAX / 2);
        if now > self.last_turn.after_ms(pause_ms_max) {
            self.watchdog.excuse(now);
        }
        self.last_turn = now;
        // Shards that were told to stop fall silent.
        let serves = matches!(self.standing, Standing::Joining | Standing::Joined(_));
        if serves && self.watchdog.look(now) {
            self.want_confirmation(now);
        }
    }

    fn extend_lease(&mut self, now: Instant) {
        if let Confirmation::Answered { index } = self.confirmation
            && self.applied() >= index
        {
            self.confirmation = Confirmation::Held;
        }
        if self.confirmation == Confirmation::Held {
            let end = now.after_ms(self.lease_ms);
            self.effects.push(Effect::LeaseUntil(end));
        }
        if self.applied() >= self.leader_index
            && let Some(asked) = self.leader_asked.take()
        {
            self.effects.push(Effect::Confirmed(asked));
        }
    }

    fn want_confirmation(&mut self, now: Instant) {
        self.confirmation = Confirmation::Wanted { since: now };
        self.effects.push(Effect::LeaseUntil(Instant(0)));
    }

    fn do_what_is_due(&mut self, now: Instant) {
        let is_due = |due: &mut Due| due.take_if(|at| *at <= now).is_some();
        self.say_more(now);
        if is_due(&mut self.register_at) {
            self.registers_at_level = self.level();
            self.effects.push(Effect::Register);
        }
        if self.watchdog.stuck() == 0
            && !self.copy.is_halted()
            && is_due(&mut self.beat_at)
            && let Some(beat) = self.heartbeat(false)
        {
            self.effects.push(Effect::Beat(beat));
        }
        if self.behind.is_some_and(|(_, until)| until <= now) {
            tracing::warn!("the controller serving metadata is lagging; switching to another one");
            self.behind = None;
            self.watch_at = Some(now);
        }
        if is_due(&mut self.watch_at) {
            self.effects.push(Effect::Watch(self.copy.begin_stream()));
        }
        if self.image().index != self.stored && self.has_published() && is_due(&mut self.store_at) {
            self.effects.push(Effect::Store(self.image().clone()));
        }
        if is_due(&mut self.shutdown_at) {
            self.stop();
        }
    }

    /// What belongs to a higher level than it has registered at: what it would have said then, and what has failed.
    fn say_more(&mut self, now: Instant) {
        let Standing::Joined(epoch) = self.standing else {
            return;
        };
        let level = self.level();
        // Unless that is under way already.
        let answered = self.registered_at_level == Some(self.registers_at_level);
        if answered && self.registers_at_level < level {
            self.register_at = Some(now);
        }
        if let Some(partitions) = self.failures.next(now) {
            let id = self.broker;
            let broker = RegisteredBroker { id, epoch };
            self.effects
                .push(Effect::TellFailures { broker, partitions });
        }
    }

    fn registered(&mut self, now: Instant, answer: Result<BrokerEpoch, Failure>) {
        match self.standing {
            Standing::Joining => {}
            Standing::Joined(_) if answer.is_err() => {
                self.register_at = Some(now.after_ms(REGISTER_PAUSE_MS));
                return;
            }
            Standing::Joined(_) => {}
            Standing::Stopping(_) | Standing::Leaving(_) | Standing::Ended => return,
        }
        let error = match answer {
            Ok(epoch) => return self.join(now, epoch),
            Err(Failure::Refused(error)) => error,
            Err(Failure::Unreachable) => ControlError::Unavailable,
        };
        self.register_at = Some(now.after_ms(REGISTER_PAUSE_MS));
        match &error {
            ControlError::DuplicateBroker => {
                let since = *self.refused_since.get_or_insert(now);
                if since == now {
                    tracing::warn!(
                        "another process is registered with this broker id; waiting for its session to expire"
                    );
                } else if now >= since.after_ms(REFUSED_MS_MAX) {
                    self.give_up(now, "another process with this broker id is still running");
                }
                return;
            }
            ControlError::WrongCluster(own) => {
                let reason = format!(
                    "cluster id mismatch: the data directory belongs to cluster {own}, and the controllers to another; check \
                     --controllers and --data"
                );
                self.give_up(now, &reason);
            }
            // It would serve its stored metadata to clients that still bootstrap from it.
            ControlError::RemovedBroker => {
                let reason = format!(
                    "broker {0} was removed from the cluster; to let it join again, run `millrace brokers admit {0}`",
                    self.broker
                );
                self.give_up(now, &reason);
            }
            // Its metadata would be in a form that this program does not know.
            ControlError::UnsupportedLevel(reason) => self.give_up(now, reason),
            other => {
                let was_reachable = std::mem::replace(&mut self.reachable, false);
                let logged = self.logged_refusal.replace(other.without_text());
                if was_reachable || logged != self.logged_refusal {
                    tracing::warn!(reason = %other, "cannot register with the controller quorum; retrying");
                }
            }
        }
        self.refused_since = None;
    }

    fn join(&mut self, now: Instant, epoch: BrokerEpoch) {
        tracing::info!(epoch = epoch.0, "registered with the controller quorum");
        self.reachable = true;
        self.refused_since = None;
        self.copy.registered(now, epoch);
        self.standing = Standing::Joined(epoch);
        self.registered_at_level = Some(self.registers_at_level);
        self.failures.tell_all(now);
        self.beat_at = Some(now);
        // From then on it is sure that these controllers are of this broker's cluster: another one's metadata would lack every topic.
        if self.registered_at.replace(epoch).is_none() {
            self.watch_at = Some(now);
            self.effects.push(Effect::Publish);
        }
    }

    fn beaten(&mut self, now: Instant, sent: Instant, answer: Result<Beaten, Failure>) {
        if !matches!(self.standing, Standing::Leaving(_)) {
            self.beat_at = Some(sent.after_ms(HEARTBEAT_PAUSE_MS.min(self.lease_ms / 2)));
        }
        match answer {
            Ok(beaten) => self.confirm(now, sent, beaten),
            Err(Failure::Refused(ControlError::StaleBrokerEpoch)) => self.stale(now),
            Err(Failure::Refused(ControlError::UnknownBroker)) => self.join_again(now),
            Err(Failure::Refused(_) | Failure::Unreachable) => {
                if std::mem::replace(&mut self.reachable, false) {
                    tracing::warn!(
                        "controller quorum unreachable; still serving the partitions this broker leads"
                    );
                }
            }
        }
    }

    fn confirm(&mut self, now: Instant, sent: Instant, beaten: Beaten) {
        if !std::mem::replace(&mut self.reachable, true) {
            tracing::info!("controller quorum reachable again");
        }
        self.refused_since = None;
        self.lease_ms = u64::from(beaten.lease_ms);
        self.leader_index = beaten.metadata_index;
        self.leader_asked = Some(sent);
        if self.image().index < beaten.metadata_index {
            self.behind
                .get_or_insert((beaten.metadata_index, now.after_ms(BEHIND_MS_MAX)));
        }
        match self.confirmation {
            Confirmation::Wanted { since }
                if sent >= since && !beaten.fenced && self.reason.is_none() =>
            {
                let index = beaten.metadata_index;
                self.confirmation = Confirmation::Answered { index };
            }
            Confirmation::Wanted { .. } | Confirmation::Answered { .. } | Confirmation::Held => {}
        }
        if beaten.may_shut_down && self.wants_shutdown {
            self.hand_over(now);
        }
    }

    fn join_again(&mut self, now: Instant) {
        if let Standing::Joined(_) = self.standing {
            tracing::warn!(
                "the controllers may not have this broker's registration; registering again"
            );
            self.standing = Standing::Joining;
            self.want_confirmation(now);
            self.beat_at = None;
            self.register_at = Some(now);
        }
    }

    fn take(&mut self, now: Instant, update: MetadataUpdate) {
        // A halted broker's epoch may be of another log, and cannot be compared with those in the image.
        let ours = self.standing_epoch().filter(|_| !self.copy.is_halted());
        let outcome = self.copy.take(now, update);
        if let Some(ms) = outcome.watch_after_ms {
            self.watch_at = Some(now.after_ms(ms));
        }
        if !outcome.changed {
            return;
        }
        let here = self.image().index;
        self.behind = self.behind.take_if(|(index, _)| here < *index);
        self.effects.push(Effect::Publish);
        let own = self.image().brokers.get(&self.broker);
        if own.is_some_and(|own| {
            own.incarnation != self.incarnation && ours.is_some_and(|ours| own.epoch > ours)
        }) {
            self.superseded(now);
        }
    }

    /// A registration with the controllers that were behind does not count, so a broker that resumes registers again.
    fn halt_or_resume(&mut self, now: Instant) {
        self.want_confirmation(now);
        self.behind = None;
        self.effects.push(Effect::Publish);
        if !self.copy.is_halted() {
            self.registered_at = None;
            self.join_again(now);
        }
    }

    /// The controllers have a later process of this broker, or an earlier one if they were restored. The metadata shows which.
    fn stale(&mut self, now: Instant) {
        self.want_confirmation(now);
        let since = *self.refused_since.get_or_insert(now);
        if now >= since.after_ms(REFUSED_MS_MAX) {
            self.superseded(now);
        }
    }

    /// Whether the image shows this very process in service.
    fn is_registered(&self) -> bool {
        let own = self.image().brokers.get(&self.broker);
        own.is_some_and(|own| own.incarnation == self.incarnation && !own.fenced)
            && !self.copy.is_halted()
    }

    fn superseded(&mut self, now: Instant) {
        self.give_up(now, "another process has taken over this broker id");
    }

    /// Stops for good, because this process has no right to its partitions.
    fn give_up(&mut self, now: Instant, reason: &str) {
        if self.reason.is_none() {
            let reason = format!("stopping broker {}: {reason}", self.broker);
            tracing::error!("{reason}");
            self.reason = Some(reason);
        }
        self.want_confirmation(now);
        self.stop();
    }

    fn want_shutdown(&mut self, now: Instant) {
        self.wants_shutdown = true;
        self.shutdown_at = Some(now.after_ms(SHUTDOWN_MS_MAX));
        self.beat_at = self.beat_at.map(|_| now);
        if self.standing == Standing::Joining || self.copy.is_halted() {
            self.stop();
        }
    }

    /// Others lead by now what they can, and clients are to hear of it here. Later answers to heartbeats do not put the end off.
    fn hand_over(&mut self, now: Instant) {
        let is_alone = (self.image().live_brokers()).all(|live| live.id == self.broker);
        if is_alone {
            return self.stop();
        }
        let end = now.after_ms(HAND_OVER_MS);
        self.shutdown_at = self.shutdown_at.map(|at| at.min(end));
    }

    fn stop(&mut self) {
        let epoch = match self.standing {
            Standing::Joining => None,
            Standing::Joined(epoch) => Some(epoch),
            Standing::Stopping(_) | Standing::Leaving(_) | Standing::Ended => return,
        };
        self.standing = Standing::Stopping(epoch);
        self.register_at = None;
        self.shutdown_at = None;
        self.effects.push(Effect::StopShards);
    }

    fn shard_stopped(&mut self) {
        self.shards_running -= 1;
        let Standing::Stopping(epoch) = self.standing else {
            return;
        };
        if self.shards_running > 0 {
            return;
        }
        self.beat_at = None;
        match epoch.filter(|_| self.reason.is_none()) {
            // Says goodbye, so that no one waits for the session to end; which it does by itself if no controller hears this.
            Some(epoch) => {
                let goodbye = self.heartbeat(true);
                self.standing = Standing::Leaving(epoch);
                self.effects.extend(goodbye.map(Effect::Beat));
            }
            None => self.end(),
        }
    }

    fn end(&mut self) {
        self.standing = Standing::Ended;
        let result = self.reason.take().map_or(Ok(()), Err);
        self.effects.push(Effect::End(result));
    }

    fn standing_epoch(&self) -> Option<BrokerEpoch> {
        match self.standing {
            Standing::Joined(epoch) | Standing::Leaving(epoch) => Some(epoch),
            Standing::Stopping(epoch) => epoch,
            Standing::Joining | Standing::Ended => None,
        }
    }

    fn heartbeat(&self, goodbye: bool) -> Option<BrokerHeartbeat> {
        let epoch = self.standing_epoch()?;
        // It is put in service for what it claims, and what it has to say of itself may be against that.
        let has_said_all = self.registered_at_level >= Some(self.level());
        Some(BrokerHeartbeat {
            id: self.broker,
            epoch,
            metadata_index: if has_said_all { self.served() } else { 0 },
            wants_shutdown: self.wants_shutdown,
            goodbye,
            // The link sets these when it sends the heartbeat.
            clock_ms: None,
            refuses_acls: false,
            round_trip_micros: 0,
        })
    }
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
