//! Takes a frame apart as far as its API and version, and calls that API's handler.

use crate::connection::frame::{Frame, FrameReader};
use crate::handlers;
use crate::handlers::produce::{Blocked, PendingProduce, Walk};
use crate::handlers::served::{self, Call};
use crate::io::{Charge, Gather, Instant, Io};
use crate::limits::*;
use crate::metrics::{ShardMetrics, Stage};
use crate::replica::handshake;
use crate::request::access::Access;
use crate::request::context::{self, RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::later::Handled;
use crate::request::respond::AnswerTo;
use crate::server::clients::{Client, Clients};
use crate::server::pending::{Pending, PendingRequest, Started};
use crate::task::boxed::boxed;
use crate::task::{pace, select};
use smallvec::SmallVec;
use wire::messages::produce::ProduceRequest;
use wire::{ApiKey, Reader, RequestHeader, Scratch};

/// Begins a request and hands it to the outbox, unless it wants no answer. Says when it was begun to its end.
pub(super) async fn begin<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    mut frame: Frame,
    started: Started,
) -> Result<Instant, RequestError> {
    let Client {
        clients, outbox, ..
    } = client;
    let shard = &clients.shard;
    if let Some(begun) = begin_produce(client, frames, &mut frame, started).await? {
        frames.recycle(frame);
        return Ok(begun);
    }
    if frame.bytes() > PLAIN_REQUEST_BYTES_MAX {
        return Err(RequestError::TooLarge(frame.bytes()));
    }
    // Other requests are small and may wait long: copies let go of the receive buffers, of this frame and of what came behind it.
    // Their handlers live in a box of their own, so that an idle connection does not carry the largest of them.
    let copied = copy_charge(clients, frames, &mut frame).await;
    let mut bytes = Vec::with_capacity(frame.bytes());
    frame.copy_to(&mut bytes);
    frames.recycle(frame);
    frames.release_buffers();
    if handshake::is_hello(&bytes) {
        return Err(RequestError::Stream(bytes));
    }
    let (api, mut pending, reserved) =
        boxed(|| handle(client, started, bytes, copied.as_ref())).await?;
    drop(copied);
    if matches!(api, ApiKey::Fetch | ApiKey::ShareFetch) {
        // Its fetch session is on this shard.
        client.traffic.pin();
    }
    // A JoinGroup waits for other members, whose requests need the memory that it has now released. As in Kafka, the connection's
    // next request is read only after it.
    if let (ApiKey::JoinGroup, Pending::Later(later)) = (api, &mut pending) {
        later.settle().await?;
        pending = Pending::Answered(later.take());
    }
    if let Pending::Answered(answer) = &mut pending {
        let kept = response_charge(client, reserved, answer.inline.len());
        answer.charges.extend(kept.await);
    }
    let begun = shard.io.now();
    PendingRequest::new(api, started, begun, pending).wait_in(outbox);
    check_closing(client).map(|()| begun)
}

/// What a response of `bytes` bytes holds until it is sent.
async fn response_charge<I: Io>(
    client: &Client<I>,
    reserved: Option<Charge>,
    bytes: usize,
) -> Option<Charge> {
    let is_small = bytes <= REQUEST_BYTES_NOT_COUNTED;
    if is_small && client.outbox.bytes() <= REQUEST_BYTES_NOT_COUNTED {
        return None;
    }
    if let Some(mut reserved) = reserved {
        // If it cannot grow it stays. To release it and wait would let more responses be built.
        reserved.resize(bytes);
        return Some(reserved);
    }
    let Clients {
        shard,
        request_memory,
        ..
    } = &*client.clients;
    let charged = async { Some(request_memory.charge_any(&shard.io, bytes).await) };
    if !is_small {
        return Box::pin(charged).await;
    }
    // Small responses add up behind a client that does not read. One that reads needs no charge.
    let drained = async {
        client.outbox.drained().await;
        None
    };
    Box::pin(select::either(charged, drained)).await
}

/// After a failed login, the connection ends with the response.
pub(super) fn check_closing<I: Io>(client: &Client<I>) -> Result<(), RequestError> {
    match client.peer.is_closing() {
        true => Err(RequestError::LoginAborted),
        false => Ok(()),
    }
}

/// Waits for room for the copy of a frame, if it is of some length.
async fn copy_charge<I: Io>(
    clients: &Clients<I>,
    frames: &mut FrameReader<I>,
    frame: &mut Frame,
) -> Option<Charge> {
    if frame.bytes() <= FRAME_BYTES_COPIED_MAX {
        return None;
    }
    let shard = &clients.shard;
    let memory = &shard.frame_memory;
    let bytes = frame.bytes();
    if let Some(charge) = memory.try_charge_request(bytes) {
        return Some(charge);
    }
    frame.settle(memory);
    frames.release_buffers();
    Some(memory.charge_request(&shard.io, bytes).await)
}

