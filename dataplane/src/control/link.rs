//! The control link: drives the [`Machine`] and carries what goes between it, the shards and the controllers. It decides nothing.
//!
//! It runs on a thread of its own with tokio, or in the simulator: what differs between them is behind the [`Door`].

use super::catch_up::CatchUp;
use super::checkpointer::Checkpointer;
use super::door::{Door, Failure};
use super::machine::{Effect, Event, Machine, TURN_MS};
use super::metrics::LinkMetrics;
use crate::io::{ClusterClock, Instant, Io};
use crate::limits::INBOX_FULL_PAUSE_MS;
use crate::partition::admission::lease::{Lease, needs_peers};
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::mesh::{Receiver, Sender};
use crate::shard::calls::message::{ControlMessage, Message, Metadata};
use crate::shard::calls::question::Reply;
use crate::task::backoff::Backoff;
use crate::task::event::Event as Signal;
use crate::task::select;
use control_api::calls::{
    DescribeReplicaHealth, Heartbeat, PartitionsFailed, RegisterBroker, Registration,
    ReportUnflushed, SetEndpoints,
};
use control_api::clock::ClockBounds;
use control_api::ids::{Position, RegisteredBroker, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{BrokerHeartbeat, BrokerRegistration, ControlError, Request, Response};
use control_api::replica_health::{FINAL_SEQUENCE, UnflushedReport};
use control_api::security::Endpoint;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How long a broker that stops waits for the controllers to take its last disk generation.
const LAST_REPORT_MS_MAX: u64 = 300;
/// The same for its final log ends.
const FINAL_REPORTS_MS_MAX: u64 = 1_000;
/// Before a stopping leader is replaced, followers get this long to copy `acks=1` records.
const DRAIN_MS: u64 = 100;
/// A log that does not open delays the storing of metadata this long at most.
const OPENING_WAIT_MS_MAX: u64 = 30_000;
/// How often a broker that is catching up asks the controllers whether its leaders have failed.
const FAILED_LEADERS_CHECK_MS: u64 = 5_000;
/// How often a call without a response checks whether this broker was replaced.
const REPLACED_CHECK_MS: u64 = 500;
const DIRECTORY_CHECK_MS: u64 = 1_000;
const OUTDATED_REPORTS: Backoff = Backoff::new(5_000, 60_000);

/// Why the broker has to end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The shards have closed their partitions.
    #[error("{0}")]
    Stopped(String),
    /// The shards still run. The process must exit without another write, because the path may now
    /// lead to other data.
    #[error(
        "{0} was removed, moved or unmounted while the broker ran. Put the data directory back, or start with an empty one to copy the replicas from other brokers"
    )]
    DirectoryLost(String),
}

const UNENFORCED_ACLS: &str = "the cluster has ACLs, and this broker has no authorizer to enforce them; set --authorizer-class-name \
    to `standard`, with the --super-users of the other brokers, or to `none` to let every client do everything";

/// What a broker's link is started with.
pub struct LinkParts<I: Io> {
    pub registration: BrokerRegistration,
    /// The advertised listeners. Empty for the single listener `PLAINTEXT` at the registration's address.
    pub endpoints: Vec<Endpoint>,
    /// The broker stops if the cluster has ACLs, because it would not enforce them.
    pub refuses_acls: bool,
    /// The previous process has lost the records of these topics that it had not flushed.
    pub unflushed_topics: Vec<TopicId>,
    /// The previous process flushed everything before it ended.
    pub follows_clean_stop: bool,
    /// The image that was on disk at the start.
    pub stored: MetadataImage,
    pub shards: Vec<Sender<Message<I>>>,
    pub inbox: Receiver<ControlMessage>,
    pub lease: Lease,
    /// The shards' `Io` reads it.
    pub clock: ClusterClock,
    /// Set while the metadata shows this broker registered and not fenced.
    pub in_service: Arc<AtomicBool>,
    /// The index of the image that is on disk.
    pub stored_index: Arc<AtomicU64>,
    pub metrics: LinkMetrics,
}

