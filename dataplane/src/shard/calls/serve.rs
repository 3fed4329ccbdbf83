//! Answers what other shards ask, with the same functions that answer the clients of this one.

use crate::io::Io;
use crate::messages::transaction::AbortAnswer;
use crate::partition::leader::transactions::abort_open;
use crate::partition::placement::routes::{Readable, ShardId};
use crate::partition::reading::fetch;
use crate::shard::Shard;
use crate::shard::calls::question::{Answer, DataArrived, NotReady, Question};
use crate::shard::storage::log_sizes;
use crate::task::calls::CallId;
use crate::task::select;
use std::rc::Rc;

pub(crate) fn serve<I: Io>(shard: &Rc<Shard<I>>, from: ShardId, question: Question) {
    match question {
        // Appends of one connection must keep their order, so each is begun in the order of arrival, before any task runs.
        Question::Append(call, request) => {
            shard.metrics.cross_shard_appends.inc();
            let peers = shard.peers.clone();
            shard.foreign_appends.begin(request, move |outcomes| {
                if let Some(call) = call {
                    peers.reply(from, call, outcomes);
                }
            });
        }
        Question::Read { call, reads, limit } => answer(shard, from, call, async move |shard| {
            fetch::read_partitions(&shard.partitions, &reads, limit).await
        }),
        Question::ReadAndWatch {
            call,
            reads,
            watches,
            limit,
        } => answer(shard, from, call, async move |shard| {
            fetch::read_and_watch(&shard.partitions, &reads, watches, limit).await
        }),
        Question::WaitForData {
            call,
            positions,
            readable,
            wait_ms_max,
            asked,
        } => answer(shard, from, call, async move |shard| {
            let partitions = &shard.partitions;
            let arrival = fetch::wait_for_data(partitions, &positions, &readable, wait_ms_max);
            select::first(arrival, asked.abandoned()).await;
            DataArrived
        }),
        Question::ListOffset(call, key, query) => answer(shard, from, call, async move |shard| {
            shard.partitions.list_offset(key, query).await
        }),
        Question::EpochEnd(call, key, query) => answer(shard, from, call, async move |shard| {
            shard.partitions.epoch_end(key, query)
        }),
        Question::DeleteRecords(call, key, before, deadline) => {
            answer(shard, from, call, async move |shard| {
                shard.partitions.delete_records(key, before, deadline).await
            });
        }
        Question::Producers(call, key) => answer(shard, from, call, async move |shard| {
            let partition = shard.partitions.readable_here(key, &Readable::any());
            partition.map(|partition| partition.log().producer_table().producers())
        }),
        Question::LogSizes(call) => {
            answer(shard, from, call, async |shard| {
                log_sizes::on_this_shard(shard)
            });
        }
        Question::WriteMarkers {
            call,
            markers,
            safety,
            deadline,
        } => {
            let writes = shard
                .transaction_router
                .begin_markers(markers, safety, deadline);
            answer(shard, from, call, async move |_| {
                let mut results = Vec::with_capacity(writes.len());
                for write in writes {
                    results.push(write.finish().await);
                }
                results
            });
        }
        Question::AbortTransaction(call, target, deadline) => {
            let (key, producer) = *target;
            answer(shard, from, call, async move |shard| {
                AbortAnswer(abort_open(&shard.partitions, key, producer, None, deadline).await)
            });
        }
        Question::OpenTransactions(call, producer, keys) => {
            answer(shard, from, call, async move |shard| {
                shard.transaction_router.first_offsets(producer, &keys)
            });
        }
        Question::Ready {
            call,
            topics,
            index,
            wait_ms_max,
        } => answer(shard, from, call, async move |shard| {
            NotReady(
                shard
                    .services
                    .readiness
                    .on_this_shard(&topics, index, wait_ms_max)
                    .await,
            )
        }),
    }
}

/// Answers in a task of its own.
fn answer<I: Io, A: Answer + 'static>(
    shard: &Rc<Shard<I>>,
    from: ShardId,
    call: CallId<A>,
    find: impl AsyncFnOnce(&Shard<I>) -> A + 'static,
) {
    let shard = shard.clone();
    let io = shard.io.clone();
    io.spawn(async move {
        let answer = find(&shard).await;
        shard.peers.reply(from, call, answer);
    });
}