/// Counts a request that wants no answer: it is at its end once it was begun.
fn observe_unanswered(metrics: &ShardMetrics, api: ApiKey, started: Started, begun: Instant) {
    let Started { received, at } = started;
    metrics.observe(api, Stage::Queue, at.nanos_since(received));
    metrics.observe(api, Stage::Append, begun.nanos_since(at));
    metrics.observe(api, Stage::Total, begun.nanos_since(received));
}

/// Begins a Produce request, waiting for memory where there is none; `None` if it is another API's.
async fn begin_produce<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    frame: &mut Frame,
    started: Started,
) -> Result<Option<Instant>, RequestError> {
    let clients = &client.clients;
    let shard = &clients.shard;
    let mut produce = None;
    let mut now = started.at;
    let mut may_wait = false;
    // Each decoding of a long request misses the cache at every batch.
    let mut needs_turns = frame.bytes() > PRODUCE_BYTES_PER_TURN_MAX;
    let acks = loop {
        let appending = if needs_turns {
            // Boxed, so that an idle connection does not carry it.
            boxed(|| append_in_turns(client, frame, started, now, &mut produce, may_wait)).await?
        } else {
            append_batches(client, frame, started, now, &mut produce)?
        };
        match appending {
            Appending::OtherApi => return Ok(None),
            Appending::Begun { acks } => break acks,
            Appending::Blocked(Blocked::Turn) => {
                needs_turns = true;
                pace::give_way().await;
            }
            Appending::Blocked(blocked) => {
                // It may take long, and others have use for the receive buffers.
                frame.settle(&shard.frame_memory);
                frames.release_buffers();
                // A large frame has memory of its own, so the connection holds no receive buffer from here on.
                may_wait = frame.bytes() > FRAME_BYTES_HELD_MAX;
                if let Some(produce) = &mut produce {
                    blocked.passed(shard, produce).await;
                }
            }
        }
        now = shard.io.now();
    };
    let begun = shard.io.now();
    let Some(mut produce) = produce else {
        return Ok(Some(begun));
    };
    if produce.is_answered(acks)? {
        let bytes = produce.bytes();
        if bytes > REQUEST_BYTES_NOT_COUNTED {
            // Without room to wait in, it keeps its frame, so that fewer further frames are read.
            let waiting = clients.waiting_produces.try_charge(bytes);
            if waiting.is_some() {
                frame.clear();
            } else {
                frame.settle(&shard.frame_memory);
            }
            frames.release_buffers();
            produce.keep(clients.request_memory.charge(&shard.io, bytes).await);
        }
        PendingRequest::new(ApiKey::Produce, started, begun, Pending::Produce(produce))
            .wait_in(&client.outbox);
    } else {
        // Nothing says when its batches are appended, so later ones could overtake them after a move.
        client.traffic.pin();
        clients.answered_produces.keep(produce);
        observe_unanswered(&shard.metrics, ApiKey::Produce, started, begun);
    }
    Ok(Some(begun))
}

enum Appending<I: Io> {
    Begun { acks: i16 },
    Blocked(Blocked<I>),
    OtherApi,
}

impl<I: Io> Appending<I> {
    fn of(begun: Result<(), Blocked<I>>, acks: i16) -> Self {
        match begun {
            Ok(()) => Appending::Begun { acks },
            Err(blocked) => Appending::Blocked(blocked),
        }
    }
}

/// Decodes a Produce request where it lies and appends its batches, as far as they go in one turn. Not async, so that nothing of it outlives
/// the call.
fn append_batches<I: Io>(
    client: &Client<I>,
    frame: &Frame,
    started: Started,
    now: Instant,
    pending: &mut Option<Box<PendingProduce<I>>>,
) -> Result<Appending<I>, RequestError> {
    let scratch = Scratch::new();
    let parts: Parts<'_> = frame.parts().collect();
    let Some((request, access, pending)) =
        decode_produce(client, reader(&parts, &scratch), started, pending)?
    else {
        return Ok(Appending::OtherApi);
    };
    let mut walk = Walk::new(&request);
    walk.catch_up(pending);
    let shard = &client.clients.shard;
    let traffic = &client.traffic;
    let begun = handlers::produce::begin(
        shard, frame, &request, &mut walk, now, traffic, pending, access,
    );
    Ok(Appending::of(begun, request.acks))
}

/// As [`append_batches`], but it decodes the request once for all its turns. With `may_wait` it also waits here when it is blocked, so
/// that the request is not decoded again after each wait.
async fn append_in_turns<I: Io>(
    client: &Client<I>,
    frame: &Frame,
    started: Started,
    mut now: Instant,
    pending: &mut Option<Box<PendingProduce<I>>>,
    may_wait: bool,
) -> Result<Appending<I>, RequestError> {
    let scratch = Scratch::new();
    let parts: Parts<'_> = frame.parts().collect();
    let Some((request, access, pending)) =
        decode_produce(client, reader(&parts, &scratch), started, pending)?
    else {
        return Ok(Appending::OtherApi);
    };
    let (shard, mut walk) = (&client.clients.shard, Walk::new(&request));
    loop {
        walk.catch_up(pending);
        let (rest, traffic) = (&mut walk.clone(), &client.traffic);
        let blocked = match handlers::produce::begin(
            shard, frame, &request, rest, now, traffic, pending, access,
        ) {
            Err(blocked) if may_wait || matches!(blocked, Blocked::Turn) => blocked,
            begun => return Ok(Appending::of(begun, request.acks)),
        };
        blocked.passed(shard, pending).await;
        now = shard.io.now();
    }
}