pub struct Link<D: Door> {
    door: D,
    registration: BrokerRegistration,
    endpoints: Vec<Endpoint>,
    refuses_acls: bool,
    has_found_acls: Cell<bool>,
    /// Empty once it is reported.
    unflushed_topics: RefCell<Vec<TopicId>>,
    follows_clean_stop: bool,
    /// The index of the previous process's metadata.
    previous_index: u64,
    machine: RefCell<Machine>,
    checkpointer: Checkpointer,
    catch_up: RefCell<CatchUp>,
    shards: Vec<Sender<Message<D::Io>>>,
    lease: Lease,
    clock: ClusterClock,
    in_service: Arc<AtomicBool>,
    stored_index: Arc<AtomicU64>,
    metrics: LinkMetrics,
    /// Changes with the metadata stream that is followed.
    stream: Signal,
    to_publish: Signal,
    /// Reports of final log ends that have no response yet.
    final_reports: Cell<usize>,
    has_drained: Cell<bool>,
    storing: Cell<bool>,
    store_fails: Cell<bool>,
    /// Whether every log that was closed is flushed.
    closed_clean: Cell<bool>,
    /// What the process ends with, once it does.
    ended: RefCell<Option<Result<(), String>>>,
    /// The two above.
    changed: Signal,
}

impl<D: Door> Link<D> {
    /// Serves until the process was told to end and every shard has closed its partitions, or until it must end: then says why.
    pub async fn run(door: D, parts: LinkParts<D::Io>) -> Result<(), LinkError> {
        let checkpointer = Checkpointer::load(&door, parts.shards.len()).await;
        let previous_index = parts.stored.index;
        let machine = Machine::new(
            parts.registration.id,
            parts.registration.incarnation,
            parts.stored,
            parts.shards.len(),
            door.now(),
        );
        door.speak_at(machine.image().feature_level);
        let link = Rc::new(Link {
            door,
            registration: parts.registration,
            endpoints: parts.endpoints,
            refuses_acls: parts.refuses_acls,
            has_found_acls: Cell::new(false),
            unflushed_topics: RefCell::new(parts.unflushed_topics),
            follows_clean_stop: parts.follows_clean_stop,
            previous_index,
            machine: RefCell::new(machine),
            checkpointer,
            catch_up: RefCell::default(),
            shards: parts.shards,
            lease: parts.lease,
            clock: parts.clock,
            in_service: parts.in_service,
            stored_index: parts.stored_index,
            metrics: parts.metrics,
            stream: Signal::default(),
            to_publish: Signal::default(),
            final_reports: Cell::new(0),
            has_drained: Cell::new(false),
            storing: Cell::new(false),
            store_fails: Cell::new(false),
            closed_clean: Cell::new(true),
            ended: RefCell::default(),
            changed: Signal::default(),
        });
        for (index, shard) in link.shards.iter().enumerate() {
            let stored = link.checkpointer.watermarks(ShardId(index));
            link.send(shard, Message::Watermarks(stored)).await;
        }
        let own = link.clone();
        (link.door).spawn(async move { own.checkpointer.run(&own.door).await });
        link.door.spawn(link.clone().take_turns());
        link.door.spawn(link.clone().publish());
        link.door.spawn(link.clone().report_outdated_level());
        link.door.spawn(link.clone().check_failed_leaders());
        link.door.spawn(link.clone().serve_inbox(parts.inbox));
        let stopped = async { link.stopped().await.map_err(LinkError::Stopped) };
        let ended = select::either(stopped, link.watch_directory()).await;
        link.metrics.link_ended();
        ended
    }

    async fn watch_directory(&self) -> Result<(), LinkError> {
        loop {
            self.door.sleep_ms(DIRECTORY_CHECK_MS).await;
            (self.door.check_directory().await).map_err(LinkError::DirectoryLost)?;
        }
    }

    async fn stopped(&self) -> Result<(), String> {
        loop {
            let seen = self.changed.generation();
            if !self.storing.get()
                && let Some(result) = self.ended.take()
            {
                let image = self.machine.borrow().image().clone();
                let has_opened = self.machine.borrow().served() == self.machine.borrow().applied();
                let has_published = self.machine.borrow().has_published();
                if has_opened && has_published {
                    self.store(image).await;
                }
                self.checkpointer.store(&self.door).await;
                let patience = self.door.sleep_ms(LAST_REPORT_MS_MAX);
                select::first(self.checkpointer.report(&self.door), patience).await;
                // Logs that were never opened may still have unflushed records of the last process.
                if self.closed_clean.get() && (has_published || self.follows_clean_stop) {
                    self.mark_disk(false).await;
                }
                if self.has_found_acls.get() {
                    return Err(UNENFORCED_ACLS.to_owned());
                }
                return result;
            }
            self.changed.changed_since(seen).await;
        }
    }

    fn step(self: &Rc<Self>, event: Event) {
        let effects = self.machine.borrow_mut().step(self.door.now(), event);
        effects.into_iter().for_each(|effect| self.perform(effect));
        self.metrics.show(self.machine.borrow().view());
        let machine = self.machine.borrow();
        self.lease
            .review(self.door.now(), machine.lease_ms, machine.wants_shutdown);
    }

