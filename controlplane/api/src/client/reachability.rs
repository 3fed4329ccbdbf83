//! The controllers that a broker has failed to reach. Its requests to them are relayed by another
//! controller, until a probe in the background gets through.

use super::CONNECT_TIME_MAX;
use crate::handshake::{Party, Role};
use crate::secured;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Each address with the time of its next probe. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Unreachable(Arc<Mutex<HashMap<String, Instant>>>);

impl Unreachable {
    pub(super) fn insert(&self, address: &str) {
        let mut addresses = self.lock();
        addresses
            .entry(address.to_owned())
            .or_insert_with(Instant::now);
    }

    pub(super) fn remove(&self, address: &str) {
        self.lock().remove(address);
    }

    pub(super) fn contains(&self, address: &str) -> bool {
        self.lock().contains_key(address)
    }

    /// Starts a probe if one is due.
    pub(super) fn probe(&self, address: &str, party: &Party) {
        let now = Instant::now();
        match self.lock().get_mut(address) {
            Some(due) if *due <= now => *due = now + PROBE_INTERVAL,
            _ => return,
        }
        let shared = self.clone();
        let address = address.to_owned();
        let party = party.clone();
        tokio::spawn(async move {
            let connecting = secured::connect(&address, &party, Role::Broker, 0, CONNECT_TIME_MAX);
            if connecting.await.is_ok() {
                shared.remove(&address);
            }
        });
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
