//! Charges requests to their client's quotas, and mutes a connection that has exceeded one (KIP-219).

use std::future::poll_fn;
use std::pin::pin;

use smallvec::SmallVec;
use wire::{ApiKey, Reader, RequestHeader, Scratch};

use crate::connection::frame::{Frame, FrameReader};
use crate::io::{Instant, Io};
use crate::request::errors::RequestError;
use crate::security::quota::{QuotaClient, Usage};
use crate::server::clients::Client;
use crate::server::pending::{PendingRequest, Started};
use crate::server::{dispatch, quota_wait};
use crate::shard::services::Services;

/// A muted connection does not notice that its client has gone. Reservations hold a client to the rest of a longer throttle time.
const MUTE_MS_MAX: u32 = 30_000;
/// A quarter of the shortest lock. Clients send no acknowledgements during a throttle time.
const SHARE_THROTTLE_MS_MAX: u32 = 250;

#[inline]
pub(super) fn has_quotas<I: Io>(services: &Services<I>) -> bool {
    services.with_image(|image| !image.security.quotas.is_empty())
}

/// As [`dispatch::begin`]. The response leaves at once, and this returns when the connection is no longer muted.
pub(super) async fn begin<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    mut frame: Frame,
    mut started: Started,
) -> Result<Instant, RequestError> {
    let (services, peer) = (&client.clients.shard, &client.peer);
    let (header, request_bytes) = (read_header(&frame), frame.bytes());
    if let Some((api, client_id)) = &header {
        let who = peer.quota_client(Some(client_id));
        let arrived = services.io.now();
        quota_wait::for_request_quota(client, who, *api, frames, &mut frame).await;
        if *api == ApiKey::Produce {
            quota_wait::for_produce_quota(client, who, frames, &mut frame).await?;
        }
        started.at = services.io.now();
        count_delay(client, started.at.nanos_since(arrived) / 1_000_000);
        if *api == ApiKey::ShareFetch {
            let quotas = &services.security.quotas;
            let metrics = &services.metrics.families.quotas;
            services.with_image(|image| quotas.update_share_pause(image, who, started.at, metrics));
        }
    }
    let beginning = dispatch::begin(client, frames, frame, started);
    let (begun, cpu_nanos) = with_cpu_time(&services.io, beginning).await;
    let begun = begun?;
    let Some((api, client_id)) = header else {
        return Ok(begun);
    };
    // The writer has not run since the request was queued. With acks=0 it was not.
    let is_ours = |request: &PendingRequest<I>| request.api == api && request.begun == begun;
    let mut usage = Usage {
        cpu_nanos,
        ..Usage::default()
    };
    match api {
        ApiKey::Produce => usage.produced_bytes = request_bytes as u64,
        ApiKey::Fetch | ApiKey::ShareFetch => {
            let response_bytes = client.outbox.with_newest(|request| request.bytes());
            usage.fetched_bytes = response_bytes.unwrap_or(0) as u64;
        }
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => return Ok(begun),
        _ => {}
    }
    let who = peer.quota_client(Some(&client_id));
    let ms = charge(services, who, api, usage, begun);
    if ms == 0 {
        return Ok(begun);
    }
    client.outbox.with_newest(|request| {
        if is_ours(request) {
            request.throttle_ms = ms;
        }
    });
    count_delay(client, ms.min(MUTE_MS_MAX).into());
    frames.release_buffers();
    let muted_until = begun.after_ms(ms.min(MUTE_MS_MAX).into());
    services.io.sleep_until(muted_until).await;
    Ok(services.io.now())
}

fn count_delay<I: Io>(client: &Client<I>, ms: u64) {
    if let Some(activity) = client.peer.activity() {
        activity.throttled_ms.add(ms);
    }
}

/// Returns the throttle time.
fn charge<I: Io>(
    services: &Services<I>,
    who: QuotaClient<'_>,
    api: ApiKey,
    usage: Usage,
    now: Instant,
) -> u32 {
    let quotas = &services.security.quotas;
    services.with_image(|image| {
        let record =
            |usage| quotas.record(image, who, usage, now, &services.metrics.families.quotas);
        if api != ApiKey::ShareFetch {
            return record(usage);
        }
        let pause_end = quotas.share_pause_end(image, who).unwrap_or_else(|| {
            let end = now.after_ms(
                record(Usage {
                    cpu_nanos: 0,
                    ..usage
                })
                .into(),
            );
            quotas.pause_shares(image, who, end);
            end
        });
        let pause_ms = pause_end.nanos_since(now).div_ceil(1_000_000) as u32;
        record(Usage {
            fetched_bytes: 0,
            ..usage
        })
        .max(pause_ms.min(SHARE_THROTTLE_MS_MAX))
    })
}

/// The API and the client id.
fn read_header(frame: &Frame) -> Option<(ApiKey, String)> {
    let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
    let scratch = Scratch::new();
    let header = RequestHeader::decode(&mut Reader::fragments(&parts, &scratch)).ok()?;
    let client_id = header.client_id.unwrap_or_default().to_owned();
    Some((ApiKey::from_i16(header.api_key)?, client_id))
}

/// The future's output, and the nanoseconds for which it had the shard.
async fn with_cpu_time<I: Io, T>(io: &I, future: impl Future<Output = T>) -> (T, u64) {
    let (mut future, mut nanos) = (pin!(future), 0);
    let output = poll_fn(|context| {
        let began = io.now();
        let polled = future.as_mut().poll(context);
        nanos += io.now().nanos_since(began);
        polled
    });
    (output.await, nanos)
}
