//! Stores the delivery state of a shard's share partitions at the controllers, with one call in flight.
//!
//! A *round* claims, writes or checks each queued partition. A confirmation waits for a round that begins after it was requested. It
//! therefore proves that all earlier changes are durable, and that no other leader and no reset had taken over the state by then.

use super::partition::{Phase, SharePartition};
use crate::io::{Instant, Io};
use crate::shard::Shard;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use crate::task::pace::give_way;
use crate::task::select;
use control_api::calls::ChangeShares;
use control_api::share::{ShareAction, ShareChange, ShareOutcome};
use control_api::share_delta::DeltaBase;
use dataplane_partition::share::window::Window;
use futures::channel::oneshot;
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use wire::ErrorCode;

const CALL_BYTES_MAX: usize = 128 << 10;
const RETRY_MS: u64 = 100;
pub(super) const WAIT_MS_MAX: u64 = 10_000;

type Waiters = Vec<oneshot::Sender<Result<(), ErrorCode>>>;

pub(super) struct Store<I: Io> {
    shard: Rc<Shard<I>>,
    queue: RefCell<VecDeque<Rc<SharePartition<I>>>>,
    /// Has an entry for each queued partition.
    waiters: RefCell<HashMap<*const SharePartition<I>, Waiters, foldhash::fast::RandomState>>,
    requested: Event,
    warnings: LogLimit,
}

pub(super) struct Confirmation(oneshot::Receiver<Result<(), ErrorCode>>);

impl Confirmation {
    /// COORDINATOR_NOT_AVAILABLE leaves the outcome open.
    pub(super) async fn wait(self, io: &impl Io, deadline: Instant) -> Result<(), ErrorCode> {
        let result = select::until(io, deadline, self.0).await;
        result
            .and_then(Result::ok)
            .unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))
    }
}

impl<I: Io> Store<I> {
    pub(super) fn new(shard: Rc<Shard<I>>) -> Self {
        Store {
            shard,
            queue: RefCell::default(),
            waiters: RefCell::default(),
            requested: Event::default(),
            warnings: LogLimit::default(),
        }
    }

    pub(super) fn confirm(&self, partition: &Rc<SharePartition<I>>) -> Confirmation {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(partition, Some(sender));
        Confirmation(receiver)
    }

    /// Stores changes that nobody waits for.
    pub(super) fn flush(&self, partition: &Rc<SharePartition<I>>) {
        if partition.window().unstored_version().is_some() {
            self.enqueue(partition, None);
        }
    }

    pub(super) fn check(&self, partition: &Rc<SharePartition<I>>) {
        self.enqueue(partition, None);
    }

    pub(super) async fn run(self: Rc<Self>) {
        loop {
            let seen = self.requested.generation();
            if self.queue.borrow().is_empty() {
                self.requested.changed_since(seen).await;
            }
            // The fetch that comes with an acknowledgement shares its round.
            give_way().await;
            if !self.round().await {
                self.shard
                    .io
                    .sleep_until(self.shard.io.now().after_ms(RETRY_MS))
                    .await;
            }
        }
    }

    fn enqueue(
        &self,
        partition: &Rc<SharePartition<I>>,
        waiter: Option<oneshot::Sender<Result<(), ErrorCode>>>,
    ) {
        let mut all = self.waiters.borrow_mut();
        let waiters = all.entry(Rc::as_ptr(partition)).or_insert_with(|| {
            self.queue.borrow_mut().push_back(partition.clone());
            Vec::new()
        });
        waiters.extend(waiter);
        self.requested.notify();
    }

    /// False if the controllers did not respond.
    async fn round(&self) -> bool {
        let (mut partitions, mut changes, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < CALL_BYTES_MAX {
            let Some(partition) = self.queue.borrow_mut().pop_front() else {
                break;
            };
            let waiters = self
                .waiters
                .borrow_mut()
                .remove(&Rc::as_ptr(&partition))
                .unwrap_or_default();
            if partition.phase() == Phase::Closed {
                tell(waiters, Err(ErrorCode::NotLeaderOrFollower));
                continue;
            }
            let change = change_of(&partition);
            let version = partition.window().unstored_version();
            bytes += change.bytes();
            changes.push(change);
            partitions.push((partition, version, waiters));
        }
        if changes.is_empty() {
            return true;
        }
        let outcomes = self
            .shard
            .peers
            .call_controller(ChangeShares(changes))
            .await;
        if let Err(error) = &outcomes {
            self.shard.metrics.families.share.store_failures.inc();
            if let Some(suppressed) = self.warnings.allow(self.shard.io.now()) {
                tracing::warn!(%error, suppressed, "cannot store the state of share groups; deliveries and acknowledgements wait for the controllers");
            }
        }
        let has_response = outcomes.is_ok();
        let mut outcomes = outcomes.into_iter().flatten();
        for (partition, version, waiters) in partitions {
            tell(waiters, self.apply(&partition, version, outcomes.next()));
        }
        has_response
    }

    fn apply(
        &self,
        partition: &Rc<SharePartition<I>>,
        version: Option<u64>,
        outcome: Option<ShareOutcome>,
    ) -> Result<(), ErrorCode> {
        let error = match outcome {
            None => {
                partition.last_write.take();
                self.flush(partition);
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
            Some(ShareOutcome::Claimed { token, state }) => {
                partition.token.set(Some(token));
                partition.claimed.set(Some(state));
                return Ok(());
            }
            Some(ShareOutcome::Done) => {
                if let Some(version) = version {
                    partition.change(|window: &mut Window, _| window.mark_stored(version));
                }
                return Ok(());
            }
            Some(ShareOutcome::Fenced) => ErrorCode::NotLeaderOrFollower,
            Some(ShareOutcome::Unknown) => ErrorCode::UnknownServerError,
            Some(ShareOutcome::Full) => {
                partition.metrics().refusals.inc();
                if let Some(suppressed) = self.warnings.allow(self.shard.io.now()) {
                    tracing::warn!(group = ?partition.group, suppressed, "the controllers have no room for more state of share groups; records will be redelivered");
                }
                ErrorCode::UnknownServerError
            }
        };
        // The next fetch starts over from the stored state.
        if partition.phase() == Phase::Ready {
            partition.set_phase(Phase::Closed);
        }
        Err(error)
    }
}

fn change_of<I: Io>(partition: &SharePartition<I>) -> ShareChange {
    let (window, leader_epoch) = (partition.window(), partition.leader_epoch);
    let action = match (partition.token.get(), window.unstored_version()) {
        (None, _) => ShareAction::Claim {
            leader_epoch,
            request: partition.claim_request,
        },
        (Some(token), None) => ShareAction::Check { token },
        (Some(token), Some(version)) => {
            let sequence = partition.first_sequence + version;
            let state = window.to_stored(partition.log_epochs.borrow().clone());
            if let Some(base) = partition
                .last_write
                .replace(Some(DeltaBase::new(sequence, &state)))
            {
                base.next_write(token, sequence, state)
            } else {
                ShareAction::Write {
                    token,
                    sequence,
                    state,
                }
            }
        }
    };
    ShareChange {
        group: partition.group.to_string(),
        partition: (partition.key.topic, partition.key.partition as u32),
        action,
    }
}

fn tell(waiters: Waiters, result: Result<(), ErrorCode>) {
    // A waiter may have timed out.
    waiters
        .into_iter()
        .for_each(|waiter| _ = waiter.send(result));
}
