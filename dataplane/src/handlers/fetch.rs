//! Fetch: reads whole batches below the high watermark, or the last stable offset, and sends them from where they lie.
//!
//! ```text
//! request -> session -> due slots -> read -> enough, or an error, or time is over? -> response
//!                          ^                     | no
//!                          +-- wait until a watched partition changes
//! ```

mod nearer;
mod reading;
mod response;
pub(crate) mod sessions;
mod slots;

use self::reading::{Reading, Visit, bytes_of};
use self::sessions::{FetchSessions, SessionRequest, SessionUse};
use self::slots::{FetchTopicName, Slots, View};
use crate::io::{Gather, Io};
use crate::limits::{FETCH_BYTES_MAX, FETCH_WAIT_MS_MAX, MEMORY_WAIT_MS};
use crate::partition::Isolation;
use crate::partition::placement::routes::{PartitionKey, Readable};
use crate::partition::reading::fetch::{ReadLimit, ReadOutcome};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond;
use crate::security::quota::Transfer;
use crate::shard::Shard;
use crate::task::select;
use std::cell::RefCell;
use wire::ErrorCode;
use wire::messages::fetch::{FetchRequest, FetchResponse};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 4..=18;

/// From this version on requests name topics by id.
const TOPIC_ID_VERSION: i16 = 13;

/// Answers a fetch.
pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    sessions: &RefCell<FetchSessions>,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (session, mut slots) = match open_session(sessions, context, request).await {
        Ok(opened) => opened,
        Err(error) => {
            let response = FetchResponse {
                error_code: error as i16,
                ..Default::default()
            };
            respond::append(answer, context.to, [], |writer, version| {
                response.encode(writer, version)
            })?;
            return Ok(());
        }
    };
    let mut visits = match is_of_a_replica(request) {
        true => reading::refuse_replica(shard, &context.access, &mut slots).await,
        false => fetch(shard, context, request, session, &mut slots).await,
    };
    let turn = |(number, _): &Visit| slots.get(*number).turn;
    if !visits.is_sorted_by_key(turn) {
        visits.sort_by_cached_key(turn);
    }
    let level = request.isolation_level;
    response::encode(shard, context, level, session, &mut slots, visits, answer).await?;
    match session {
        SessionUse::None => {}
        SessionUse::Cached => sessions.borrow_mut().cache(context.peer, slots),
        SessionUse::Full(_) | SessionUse::Incremental(_) => {
            sessions.borrow_mut().return_slots(session, slots)
        }
    }
    Ok(())
}

fn is_of_a_replica(request: &FetchRequest<'_>) -> bool {
    request.replica_id >= 0 || request.replica_state.replica_id >= 0
}

/// Applies a request to the slots of its session, or to new ones.
async fn open_session(
    sessions: &RefCell<FetchSessions>,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
) -> Result<(SessionUse, Slots), ErrorCode> {
    let session = SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        owner: (context.access.has_authorizer()).then(|| context.peer.principal().clone()),
        by_id: context.version() >= TOPIC_ID_VERSION,
    };
    let mut slots = sessions.borrow_mut().take_slots(&session)?;
    if session.is_sessionless() {
        if let Some(cached) = sessions.borrow_mut().take_cached(context.peer) {
            slots = cached;
        }
        slots.replace_named(request, session.by_id).await;
        // While a fetch waits, only the partitions that it names count against a memory budget.
        if slots.is_wasteful() {
            slots = Slots::default();
            slots.replace_named(request, session.by_id).await;
        }
        return Ok(match sessions.borrow().may_cache(&slots) {
            true => (SessionUse::Cached, slots),
            false => (SessionUse::None, slots),
        });
    }
    slots.add_named(request, session.by_id).await;
    if session.is_incremental() {
        slots.remove_forgotten(request, session.by_id).await;
    }
    let used = sessions.borrow_mut().admit(session, &slots)?;
    if let SessionUse::Full(_) = used {
        slots.shrink_to_fit();
    }
    Ok((used, slots))
}

