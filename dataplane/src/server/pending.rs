//! A request that was begun, from then until its answer can be sent.

use crate::connection::outbox::Outbox;
use crate::handlers::produce::PendingProduce;
use crate::io::{Gather, Instant, Io};
use crate::metrics::{ShardMetrics, Stage};
use crate::partition::admission::lease::LeaseState;
use crate::request::errors::RequestError;
use crate::request::later::Later;
use crate::request::memory::element_bytes;
use crate::request::respond;
use crate::server::clients::Clients;
use crate::shard::Shard;
use futures::FutureExt;
use wire::{ApiKey, EncodeError};

/// What becomes an answer, in the order of the requests.
pub(super) enum Pending<I: Io> {
    Answered(Gather),
    /// Boxed, because it waits for long, and those before it move.
    Produce(Box<PendingProduce<I>>),
    Later(Later),
}

/// A request that the writer task will answer.
pub(super) struct PendingRequest<I: Io> {
    pub(super) api: ApiKey,
    pub(super) started: Started,
    /// When it was handled, as far as its reader could.
    pub(super) begun: Instant,
    pub(super) pending: Pending<I>,
    /// For its response.
    pub(super) throttle_ms: u32,
}

impl<I: Io> PendingRequest<I> {
    #[inline]
    pub(super) fn new(api: ApiKey, started: Started, begun: Instant, pending: Pending<I>) -> Self {
        PendingRequest {
            api,
            started,
            begun,
            pending,
            throttle_ms: 0,
        }
    }

    /// Puts it behind those of its connection that were begun before.
    #[inline]
    pub(super) fn wait_in(self, outbox: &Outbox<Self>) {
        let bytes = self.bytes();
        outbox.push(self, bytes);
    }

    /// Leaves what it had of memory to those that come.
    pub(super) fn reuse(self, clients: &Clients<I>) {
        if let Pending::Produce(produce) = self.pending {
            clients.answered_produces.keep(produce);
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        match &self.pending {
            Pending::Answered(_) => true,
            Pending::Produce(produce) => produce.is_ready(),
            Pending::Later(later) => later.is_ready(),
        }
    }

    /// Whether it waits for another shard.
    pub(super) fn hops(&self) -> bool {
        match &self.pending {
            Pending::Answered(_) | Pending::Later(_) => false,
            Pending::Produce(produce) => produce.hops(),
        }
    }

    /// Counts where its time went until its answer could be sent.
    pub(super) fn observe_ready(&self, metrics: &ShardMetrics, hopped: bool, ready: Instant) {
        let Started { received, at } = self.started;
        let waited = ready.nanos_since(self.begun);
        let mut queued = at.nanos_since(received);
        let mut handled = self.begun.nanos_since(at);
        match &self.pending {
            Pending::Answered(_) => queued += waited,
            Pending::Later(_) => handled += waited,
            Pending::Produce(_) if hopped => metrics.observe(self.api, Stage::Hop, waited),
            Pending::Produce(_) => metrics.observe(self.api, Stage::Flush, waited),
        }
        metrics.observe(self.api, Stage::Queue, queued);
        metrics.observe(self.api, Stage::Append, handled);
    }

    pub(super) async fn settle(&mut self) -> Result<(), RequestError> {
        match &mut self.pending {
            Pending::Answered(_) => {}
            Pending::Produce(produce) => produce.settle().await,
            Pending::Later(later) => later.settle().await?,
        }
        Ok(())
    }

    /// Settles an offset commit that has its result, so that it can share a send.
    pub(super) fn settle_commit(&mut self) -> Result<bool, RequestError> {
        match &mut self.pending {
            Pending::Later(later) if self.api == ApiKey::OffsetCommit => {
                Ok(later.settle().now_or_never().transpose()?.is_some())
            }
            _ => Ok(false),
        }
    }

    /// What it and its answer keep of memory until that is sent.
    pub(super) fn bytes(&self) -> usize {
        match &self.pending {
            Pending::Answered(gather) => gather.bytes(),
            Pending::Produce(produce) => produce.bytes(),
            Pending::Later(later) => element_bytes(self.api) + later.bytes,
        }
    }

    /// Appends the answer to `message`, once ready.
    pub(super) fn finish(
        &mut self,
        shard: &Shard<I>,
        message: &mut Gather,
        lease: LeaseState,
    ) -> Result<(), EncodeError> {
        match &mut self.pending {
            Pending::Answered(gather) => respond::append_gather(message, std::mem::take(gather)),
            Pending::Produce(produce) => produce.finish(shard, message, lease)?,
            Pending::Later(later) => respond::append_gather(message, later.take()),
        }
        if self.throttle_ms > 0 {
            respond::set_throttle_time(message, self.throttle_ms);
        }
        Ok(())
    }
}

/// When a request was here whole, and when its turn came.
#[derive(Clone, Copy)]
pub(super) struct Started {
    pub(super) received: Instant,
    pub(super) at: Instant,
}
