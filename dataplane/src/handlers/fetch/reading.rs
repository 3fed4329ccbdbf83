//! Authorizes, locates and reads the due slots of a fetch, with one message to each shard that holds some of them.

use std::rc::Rc;

use control_api::ids::TopicId;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use futures::future::join_all;
use wire::ErrorCode;

use super::slots::{FetchTopicName, Slots};
use crate::handlers::staleness::Staleness;
use crate::io::Io;
use crate::partition::Isolation;
use crate::partition::placement::routes::{PartitionKey, Readable, ShardId, TopicRoute};
use crate::partition::reading::fetch::{self, PartitionRead, ReadLimit, ReadOutcome};
use crate::partition::reading::fetch_watch::Watch;
use crate::request::access::Access;
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::task::pace::Pace;

/// The outcome of a read, and its slot.
pub(super) type Visit = (u32, ReadOutcome);

pub(super) fn bytes_of(visits: &[Visit]) -> usize {
    visits.iter().map(|(_, outcome)| outcome.bytes()).sum()
}

type Route<I> = Result<Rc<TopicRoute<I>>, ErrorCode>;

pub(super) struct Reading<'a, I: Io> {
    pub(super) shard: &'a Shard<I>,
    pub(super) access: &'a Access<'a>,
    pub(super) readable: Readable,
    pub(super) isolation: Isolation,
    /// False if nothing will wait for a change.
    pub(super) leaves_watches: bool,
}

/// The reads for one shard.
struct Group {
    shard: ShardId,
    slots: Vec<u32>,
    reads: Vec<PartitionRead>,
    watches: Vec<Option<Watch>>,
}

/// How many of these groups are asked together, each with an equal share of the limit. A share holds
/// any partition's limit, and only one shard at a time may exceed it with a first batch.
fn asked_together(groups: &[Group], limit: ReadLimit) -> usize {
    if limit.at_least_one || groups.len() == 1 {
        return 1;
    }
    let reads = groups.iter().flat_map(|group| &group.reads);
    let largest_bytes = reads.map(|read| read.bytes_max).max().unwrap_or(0);
    (limit.bytes_max / largest_bytes.max(1)).clamp(1, groups.len())
}

/// Remembers a value for the last topic, because consecutive slots mostly have the same one.
pub(super) struct LastTopic<T>(Option<(u32, T)>);

impl<T> LastTopic<T> {
    pub(super) fn new() -> Self {
        LastTopic(None)
    }

    pub(super) fn get(&mut self, topic: u32, find: impl FnOnce() -> T) -> &T {
        self.0.take_if(|(last, _)| *last != topic);
        &self.0.get_or_insert_with(|| (topic, find())).1
    }
}

