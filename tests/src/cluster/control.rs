//! The control plane as brokers see it: the real handlers and state machines, without tokio or Raft.
//!
//! One of them stands for all controllers. What Raft keeps is kept, in one log; what it does not promise is drawn by the door: who leads
//! changes, requests are lost, come late and come twice.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use control_api::balancing::DiskUse;
use control_api::calls::Reply;
use control_api::ids::{BrokerId, Incarnation, Position, TopicId};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::level::Level;
use control_api::message::{ControlError, MetadataUpdate, Request, Response};
use controlplane::backup::backup_file::QuorumStates;
use controlplane::backup::restore::snapshot::Restored;
use controlplane::brokers::history::{History, Next};
use controlplane::command::{MetaCommand, OffsetsCommand, RegisteredBroker};
use controlplane::handlers::{HandlerConfig, HandlerState, PageLimits};
use controlplane::meta::MetaState;
use controlplane::offsets::OffsetsState;
use dataplane::io::Instant;
use dataplane::task::event::Event;

use crate::sim::SimOptions;

mod backend;

pub const SESSION_MS: u64 = 1_000;
pub const CLOCK_JUMP_HOLD_MS: u64 = 3_000;

/// A simulated disk without a limit has no size to report.
const UNLIMITED_DISK: DiskUse = DiskUse {
    capacity: 1 << 50,
    used: 0,
};

const SMALL_MEMORY_BYTES: usize = 2 << 20;

const HANDLER_CONFIG: HandlerConfig = HandlerConfig {
    node: 1,
    session_timeout: Duration::from_millis(SESSION_MS),
    clock_jump_hold: Duration::from_millis(CLOCK_JUMP_HOLD_MS),
    memory_bytes: 1 << 30,
    // Small enough that replies span pages.
    pages: PageLimits {
        groups: 3,
        group_bytes: 500,
        transaction_bytes: 500,
    },
};

/// Sees every command that was applied, what it answered and the state that it came to.
pub type Witness = Box<dyn FnMut(&MetaCommand, &Response, &MetaState)>;

/// One way between a broker and the controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    FromBroker,
    ToBroker,
}

pub struct ControlPlane {
    meta: MetaState,
    pub offsets: OffsetsState,
    /// Where the log ends.
    last: Position,
    /// Decides how a broker goes on.
    history: History,
    /// What each entry changed.
    changes: Vec<(Position, Vec<MetadataEvent>)>,
    /// What the image is at each place of the log.
    digests: BTreeMap<Position, u64>,
    /// How often the log was put back.
    pub losses: u64,
    /// One request or answer in so many is lost; 0 for none.
    pub loses_one_in: u64,
    /// Requests that nobody waits for any more, and when they arrive.
    late: Vec<(Instant, Request)>,
    /// One change in so many loses its first event on the way to a broker; 0 for none.
    pub garbles_one_in: u64,
    /// One did.
    pub garbled: Cell<bool>,
    /// This broker is not told what changes; later it is told all at once.
    pub untold: Option<BrokerId>,
    /// On these ways nothing gets through.
    pub cuts: BTreeSet<(BrokerId, Way)>,
    /// There is more of it.
    pub changed: Rc<Event>,
    handlers: Rc<HandlerState>,
    /// Whether a majority answers.
    available: bool,
    /// How long what shards ask takes beyond the way there and back.
    pub answers_after_ms: u64,
    /// How many topics each request to create some has named.
    pub creations: Vec<usize>,
    /// Every registration, in order.
    pub registrations: Vec<Incarnation>,
    pub witness: Option<Witness>,
    /// Whether the balancer runs. Most tests place replicas themselves.
    pub balances: bool,
    pub has_small_budgets: bool,
    /// Whether brokers that start enforce the ACLs.
    pub has_authorizer: bool,
    /// The setting of the brokers that start from now on.
    pub active_shards_min: Option<usize>,
    /// How often packed transactional ids were evicted.
    pub evictions: u64,
    /// The host's clock minus the simulated monotonic time.
    pub clock_offset_ms: i64,
}

impl Default for ControlPlane {
    fn default() -> Self {
        ControlPlane::new()
    }
}

impl ControlPlane {
    pub fn new() -> ControlPlane {
        ControlPlane::at(Level::NEWEST)
    }

    /// The `meta` group starts at this feature level.
    pub fn at(feature_level: Level) -> ControlPlane {
        ControlPlane::named("simulated", feature_level)
    }

