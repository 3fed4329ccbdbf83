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

/// A Produce request waits until shortly before its client would retry it: 25 s at the default `request.timeout.ms`.
const PRODUCE_WAIT_MS_MIN: u64 = 25_000;
const PRODUCE_WAIT_MS_MAX: u64 = 300_000;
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

/// A request that cannot wait for its turn ends the connection. After an error response, later batches would overtake it.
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
    if let Some(_memory) = clients.throttled_frames.try_charge(frame.bytes())
        && let Some(turn) = reserve(produce_wait_ms_max(frame)?)
    {
        frame.detach();
        metrics.produce.observe(turn.nanos_since(now));
        shard.io.sleep_until(turn).await;
        return Ok(());
    }
    frame.clear();
    metrics.disconnects.inc();
    if let Some(suppressed) = clients.quota_disconnects.allow(now) {
        tracing::warn!(client = %client.peer, user = ?who.principal.name(), suppressed, "disconnecting a producer: too many requests are waiting for its producer_byte_rate quota");
    }
    shard.io.sleep_until(now.after_ms(CLOSE_DELAY_MS)).await;
    Err(RequestError::QuotaExceeded)
}

fn produce_wait_ms_max(frame: &Frame) -> Result<u64, RequestError> {
    let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
    let scratch = Scratch::new();
    let mut reader = Reader::fragments(&parts, &scratch).with_elements_max(PRODUCE_ELEMENTS_MAX);
    let header = RequestHeader::decode(&mut reader)?;
    let request = ProduceRequest::decode(&mut reader, header.api_version)?;
    let timeout_ms = match request.acks {
        0 => u64::MAX,
        _ => u64::try_from(request.timeout_ms).unwrap_or(0),
    };
    let wait_ms = timeout_ms.saturating_sub(TIMEOUT_MARGIN_MS);
    Ok(wait_ms.clamp(PRODUCE_WAIT_MS_MIN, PRODUCE_WAIT_MS_MAX))
}
