//! The batches of one Produce request that belong to other shards: one message to each shard, and one reply from it.
//!
//! A request that yields or waits first sends what it has gathered, so it holds no batch back while it waits for something else.

use crate::io::{Instant, Io};
use crate::partition::leader::append::ProduceOutcome;
use crate::partition::leader::cross_shard_appends::{ForeignBatch, ForeignRequest};
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::peers::Peers;
use crate::task::calls::Call;
use std::mem;
use std::rc::Rc;

#[derive(Default)]
pub(super) struct RemoteAppends {
    groups: Vec<Group>,
    /// How many of the groups, from the first on, were sent.
    sent: usize,
    /// See [`Peers::unsent_appends`].
    unsent: Option<Rc<()>>,
}

/// Says where the outcome of a batch will be.
#[derive(Clone, Copy)]
pub(super) struct Receipt {
    group: usize,
    index: usize,
}

/// The batches of one message, then its call, and then their outcomes.
struct Group {
    shard: ShardId,
    batches: Vec<ForeignBatch>,
    call: Option<Call<Vec<ProduceOutcome>>>,
    outcomes: Vec<ProduceOutcome>,
}

impl RemoteAppends {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether a message to this shard is being gathered. Its later batches need no admission of their own.
    pub(super) fn is_gathering(&self, shard: ShardId) -> bool {
        self.unsent(shard).is_some()
    }

    pub(super) fn add(&mut self, shard: ShardId, batch: ForeignBatch) -> Receipt {
        let group = self.unsent(shard).unwrap_or_else(|| {
            self.groups.push(Group {
                shard,
                batches: Vec::new(),
                call: None,
                outcomes: Vec::new(),
            });
            self.groups.len() - 1
        });
        let batches = &mut self.groups[group].batches;
        let index = batches.len();
        batches.push(batch);
        Receipt { group, index }
    }

    /// Sends what was added since the last call. The error names a shard without capacity; call again once it has some.
    #[inline]
    pub(super) fn send<I: Io>(
        &mut self,
        peers: &Peers<I>,
        acks: i16,
        deadline: Instant,
    ) -> Result<(), ShardId> {
        while let Some(group) = self.groups.get_mut(self.sent) {
            let request = ForeignRequest {
                batches: mem::take(&mut group.batches),
                acks,
                deadline,
            };
            match peers.try_append(group.shard, request) {
                Ok(call) => group.call = call,
                Err(request) => {
                    group.batches = request.batches;
                    self.unsent = Some(peers.unsent_appends.clone());
                    return Err(group.shard);
                }
            }
            self.unsent = None;
            self.sent += 1;
        }
        Ok(())
    }

    /// Whether every reply has arrived.
    pub(super) fn is_ready(&self) -> bool {
        let mut calls = self.groups.iter().filter_map(|group| group.call.as_ref());
        calls.all(Call::is_ready)
    }

    /// Waits until [`RemoteAppends::is_ready`].
    pub(super) async fn settle(&mut self) {
        for group in &mut self.groups {
            if let Some(call) = &mut group.call {
                group.outcomes = call.await;
                group.call = None;
            }
        }
    }

    /// Once ready.
    pub(super) fn outcome(&mut self, receipt: Receipt) -> ProduceOutcome {
        let group = &mut self.groups[receipt.group];
        if let Some(call) = group.call.take() {
            group.outcomes = call.take().expect("the reply should be ready");
        }
        group.outcomes[receipt.index]
    }

    pub(super) fn clear(&mut self) {
        self.groups.clear();
        self.sent = 0;
        self.unsent = None;
    }

    fn unsent(&self, shard: ShardId) -> Option<usize> {
        (self.sent..self.groups.len()).find(|group| self.groups[*group].shard == shard)
    }
}