    pub fn named(cluster_id: &str, feature_level: Level) -> ControlPlane {
        let mut control = ControlPlane {
            meta: MetaState::default(),
            offsets: empty_offsets(),
            last: Position { term: 1, index: 0 },
            history: History::default(),
            changes: Vec::new(),
            digests: BTreeMap::new(),
            losses: 0,
            loses_one_in: 0,
            late: Vec::new(),
            garbles_one_in: 0,
            garbled: Cell::new(false),
            untold: None,
            cuts: BTreeSet::new(),
            changed: Rc::default(),
            handlers: Rc::new(HandlerState::new(HANDLER_CONFIG).expect("the metrics are valid")),
            available: true,
            answers_after_ms: 0,
            creations: Vec::new(),
            registrations: Vec::new(),
            witness: None,
            balances: false,
            has_small_budgets: false,
            has_authorizer: false,
            active_shards_min: None,
            evictions: 0,
            clock_offset_ms: SimOptions::seeded(0).wall_clock_ms,
        };
        control.propose(&MetaCommand::Bootstrap {
            cluster_id: cluster_id.to_owned(),
            feature_level,
        });
        control
    }

    /// To be called before any broker starts.
    pub fn shrink_budgets(&mut self) {
        self.has_small_budgets = true;
        self.restart_handlers();
    }

    fn restart_handlers(&mut self) {
        let mut config = HANDLER_CONFIG;
        if self.has_small_budgets {
            config.memory_bytes = SMALL_MEMORY_BYTES;
        }
        self.handlers = Rc::new(HandlerState::new(config).expect("the metrics are valid"));
    }

    pub fn image(&self) -> &MetadataImage {
        self.meta.image()
    }

    /// See [`complete`].
    pub fn complete(&self, topic: TopicId, partition: u32) -> Vec<BrokerId> {
        complete(&self.meta, topic, partition)
    }

    pub fn meta(&self) -> &MetaState {
        &self.meta
    }

    /// Whether a disk that held a complete replica is absent.
    pub fn awaits_disk(&self, topic: TopicId, partition: u32) -> bool {
        let health = self.meta.replica_health(Some(&[(topic, partition)]));
        !health[0].absent_disks.is_empty()
    }

    /// What a broker is sent next that is at a place.
    pub fn next_after(&self, from: Position) -> MetadataUpdate {
        match self.history.after(from) {
            Next::Snapshot => MetadataUpdate::Snapshot(self.image().clone()),
            // Nobody has more than the leader.
            Next::Replacement | Next::Wait => MetadataUpdate::Replacement(self.image().clone()),
            Next::Changes(_) => {
                assert!(
                    self.digests.contains_key(&from)
                        || self.digests.keys().all(|at| at.index != from.index),
                    "a broker at {from:?} is sent the changes of a log that has another entry there"
                );
                let next = self.changes.partition_point(|(at, _)| *at <= from);
                match self.changes.get(next).cloned() {
                    Some((at, events)) => MetadataUpdate::Delta { at, events },
                    None => {
                        let (at, digest) = self.history.applied();
                        MetadataUpdate::KeepAlive { at, digest }
                    }
                }
            }
        }
    }

    /// Whether this is what the log comes to at its place, unless something was done to it that makes others.
    pub fn may_have_had(&self, image: &MetadataImage) -> bool {
        let digest = self.digests.get(&image.position());
        let is_sound = self.losses == 0 && !self.garbled.get();
        image.index == 0 || digest == Some(&image.digest()) || !is_sound
    }

    /// A majority takes it.
    pub fn propose(&mut self, command: &MetaCommand) -> Response {
        let at = self.next_entry();
        let (response, events) = self.meta.apply(at, command);
        tracing::debug!(?command, ?response, ?events, "applied");
        self.applied(events);
        if let Some(witness) = &mut self.witness {
            if let MetaCommand::FenceBrokers(brokers) = command {
                for broker in brokers {
                    witness(&MetaCommand::FenceBroker(*broker), &response, &self.meta);
                }
            } else {
                witness(command, &response, &self.meta);
            }
        }
        response
    }

    fn next_entry(&mut self) -> Position {
        self.last.index += 1;
        self.last
    }

    fn applied(&mut self, events: Vec<MetadataEvent>) {
        let digest = self.meta.digest();
        self.digests.insert(self.last, digest);
        let level = self.meta.feature_level();
        self.history.push(self.last, level, events.clone(), digest);
        if !events.is_empty() {
            self.changes.push((self.last, events));
            self.changed.notify();
        }
    }

    /// A new leader begins its term with an entry of its own.
    pub fn elect(&mut self) {
        self.last.term += 1;
        self.next_entry();
        self.applied(Vec::new());
    }

    /// What a backup would hold.
    pub fn save(&self) -> (MetaState, Position) {
        (self.meta.clone(), self.last)
    }