type DecodedProduce<'a, I> = (ProduceRequest<'a>, Access<'a>, &'a mut PendingProduce<I>);

/// Fills `pending` on the first call for a request. `None` if it is another API's.
#[inline]
fn decode_produce<'a, I: Io>(
    client: &'a Client<I>,
    mut reader: Reader<'a>,
    started: Started,
    pending: &'a mut Option<Box<PendingProduce<I>>>,
) -> Result<Option<DecodedProduce<'a, I>>, RequestError> {
    let Some((to, client_id)) = read_produce_header(&mut reader)? else {
        return Ok(None);
    };
    let request = ProduceRequest::decode(&mut reader, to.version)?;
    let access = access(client, ApiKey::Produce, client_id);
    let pending = pending.get_or_insert_with(|| {
        client.clients.answered_produces.take(&RequestContext {
            peer: &client.peer,
            client_id,
            access,
            received: started.received,
            deadline: context::deadline(started.at, request.timeout_ms),
            to,
        })
    });
    Ok(Some((request, access, pending)))
}

/// The pieces that a frame lies in; more than so many for a long one only.
type Parts<'a> = SmallVec<[&'a [u8]; 8]>;

#[inline]
fn reader<'a>(parts: &'a [&'a [u8]], scratch: &'a Scratch) -> Reader<'a> {
    Reader::fragments(parts, scratch).with_elements_max(PRODUCE_ELEMENTS_MAX)
}

/// What a Produce request is to be answered to, and its client's id; `None` if it is another API's.
#[inline]
fn read_produce_header<'a>(
    reader: &mut Reader<'a>,
) -> Result<Option<(AnswerTo, Option<&'a str>)>, RequestError> {
    let header = RequestHeader::decode(reader)?;
    if header.api_key != ApiKey::Produce as i16 {
        return Ok(None);
    }
    let to = answer_to(ApiKey::Produce, &header, &handlers::produce::VERSIONS)?;
    Ok(Some((to, header.client_id)))
}

#[inline]
fn access<'a, I: Io>(client: &'a Client<I>, api: ApiKey, client_id: Option<&'a str>) -> Access<'a> {
    let shard = &*client.clients.shard;
    if let (Some(activity), Some(client_id)) = (client.peer.activity(), client_id) {
        activity.client_id.set(client_id);
    }
    Access::new(shard, &client.peer, api, client_id, served::rule(api))
}

fn answer_to(
    api: ApiKey,
    header: &RequestHeader<'_>,
    served: &Versions,
) -> Result<AnswerTo, RequestError> {
    let version = header.api_version;
    if !served.contains(&version) {
        return Err(RequestError::UnsupportedVersion { api, version });
    }
    Ok(AnswerTo {
        api,
        version,
        correlation_id: header.correlation_id,
    })
}

/// Handles any request but Produce; returns its API, what becomes its answer, and the memory reserved for a finished one.
async fn handle<I: Io>(
    client: &Client<I>,
    started: Started,
    frame: Vec<u8>,
    copied: Option<&Charge>,
) -> Result<(ApiKey, Pending<I>, Option<Charge>), RequestError> {
    let Clients {
        shard,
        state,
        request_memory,
        listing_memory,
        ..
    } = &*client.clients;
    let mut reader = Reader::new(&frame).with_elements_max(shard.budgets.request_elements());
    let header = RequestHeader::decode(&mut reader)?;
    let api = ApiKey::from_i16(header.api_key);
    let served = api.map(|api| (api, served::versions(api)));
    let (api, versions) = served.ok_or(RequestError::UnknownApi(header.api_key))?;
    let mut answer = Gather::default();
    if api == ApiKey::ApiVersions && !versions.contains(&header.api_version) {
        handlers::api_versions::unsupported(header.correlation_id, &mut answer)?;
        return Ok((api, Pending::Answered(answer), None));
    }
    let context = RequestContext {
        peer: &client.peer,
        client_id: header.client_id,
        access: access(client, api, header.client_id),
        received: started.received,
        deadline: Instant(u64::MAX),
        to: answer_to(api, &header, &versions)?,
    };
    // A request sees the effects of the commits before it.
    if api != ApiKey::OffsetCommit && !state.commits.is_empty() {
        state.commits.drain(&client.peer).await;
    }
    handlers::staleness::wait_for_current_metadata(shard, api).await;
    let call = Call {
        shard,
        state,
        request_memory,
        listing_memory,
        version: header.api_version,
        copied,
        at: started.at,
    };
    let (handled, reserved) = served::handle(call, context, &mut reader, &mut answer).await?;
    Ok(match handled {
        Handled::Answered => (api, Pending::Answered(answer), reserved),
        Handled::Later(later) => (api, Pending::Later(later), None),
    })
}
