//! Delivery for share groups (KIP-932), on the shard that leads the partition. `groups` has their members, and `handlers` their sessions.
//!
//! Neither an acknowledgement nor a delivery is reported before the controllers have confirmed the state (see `store.rs`). A deposed
//! leader therefore cannot deliver a record whose acceptance its successor has confirmed.

pub(crate) mod config;
mod dead_letters;
mod fetch;
mod letter;
mod lifecycle;
mod partition;
mod store;

use self::dead_letters::DeadLetterWriter;
use self::partition::{Phase, RUNS_GUARANTEED, SharePartition};
use self::store::{Confirmation, Store, WAIT_MS_MAX};
use crate::io::Io;
use crate::messages::share::{
    Ack, Delivery, FetchLimit, Holder, PartitionFetch, Progress, ReleaseScope, ShareOperation,
    ShareReply, ShareRequest,
};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::Shard;
use crate::task::calls::CallId;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use dataplane_partition::share::acquisition;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use wire::ErrorCode;

/// The pacing steps of one partition's share of a request.
const STEPS_PER_PARTITION: usize = 8;

type PartitionAndGroup = (PartitionKey, Arc<str>);

pub(crate) struct Shares<I: Io> {
    shard: Rc<Shard<I>>,
    partitions: RefCell<BTreeMap<PartitionAndGroup, Rc<SharePartition<I>>>>,
    store: Rc<Store<I>>,
    dead_letters: Rc<DeadLetterWriter<I>>,
    bytes: Rc<Cell<usize>>,
    /// The members whose acknowledgements have arrived and are not applied yet, once for each request.
    acknowledging: RefCell<Vec<Arc<str>>>,
    acknowledged: Event,
    warnings: LogLimit,
}

/// The result for one partition, and the confirmation that it has to wait for.
struct Unconfirmed<I: Io> {
    delivery: Delivery,
    pending: Option<(Rc<SharePartition<I>>, Confirmation)>,
}

impl<I: Io> Shares<I> {
    pub(crate) fn start(shard: Rc<Shard<I>>) -> Rc<Self> {
        let store = Rc::new(Store::new(shard.clone()));
        shard.io.spawn(store.clone().run());
        Rc::new(Shares {
            shard,
            partitions: RefCell::default(),
            dead_letters: Rc::new(DeadLetterWriter::new(store.clone())),
            store,
            bytes: Rc::default(),
            acknowledging: RefCell::default(),
            acknowledged: Event::default(),
            warnings: LogLimit::default(),
        })
    }

    pub(crate) fn serve(
        self: &Rc<Self>,
        from: ShardId,
        call: CallId<ShareReply>,
        request: ShareRequest,
    ) {
        if let ShareOperation::Acknowledge(_) = request.operation {
            self.acknowledging
                .borrow_mut()
                .push(request.holder.member.clone());
        }
        let shares = self.clone();
        self.shard.io.spawn(async move {
            let reply = shares.handle(request).await;
            shares.shard.peers.reply(from, call, reply);
        });
    }

