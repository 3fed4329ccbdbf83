//! One Raft group of this node: proposing, reading at a known index, and how it is doing.

use crate::clock::wall_clock_ms;
use crate::command::{Command, proposed};
use crate::config::{NodeConfig, Peers};
use crate::data::DataDirectory;
use crate::limits::{ENTRIES_PER_BATCH_MAX, QUORUM_TIME_MAX};
use crate::raft::addresses::Addresses;
use crate::raft::connections::Connections;
use crate::raft::identity::Identity;
use crate::raft::log::LogStore;
use crate::raft::machine::{Applier, Machine, Shared};
use crate::raft::member::{disk_of, disk_text, node_of};
use crate::raft::memory::Memory;
use crate::raft::network::Network;
use crate::raft::reserve::Reserve;
use crate::raft::snapshot::SnapshotStore;
use crate::raft::timeouts::Timeouts;
use crate::raft::wire::{WireIntroduction, WireLogId};
use crate::raft::{Proposal, Raft, TypeConfig, group_name};
use anyhow::Context;
use control_api::calls::{Barrier, DescribeQuorum};
use control_api::client::ControlClient;
use control_api::latency::Latency;
use control_api::level::{Level, Levels};
use control_api::message::{ControlError, QuorumMember, QuorumStatus, RaftGroupStatus, Response};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::ForwardToLeader;
use openraft::{Instant as _, RaftMetrics, ReadPolicy, ServerState, SnapshotPolicy};
use prometheus::{Histogram, HistogramOpts};
use std::collections::{BTreeSet, HashMap};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// A leader that no majority has answered for so long may have been replaced.
const QUORUM_SILENCE_MAX: Duration = Duration::from_millis(1_000);
/// How long a quorum may take to answer a node that wants to know whether it is there.
const QUORUM_PROBE_TIME_MAX: Duration = Duration::from_millis(500);
/// How long a heartbeat may wait for its response, beside the election timeout.
const HEARTBEAT_TIME_MAX: Duration = Duration::from_secs(3);
/// How long sending a snapshot may take.
const SNAPSHOT_TIME_MAX_MS: u64 = 60_000;

pub struct Group<M: Machine> {
    pub id: u8,
    pub raft: Raft<M>,
    pub shared: Arc<Shared<M>>,
    pub times: Times,
    pub(crate) memory: Memory,
    pub(crate) connections: Arc<Connections>,
    pub(crate) started: Instant,
    election_timeout: Duration,
    flushes: Latency,
    /// When this node last asked for votes, granted a pre-vote or entered a term.
    last_election: watch::Sender<Option<Instant>>,
    /// The term in which this node has given up leading, or 0.
    resigned_term: AtomicU64,
    pre_voted_term: AtomicU64,
    peers: Peers,
    /// For the one snapshot that may be on its way here.
    pub installing: Semaphore,
}

/// How long things take, for Prometheus.
pub struct Times {
    /// From a proposal to its answer, where it was committed.
    pub proposal: Histogram,
    /// From a write of the log to its being on stable storage.
    pub flush: Histogram,
}

impl Times {
    fn new(group: &str) -> prometheus::Result<Self> {
        let histogram = |name: &str, help: &str| {
            // 0.1 ms, below any device's flush, to 1.6 s, above any timeout.
            let buckets = prometheus::exponential_buckets(0.0001, 2.0, 15)?;
            let options = HistogramOpts::new(name, help).buckets(buckets);
            Histogram::with_opts(options.const_label("group", group))
        };
        Ok(Times {
            proposal: histogram(
                "millrace_raft_proposal_seconds",
                "Time from proposing a Raft command on this controller until it is committed and applied.",
            )?,
            flush: histogram(
                "millrace_raft_flush_seconds",
                "Time from a Raft log write until it is flushed to disk.",
            )?,
        })
    }
}

fn damaged(config: &NodeConfig) -> String {
    let shown = config.data.display();
    let remedy = crate::data::REMEDY;
    format!("data directory {shown} is corrupt or was written by a newer version ({remedy})")
}