impl<I: Io> Reading<'_, I> {
    /// Adds one visit for each due slot, in no particular order.
    ///
    /// Shards are asked in turn until the visits have `bytes_min`. A share of the limit could leave
    /// the response short of that, and the fetch would wait although the records are there.
    pub(super) async fn read_due(
        &self,
        slots: &mut Slots,
        mut limit: ReadLimit,
        bytes_min: usize,
        visits: &mut Vec<Visit>,
    ) {
        let mut groups = self.group_due(slots, visits).await.into_iter();
        let mut bytes = bytes_of(visits);
        while groups.len() > 0 {
            let first_visit = visits.len();
            let count = if bytes < bytes_min {
                1
            } else {
                asked_together(groups.as_slice(), limit)
            };
            if count == 1
                && let Some(group) = groups.next()
            {
                visits.extend(self.visit(group, limit).await);
            } else {
                let share = ReadLimit {
                    bytes_max: limit.bytes_max / count,
                    at_least_one: false,
                };
                let asked = (groups.by_ref().take(count)).map(|group| self.visit(group, share));
                visits.extend(Box::pin(join_all(asked)).await.into_iter().flatten());
            }
            let read = bytes_of(&visits[first_visit..]);
            bytes += read;
            limit = limit.after(read);
        }
    }

    async fn visit(&self, group: Group, limit: ReadLimit) -> impl Iterator<Item = Visit> {
        let reading = self.read_on(group.shard, group.reads, group.watches, limit);
        group.slots.into_iter().zip(reading.await)
    }

    /// Slots that cannot be read get their visit at once.
    async fn group_due(&self, slots: &mut Slots, visits: &mut Vec<Visit>) -> Vec<Group> {
        let (shard, due) = (self.shard, slots.take_due());
        shard.metrics.fetch_visits.inc_by(due.len() as u64);
        visits.reserve(due.len());
        let capacity = due.len() / shard.peers.count();
        let (mut groups, mut routes, mut pace) = (Vec::new(), LastTopic::new(), Pace::default());
        for number in due {
            pace.step().await;
            let slot = slots.get(number);
            let route = routes.get(slot.topic, || self.authorized(slots.topic(slot.topic)));
            let (key, holder) = match locate(shard, route, slot.partition, &self.readable) {
                Ok(located) => located,
                Err(error) => {
                    let error = Staleness::of(&shard.services).of_partition(error);
                    visits.push((number, ReadOutcome::refused(error)));
                    continue;
                }
            };
            let known = groups.iter().position(|it: &Group| it.shard == holder);
            let index = known.unwrap_or_else(|| {
                groups.push(Group {
                    shard: holder,
                    slots: Vec::with_capacity(capacity),
                    reads: Vec::with_capacity(capacity),
                    watches: Vec::with_capacity(usize::from(self.leaves_watches) * capacity),
                });
                groups.len() - 1
            });
            let group = &mut groups[index];
            group.slots.push(number);
            group.reads.push(PartitionRead {
                key,
                offset: slot.position.offset,
                bytes_max: slot.position.bytes_max,
                current_leader_epoch: slot.position.current_leader_epoch,
                last_fetched_epoch: slot.position.last_fetched_epoch,
                readable: self.readable.clone(),
                isolation: self.isolation,
            });
            if self.leaves_watches {
                group.watches.push(slots.watch(number));
            }
        }
        groups
    }

    /// Every read is authorized again, so a parked fetch gets nothing that was produced after a revocation.
    fn authorized(&self, topic: &FetchTopicName) -> Route<I> {
        let route = route_of(self.shard, topic);
        let name = match (topic, &route) {
            (FetchTopicName::Name(name), _) => &**name,
            (FetchTopicName::Id(_), Ok(route)) => route.name(),
            (FetchTopicName::Id(_), Err(_)) => return route,
        };
        match self.access.allows(name) {
            true => route,
            false => Err(ErrorCode::TopicAuthorizationFailed),
        }
    }

    async fn read_on(
        &self,
        holder: ShardId,
        reads: Vec<PartitionRead>,
        watches: Vec<Option<Watch>>,
        limit: ReadLimit,
    ) -> Vec<ReadOutcome> {
        if holder == self.shard.id {
            return fetch::read_and_watch(&self.shard.partitions, &reads, watches, limit).await;
        }
        let count = reads.len();
        let ask = |call| Question::ReadAndWatch {
            call,
            reads,
            watches,
            limit,
        };
        let read = self.shard.peers.ask(holder, ask).await;
        read.unwrap_or_else(|error| (0..count).map(|_| ReadOutcome::refused(error)).collect())
    }
}

/// Leaders push to their followers, so even an authorized replica is not served.
pub(super) async fn refuse_replica<I: Io>(
    shard: &Shard<I>,
    access: &Access<'_>,
    slots: &mut Slots,
) -> Vec<Visit> {
    let (operation, kind) = (Operation::ClusterAction, ResourceType::Cluster);
    let is_allowed = access.may(operation, kind, CLUSTER_NAME);
    slots.mark_all_due();
    let (mut visits, mut routes, mut pace) = (Vec::new(), LastTopic::new(), Pace::default());
    for number in slots.take_due() {
        pace.step().await;
        let slot = slots.get(number);
        let route = routes.get(slot.topic, || route_of(shard, slots.topic(slot.topic)));
        let error = match locate(shard, route, slot.partition, &Readable::Leader) {
            _ if !is_allowed => ErrorCode::TopicAuthorizationFailed,
            Err(error) if is_unknown(error) => Staleness::of(&shard.services).of_partition(error),
            Ok(_) | Err(_) => ErrorCode::NotLeaderOrFollower,
        };
        visits.push((number, ReadOutcome::refused(error)));
    }
    visits
}

pub(super) fn route_of<I: Io>(shard: &Shard<I>, topic: &FetchTopicName) -> Route<I> {
    let partitions = &shard.partitions;
    match topic {
        // The lookup would hash all of the name, however long it is.
        FetchTopicName::Name(_) if !topic.may_exist() => Err(ErrorCode::UnknownTopicOrPartition),
        FetchTopicName::Name(name) => {
            (partitions.topic_named(name)).ok_or(ErrorCode::UnknownTopicOrPartition)
        }
        FetchTopicName::Id(id) => {
            (partitions.topic_with_id(TopicId(id.0))).ok_or(ErrorCode::UnknownTopicId)
        }
    }
}

pub(super) fn is_unknown(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId
    )
}

/// Which shard of this broker holds the partition.
fn locate<I: Io>(
    shard: &Shard<I>,
    route: &Route<I>,
    partition: i32,
    readable: &Readable,
) -> Result<(PartitionKey, ShardId), ErrorCode> {
    let route = route.as_ref().map_err(|error| *error)?;
    let topic = route.id;
    let holder = route.other_shard(partition, readable)?.unwrap_or(shard.id);
    Ok((PartitionKey { topic, partition }, holder))
}
