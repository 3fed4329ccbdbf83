//! Claims the coordinator shards that the metadata assigns to one shard, and loads and unloads each coordinator's state for them.
//!
//! ```text
//! metadata: this broker owns 7 in epoch 5 --> claim (7, 5) --+--> load the groups of 7
//!                                                            +--> load the transactions of 7
//! ```
//! A committed claim fences the previous owner, so a load that follows it reads that owner's last change. The coordinators load
//! independently, and one that fails does not delay another.

use super::ownership::home_of_shard;
use crate::io::{Instant, Io};
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::message::Metadata;
use crate::shard::calls::peers::Peers;
use crate::task::event::Event;
use crate::task::select;
use control_api::calls::ClaimCoordinators;
use control_api::groups::CoordinatorClaim;
use control_api::ids::BrokerId;
use control_api::message::ControlError;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// After a failed claim.
const CLAIM_PAUSE_MS: u64 = 100;
/// After a failed load, and after a coordinator has unloaded a shard itself.
const RELOAD_PAUSE_MS: u64 = 250;
/// How often [`StateMachine::may_load`] is asked again.
const POLL_MS: u64 = 20;
/// A failure that lasts is logged after this time, and then at this interval.
const FAILURE_LOG_MS: u64 = 5_000;

/// A coordinator whose state the controllers store by coordinator shard.
pub(crate) trait StateMachine {
    /// What it coordinates, for the log.
    const NAME: &'static str;

    /// Drops the state of all other coordinator shards and epochs. It is called after every change of the metadata.
    fn retain(self: &Rc<Self>, owned: &[CoordinatorClaim]);
    fn is_loaded(&self, claim: CoordinatorClaim) -> bool;
    /// False while a change of its own could still be committed after the load.
    fn may_load(&self, _claim: CoordinatorClaim) -> bool {
        true
    }
    async fn load(self: &Rc<Self>, claims: &[CoordinatorClaim]) -> Result<(), ControlError>;
    /// Returns when it next drops a coordinator shard that it may still own.
    async fn unloaded(&self) {
        std::future::pending().await
    }
}

pub(crate) struct CoordinatorRuntime<I: Io> {
    io: I,
    peers: Rc<Peers<I>>,
    broker: BrokerId,
    shard: ShardId,
    owned: RefCell<Vec<CoordinatorClaim>>,
    /// By coordinator shard, the epoch of the last committed claim.
    claimed: RefCell<BTreeMap<u32, i32>>,
    /// The metadata or the claims.
    changed: Event,
}

impl<I: Io> CoordinatorRuntime<I> {
    pub(crate) fn new(io: I, peers: Rc<Peers<I>>, broker: BrokerId, shard: ShardId) -> Rc<Self> {
        Rc::new(CoordinatorRuntime {
            io,
            peers,
            broker,
            shard,
            owned: RefCell::default(),
            claimed: RefCell::default(),
            changed: Event::default(),
        })
    }

    /// Call it with each new metadata, once the shard has applied it.
    pub(crate) fn assign(&self, metadata: &Metadata) {
        let records = (0..).zip(&metadata.image.coordinators);
        let owned = records.filter(|(number, record)| {
            // Until this process is registered, the metadata names an earlier process of the broker.
            metadata.registered
                && record.owner == Some(self.broker)
                && home_of_shard(*number, self.peers.count()) == self.shard
        });
        let claims = owned.map(|(shard, record)| CoordinatorClaim {
            shard,
            epoch: record.epoch,
        });
        self.owned.replace(claims.collect());
        self.changed.notify();
    }

    /// The coordinator shards that the metadata assigns to this shard.
    pub(crate) fn owned(&self) -> Vec<CoordinatorClaim> {
        self.owned.borrow().clone()
    }

    /// Commits a claim for each coordinator shard that this shard gains, for as long as it runs.
    pub(crate) async fn claim(self: Rc<Self>) {
        let mut failures = FailureLog::default();
        loop {
            let seen = self.changed.generation();
            let mut wanted = self.owned();
            wanted.retain(|claim| !self.is_claimed(*claim));
            if wanted.is_empty() {
                failures = FailureLog::default();
                self.changed.changed_since(seen).await;
            } else if let Err(error) = self.commit_claims(wanted).await {
                failures.add(self.io.now(), "claim", "coordinator shards", &error);
                self.sleep_ms(CLAIM_PAUSE_MS).await;
            }
        }
    }

    /// Loads and unloads one coordinator's state, for as long as the shard runs.
    pub(crate) async fn drive<M: StateMachine>(self: Rc<Self>, machine: Rc<M>) {
        let mut failures = FailureLog::default();
        loop {
            let seen = self.changed.generation();
            let mut wanted = self.owned();
            machine.retain(&wanted);
            wanted.retain(|claim| self.is_claimed(*claim) && !machine.is_loaded(*claim));
            if wanted.is_empty() {
                failures = FailureLog::default();
                if !select::first(self.changed.changed_since(seen), machine.unloaded()).await {
                    self.sleep_ms(RELOAD_PAUSE_MS).await;
                }
                continue;
            }
            wanted.retain(|claim| machine.may_load(*claim));
            if !wanted.is_empty()
                && let Err(error) = machine.load(&wanted).await
            {
                failures.add(self.io.now(), "load", M::NAME, &error);
                self.sleep_ms(RELOAD_PAUSE_MS).await;
            } else {
                self.sleep_ms(POLL_MS).await;
            }
        }
    }

    /// A claim is refused if another broker owns the shard by now. The metadata will show that, and the other claims stand.
    async fn commit_claims(&self, claims: Vec<CoordinatorClaim>) -> Result<(), ControlError> {
        let call = ClaimCoordinators(claims.clone());
        let results = self.peers.call_controller(call).await?;
        let committed = claims.iter().zip(&results).filter(|(_, it)| it.is_ok());
        let committed = committed.map(|(claim, _)| (claim.shard, claim.epoch));
        self.claimed.borrow_mut().extend(committed);
        if results.iter().any(Result::is_ok) {
            self.changed.notify();
        }
        results.into_iter().collect()
    }

    fn is_claimed(&self, claim: CoordinatorClaim) -> bool {
        self.claimed.borrow().get(&claim.shard) == Some(&claim.epoch)
    }

    async fn sleep_ms(&self, ms: u64) {
        self.io.sleep_until(self.io.now().after_ms(ms)).await;
    }
}

/// Short failures are normal during an election, so only those that last are warnings.
#[derive(Default)]
struct FailureLog {
    warn_at: Option<Instant>,
}

impl FailureLog {
    fn add(&mut self, now: Instant, verb: &str, object: &str, error: &ControlError) {
        let next = now.after_ms(FAILURE_LOG_MS);
        if now >= *self.warn_at.get_or_insert(next) {
            self.warn_at = Some(next);
            tracing::warn!(%error, "cannot {verb} {object} from the controllers; their clients get COORDINATOR_LOAD_IN_PROGRESS");
        } else {
            tracing::debug!(%error, "cannot {verb} {object} yet; retrying");
        }
    }
}
