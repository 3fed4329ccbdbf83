//! The calling end of call streams: one connection from this shard to each broker that it has sent a transaction request to.
//!
//! A connection is opened when a request is queued. When it fails, all open calls fail, and their callers decide whether to retry.

use std::rc::Rc;

use control_api::ids::BrokerId;

use super::call_frame::{self, CallReader};
use super::cause::Cause;
use super::connect;
use super::dial::Dialer;
use super::failures::{FailureHistory, FailureLog};
use super::handshake::Purpose;
use super::link::{Link, RECONNECT_BACKOFF, Role, STABLE_MS};
use super::receiver::StreamError;
use crate::io::{Gather, Io};
use crate::limits::SEND_BYTES_MAX;
use crate::messages::broker::BrokerResponse;
use crate::shard::Shard;
use crate::shard::calls::broker_calls::CallQueue;
use crate::task::select;

struct Caller<I: Io> {
    shard: Rc<Shard<I>>,
    peer: BrokerId,
    queue: Rc<CallQueue>,
    dialer: Dialer,
    failures: FailureLog,
}

/// Sends the shard's calls to other brokers for as long as it runs.
pub async fn run<I: Io>(shard: Rc<Shard<I>>, history: FailureHistory) {
    loop {
        let (peer, queue) = shard.transaction_router.broker_calls.next_queue().await;
        let counter = shard.metrics.families.replicas.connection_failures.clone();
        let caller = Caller {
            shard: shard.clone(),
            peer,
            queue,
            dialer: history.dialer.clone(),
            failures: FailureLog::new(Role::Caller, counter, history.clone()),
        };
        shard.io.spawn(caller.run());
    }
}

impl<I: Io> Caller<I> {
    async fn run(self) {
        let io = &self.shard.io;
        let mut pause_ms = RECONNECT_BACKOFF.ms_min;
        loop {
            self.queue.wait_for_request().await;
            let began = io.now();
            // A lost broker is no failure of the connection, and its successor can be called at once.
            let is_lost = select::first(self.peer_is_lost(), self.connect_and_call()).await;
            self.queue.fail_all();
            if is_lost || io.now() >= began.after_ms(STABLE_MS) {
                pause_ms = RECONNECT_BACKOFF.ms_min;
            }
            // Requests wait in the queue meanwhile.
            io.sleep_until(io.now().after_ms(pause_ms)).await;
            pause_ms = RECONNECT_BACKOFF.next_ms(pause_ms);
        }
    }

    /// Ends when the connection cannot be opened or has failed.
    async fn connect_and_call(&self) {
        let (shard, io, peer) = (&self.shard, &self.shard.io, self.peer);
        // The peer takes the number modulo its own number of shards, which spreads the connections over them.
        let opened = connect::open(shard, peer, shard.id.0, Purpose::Calls, &self.dialer);
        let (stream, welcome, dialed) = match opened.await {
            Ok(opened) => opened,
            Err(error) => {
                return (self.failures).failed(io.now(), Some(peer), error.cause(), &error);
            }
        };
        let memory = shard.replication.frame_memory.clone();
        let link = Link::new(io.clone(), stream, memory, Role::Caller);
        let obsolete = connect::obsolete(shard, peer, welcome.incarnation, dialed);
        let watching = select::either(obsolete, self.failures.watch_recovery(io, peer));
        let calling = select::either(self.receive(&link), self.send(&link));
        let error = link.run(1, select::either(calling, watching)).await;
        (self.failures).failed(io.now(), Some(peer), Cause::of(&error), &error);
    }

    /// Resolves once the metadata shows the peer fenced or removed.
    async fn peer_is_lost(&self) {
        let shard = &self.shard;
        loop {
            let seen = shard.metadata.changed.generation();
            if shard.with_image(|image| image.brokers.get(&self.peer).is_none_or(|it| it.fenced)) {
                return;
            }
            shard.metadata.changed.changed_since(seen).await;
        }
    }

    /// Requests that were queued during one send go out together in the next.
    async fn send(&self, link: &Link<I>) -> StreamError {
        loop {
            self.queue.wait_for_request().await;
            let mut bytes = Vec::new();
            while bytes.len() < SEND_BYTES_MAX
                && let Some((number, body)) = self.queue.take_request()
            {
                call_frame::write(number, &body, &mut bytes);
            }
            if let (Err(error), _) = link.send(Gather::of(bytes)).await {
                return error.into();
            }
        }
    }

    async fn receive(&self, link: &Link<I>) -> StreamError {
        let mut reader = CallReader::new(link);
        loop {
            match reader.next::<BrokerResponse>().await {
                Ok(response) => self.queue.complete(response.number, response.message),
                Err(error) => return error,
            }
        }
    }
}