/// Reads until there is enough or the client's time is over.
async fn fetch<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
    session: SessionUse,
    slots: &mut Slots,
) -> Vec<Visit> {
    let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
    let deadline = shard.io.now().after_ms(wait_ms.min(FETCH_WAIT_MS_MAX));
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
    let bytes_max = (usize::try_from(request.max_bytes).unwrap_or(0)).min(FETCH_BYTES_MAX);
    let reading = Reading {
        shard,
        access: &context.access,
        readable: nearer::readable(
            shard,
            shard.replication.selects_replicas.get(),
            context,
            request,
        ),
        isolation: Isolation::of_level(request.isolation_level),
        leaves_watches: session != SessionUse::None || wait_ms > 0 && bytes_min > 0,
    };
    let mut limit = ReadLimit {
        bytes_max,
        at_least_one: true,
    };
    let (mut visits, mut is_throttled) = (Vec::<Visit>::new(), false);
    loop {
        slots.collect_changes(View {
            routing_generation: shard.routing_generation(),
            isolation: reading.isolation,
            may_read_followers: matches!(reading.readable, Readable::Any { .. }),
        });
        visits.retain(|(number, _)| !slots.is_due(*number));
        let left = limit.after(bytes_of(&visits));
        let gate = &shard.partitions.move_gate;
        let generation = gate.generation();
        reading.read_due(slots, left, bytes_min, &mut visits).await;
        // An error may be due to a partition that was between two shards.
        let is_moving = gate.is_closed() && has_moving_failed(shard, slots, &visits);
        if (is_moving || gate.generation() != generation)
            && read_again(slots, &visits, |outcome| outcome.error != ErrorCode::None)
        {
            if is_moving {
                gate.pass().await;
            }
            continue;
        }
        let (bytes, now) = (bytes_of(&visits), shard.io.now());
        if is_throttled
            || bytes >= bytes_min
            || bytes >= attainable_bytes(slots, &visits, bytes_max)
            || visits.iter().any(|(_, outcome)| outcome.is_urgent())
            || slots.is_empty()
            || now >= deadline
            || shard.stopping.get()
        {
            // The quota is checked after the read, because one append may wake many of the client's fetches.
            if bytes == 0 || is_throttled || reserve_quota(shard, context, bytes) {
                return visits;
            }
            // The response then has offsets and errors, but no records.
            (limit.bytes_max, limit.at_least_one, is_throttled) = (0, false, true);
            read_again(slots, &visits, |outcome| outcome.bytes() > 0);
        } else if read_again(slots, &visits, |outcome| outcome.starved) {
            let retry = deadline.min(now.after_ms(MEMORY_WAIT_MS));
            shard.io.sleep_until(retry).await;
        } else {
            select::until(&shard.io, deadline, slots.changed()).await;
        }
    }
}

/// Whether the read of a partition that is moving has ended with an error.
fn has_moving_failed<I: Io>(shard: &Shard<I>, slots: &Slots, visits: &[Visit]) -> bool {
    let partitions = &shard.partitions;
    let topic_id = |number| match slots.topic(number) {
        FetchTopicName::Name(name) => partitions.topic_named(name).map(|route| route.id),
        FetchTopicName::Id(id) => Some(control_api::ids::TopicId(id.0)),
    };
    let mut failed = visits.iter().filter(|(_, it)| it.error != ErrorCode::None);
    failed.any(|(number, _)| {
        let slot = slots.get(*number);
        let partition = slot.partition;
        let key = topic_id(slot.topic).map(|topic| PartitionKey { topic, partition });
        key.is_some_and(|key| partitions.move_gate.is_closed_for(key))
    })
}

/// Makes the slots due whose outcomes match, and returns whether there were any.
fn read_again(slots: &mut Slots, visits: &[Visit], matches: impl Fn(&ReadOutcome) -> bool) -> bool {
    let matching = visits.iter().filter(|(_, outcome)| matches(outcome));
    let marked = matching.inspect(|(number, _)| slots.mark_due(*number));
    marked.count() > 0
}

/// Whether the client's `consumer_byte_rate` allows these record bytes now.
fn reserve_quota<I: Io>(shard: &Shard<I>, context: &RequestContext<'_>, bytes: usize) -> bool {
    shard.with_image(|image| {
        if image.security.quotas.is_empty() {
            return true;
        }
        let (quotas, metrics) = (&shard.security.quotas, &shard.metrics.families.quotas);
        let client = context.peer.quota_client(context.client_id);
        let transfer = Transfer::Fetch(bytes as u64);
        quotas
            .reserve(image, client, transfer, 0, shard.io.now(), metrics)
            .is_some()
    })
}

/// The most that the response can carry however long it waits. A partition that a limit has cut off will not add to it.
fn attainable_bytes(slots: &Slots, visits: &[Visit], bytes_max: usize) -> usize {
    let mut bytes = slots.bytes_max();
    for (number, outcome) in visits {
        let allowed = slots.get(*number).position.bytes_max;
        let attainable = match outcome.cut && !outcome.starved {
            true => outcome.bytes(),
            false => outcome.bytes().max(allowed),
        };
        bytes = bytes + attainable - allowed;
    }
    // A client that asks for nothing still gets one batch.
    bytes.clamp(1, bytes_max.max(1))
}