    async fn handle(self: &Rc<Self>, request: ShareRequest) -> ShareReply {
        let ShareRequest {
            group,
            holder,
            operation,
        } = request;
        let is_fetch = matches!(operation, ShareOperation::Fetch(..));
        let (mut begun, mut pace) = (Vec::new(), Pace::default());
        match operation {
            ShareOperation::Acknowledge(partitions) => {
                for (key, acks) in partitions {
                    begun.push(self.acknowledge(&group, key, &holder, &acks));
                    pace.steps(STEPS_PER_PARTITION + acks.len()).await;
                }
                self.note_applied(&holder.member);
            }
            ShareOperation::Fetch(partitions, mut limit) => {
                self.wait_for_acknowledgements(&holder.member).await;
                for wanted in partitions {
                    let result = self.fetch(&group, wanted, &holder, &limit).await;
                    if let Ok(Unconfirmed {
                        delivery,
                        pending: Some((partition, _)),
                    }) = &result
                    {
                        acquisition::deduct(&mut limit, delivery, &partition.config());
                    }
                    begun.push(result);
                    pace.steps(STEPS_PER_PARTITION).await;
                }
            }
            ShareOperation::Release(keys, scope) => {
                for key in keys {
                    begun.push(self.release(&group, key, &holder, scope));
                    pace.steps(STEPS_PER_PARTITION).await;
                }
            }
        }
        let (io, mut results) = (&self.shard.io, Vec::with_capacity(begun.len()));
        let deadline = io.now().after_ms(WAIT_MS_MAX);
        for result in begun {
            results.push(match result {
                Ok(Unconfirmed {
                    delivery,
                    pending: Some((partition, confirmation)),
                }) => match confirmation.wait(io, deadline).await {
                    Ok(()) => Ok(self.count(delivery)),
                    Err(error) if is_fetch => {
                        partition
                            .change(|window, _| window.undo(&holder.member, &delivery.acquired));
                        Ok(Delivery::empty(match error {
                            ErrorCode::CoordinatorNotAvailable => Progress::Unconfirmed,
                            _ => Progress::Starved,
                        }))
                    }
                    Err(error) => Err(error),
                },
                result => result.map(|it| it.delivery),
            });
        }
        ShareReply(results)
    }

    fn note_applied(&self, member: &Arc<str>) {
        let mut members = self.acknowledging.borrow_mut();
        if let Some(index) = members.iter().position(|it| it == member) {
            members.swap_remove(index);
        }
        self.acknowledged.notify();
    }

    /// An acknowledgement whose lock has ended must fail. If the fetch beside it came first and acquired the record again, it would not.
    async fn wait_for_acknowledgements(&self, member: &Arc<str>) {
        while self.acknowledging.borrow().contains(member) {
            self.acknowledged
                .changed_since(self.acknowledged.generation())
                .await;
        }
    }

    fn count(&self, delivery: Delivery) -> Delivery {
        let metrics = &self.shard.metrics.families.share;
        for range in &delivery.acquired {
            let count = (range.offsets.end - range.offsets.start) as u64;
            metrics.deliveries.inc_by(count);
            metrics
                .redeliveries
                .inc_by(count * u64::from(range.deliveries > 1));
        }
        delivery
    }

    async fn fetch(
        self: &Rc<Self>,
        group: &Arc<str>,
        wanted: PartitionFetch,
        holder: &Holder,
        limit: &FetchLimit,
    ) -> Result<Unconfirmed<I>, ErrorCode> {
        let partition = match self.find(group, wanted.key)? {
            Some(partition) => match partition.phase() {
                Phase::Failed(error, at) if limit.received <= at => return Err(error),
                Phase::Failed(..) | Phase::Closed => self.open(group, wanted.key)?,
                Phase::Loading | Phase::Ready => partition,
            },
            None => self.open(group, wanted.key)?,
        };
        wanted
            .watch
            .into_iter()
            .for_each(|watch| partition.watches.add(watch));
        let delivery = match limit.is_used_up() && partition.phase() == Phase::Ready {
            true => Delivery::empty(Progress::Skipped),
            false => fetch::acquire(&partition, holder, limit).await?,
        };
        let needs_check = wanted.is_new && partition.phase() == Phase::Ready;
        // A fetch that has just waited for the controllers in vain has a limit of 0, and must not wait again.
        if needs_check && limit.records == 0 {
            self.store.check(&partition);
        } else if needs_check || !delivery.acquired.is_empty() {
            return Ok(self.confirm(partition, delivery));
        }
        self.store.flush(&partition);
        Ok(Unconfirmed {
            delivery,
            pending: None,
        })
    }

