//! Reads the committed records and offsets of a cluster that has no clients of its own.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use control_api::calls::Call;
use dataplane::io::Io;
use wire::messages::AnyRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use wire::{ApiKey, Array, Uuid, marker};

use super::Cluster;
use super::by_id::Place;
use super::client::{Client, answer_reader};
use crate::batches::{self, Record};

const FETCH_VERSION: i16 = 13;
const PATIENCE_MS: u64 = 180_000;

/// What a `read_committed` consumer gets.
#[derive(Default)]
pub struct Committed {
    pub start: i64,
    pub end: i64,
    pub records: BTreeMap<i64, Record>,
    pub aborted: u64,
}

/// `None` while the controllers have no majority.
pub fn call<C: Call>(cluster: &Cluster, call: C) -> Option<C::Reply> {
    let (request, decoder) = call.prepare();
    let response = cluster
        .control
        .borrow_mut()
        .answer(request, cluster.clients.now());
    decoder.decode(response.ok()?).ok()
}

/// Asks the leader until `request` has a result.
pub(super) fn ask<T>(
    cluster: &Cluster,
    place: &Place,
    request: impl AsyncFn(&mut Client, i32) -> Option<T>,
) -> T {
    ask_while_advancing(cluster, place, || 0, request)
}

/// The same, but its time starts again whenever `progress` grows.
pub(super) fn ask_while_advancing<T>(
    cluster: &Cluster,
    place: &Place,
    progress: impl Fn() -> usize,
    request: impl AsyncFn(&mut Client, i32) -> Option<T>,
) -> T {
    let mut customer = cluster.customer();
    let mut reached = progress();
    let mut deadline = cluster.clients.now().after_ms(PATIENCE_MS);
    loop {
        if progress() > reached {
            reached = progress();
            deadline = cluster.clients.now().after_ms(PATIENCE_MS);
        }
        if let Some(result) = cluster.run(customer.ask_leader(place, async |client, leader| {
            request(client, leader.epoch).await
        })) {
            return result;
        }
        assert!(cluster.clients.now() < deadline, "{place} is not served");
        customer.forget(place);
        cluster.pass(100);
    }
}

/// An attempt ends after a few seconds, which is too short for the many small objects of a tiered
/// partition. So the next one continues it, unless the log's bounds have changed.
pub fn read(cluster: &Cluster, place: &Place) -> Committed {
    let all = RefCell::new(Committed::default());
    let position = Cell::new(0);
    ask(cluster, place, async |client, epoch| {
        let start = client.start_of(place, epoch).await?;
        let end = client.end_of(place, epoch).await?;
        if all.borrow().start != start || all.borrow().end != end {
            position.set(start);
            all.replace(Committed {
                start,
                end,
                ..Committed::default()
            });
        }
        while position.get() < end {
            let next = fetch(client, place, position.get(), &all).await;
            position.set(next.filter(|next| *next > position.get())?);
        }
        Some(all.take())
    })
}

/// Returns the next offset.
async fn fetch(
    client: &mut Client,
    place: &Place,
    fetch_offset: i64,
    all: &RefCell<Committed>,
) -> Option<i64> {
    let partitions = [FetchPartition {
        partition: place.partition,
        fetch_offset,
        partition_max_bytes: 200_000,
        ..Default::default()
    }];
    let topics = [FetchTopic {
        topic_id: Uuid(place.id.0),
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        isolation_level: 1,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let answer = client
        .exchange(AnyRequest::Fetch(request), FETCH_VERSION)
        .await?;
    let response = FetchResponse::decode(
        &mut answer_reader(&answer, ApiKey::Fetch, FETCH_VERSION),
        FETCH_VERSION,
    )
    .unwrap();
    let data = response.responses.iter().next()?.partitions.iter().next()?;
    let mut aborted = Vec::from_iter(
        data.aborted_transactions
            .iter()
            .flatten()
            .map(|it| (it.producer_id, it.first_offset)),
    );
    let mut all = all.borrow_mut();
    let mut next = None;
    for batch in data.records?.batches().map_while(Result::ok) {
        let header = &batch.header;
        let covers = |(producer, first): &(i64, i64)| {
            *producer == header.producer_id && *first <= header.last_offset()
        };
        if header.attributes.is_control() {
            let is_abort = marker::decode(&batch.records.to_vec()).is_some_and(|it| !it.commit);
            aborted.retain(|it| !(is_abort && covers(it)));
        } else if header.attributes.is_transactional() && aborted.iter().any(covers) {
            all.aborted += 1;
        } else {
            let records = batches::decode(&batch)
                .into_iter()
                .filter(|it| it.offset >= fetch_offset);
            all.records.extend(records.map(|it| (it.offset, it)));
        }
        next = Some(header.last_offset() + 1);
    }
    next
}
