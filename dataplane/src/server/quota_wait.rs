//! Delays a request until its client's produce and request quotas allow it.
//!
//! Waiting requests have a memory budget of their own, so that a client over its quota cannot take the frame memory of others.

use smallvec::SmallVec;
use wire::messages::produce::ProduceRequest;
use wire::{ApiKey, Reader, RequestHeader, Scratch};

use crate::connection::frame::{Frame, FrameReader};
use crate::io::Io;
use crate::limits::PRODUCE_ELEMENTS_MAX;
use crate::request::errors::RequestError;
use crate::security::quota::{QuotaClient, Transfer};
use crate::server::clients::Client;

/// The range of how far ahead a Produce request may reserve its turn.
const PRODUCE_TURN_MS_MIN: u64 = 25_000;
const PRODUCE_TURN_MS_MAX: u64 = 300_000;
/// A wait ends before the client's timeout, because the retry would duplicate the records.
const TIMEOUT_MARGIN_MS: u64 = 5_000;

/// Slows down the retries of a rejected producer.
const CLOSE_DELAY_MS: u64 = 5_000;

/// Well below the request and session timeouts of clients.
const REQUEST_WAIT_MS_MAX: u64 = 10_000;
/// Waiting requests check the quota at random times, so that each sees the usage of those before it.
const REQUEST_CHECK_MS_MAX: u64 = 1_000;

/// Heartbeats, and the requests that set up a connection, never wait.
pub(super) async fn for_request_quota<I: Io>(
    client: &Client<I>,
    who: QuotaClient<'_>,
    api: ApiKey,
    frames: &mut FrameReader<I>,
    frame: &mut Frame,
) {
    use ApiKey::{ApiVersions, ConsumerGroupHeartbeat, Heartbeat, SaslAuthenticate, SaslHandshake};
    let shard = &client.clients.shard;
    let (quotas, metrics) = (&shard.security.quotas, &shard.metrics.families.quotas);
    let delay_nanos =
        |now| shard.with_image(|image| quotas.request_delay_nanos(image, who, now, metrics));
    let mut now = shard.io.now();
    let is_exempt = matches!(
        api,
        ApiVersions | SaslHandshake | SaslAuthenticate | Heartbeat | ConsumerGroupHeartbeat
    );
    if is_exempt || delay_nanos(now) == 0 {
        return;
    }
    let Some(_memory) = client.clients.throttled_frames.try_charge(frame.bytes()) else {
        return;
    };
    frame.detach();
    frames.release_buffers();
    let (began, deadline) = (now, now.after_ms(REQUEST_WAIT_MS_MAX));
    while delay_nanos(now) > 0 && now < deadline {
        let next = now.after_ms(1 + shard.io.random_u64() % REQUEST_CHECK_MS_MAX);
        shard.io.sleep_until(next.min(deadline)).await;
        now = shard.io.now();
    }
    metrics.request.observe(now.nanos_since(began));
}

/// A request that cannot reserve a turn ends the connection. After an error response, later batches would overtake it.
pub(super) async fn for_produce_quota<I: Io>(
    client: &Client<I>,
    who: QuotaClient<'_>,
    frames: &mut FrameReader<I>,
    frame: &mut Frame,
) -> Result<(), RequestError> {
    let (clients, shard) = (&client.clients, &client.clients.shard);
    let (quotas, metrics) = (&shard.security.quotas, &shard.metrics.families.quotas);
    let (now, transfer) = (shard.io.now(), Transfer::Produce(frame.bytes() as u64));
    let reserve = |wait_ms_max| {
        shard.with_image(|image| quotas.reserve(image, who, transfer, wait_ms_max, now, metrics))
    };
    if reserve(0).is_some() {
        return Ok(());
    }
    frames.release_buffers();
    let (acks, wait_ms_max) = acks_and_wait_ms_max(frame)?;
    let memory = clients.throttled_frames.try_charge(frame.bytes());
    // A request that goes ahead of its turn delays later ones, so the rate still holds. With acks=0 a refused one would be lost.
    if (memory.is_some() || acks == 0)
        && let Some(turn) = reserve(wait_ms_max.clamp(PRODUCE_TURN_MS_MIN, PRODUCE_TURN_MS_MAX))
    {
        if memory.is_some() {
            let end = turn.min(now.after_ms(wait_ms_max));
            frame.detach();
            metrics.produce.observe(end.nanos_since(now));
            shard.io.sleep_until(end).await;
        }
        return Ok(());
    }
    drop(memory);
    frame.clear();
    metrics.disconnects.inc();
    if let Some(suppressed) = clients.quota_disconnects.allow(now) {
        tracing::warn!(client = %client.peer, user = ?who.principal.name(), suppressed, "disconnecting a producer: too many requests are waiting for its producer_byte_rate quota");
    }
    shard.io.sleep_until(now.after_ms(CLOSE_DELAY_MS)).await;
    Err(RequestError::QuotaExceeded)
}

fn acks_and_wait_ms_max(frame: &Frame) -> Result<(i16, u64), RequestError> {
    let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
    let scratch = Scratch::new();
    let mut reader = Reader::fragments(&parts, &scratch).with_elements_max(PRODUCE_ELEMENTS_MAX);
    let header = RequestHeader::decode(&mut reader)?;
    let request = ProduceRequest::decode(&mut reader, header.api_version)?;
    let timeout_ms = match request.acks {
        0 => u64::MAX,
        _ => u64::try_from(request.timeout_ms).unwrap_or(0),
    };
    let margin_ms = TIMEOUT_MARGIN_MS.min(timeout_ms / 5);
    Ok((request.acks, timeout_ms - margin_ms))
}