    fn acknowledge(
        &self,
        group: &Arc<str>,
        key: PartitionKey,
        holder: &Holder,
        acks: &[Ack],
    ) -> Result<Unconfirmed<I>, ErrorCode> {
        let partition = self.find_ready(group, key)?;
        // Acknowledgements may split runs. A member that acknowledges in order always makes progress.
        let is_in_order =
            matches!(acks, [only] if only.offsets.start <= partition.window().offsets().start);
        if partition.overuse() >= 2
            && acks.len() + partition.window().run_count() > RUNS_GUARANTEED
            && !is_in_order
        {
            return Err(self.refuse(group));
        }
        let now = self.shard.io.now();
        let offsets = partition.window().offsets();
        partition.change(|window, config| window.acknowledge(&holder.member, acks, now, config))?;
        for ack in acks {
            let count = ack
                .offsets
                .end
                .saturating_sub(ack.offsets.start.max(offsets.start))
                .max(0);
            partition.metrics().acknowledgements[ack.kind as usize].inc_by(count as u64);
        }
        Ok(self.confirm(partition, Delivery::default()))
    }

    fn release(
        &self,
        group: &Arc<str>,
        key: PartitionKey,
        holder: &Holder,
        scope: ReleaseScope,
    ) -> Result<Unconfirmed<I>, ErrorCode> {
        let partition = self.find_ready(group, key)?;
        partition.change(|window, config| window.release(holder, scope, config));
        let is_stored = partition.window().unstored_version().is_none();
        Ok(match is_stored {
            true => Unconfirmed {
                delivery: Delivery::default(),
                pending: None,
            },
            false => self.confirm(partition, Delivery::default()),
        })
    }

    fn confirm(&self, partition: Rc<SharePartition<I>>, delivery: Delivery) -> Unconfirmed<I> {
        let confirmation = self.store.confirm(&partition);
        Unconfirmed {
            delivery,
            pending: Some((partition, confirmation)),
        }
    }

    /// Fails unless this shard leads the partition.
    fn find(
        &self,
        group: &Arc<str>,
        key: PartitionKey,
    ) -> Result<Option<Rc<SharePartition<I>>>, ErrorCode> {
        let leader_epoch = self.shard.partitions.held_here(key)?.leader_epoch();
        let partitions = self.partitions.borrow();
        let found = partitions
            .get(&(key, group.clone()))
            .filter(|it| it.leader_epoch == leader_epoch);
        Ok(found
            .inspect(|it| it.used_at.set(self.shard.io.now()))
            .cloned())
    }

    fn find_ready(
        &self,
        group: &Arc<str>,
        key: PartitionKey,
    ) -> Result<Rc<SharePartition<I>>, ErrorCode> {
        let found = self
            .find(group, key)?
            .filter(|it| it.phase() == Phase::Ready);
        found.ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    fn open(
        self: &Rc<Self>,
        group: &Arc<str>,
        key: PartitionKey,
    ) -> Result<Rc<SharePartition<I>>, ErrorCode> {
        if self.bytes.get() > self.shard.budgets.shares {
            return Err(self.refuse(group));
        }
        let log = self.shard.partitions.held_here(key)?;
        let leader_epoch = log.leader_epoch();
        // The members' locks exist only on this shard.
        let pin = log.mobility().pin();
        let partition = Rc::new(SharePartition::new(
            self.shard.clone(),
            group.clone(),
            key,
            leader_epoch,
            self.bytes.clone(),
        ));
        let name = (key, group.clone());
        if let Some(replaced) = self
            .partitions
            .borrow_mut()
            .insert(name.clone(), partition.clone())
        {
            replaced.set_phase(Phase::Closed);
        }
        let (shares, own) = (self.clone(), partition.clone());
        self.shard.io.spawn(async move {
            lifecycle::run(&own, &shares.store, &shares.dead_letters).await;
            drop(pin);
            let mut partitions = shares.partitions.borrow_mut();
            if partitions.get(&name).is_some_and(|it| Rc::ptr_eq(it, &own)) {
                partitions.remove(&name);
            }
        });
        Ok(partition)
    }

    fn refuse(&self, group: &str) -> ErrorCode {
        self.shard.metrics.families.share.refusals.inc();
        if let Some(suppressed) = self.warnings.allow(self.shard.io.now()) {
            tracing::warn!(
                ?group,
                suppressed,
                bytes_max = self.shard.budgets.shares,
                "the delivery state of share groups has used up its memory; raise --memory"
            );
        }
        ErrorCode::UnknownServerError
    }
}
