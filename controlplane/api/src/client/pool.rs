//! The idle connections to the controllers, and their response times.
//!
//! A handshake or an exchange whose caller gives up finishes in the background, and leaves its
//! connection here. Over a slow link, each call would otherwise spend its time on a new handshake.

use super::Connection;
use crate::frame::FrameError;
use crate::latency::Latency;
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Both limits are per controller.
const IDLE_MAX: usize = 8;
const BACKGROUND_MAX: usize = 2;
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(10);

/// Clones share the connections.
#[derive(Clone, Default)]
pub(super) struct Pool(Arc<Mutex<HashMap<String, Peer>>>);

struct Peer {
    idle: Vec<Connection>,
    background: Arc<Semaphore>,
    latency: Latency,
}

/// The result of an operation, with its connection, which is ready for the next request.
pub(super) struct Finished<T> {
    pub(super) connection: Connection,
    pub(super) value: T,
}

type Outcome<T> = Result<Finished<T>, FrameError>;

impl Pool {
    pub(super) fn take(&self, address: &str) -> Option<Connection> {
        self.with_peer(address, |peer| peer.idle.pop())
    }

    pub(super) fn put(&self, address: &str, connection: Connection) {
        self.with_peer(address, |peer| {
            if peer.idle.len() < IDLE_MAX {
                peer.idle.push(connection);
            }
        });
    }

    pub(super) fn clear(&self, address: &str) {
        self.with_peer(address, |peer| peer.idle.clear());
    }

    pub(super) fn latency(&self, address: &str) -> Latency {
        self.with_peer(address, |peer| peer.latency.clone())
    }

    /// Zero until it is measured.
    pub(super) fn round_trip(&self, address: &str) -> Duration {
        self.latency(address).low().unwrap_or_default()
    }

    /// Awaits the operation. If this future is dropped, the operation goes on in the background.
    pub(super) async fn finish<T: 'static>(
        &self,
        address: &str,
        operation: impl Future<Output = Outcome<T>> + Send + 'static,
    ) -> Outcome<T> {
        let mut guard = Unfinished {
            pool: self,
            address,
            operation: None,
        };
        let outcome = guard.operation.insert(Box::pin(operation)).await;
        guard.operation = None;
        outcome
    }

    fn with_peer<R>(&self, address: &str, action: impl FnOnce(&mut Peer) -> R) -> R {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        action(peers.entry(address.to_owned()).or_insert_with(|| Peer {
            idle: Vec::new(),
            background: Arc::new(Semaphore::new(BACKGROUND_MAX)),
            latency: Latency::default(),
        }))
    }
}

struct Unfinished<'a, T: 'static> {
    pool: &'a Pool,
    address: &'a str,
    operation: Option<Pin<Box<dyn Future<Output = Outcome<T>> + Send>>>,
}

impl<T> Drop for Unfinished<'_, T> {
    fn drop(&mut self) {
        let admit = |peer: &mut Peer| peer.background.clone().try_acquire_owned();
        if let Some(operation) = self.operation.take()
            && let Ok(runtime) = Handle::try_current()
            && let Ok(permit) = self.pool.with_peer(self.address, admit)
        {
            let pool = self.pool.clone();
            let address = self.address.to_owned();
            runtime.spawn(async move {
                if let Ok(Ok(finished)) = timeout(BACKGROUND_TIME_MAX, operation).await {
                    pool.put(&address, finished.connection);
                }
                drop(permit);
            });
        }
    }
}