    fn perform(self: &Rc<Self>, effect: Effect) {
        let link = self.clone();
        match effect {
            Effect::Register => self.door.spawn(link.register()),
            Effect::TellFailures { broker, partitions } => {
                self.door.spawn(link.tell_failures(broker, partitions));
            }
            Effect::Beat(beat) => self.door.spawn(link.beat(beat)),
            Effect::Watch(from) => {
                self.stream.notify();
                self.door.spawn(link.watch(from, self.stream.generation()));
            }
            Effect::Publish => self.to_publish.notify(),
            Effect::Store(image) => {
                self.storing.set(true);
                self.door.spawn(link.store_in_turn(image));
            }
            Effect::LeaseUntil(end) => self.lease.set_end(end),
            Effect::Confirmed(at) => self.lease.confirm(at, self.door.now()),
            Effect::StopShards => self.door.spawn(async move {
                for shard in &link.shards {
                    link.send(shard, Message::Stop).await;
                }
            }),
            Effect::End(result) => {
                *self.ended.borrow_mut() = Some(result);
                self.changed.notify();
            }
        }
    }

    async fn take_turns(self: Rc<Self>) {
        loop {
            self.step(Event::Turn);
            self.metrics.link_ran(self.door.now());
            self.door.sleep_ms(TURN_MS).await;
        }
    }

    async fn register(self: Rc<Self>) {
        let level = self.machine.borrow().image().feature_level;
        self.door.speak_at(level);
        let request = RegisterBroker(self.registration.clone());
        let answer = match self.door.invoke(request).await {
            Ok(Registration { epoch, .. }) => {
                let id = self.registration.id;
                let completed = self.complete_registration(RegisteredBroker { id, epoch }, level);
                completed.await.map(|()| epoch)
            }
            Err(failure) => Err(failure),
        };
        let has_said_all = answer.is_ok() && level >= Level::SERVING_MIN;
        self.step(Event::Registered(answer));
        if has_said_all && !self.metrics.is_ahead() {
            self.mark_disk(true).await;
        }
    }

    /// The broker is unfenced only after all of these steps. It registers again when it learns of
    /// a higher level.
    async fn complete_registration(
        &self,
        broker: RegisteredBroker,
        level: Level,
    ) -> Result<(), Failure> {
        if level < Level::SERVING_MIN {
            return Ok(());
        }
        self.checkpointer.check(&self.door, broker).await?;
        let topics = self.unflushed_topics.borrow().clone();
        if level >= Level::SAFE_DEFAULTS && !topics.is_empty() {
            let report = UnflushedReport {
                broker,
                topics,
                metadata_index: self.previous_index,
            };
            self.door.invoke(ReportUnflushed(report)).await?;
            self.unflushed_topics.take();
        }
        if !self.endpoints.is_empty() {
            let endpoints = self.endpoints.clone();
            let request = SetEndpoints { broker, endpoints };
            self.door.invoke(request).await?;
        }
        Ok(())
    }

    async fn tell_failures(
        self: Rc<Self>,
        broker: RegisteredBroker,
        partitions: Vec<(TopicId, u32)>,
    ) {
        let request = PartitionsFailed {
            broker,
            partitions: partitions.clone(),
        };
        let answer = self.door.invoke(request).await;
        self.step(Event::ToldFailures {
            epoch: broker.epoch,
            partitions,
            heard: answer.is_ok(),
        });
    }

    /// What cannot be marked is taken for a loss of power at the next start, which costs a replica its place and no data.
    async fn mark_disk(&self, unflushed: bool) {
        if let Err(error) = self.door.mark_disk(unflushed).await {
            tracing::error!(%error, "cannot update boot.id in the data directory, which marks an unclean shutdown");
        }
    }

    async fn beat(self: Rc<Self>, mut beat: BrokerHeartbeat) {
        if beat.wants_shutdown && !beat.goodbye && !self.has_drained.replace(true) {
            self.door.sleep_ms(DRAIN_MS).await;
        }
        // The goodbye ends the leader epochs that the final reports are about.
        let deadline = self.door.now().after_ms(FINAL_REPORTS_MS_MAX);
        while beat.goodbye && self.final_reports.get() > 0 && self.door.now() < deadline {
            self.door.sleep_ms(5).await;
        }
        let sent = self.door.now();
        beat.clock_ms = Some(self.door.host_clock_ms());
        beat.refuses_acls = self.refuses_acls;
        let answer = self.door.invoke(Heartbeat(beat)).await;
        if let Ok(response) = &answer {
            self.update_clock(response.clock, sent);
        }
        if !matches!(answer, Err(Failure::Unreachable)) {
            self.metrics.beaten(self.door.now().nanos_since(sent));
        }
        if answer.as_ref().is_ok_and(|it| !it.fenced) {
            self.lease.continue_support(sent);
        }
        self.step(Event::Beat {
            sent,
            goodbye: beat.goodbye,
            answer,
        });
    }

