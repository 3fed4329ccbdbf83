//! Visits the due partitions of a share session until there is something to respond with, or the client's time is over.

use super::caller::locate;
use super::sessions::InUse;
use crate::io::{Instant, Io};
use crate::limits::MEMORY_WAIT_MS;
use crate::messages::share::{Delivery, FetchLimit, PartitionFetch, Progress, ShareOperation};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::request::access::Access;
use crate::shard::Shard;
use crate::task::pace::Pace;
use crate::task::select;
use dataplane_partition::share::acquisition;
use std::collections::{BTreeMap, BTreeSet};
use wire::ErrorCode;

/// A round visits this many slots first, and then twice as many each time. The first ones usually fill the response.
const FIRST_VISITS: usize = 2;

/// The partitions that a response lists.
pub(crate) type Fetched = BTreeMap<PartitionKey, Result<Delivery, ErrorCode>>;

pub(crate) struct Fetching<'a, I: Io> {
    shard: &'a Shard<I>,
    access: &'a Access<'a>,
    used: &'a mut InUse,
    limit: FetchLimit,
    fetched: Fetched,
    /// Slots to visit in the next round.
    again: Vec<u32>,
    /// Slots that are unknown or denied. As in Kafka, they do not end the wait for the others.
    refused: BTreeSet<u32>,
    /// When the next round is due without a report from a watch.
    retry_at: Instant,
    is_complete: bool,
    pace: Pace,
}

impl<'a, I: Io> Fetching<'a, I> {
    pub(crate) fn new(
        shard: &'a Shard<I>,
        access: &'a Access<'a>,
        used: &'a mut InUse,
        limit: FetchLimit,
    ) -> Self {
        Fetching {
            shard,
            access,
            used,
            limit,
            fetched: Fetched::new(),
            again: Vec::new(),
            refused: BTreeSet::new(),
            retry_at: Instant::default(),
            is_complete: false,
            pace: Pace::default(),
        }
    }

    pub(crate) async fn run(mut self, epoch: i32, deadline: Instant) -> Fetched {
        let (io, needs_records) = (&self.shard.io, self.limit.bytes_min > 0);
        // A client that alternates fetches and acknowledgements uses only every other epoch for fetches.
        let turn = epoch as usize + epoch as usize / 64;
        loop {
            let is_last = io.now() >= deadline || self.shard.stopping.get();
            if is_last {
                self.limit.bytes_min = 0;
            }
            self.retry_at = deadline;
            self.round(turn).await;
            let slots = &mut self.used.slots;
            self.again
                .drain(..)
                .for_each(|number| slots.mark_due(number));
            if self.is_complete
                || is_last
                || self.refused.len() == slots.len()
                || (!needs_records && !slots.are_all_blocked() && self.retry_at == deadline)
            {
                self.refused
                    .into_iter()
                    .for_each(|number| slots.mark_due(number));
                return self.fetched;
            }
            select::until(io, self.retry_at, slots.changed()).await;
        }
    }

    async fn round(&mut self, turn: usize) {
        self.used
            .slots
            .collect_changes(self.shard.routing_generation());
        let (first, mut count) = (self.used.slots.first_due(turn), FIRST_VISITS);
        while !(self.is_complete && self.limit.is_used_up()) {
            let due = self.used.slots.take_due(first, count);
            if due.is_empty() {
                return;
            }
            self.visit(due).await;
            count = count.saturating_mul(2);
        }
    }

    async fn visit(&mut self, numbers: Vec<u32>) {
        let mut by_owner: Vec<(ShardId, Vec<u32>, Vec<PartitionFetch>)> = Vec::new();
        for number in numbers {
            self.pace.step().await;
            match locate(self.shard, self.access, self.used.slots.get(number).key) {
                Ok(owner) => {
                    let index = by_owner
                        .iter()
                        .position(|it| it.0 == owner)
                        .unwrap_or(by_owner.len());
                    by_owner.resize_with(by_owner.len().max(index + 1), || {
                        (owner, Vec::new(), Vec::new())
                    });
                    by_owner[index].1.push(number);
                    by_owner[index].2.push(self.used.slots.fetch_of(number));
                }
                Err(
                    error @ (ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::TopicAuthorizationFailed),
                ) => {
                    self.refused.insert(number);
                    self.used.slots.get(number).is_blocked = true;
                    self.list(number, Err(error));
                }
                Err(error) => self.record(number, Err(error)),
            }
        }
        for (owner, numbers, partitions) in by_owner {
            let operation = ShareOperation::Fetch(partitions, self.limit);
            let pending = self
                .used
                .session
                .caller
                .send(self.shard, owner, operation)
                .await;
            for (number, result) in numbers.into_iter().zip(pending.results().await) {
                self.refused.remove(&number);
                self.record(number, result);
            }
        }
    }

    fn record(&mut self, number: u32, result: Result<Delivery, ErrorCode>) {
        let (slot, now) = (self.used.slots.get(number), self.shard.io.now());
        let progress = result
            .as_ref()
            .map_or(Progress::Delivered, |it| it.progress);
        slot.is_blocked = progress == Progress::Blocked;
        match progress {
            Progress::Blocked => return,
            Progress::CaughtUp | Progress::TooLittle => {}
            Progress::Starved => self.retry_at = self.retry_at.min(now.after_ms(MEMORY_WAIT_MS)),
            Progress::Skipped if self.limit.is_used_up() => {}
            Progress::Skipped => self.retry_at = self.retry_at.min(now),
            Progress::Delivered => self.is_complete = true,
            Progress::Unconfirmed => (self.is_complete, self.limit.records) = (true, 0),
        }
        if progress != Progress::CaughtUp {
            self.again.push(number);
        }
        let must_be_listed = slot.must_be_listed;
        if let Ok(delivery) = &result {
            acquisition::deduct(
                &mut self.limit,
                delivery,
                &self.used.session.config(self.shard),
            );
        }
        if must_be_listed || !result.as_ref().is_ok_and(|it| it.acquired.is_empty()) {
            self.list(number, result);
        }
    }

    fn list(&mut self, number: u32, result: Result<Delivery, ErrorCode>) {
        let slot = self.used.slots.get(number);
        slot.must_be_listed = result.is_err();
        self.fetched.insert(slot.key, result);
    }
}
