//! Heartbeats and silence detection on an authenticated replication connection.
//!
//! Each end sends a heartbeat every second from a task of its own, so an end that waits for its disk still shows that it is alive.
//! Heartbeats are ordinary frames that a broker without this module handles harmlessly:
//!
//! ```text
//! leader    Open for the nil topic id    such a follower responds with Refused, unless it is blocked on its disk
//! follower  Stored without any slot      such a leader ignores it, and sends nothing while it is idle
//! ```
//! Silence is counted in ticks, not in elapsed time: a process that was paused reads its socket before it judges the peer.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::rc::Rc;

use control_api::ids::{LeaderEpoch, TopicId};

use super::protocol::{Refusal, Slot, ToFollower, ToLeader};
use super::receiver::StreamError;
use crate::connection::frame::{Frame, FrameReader};
use crate::connection::frame_memory::FrameMemory;
use crate::connection::stream::Stream;
use crate::io::{Gather, Io};
use crate::limits::{REPLICA_HEARTBEAT_MS, REPLICA_SILENT_TICKS_MAX};
use crate::task::backoff::Backoff;
use crate::task::event::Event;
use crate::task::owner::TaskOwner;
use crate::task::select;

/// A stream that has lasted this long counts as working.
pub const STABLE_MS: u64 = 2_000;
/// The pause before a connection that has failed is opened again.
pub(super) const RECONNECT_BACKOFF: Backoff = Backoff::new(20, 1_000);

const PROBE_SLOT: Slot = Slot(u32::MAX);

/// The heartbeat of both ends of a call stream. It is shorter than any call frame.
const CALL_HEARTBEAT: [u8; 5] = [0, 0, 0, 1, 0];

/// Which end of a stream this broker is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Leader,
    Follower,
    /// The ends of a call stream.
    Caller,
    Callee,
}

/// One end of a replication connection.
pub struct Link<I: Io> {
    io: I,
    stream: Stream<I>,
    memory: Rc<FrameMemory>,
    role: Role,
    /// Encoded frames: this end's heartbeat, the peer's, and a follower's response to the leader's.
    heartbeat: Vec<u8>,
    peer_heartbeat: Vec<u8>,
    probe_response: Vec<u8>,
    peer_sends_heartbeats: Cell<bool>,
    is_sending: Cell<bool>,
    send_ended: Event,
    sent_bytes: Cell<u64>,
    is_receiving: Cell<bool>,
    received_frames: Cell<u64>,
    failure: Cell<Option<StreamError>>,
    failed: Event,
}

/// Counters of a connection at one tick.
#[derive(Clone, Copy, Default)]
struct Traffic {
    received_frames: u64,
    moved_bytes: Option<u64>,
    /// The highest lower bound of the bytes received so far. It shows a long frame arriving slowly.
    received_bytes: u64,
}

impl<I: Io> Link<I> {
    pub fn new(io: I, stream: Stream<I>, memory: Rc<FrameMemory>, role: Role) -> Rc<Self> {
        let (mut probe, mut stored, mut probe_response) = (Vec::new(), Vec::new(), Vec::new());
        let (slot, refusal) = (PROBE_SLOT, Refusal::NotYet);
        let open = ToFollower::Open {
            slot,
            topic: TopicId([0; 16]),
            partition: 0,
            leader_epoch: LeaderEpoch(0),
        };
        open.write(&mut probe);
        ToLeader::Stored(Vec::new()).write(&mut stored);
        ToLeader::Refused { slot, refusal }.write(&mut probe_response);
        let (heartbeat, peer_heartbeat) = match role {
            Role::Leader => (probe, stored),
            Role::Follower => (stored, probe),
            Role::Caller | Role::Callee => {
                probe_response = CALL_HEARTBEAT.to_vec();
                (CALL_HEARTBEAT.to_vec(), CALL_HEARTBEAT.to_vec())
            }
        };
        Rc::new(Link {
            io,
            stream,
            memory,
            role,
            heartbeat,
            peer_heartbeat,
            probe_response,
            peer_sends_heartbeats: Cell::new(false),
            is_sending: Cell::new(false),
            send_ended: Event::default(),
            sent_bytes: Cell::new(0),
            is_receiving: Cell::new(false),
            received_frames: Cell::new(0),
            failure: Cell::new(None),
            failed: Event::default(),
        })
    }

    /// The reader to pass to [`Link::receive`].
    pub fn reader(&self) -> FrameReader<I> {
        FrameReader::new(self.io.clone(), self.stream.clone(), self.memory.clone())
    }

    /// Runs `work` with heartbeats until it or the connection fails, and returns why. A peer that sends no heartbeats of its own may
    /// be silent `patience` times as long as one that does.
    pub async fn run(
        self: &Rc<Self>,
        patience: u64,
        work: impl Future<Output = StreamError>,
    ) -> StreamError {
        let tasks = TaskOwner::default();
        let link = self.clone();
        tasks.spawn(&self.io, async move {
            let error = select::either(link.send_heartbeats(), link.watch(patience)).await;
            link.fail(error);
        });
        // The failure is polled first, so `work` handles no frame after it.
        select::either(self.failure(), work).await
    }