    fn update_clock(&self, bounds: Option<ClockBounds>, sent: Instant) {
        if let Some(bounds) = bounds {
            return (self.clock).update(bounds, sent.as_ms(), self.door.now().as_ms());
        }
        // The stored image may be older than a raise of the level.
        let machine = self.machine.borrow();
        if !machine.view().fenced && machine.image().feature_level < Level::SAFE_DEFAULTS {
            self.clock.follow_host();
        }
    }

    /// Follows one controller's stream until it ends or another is to be followed.
    async fn watch(self: Rc<Self>, from: Position, stream: u64) {
        let left = self.stream.changed_since(stream);
        select::first(left, self.follow(from, stream)).await;
    }

    async fn follow(self: &Rc<Self>, from: Position, stream: u64) {
        let reason = match self.door.watch(from).await {
            Err(error) => error,
            Ok(mut updates) => loop {
                match self.door.next(&mut updates).await {
                    Ok(update) => self.step(Event::Update(update)),
                    Err(error) => break error,
                }
                if self.stream.generation() != stream {
                    return;
                }
                let level = self.machine.borrow().image().feature_level;
                self.door.speak_at(level);
            },
        };
        tracing::debug!(%reason, "the metadata stream ended; reconnecting");
        self.step(Event::StreamEnded);
    }

    /// Hands the newest metadata to every shard, again and again. While a shard's inbox is full, what comes meanwhile is put together.
    async fn publish(self: Rc<Self>) {
        // That of a signal which was never given.
        let mut seen = 0;
        loop {
            self.to_publish.changed_since(seen).await;
            seen = self.to_publish.generation();
            let publications = self.machine.borrow_mut().publications();
            for metadata in publications {
                self.send_metadata(Arc::new(metadata)).await;
            }
        }
    }

    async fn send_metadata(self: &Rc<Self>, metadata: Arc<Metadata>) {
        let registered = metadata.registered;
        self.lease.set_needs_peers(needs_peers(&metadata.image));
        let has_acls = metadata.complete && !metadata.image.security.acls.is_empty();
        if has_acls && self.refuses_acls && !self.has_found_acls.replace(true) {
            tracing::error!("stopping: {UNENFORCED_ACLS}");
            self.step(Event::WantsShutdown);
        }
        // In this order, a probe never combines an unfenced broker with the count of a fenced one.
        self.in_service.fetch_and(registered, Ordering::AcqRel);
        self.update_catch_up();
        self.in_service.store(registered, Ordering::Release);
        for shard in &self.shards {
            self.send(shard, Message::Metadata(metadata.clone())).await;
        }
    }

    /// After a full stop the level is raised within seconds, so only a longer wait is an error.
    async fn report_outdated_level(self: Rc<Self>) {
        for reports in 0.. {
            self.door.sleep_ms(OUTDATED_REPORTS.nth_ms(reports)).await;
            let level = self.machine.borrow().image().feature_level;
            if level >= Level::SERVING_MIN {
                return;
            }
            if level.is_outdated() {
                tracing::error!(
                    "this broker stays fenced, because the cluster is at feature level {level} and it serves from level {} on. `millrace status` names the processes that must be upgraded first (docs/operate/upgrade.md)",
                    Level::SERVING_MIN
                );
            }
        }
    }

    fn update_catch_up(&self) {
        let (machine, mut catch_up) = (self.machine.borrow(), self.catch_up.borrow_mut());
        let replicas =
            catch_up.update(machine.image(), self.registration.id, machine.view().fenced);
        self.metrics.show_catching_up(replicas);
    }

    async fn check_failed_leaders(self: Rc<Self>) {
        loop {
            self.door.sleep_ms(FAILED_LEADERS_CHECK_MS).await;
            if !self.catch_up.borrow().has_pending() {
                continue;
            }
            // The heartbeats report unreachable controllers.
            if let Ok(health) = self.door.invoke(DescribeReplicaHealth(None)).await {
                self.catch_up.borrow_mut().set_health(health);
                self.update_catch_up();
            }
        }
    }

