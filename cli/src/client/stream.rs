//! Kafka frames over TCP, with or without TLS. The caller bounds the time of each operation.

use super::error::Rejected;
use super::tls;
use anyhow::{Context, Result, ensure};
use monoio::io::{AsyncReadRent, AsyncWriteRentExt};
use monoio::net::TcpStream;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use wire::{FRAME_LENGTH_BYTES, frame_length};

/// Far above what any request asks for.
const FRAME_BYTES_MAX: usize = 256 << 20;
const RECEIVE_BYTES: usize = 256 << 10;
/// The record type and the major version with which a TLS server rejects a plaintext request.
const TLS_ALERT: [u8; 2] = [21, 3];

pub(super) struct Stream {
    socket: TcpStream,
    tls: Option<ClientConnection>,
    /// Plaintext that has not been returned yet.
    received: Vec<u8>,
}

impl Stream {
    pub(super) fn new(socket: TcpStream) -> Self {
        Stream {
            socket,
            tls: None,
            received: Vec::new(),
        }
    }

    /// Under TLS 1.3, a rejected client certificate shows only in the next `receive`.
    pub(super) async fn start_tls(&mut self, config: &Arc<ClientConfig>, host: &str) -> Result<()> {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|_| Rejected(format!("{host} is not a valid TLS host name")))?;
        let mut tls = ClientConnection::new(Arc::clone(config), name)?;
        tls.set_buffer_limit(None);
        self.tls = Some(tls);
        while self.tls.as_ref().is_some_and(|tls| tls.is_handshaking()) {
            self.send(Vec::new()).await?;
            self.fill().await?;
        }
        Ok(())
    }

    pub(super) async fn send(&mut self, mut bytes: Vec<u8>) -> Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(&bytes)?;
            bytes.clear();
            while tls.wants_write() {
                tls.write_tls(&mut bytes)?;
            }
        }
        if !bytes.is_empty() {
            let (sent, _) = self.socket.write_all(bytes).await;
            sent.context("the connection failed while sending")?;
        }
        Ok(())
    }

    /// The next frame, with its length prefix.
    pub(super) async fn receive(&mut self) -> Result<Vec<u8>> {
        loop {
            if let Some(prefix) = self.received.first_chunk::<FRAME_LENGTH_BYTES>() {
                if self.tls.is_none() && prefix.starts_with(&TLS_ALERT) {
                    let advice = "the listener uses TLS; set security.protocol to SSL or SASL_SSL in --command-config";
                    return Err(Rejected(advice.to_owned()).into());
                }
                let length = frame_length(*prefix, FRAME_BYTES_MAX).ok();
                let length = length.context("the peer does not use the Kafka protocol")?;
                if self.received.len() >= FRAME_LENGTH_BYTES + length {
                    let rest = self.received.split_off(FRAME_LENGTH_BYTES + length);
                    return Ok(std::mem::replace(&mut self.received, rest));
                }
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Result<()> {
        let (count, bytes) = self
            .socket
            .read(Vec::<u8>::with_capacity(RECEIVE_BYTES))
            .await;
        let count = count.context("the connection failed while receiving")?;
        ensure!(count > 0, "the broker closed the connection");
        let Some(tls) = &mut self.tls else {
            self.received.extend_from_slice(&bytes);
            return Ok(());
        };
        let mut encrypted = bytes.as_slice();
        // After close_notify, rustls accepts no more bytes.
        while !encrypted.is_empty() && tls.read_tls(&mut encrypted)? > 0 {
            let processed = tls.process_new_packets();
            processed.map_err(|error| Rejected(tls::explain(&error)))?;
            match tls.reader().read_to_end(&mut self.received) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }
}