/// An error of the operating system, such as a denied permission, says nothing about the contents.
fn open_error(config: &NodeConfig, directory: &Path, error: io::Error) -> anyhow::Error {
    let is_of_system = error.raw_os_error().is_some() && error.kind() != ErrorKind::NotFound;
    let context = if is_of_system || error.kind() == ErrorKind::PermissionDenied {
        format!("cannot open the files in {}", directory.display())
    } else {
        damaged(config)
    };
    anyhow::Error::new(error).context(context)
}

/// A group's files, opened and found to be in order.
pub(crate) struct GroupFiles<M: Machine> {
    id: u8,
    times: Times,
    log: LogStore,
    applier: Applier<M>,
}

impl<M: Machine> GroupFiles<M> {
    pub(crate) fn open(
        id: u8,
        (config, identity): (&NodeConfig, &Arc<Identity>),
        data: &DataDirectory,
        reserve: &Arc<Reserve>,
    ) -> anyhow::Result<Self> {
        let directory = &data.group(group_name(id));
        let name = group_name(id);
        let failed = |error| open_error(config, directory, error);
        let times = Times::new(name)?;
        let log =
            LogStore::open_within(&directory.join("log"), config.memory_bytes).map_err(failed)?;
        let log = log.timed(times.flush.clone()).with_reserve(reserve);
        anyhow::ensure!(
            log.is_of(&disk_text(data.disk)),
            "data directory {} is corrupt: the {} log is missing or belongs to a different data directory; {}",
            config.data.display(),
            group_name(id),
            crate::data::REMEDY
        );
        let snapshots = SnapshotStore::open(directory).map_err(failed)?;
        let snapshots = snapshots.with_reserve(reserve);
        let applier = Applier::open(snapshots, identity.level.clone()).map_err(failed)?;
        Ok(GroupFiles {
            id,
            times,
            log,
            applier,
        })
    }
}

impl<M: Machine> Group<M> {
    /// Starts Raft. A node with an empty log waits there until it is one of the members.
    pub(crate) async fn start(
        files: GroupFiles<M>,
        (config, identity): (&NodeConfig, &Arc<Identity>),
    ) -> anyhow::Result<Self> {
        let GroupFiles {
            id,
            times,
            log,
            applier,
        } = files;
        let shared = applier.shared();
        let addresses = Arc::new(Addresses::new(config.peers.0.clone()));
        let connections = Arc::new(Connections::new(id, identity.clone(), addresses));
        let flushes = log.flushes.clone();
        let network = Network {
            group: id,
            connections: connections.clone(),
            acknowledged: HashMap::new(),
        };
        let raft_config = Arc::new(raft_config(group_name(id), config).validate()?);
        let memory = Memory::new(log.clone());
        let raft = Raft::new(identity.member, raft_config, network, log, applier).await;
        let raft = raft.with_context(|| damaged(config))?;
        Ok(Group {
            id,
            raft,
            shared,
            times,
            memory,
            connections,
            started: Instant::now(),
            election_timeout: config.times.election,
            flushes,
            last_election: watch::Sender::new(None),
            resigned_term: AtomicU64::new(0),
            pre_voted_term: AtomicU64::new(0),
            peers: config.peers.clone(),
            installing: Semaphore::new(1),
        })
    }

    /// Commits a command and answers what applying it answered, or that there is no majority, in bounded time.
    pub async fn propose<C: Command>(&self, command: &C) -> Result<Response, ControlError> {
        let level = self.shared.read(M::feature_level).max(Level::FIRST);
        let bytes = proposed(command, level)?;
        self.refuse_without_majority()?;
        let started = Instant::now();
        // The log's cache counts only the length, so the spare capacity must go.
        let write = self
            .raft
            .client_write(Proposal(bytes.into_boxed_slice().into()));
        match timeout(self.deadline(QUORUM_TIME_MAX), write).await {
            Ok(Ok(written)) => {
                self.times.proposal.observe(started.elapsed().as_secs_f64());
                Ok(written.data.0)
            }
            Ok(Err(error)) => Err(refusal(error.forward_to_leader())),
            Err(_) => Err(ControlError::Unavailable),
        }
    }