    /// Ends [`Link::run`] with this error.
    pub fn fail(&self, error: StreamError) {
        self.failure.set(Some(error));
        self.failed.notify();
    }

    pub fn has_received(&self) -> bool {
        self.received_frames.get() > 0
    }

    /// Sends whole frames. Dropping the future makes the link unusable.
    pub async fn send(&self, message: Gather) -> (io::Result<()>, Gather) {
        while self.is_sending.replace(true) {
            let seen = self.send_ended.generation();
            self.send_ended.changed_since(seen).await;
        }
        let bytes = message.bytes() as u64;
        self.sent_bytes.set(self.sent_bytes.get() + bytes);
        let outcome = self.stream.send(&self.io, message).await;
        self.is_sending.set(false);
        self.send_ended.notify();
        outcome
    }

    /// The next frame that is not a heartbeat; `None` when the peer has closed the connection.
    pub async fn receive(&self, frames: &mut FrameReader<I>) -> Result<Option<Frame>, StreamError> {
        loop {
            self.is_receiving.set(true);
            let Some(mut frame) = frames.next().await? else {
                return Ok(None);
            };
            self.is_receiving.set(false);
            self.received_frames.set(self.received_frames.get() + 1);
            if equals(&frame, &self.peer_heartbeat) {
                self.peer_sends_heartbeats.set(true);
            } else if !equals(&frame, &self.probe_response) {
                if self.role == Role::Follower {
                    // The follower may wait for its disk, and must leave receive buffers to other connections meanwhile.
                    frame.settle(&self.memory);
                    if !frame.is_pinned() {
                        frames.release_buffers();
                    }
                }
                return Ok(Some(frame));
            }
        }
    }

    async fn failure(&self) -> StreamError {
        loop {
            let seen = self.failed.generation();
            if let Some(error) = self.failure.take() {
                return error;
            }
            self.failed.changed_since(seen).await;
        }
    }

    async fn send_heartbeats(&self) -> StreamError {
        loop {
            if !self.is_sending.get()
                && let (Err(error), _) = self.send(Gather::of(self.heartbeat.clone())).await
            {
                return error.into();
            }
            self.tick().await;
        }
    }

    /// Resolves once the peer has been silent for too long.
    async fn watch(&self, patience: u64) -> StreamError {
        let mut before = self.traffic(Traffic::default());
        let mut silent_ticks = 0;
        loop {
            self.tick().await;
            let now = self.traffic(before);
            silent_ticks = if self.is_alive(before, now) {
                0
            } else {
                silent_ticks + 1
            };
            before = now;
            let factor = if self.peer_sends_heartbeats.get() {
                1
            } else {
                patience
            };
            if silent_ticks >= REPLICA_SILENT_TICKS_MAX.saturating_mul(factor) {
                return StreamError::Silent(silent_ticks * REPLICA_HEARTBEAT_MS / 1000);
            }
        }
    }

    fn traffic(&self, before: Traffic) -> Traffic {
        let moved_bytes = self.io.moved_bytes(self.stream.socket());
        // The socket counts TLS overhead too. Left in, the acknowledged overhead of our own heartbeats would pass for received bytes.
        let sent_bytes = (self.stream.encrypted_bytes()).unwrap_or(self.sent_bytes.get());
        let received_bytes = moved_bytes.unwrap_or(0).saturating_sub(sent_bytes);
        Traffic {
            received_frames: self.received_frames.get(),
            moved_bytes,
            received_bytes: received_bytes.max(before.received_bytes),
        }
    }

    fn is_alive(&self, before: Traffic, now: Traffic) -> bool {
        if now.received_frames > before.received_frames
            || now.received_bytes > before.received_bytes
        {
            return true;
        }
        // A follower expects no frame from an idle leader without heartbeats, or while it is not reading. Then it is enough that TCP
        // acknowledges the follower's own heartbeats.
        let is_reading = self.is_receiving.get() && !self.memory.has_waiters();
        let expects_frames = matches!(self.role, Role::Leader | Role::Caller)
            || (self.peer_sends_heartbeats.get() && is_reading);
        !expects_frames && (now.moved_bytes.is_none() || now.moved_bytes != before.moved_bytes)
    }

    async fn tick(&self) {
        let next = self.io.now().after_ms(REPLICA_HEARTBEAT_MS);
        self.io.sleep_until(next).await;
    }
}

/// Whether `frame` is the frame that `encoded` holds behind its length prefix.
fn equals(frame: &Frame, encoded: &[u8]) -> bool {
    let content = &encoded[4..];
    frame.bytes() == content.len() && frame.parts().flatten().eq(content)
}
