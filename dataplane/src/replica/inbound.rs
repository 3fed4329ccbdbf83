//! The replication streams that leaders open to one shard: authentication and supervision.

use std::net::SocketAddr;
use std::rc::Rc;

use control_api::ids::BrokerId;

use super::callee::Callee;
use super::cause::Cause;
use super::connect;
use super::failures::{FailureHistory, FailureLog};
use super::handshake::{self, Admission, HandshakeError, Hello, Purpose, Welcome};
use super::link::{Link, Role};
use super::receiver::{self, StreamError};
use crate::connection::stream::Stream;
use crate::io::Io;
use crate::limits::REPLICA_HANDSHAKES_MAX;
use crate::shard::Shard;
use crate::task::bounded::BoundedTasks;
use crate::task::select;

/// How long a leader may take to authenticate.
const HANDSHAKE_MS_MAX: u64 = 3_000;

pub struct Inbound<I: Io> {
    shard: Rc<Shard<I>>,
    failures: FailureLog,
    callee: Rc<Callee<I>>,
    call_failures: FailureLog,
    handshakes: BoundedTasks,
}

impl<I: Io> Inbound<I> {
    pub fn new(shard: Rc<Shard<I>>, history: FailureHistory) -> Rc<Self> {
        let counter = shard.metrics.families.replicas.connection_failures.clone();
        Rc::new(Inbound {
            callee: Callee::new(shard.clone()),
            call_failures: FailureLog::new(Role::Callee, counter.clone(), history.clone()),
            shard,
            failures: FailureLog::new(Role::Follower, counter, history),
            handshakes: BoundedTasks::new(REPLICA_HANDSHAKES_MAX),
        })
    }

    /// Serves a connection whose first frame was `said`, until it ends.
    pub async fn serve(self: Rc<Self>, stream: Stream<I>, address: SocketAddr, said: Vec<u8>) {
        let (shard, io) = (&self.shard, &self.shard.io);
        let hello = Hello::read(&said).ok();
        let purpose = hello.as_ref().map_or(Purpose::Replication, |it| it.purpose);
        let revoked = connect::revoked(connect::watch_revocation(&shard.secret));
        let leader = match self.authenticate(&stream, address, &said).await {
            Ok(leader) => leader,
            Err(error) => {
                let claimed = hello.map(|hello| hello.from);
                return self.report(purpose, claimed, address, error.cause(), &error);
            }
        };
        let memory = shard.replication.frame_memory.clone();
        if purpose == Purpose::Calls {
            let link = Link::new(io.clone(), stream, memory, Role::Callee);
            let recovery = self.call_failures.watch_recovery(io, leader);
            let serving = select::either(self.callee.serve(&link), recovery);
            let error = link.run(1, select::either(serving, revoked)).await;
            return self.report(purpose, Some(leader), address, Cause::of(&error), &error);
        }
        let link = Link::new(io.clone(), stream, memory, Role::Follower);
        let receiving = receiver::run(shard, &link);
        let recovery = self.failures.watch_recovery(io, leader);
        let ending = select::either(recovery, revoked);
        let error = link.run(1, select::either(receiving, ending)).await;
        // A leader closes its first connection unused when it learns how many shards this broker has.
        if link.has_received() || !matches!(error, StreamError::Closed) {
            self.report(purpose, Some(leader), address, Cause::of(&error), &error);
        }
    }

    async fn authenticate(
        &self,
        stream: &Stream<I>,
        address: SocketAddr,
        said: &[u8],
    ) -> Result<BrokerId, HandshakeError> {
        let io = &self.shard.io;
        let hello = Hello::read(said)?;
        let admission = Admission::new(self.shard.secret.clone(), address);
        let accepting = handshake::accept(io, stream, said, self.welcome(&hello), &admission);
        let limited = select::until(io, io.now().after_ms(HANDSHAKE_MS_MAX), accepting);
        let outcome = self.handshakes.run(limited).await.flatten();
        outcome.unwrap_or(Err(HandshakeError::TimedOut))?;
        Ok(hello.from)
    }

    /// What to respond, unless the hello is for another broker or comes from a process that was superseded.
    fn welcome(&self, hello: &Hello) -> Option<Welcome> {
        let shard = &self.shard;
        let image = shard.image();
        let ours = image.brokers.get(&shard.broker)?;
        let theirs = image.brokers.get(&hello.from);
        let is_current = theirs.is_none_or(|theirs| theirs.epoch <= hello.from_epoch);
        let is_meant = hello.to == shard.broker && hello.cluster_id == image.cluster_id;
        (is_meant && is_current && shard.metadata.is_registered()).then_some(Welcome {
            incarnation: ours.incarnation,
            shards: shard.peers.count() as u32,
        })
    }

    fn report(
        &self,
        purpose: Purpose,
        peer: Option<BrokerId>,
        address: SocketAddr,
        cause: Cause,
        error: &dyn std::error::Error,
    ) {
        let peer = peer.filter(|id| self.shard.image().brokers.contains_key(id));
        let error = format_args!("{address}: {error}");
        let failures = match purpose {
            Purpose::Replication => &self.failures,
            Purpose::Calls => &self.call_failures,
        };
        failures.failed(self.shard.io.now(), peer, cause, &error);
    }
}