    /// Returns once the state here has everything that was acknowledged before the call. Only the leader can tell.
    pub async fn read_barrier(&self) -> Result<(), ControlError> {
        self.refuse_without_majority()?;
        let barrier = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match timeout(self.deadline(QUORUM_TIME_MAX), barrier).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(refusal(error.forward_to_leader())),
            Err(_) => Err(ControlError::Unavailable),
        }
    }

    /// Whether a majority answered the group's leader just now; this node asks it where it does not lead itself.
    pub async fn has_quorum(&self, leader: &ControlClient) -> bool {
        let deadline = self.deadline(QUORUM_PROBE_TIME_MAX);
        if self.led_term().is_some() {
            let barrier = timeout(deadline, self.read_barrier());
            return matches!(barrier.await, Ok(Ok(())));
        }
        let read = Barrier { group: self.id };
        leader.call(read, deadline).await.is_ok()
    }

    /// Whether this node applies, within a moment, everything that the group's leader has committed by now.
    /// A node with a new disk must also have taken over the previous disk's vote.
    pub(crate) async fn has_caught_up(&self, leader: &ControlClient) -> bool {
        if self.led_term().is_some() {
            return true;
        }
        let describe = DescribeQuorum {
            group: self.id,
            by_leader: true,
        };
        let Ok(quorum) = leader.call(describe, QUORUM_PROBE_TIME_MAX).await else {
            return false;
        };
        let own = self.metrics().id;
        let mut voters = quorum.members.iter().filter(|member| member.votes);
        if voters.any(|voter| voter.node == node_of(own) && voter.disk != disk_of(own)) {
            return false;
        }
        let wait = self.raft.wait(Some(self.deadline(QUORUM_PROBE_TIME_MAX)));
        let applied = wait.applied_index_at_least(Some(quorum.committed_index), "in-sync probe");
        applied.await.is_ok()
    }

    /// The term that this node leads, once it has applied all that earlier leaders committed and as long as a majority
    /// answers it.
    pub fn led_term(&self) -> Option<u64> {
        let metrics = self.metrics();
        let applied_term = metrics
            .last_applied
            .as_ref()
            .map(|id| id.committed_leader_id().term);
        let leads = metrics.state == ServerState::Leader
            && applied_term == Some(metrics.current_term)
            && self.has_majority(&metrics);
        leads.then_some(metrics.current_term)
    }

    /// Whether this node leads and a majority has answered it of late.
    pub fn leads_majority(&self) -> bool {
        let metrics = self.metrics();
        metrics.state == ServerState::Leader && self.has_majority(&metrics)
    }

    /// Whether this node leads a majority, or has heard its leader within the lease.
    pub(crate) fn has_live_leader(&self) -> bool {
        let metrics = self.metrics();
        if metrics.state == ServerState::Leader {
            return self.has_majority(&metrics);
        }
        let lease = self.timeouts(metrics.current_leader).lease();
        let heard = self.memory.last_append_since(metrics.current_term);
        heard.is_some_and(|at| at.elapsed() < lease)
    }

    /// A leader without a majority refuses every request, and votes for a successor.
    fn has_majority(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let is_alone = metrics.membership_config.voter_ids().count() == 1;
        let has_resigned = self.resigned_term.load(Ordering::Relaxed) == metrics.current_term;
        let acked = metrics.last_quorum_acked.as_ref();
        let since_election = || {
            self.last_election()
                .map_or(Duration::ZERO, |at| at.elapsed())
        };
        let silence = acked.map_or_else(since_election, |acked| acked.elapsed());
        // With a long election timeout, the heartbeats may be further apart than the constant.
        let silence_max = QUORUM_SILENCE_MAX.max(self.election_timeout);
        // The first comparison spares each request the locks of the second.
        let is_heard = silence < silence_max || silence < self.deadline(silence_max);
        is_alone || is_heard && !has_resigned
    }

    /// For the rest of `term`, this node acts like a leader without a majority.
    pub(crate) fn resign(&self, term: u64) {
        self.resigned_term.store(term, Ordering::Relaxed);
    }

    pub(crate) fn timeouts(&self, leader: Option<u64>) -> Timeouts {
        let response_time = |leader| self.connections.response_time(leader);
        Timeouts {
            election: self.election_timeout,
            leader_round_trip: leader.map_or(Duration::ZERO, response_time),
            round_trip: self.connections.slowest_response_time(),
            flush: self.flushes.high(),
        }
    }

    /// How long something that needs a majority may take here, if it may take `nearby` on a fast
    /// network with fast disks.
    pub(crate) fn deadline(&self, nearby: Duration) -> Duration {
        nearby + self.timeouts(None).commit_allowance()
    }

    /// Delays this node's next election by the time that one takes.
    pub(crate) fn note_election(&self) {
        self.last_election.send_replace(Some(Instant::now()));
    }

    /// Gives the candidate time for its election, but only once for each term. One that cannot win
    /// would otherwise keep this node from ever asking.
    pub(crate) fn note_pre_vote(&self, term: u64) {
        let is_first = self.pre_voted_term.fetch_max(term, Ordering::Relaxed) < term;
        if is_first && self.metrics().state != ServerState::Leader {
            self.note_election();
        }
    }

    pub(crate) fn last_election(&self) -> Option<Instant> {
        *self.last_election.borrow()
    }

    /// `Err` names the leader, as far as it is known here.
    pub fn require_leader(&self) -> Result<u64, ControlError> {
        self.led_term().ok_or_else(|| {
            let leader = self.leader_address();
            ControlError::NotLeader { leader }
        })
    }

    /// The leader's address, unless that is this node.
    pub fn leader_address(&self) -> Option<String> {
        let metrics = self.metrics();
        let leader = metrics
            .current_leader
            .filter(|leader| *leader != metrics.id)?;
        let node = metrics.membership_config.membership().get_node(&leader);
        node.map(|node| node.addr.clone())
    }

    pub fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// What another controller is told that asks who this is.
    pub(crate) fn introduction(&self) -> WireIntroduction {
        WireIntroduction {
            peers: self.peers.0.clone(),
            levels: Levels::supported(),
            blank: self.memory.is_blank() && self.metrics().snapshot.is_none(),
        }
    }

    pub fn status(&self) -> RaftGroupStatus {
        let metrics = self.metrics();
        let taken = Some(self.shared.snapshot_time_ms()).filter(|taken| *taken > 0);
        RaftGroupStatus {
            name: group_name(self.id).to_owned(),
            role: format!("{:?}", metrics.state).to_lowercase(),
            leader: metrics.current_leader.map(node_of),
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.as_ref().map_or(0, |id| id.index),
            follower_lag: follower_lag(&metrics),
            has_majority: metrics.state == ServerState::Leader && self.has_majority(&metrics),
            voters: voters(&metrics),
            snapshot_index: metrics.snapshot.as_ref().map_or(0, |id| id.index),
            snapshot_age_ms: taken.map(|taken| wall_clock_ms().saturating_sub(taken)),
            digests: self.shared.digests(),
        }
    }

    /// Who is in the group, as far as this node knows.
    pub fn quorum(&self) -> QuorumStatus {
        let metrics = self.metrics();
        let leads = metrics.state == ServerState::Leader;
        let stored = &metrics.membership_config;
        let changed_at = stored.log_id().as_ref().map(WireLogId::from);
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        let members = stored.membership().nodes();
        let members = members.map(|(member, node)| QuorumMember {
            node: node_of(*member),
            disk: disk_of(*member),
            address: node.addr.clone(),
            votes: voters.contains(member),
            last_index: stored_index(&metrics, *member).filter(|_| leads),
            silent_ms: silence(&metrics, *member).filter(|_| leads).map(ms),
        });
        QuorumStatus {
            leader: metrics.current_leader.map(node_of),
            term: metrics.current_term,
            changed_at: changed_at.map_or((0, 0), |id| (id.term, id.index)),
            committed_index: metrics.last_applied.as_ref().map_or(0, |id| id.index),
            last_index: metrics.last_log_index.unwrap_or(0),
            members: members.collect(),
        }
    }

    /// Without this, every attempt on a leader that lost its majority would leave one more entry in its log.
    fn refuse_without_majority(&self) -> Result<(), ControlError> {
        let watch = self.raft.metrics();
        let metrics = watch.borrow_watched();
        match metrics.state == ServerState::Leader && !self.has_majority(&metrics) {
            true => Err(ControlError::Unavailable),
            false => Ok(()),
        }
    }
}

