//! The I/O below a [`Client`](crate::Client), so that it also runs on a broker's shard and in the simulator.

use crate::request::{encode_request, response_body};
use crate::settings::Settings;
use crate::versions::Versions;
use anyhow::{Context, Result};
use std::pin::Pin;
use std::sync::Arc;
use wire::{ApiKey, EncodeError, Reader, Writer};

pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + 'a>>;

pub trait Network {
    /// Connects and logs in, within a time limit.
    fn open<'a>(
        &'a self,
        address: &'a str,
        settings: &'a Arc<Settings>,
    ) -> Pending<'a, Box<dyn Transport>>;
}

/// A connection on which the client has logged in.
pub trait Transport {
    fn versions(&self) -> &Versions;

    /// Whether the SASL session is about to expire (KIP-368). The caller then opens a new connection.
    fn is_expiring(&self) -> bool;

    fn next_correlation_id(&mut self) -> i32;

    /// Sends a frame, within a time limit.
    fn send(&mut self, request: Vec<u8>) -> Pending<'_, ()>;

    /// Returns the next frame without its length prefix, within a time limit.
    fn receive(&mut self) -> Pending<'_, &[u8]>;

    /// The last response is no longer needed.
    fn release(&mut self) {}
}

/// One request of any version, and its response. `decode` sees the message after the response header.
pub(crate) async fn call<R>(
    transport: &mut dyn Transport,
    api: ApiKey,
    version: i16,
    encode: impl FnOnce(&mut Writer<'_>) -> Result<(), EncodeError>,
    decode: impl FnOnce(&mut Reader<'_>) -> Result<R>,
) -> Result<R> {
    let id = send(transport, api, version, encode).await?;
    receive(transport, api, version, id, decode).await
}

/// Returns the request's correlation id.
pub(crate) async fn send(
    transport: &mut dyn Transport,
    api: ApiKey,
    version: i16,
    encode: impl FnOnce(&mut Writer<'_>) -> Result<(), EncodeError>,
) -> Result<i32> {
    let id = transport.next_correlation_id();
    let mut request = Vec::new();
    encode_request(&mut request, api, version, id, encode)?;
    let sent = transport.send(request).await;
    sent.with_context(|| format!("{api:?} failed"))?;
    Ok(id)
}

/// Reads the response to the oldest request in flight, whose correlation id is `id`.
pub(crate) async fn receive<R>(
    transport: &mut dyn Transport,
    api: ApiKey,
    version: i16,
    id: i32,
    decode: impl FnOnce(&mut Reader<'_>) -> Result<R>,
) -> Result<R> {
    let frame = transport.receive().await;
    let response = frame.and_then(|frame| decode(&mut response_body(frame, api, version, id)?));
    transport.release();
    response.with_context(|| format!("{api:?} failed"))
}