    /// Everything since the backup is lost, on every controller: what their own disks are there to make impossible.
    pub fn restore(&mut self, (meta, last): (MetaState, Position)) {
        let term = self.last.term;
        self.digests.retain(|at, _| *at <= last);
        self.changes.retain(|(at, _)| *at <= last);
        let changed = meta.image().position();
        self.history.restart(changed, last, meta.digest());
        self.meta = meta;
        self.offsets = empty_offsets();
        self.last = Position { term, ..last };
        self.losses += 1;
        self.elect();
        self.changed.notify();
    }

    /// Takes the place of these controllers after `restore --from-bucket`.
    pub fn replace(&mut self, restored: Restored) {
        let (meta, offsets) = (restored.meta, restored.offsets);
        let (last, changed) = (meta.image().position(), self.changed.clone());
        *self = ControlPlane {
            offsets,
            last,
            changed,
            clock_offset_ms: self.clock_offset_ms,
            ..ControlPlane::new()
        };
        (self.changes, self.digests) = (Vec::new(), [(last, meta.digest())].into());
        self.history.restart(last, last, meta.digest());
        self.meta = meta;
        self.elect();
    }

    /// New controllers take the place of these after `restore --metadata`, with the same faults.
    pub fn take_over(&mut self, QuorumStates { meta, offsets }: QuorumStates) {
        self.last = meta.image().position();
        self.changes.clear();
        self.digests = [(self.last, meta.digest())].into();
        self.history.restart(self.last, self.last, meta.digest());
        self.meta = meta;
        self.offsets = offsets;
        self.late.clear();
        self.losses += 1;
        self.restart_handlers();
        self.set_available(true);
        // This shows the restored state to the witness.
        self.propose(&MetaCommand::RaiseFeatureLevel(self.meta.feature_level()));
        self.changed.notify();
    }

    pub fn is_available(&self) -> bool {
        self.available
    }

    /// Loses or finds its majority; then there is a new leader.
    pub fn set_available(&mut self, available: bool) {
        self.available = available;
        if available {
            self.elect();
        }
    }

    /// A request arrives then, and nobody waits for its answer.
    pub fn take_later(&mut self, at: Instant, request: Request) {
        self.late.push((at, request));
    }

    /// What the leader does by the clock: it fences who was silent for a session. To be called often.
    pub fn tick(&mut self, now: Instant) {
        if !self.available {
            return;
        }
        let due: Vec<_> = self.late.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, request) in due {
            let _ = self.answer(request, now);
        }
        let dead = {
            let mut sessions = self.handlers.sessions();
            sessions.lead(self.last.term, self.image(), moment(now));
            sessions.dead(self.image(), moment(now))
        };
        if dead.len() > 1 {
            self.propose(&MetaCommand::FenceBrokers(dead));
        } else {
            for broker in dead {
                self.propose(&MetaCommand::FenceBroker(broker));
            }
        }
        self.evictions += u64::from(backend::evict_ids(self, moment(now)));
        backend::expire_deleted_topics(self, moment(now));
        backend::publish_stalled_markers(self, moment(now));
        if self.balances {
            backend::balance(self, moment(now));
        }
    }

    /// A process has died whose machine lives on, and refuses connections to it.
    pub fn presume_dead(&mut self, id: BrokerId) {
        let reached = |way| !self.cuts.contains(&(id, way));
        if let Some(record) = self.meta.image().brokers.get(&id)
            && self.available
            && reached(Way::FromBroker)
            && reached(Way::ToBroker)
        {
            let epoch = record.epoch;
            self.handlers
                .sessions()
                .presume_dead(RegisteredBroker { id, epoch });
        }
    }

    /// Runs the controller's handler for the request.
    pub fn answer(&mut self, mut request: Request, now: Instant) -> Result<Response, ControlError> {
        if let Request::ReportLoad(report) = &mut request {
            report.disk.get_or_insert(UNLIMITED_DISK);
        }
        if let Request::CreateTopics { topics, .. } = &request {
            self.creations.push(topics.len());
        }
        let incarnation = match &request {
            Request::RegisterBroker(registration) => Some(registration.incarnation),
            _ => None,
        };
        let response = Response::from_response(backend::dispatch(self, request, moment(now)))?;
        self.registrations.extend(incarnation);
        Ok(response)
    }
}

fn empty_offsets() -> OffsetsState {
    let mut state = OffsetsState::default();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::NEWEST));
    state
}

/// The replicas of a partition that have everything that was acknowledged, as far as controllers know.
pub fn complete(state: &MetaState, topic: TopicId, partition: u32) -> Vec<BrokerId> {
    let record = &state.image().topics[&topic].partitions[partition as usize];
    [&record.in_sync[..], state.eligible(topic, partition)].concat()
}

fn moment(now: Instant) -> Duration {
    Duration::from_nanos(now.0)
}