/// On the leader: the last entry that a member is known to have stored.
pub(crate) fn stored_index(metrics: &RaftMetrics<TypeConfig>, member: u64) -> Option<u64> {
    if member == metrics.id {
        return metrics.last_log_index;
    }
    let matched = metrics.replication.as_ref()?.get(&member)?.as_ref()?;
    Some(matched.index)
}

/// On the leader: how long ago a member last answered.
pub(crate) fn silence(metrics: &RaftMetrics<TypeConfig>, member: u64) -> Option<Duration> {
    if member == metrics.id {
        return Some(Duration::ZERO);
    }
    let heartbeat = metrics.heartbeat.as_ref()?.get(&member)?.as_ref()?;
    Some(heartbeat.elapsed())
}

/// On the leader: how many entries each node that votes is behind.
pub(crate) fn follower_lag(metrics: &RaftMetrics<TypeConfig>) -> Vec<(u64, u64)> {
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    // A follower that has not responded may lack the snapshot, which counts as one entry, and the
    // whole log. The indexes before the log say nothing, because a restore skips many.
    let first = metrics.purged.as_ref().map_or(0, |purged| purged.index);
    let followers = metrics.replication.iter().flatten();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let others = followers.filter(|(id, _)| **id != metrics.id && voters.contains(id));
    let lag = others.map(|(id, matched)| {
        let stored = matched.as_ref().map_or(first, |matched| matched.index + 1);
        (node_of(*id), last.saturating_sub(stored))
    });
    lag.collect()
}

