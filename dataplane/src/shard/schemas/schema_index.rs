//! On the leader of `_schemas`: the id and the GUID of each version. It is read when asked for.

use crate::io::Io;
use crate::partition::admission::compressed_records::contiguous;
use crate::partition::placement::routes::{PartitionKey, Readable, ShardId};
use crate::partition::reading::fetch::{PartitionRead, ReadLimit, ReadOutcome};
use crate::partition::{Isolation, OffsetQuery};
use crate::shard::calls::peers::Peers;
use crate::shard::calls::question::Question;
use control_api::ids::TopicId;
use kafka_client::records::{AbortedFilter, read_records};
use kafka_client::schemas::{Guid, VersionId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use wire::{ErrorCode, Records};

/// Parsing so much takes under a millisecond.
const READ_BYTES_MAX: usize = 128 << 10;

#[derive(Default)]
pub(crate) struct SchemaIndex(RefCell<Index>);

#[derive(Default)]
struct Index {
    topic: Option<TopicId>,
    next_offset: i64,
    ids: BTreeMap<(String, i32), (i32, Guid)>,
}

impl SchemaIndex {
    /// The ids of a subject, or of all with this prefix. `owner` leads the partition.
    pub(crate) async fn ids<I: Io>(
        &self,
        (peers, owner): (&Peers<I>, ShardId),
        topic: TopicId,
        name: &str,
        is_prefix: bool,
    ) -> Result<Vec<(i32, Guid)>, ErrorCode> {
        let key = PartitionKey {
            topic,
            partition: 0,
        };
        let query = OffsetQuery {
            timestamp: OffsetQuery::LATEST,
            current_leader_epoch: -1,
            isolation: Isolation::ReadCommitted,
        };
        let before = self.0.borrow().next_offset;
        let listed = peers.ask(owner, |call| Question::ListOffset(call, key, query));
        let end = listed.await??.offset;
        if self.0.borrow().topic != Some(topic) || end < before {
            self.0.replace(Index {
                topic: Some(topic),
                ..Index::default()
            });
        }
        loop {
            let offset = self.0.borrow().next_offset;
            if offset >= end {
                break;
            }
            let outcome = read(peers, owner, key, offset).await?;
            let index = &mut *self.0.borrow_mut();
            if index.topic != Some(topic) {
                return Err(ErrorCode::UnknownTopicId);
            }
            // Another task may have read the same records meanwhile.
            if index.next_offset == offset {
                index.add(&outcome)?;
            }
        }
        let index = self.0.borrow();
        let matches = |subject: &str| subject == name || is_prefix && subject.starts_with(name);
        let later = index.ids.range((name.to_owned(), i32::MIN)..);
        let own = later.take_while(|(it, _)| matches(&it.0));
        Ok(Vec::from_iter(own.map(|(_, id)| *id)))
    }
}

async fn read<I: Io>(
    peers: &Peers<I>,
    owner: ShardId,
    key: PartitionKey,
    offset: i64,
) -> Result<ReadOutcome, ErrorCode> {
    let reads = vec![PartitionRead {
        key,
        offset,
        bytes_max: READ_BYTES_MAX,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        readable: Readable::Leader,
        isolation: Isolation::ReadCommitted,
    }];
    let limit = ReadLimit {
        bytes_max: READ_BYTES_MAX,
        at_least_one: true,
    };
    let outcomes = peers.ask(owner, |call| Question::Read { call, reads, limit });
    outcomes.await?.pop().ok_or(ErrorCode::BrokerNotAvailable)
}

impl Index {
    fn add(&mut self, outcome: &ReadOutcome) -> Result<(), ErrorCode> {
        let first = self.next_offset;
        if outcome.error == ErrorCode::OffsetOutOfRange && outcome.log_start > first {
            self.next_offset = outcome.log_start;
            return Ok(());
        }
        let aborted = outcome.aborted.iter().flat_map(|it| &it.transactions);
        let aborted = AbortedFilter::of(aborted.map(|it| (it.first_offset, it.producer_id)));
        let bytes = contiguous(&outcome.records.slices);
        let next = read_records(Some(Records::from_slice(&bytes)), aborted, |fetched| {
            let key = fetched.record.key.filter(|_| fetched.offset >= first);
            if let Some(found) = key.and_then(|it| VersionId::of_record(it, fetched.record.value)) {
                let version = (found.subject, found.version);
                match found.schema {
                    Some(id) => self.ids.insert(version, id),
                    None => self.ids.remove(&version),
                };
            }
            Ok(ControlFlow::Continue(()))
        });
        self.next_offset = next
            .ok()
            .filter(|it| *it > first)
            .ok_or(ErrorCode::OffsetNotAvailable)?;
        Ok(())
    }
}