    async fn store_in_turn(self: Rc<Self>, image: Arc<MetadataImage>) {
        let index = image.index;
        let stored = self.await_directories(index).await && self.store(image).await;
        if stored {
            self.stored_index.store(index, Ordering::Release);
        }
        self.storing.set(false);
        self.changed.notify();
        self.step(Event::Stored(stored.then_some(index)));
    }

    /// The next process takes a replica that is in the stored image and has no directory for lost, so an image is stored only after its
    /// logs were opened. False if the process ends first.
    async fn await_directories(&self, index: u64) -> bool {
        let deadline = self.door.now().after_ms(OPENING_WAIT_MS_MAX);
        while self.machine.borrow().served() < index && self.door.now() < deadline {
            if self.ended.borrow().is_some() {
                return false;
            }
            self.door.sleep_ms(TURN_MS).await;
        }
        true
    }

    /// Whether it went well.
    async fn store(&self, image: Arc<MetadataImage>) -> bool {
        let stored = self.door.store(image).await;
        let was_failing = self.store_fails.replace(stored.is_err());
        if let (Err(error), false) = (&stored, was_failing) {
            tracing::error!(%error, "cannot store the metadata; retrying");
        }
        stored.is_ok()
    }

    async fn serve_inbox(self: Rc<Self>, inbox: Receiver<ControlMessage>) {
        loop {
            match inbox.receive().await {
                ControlMessage::Call {
                    from,
                    call,
                    request,
                } => {
                    let is_final = matches!(&request, Request::ReportReplicas(it) if it.sequence == FINAL_SEQUENCE);
                    self.final_reports
                        .update(|count| count + usize::from(is_final));
                    let link = self.clone();
                    self.door.spawn(async move {
                        let answer = link.forward(request).await;
                        link.final_reports
                            .update(|count| count - usize::from(is_final));
                        let message = Message::Reply(Reply::Control(call, answer));
                        link.send(&link.shards[from.0], message).await;
                    });
                }
                ControlMessage::Stopped { clean } => {
                    self.closed_clean.set(self.closed_clean.get() && clean);
                    self.step(Event::ShardStopped);
                }
                ControlMessage::Failed(partition) => self.step(Event::Failed(partition)),
                ControlMessage::FailedLogRemoved(partition) => {
                    self.step(Event::FailedLogRemoved(partition))
                }
                ControlMessage::Reached(shard, reached) => {
                    self.step(Event::Reached(shard, reached));
                }
                ControlMessage::Watermarks(shard, watermarks) => {
                    self.checkpointer.set_watermarks(shard, watermarks);
                }
                ControlMessage::StoreWatermarks(from, call) => {
                    let link = self.clone();
                    self.door.spawn(async move {
                        link.checkpointer.store(&link.door).await;
                        let reply = Reply::Control(call, Ok(Response::Done(Vec::new())));
                        link.send(&link.shards[from.0], Message::Reply(reply)).await;
                    });
                }
                ControlMessage::Pulse(shard) => self.step(Event::Pulse(shard)),
                ControlMessage::ShutDown => self.step(Event::WantsShutdown),
            }
        }
    }

    /// Sends a shard's request to the controllers.
    async fn forward(&self, request: Request) -> Result<Response, ControlError> {
        // Controllers that are behind would respond from metadata and offsets that are out of date.
        if self.metrics.is_ahead() {
            return Err(ControlError::Unavailable);
        }
        // A controller of an earlier release would close the connection, and the call would be repeated until its deadline.
        let level = self.machine.borrow().image().feature_level;
        if (Level::FIRST..request.level()).contains(&level) {
            return Err(ControlError::UnsupportedVersion);
        }
        let response = select::either(self.door.call(request), self.fail_once_replaced()).await;
        response.map_err(|failure| match failure {
            Failure::Refused(refusal) => refusal,
            Failure::Unreachable => ControlError::Unavailable,
        })
    }

    /// A broker that was replaced while cut off must let its clients go to the new coordinator.
    async fn fail_once_replaced(&self) -> Result<Response, Failure> {
        // Even the short pause keeps callers that retry from spinning.
        let pause_ms = if self.lease.is_replaced() {
            TURN_MS
        } else {
            REPLACED_CHECK_MS
        };
        loop {
            self.door.sleep_ms(pause_ms).await;
            if self.lease.is_replaced() {
                return Err(Failure::Unreachable);
            }
        }
    }

    /// Sends to a shard, waiting while its inbox is full.
    async fn send(&self, shard: &Sender<Message<D::Io>>, message: Message<D::Io>) {
        let pause = || self.door.sleep_ms(INBOX_FULL_PAUSE_MS);
        shard.send(message, pause).await;
    }
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