fn voters(metrics: &RaftMetrics<TypeConfig>) -> Vec<(u64, String)> {
    let membership = metrics.membership_config.membership();
    let ids = membership.voter_ids();
    let known = ids.filter_map(|id| Some((node_of(id), membership.get_node(&id)?.addr.clone())));
    known.collect()
}

/// Either another node leads, or the group cannot work now.
fn refusal(forward: Option<&ForwardToLeader<TypeConfig>>) -> ControlError {
    match forward {
        Some(forward) => ControlError::NotLeader {
            leader: forward.leader_node.as_ref().map(|node| node.addr.clone()),
        },
        None => ControlError::Unavailable,
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn raft_config(name: &str, config: &NodeConfig) -> openraft::Config {
    let deadline = HEARTBEAT_TIME_MAX + config.times.election;
    openraft::Config {
        cluster_name: name.to_owned(),
        // `quorum/timers.rs` has the timers. To openraft these three are then only deadlines: for a
        // heartbeat, for a vote, and for a leader to have heard a majority before a write.
        enable_tick: false,
        heartbeat_interval: ms(deadline),
        election_timeout_min: ms(deadline * 2),
        election_timeout_max: ms(deadline * 3),
        max_payload_entries: ENTRIES_PER_BATCH_MAX as u64,
        // The node asks for snapshots itself, by bytes of log: a count says little about their cost.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.log_entries_kept,
        // What a member has acknowledged it has; a disk that was replaced is another member.
        allow_log_reversion: Some(false),
        install_snapshot_timeout: SNAPSHOT_TIME_MAX_MS,
        // A node that led before it was restarted knows nothing of what happened since, so it asks for votes like any other.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    }
}
