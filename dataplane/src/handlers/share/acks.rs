//! Validates the acknowledgements of a request, and has the leaders' shards apply them.

use super::caller::{Caller, Pending, locate};
use crate::io::Io;
use crate::messages::share::{Ack, AckKind, ShareOperation};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::request::access::Access;
use crate::shard::Shard;
use crate::task::pace::Pace;
use std::collections::BTreeMap;
use wire::{Array, ErrorCode};

/// The acknowledgements of a request, by partition.
#[derive(Default)]
pub(crate) struct Acks {
    partitions: BTreeMap<PartitionKey, Result<Vec<Ack>, ErrorCode>>,
    may_renew: bool,
}

pub(crate) struct SentAcks {
    results: BTreeMap<PartitionKey, ErrorCode>,
    pending: Vec<(Vec<PartitionKey>, Pending)>,
}

impl Acks {
    pub(crate) fn new(may_renew: bool) -> Acks {
        Acks {
            may_renew,
            ..Acks::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Each batch has its first offset, its last offset, and one type for all offsets or one for each.
    pub(crate) fn add<'a>(
        &mut self,
        key: PartitionKey,
        batches: impl Iterator<Item = (i64, i64, Array<'a, i8>)>,
    ) {
        let (mut acks, mut previous_last) = (Vec::<Ack>::new(), -1);
        let mut add_batch = |(first, last, types): (i64, i64, Array<'a, i8>)| {
            let end = last
                .checked_add(1)
                .filter(|_| first <= last && first >= previous_last)?;
            previous_last = last;
            let step = match types.len() {
                1 => end.checked_sub(first)?,
                count => (end.checked_sub(first)? == count as i64).then_some(1)?,
            };
            for (index, code) in (0..).zip(types.iter()) {
                let kind = *AckKind::ALL
                    .get(usize::try_from(code).ok()?)
                    .filter(|it| self.may_renew || **it != AckKind::Renew)?;
                let start = first + index * step;
                match acks.last_mut() {
                    Some(ack) if index > 0 && ack.kind == kind => ack.offsets.end += step,
                    _ => acks.push(Ack {
                        offsets: start..start + step,
                        kind,
                    }),
                }
            }
            Some(())
        };
        let is_repeated = self.partitions.contains_key(&key);
        let is_valid = !is_repeated && batches.map(&mut add_batch).all(|added| added.is_some());
        self.partitions.insert(
            key,
            is_valid.then_some(acks).ok_or(ErrorCode::InvalidRequest),
        );
    }

    pub(crate) async fn send<I: Io>(
        self,
        shard: &Shard<I>,
        access: &Access<'_>,
        caller: &Caller,
    ) -> SentAcks {
        let mut sent = SentAcks {
            results: BTreeMap::new(),
            pending: Vec::new(),
        };
        let mut by_owner: BTreeMap<ShardId, Vec<(PartitionKey, Vec<Ack>)>> = BTreeMap::new();
        let mut pace = Pace::default();
        for (key, acks) in self.partitions {
            pace.step().await;
            match (locate(shard, access, key), acks) {
                (Err(error @ ErrorCode::UnknownTopicId), _) | (_, Err(error)) | (Err(error), _) => {
                    _ = sent.results.insert(key, error)
                }
                (Ok(owner), Ok(acks)) => by_owner.entry(owner).or_default().push((key, acks)),
            }
        }
        for (owner, partitions) in by_owner {
            let keys = partitions.iter().map(|(key, _)| *key).collect();
            sent.pending.push((
                keys,
                caller
                    .send(shard, owner, ShareOperation::Acknowledge(partitions))
                    .await,
            ));
        }
        sent
    }
}

impl SentAcks {
    pub(crate) async fn results(mut self) -> BTreeMap<PartitionKey, ErrorCode> {
        for (keys, pending) in self.pending {
            let errors = pending
                .results()
                .await
                .into_iter()
                .map(|it| it.err().unwrap_or(ErrorCode::None));
            self.results.extend(keys.into_iter().zip(errors));
        }
        self.results
    }
}
