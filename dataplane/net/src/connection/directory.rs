//! The open connections of a broker and their counters, which any shard can list.
//!
//! The lock is taken when a connection opens or closes, and for each page of a listing. Requests
//! only write their own connection's counters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::atomic::{AtomicI16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use crate::io::Instant;

/// Longer names are truncated.
const NAME_CHARACTERS_MAX: usize = 256;

#[derive(Default)]
pub struct Directory(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    last_id: u64,
    open: BTreeMap<u64, Weak<Activity>>,
}

/// What one connection is and has done. It leaves the directory when it is dropped.
pub struct Activity {
    directory: Arc<Directory>,
    pub id: u64,
    pub address: SocketAddr,
    pub listener: Box<str>,
    pub opened: Instant,
    pub principal: Name,
    pub client_id: Name,
    pub software_name: Name,
    pub software_version: Name,
    pub requests: Counter,
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub throttled_ms: Counter,
    /// Responses with at least one error code.
    pub errors: Counter,
    last_error: AtomicI16,
    last_request: AtomicU64,
}

/// The first value counts.
#[derive(Default)]
pub struct Name(OnceLock<Box<str>>);

/// Only the shard that serves the connection writes it.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Directory {
    pub fn add(
        self: &Arc<Self>,
        address: SocketAddr,
        listener: &str,
        now: Instant,
    ) -> Arc<Activity> {
        let mut entries = self.lock();
        entries.last_id += 1;
        let activity = Arc::new(Activity {
            directory: Arc::clone(self),
            id: entries.last_id,
            address,
            listener: listener.into(),
            opened: now,
            principal: Name::default(),
            client_id: Name::default(),
            software_name: Name::default(),
            software_version: Name::default(),
            requests: Counter::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            throttled_ms: Counter::default(),
            errors: Counter::default(),
            last_error: AtomicI16::new(0),
            last_request: AtomicU64::new(now.0),
        });
        entries.open.insert(activity.id, Arc::downgrade(&activity));
        activity
    }

    /// The first `count` connections with an id above `after`.
    pub fn page(&self, after: u64, count: usize) -> Vec<Arc<Activity>> {
        let entries = self.lock();
        let later = (entries.open).range((Bound::Excluded(after), Bound::Unbounded));
        let open = later.filter_map(|(_, activity)| activity.upgrade());
        open.take(count).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Activity {
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    #[inline]
    pub fn count_request(&self, bytes: usize, received: Instant) {
        self.requests.add(1);
        self.received_bytes.add(bytes as u64);
        self.last_request.store(received.0, Ordering::Relaxed);
    }

    pub fn count_errors(&self, responses: u64, last_code: i16) {
        self.errors.add(responses);
        self.last_error.store(last_code, Ordering::Relaxed);
    }

    /// 0 if there was none.
    pub fn last_error(&self) -> i16 {
        self.last_error.load(Ordering::Relaxed)
    }

    /// When the connection was opened, if it has sent no request.
    pub fn last_request(&self) -> Instant {
        Instant(self.last_request.load(Ordering::Relaxed))
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.directory.lock().open.remove(&self.id);
    }
}

impl Name {
    #[inline]
    pub fn set(&self, name: &str) {
        (self.0).get_or_init(|| name.chars().take(NAME_CHARACTERS_MAX).collect());
    }

    pub fn get(&self) -> Option<&str> {
        self.0.get().map(AsRef::as_ref)
    }
}

impl Counter {
    #[inline]
    pub fn add(&self, amount: u64) {
        let sum = self.get().wrapping_add(amount);
        self.0.store(sum, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_continue_after_an_id_and_omit_closed_connections() {
        let directory = Arc::new(Directory::default());
        let open = |port| directory.add(([127, 0, 0, 1], port).into(), "CLIENT", Instant(0));
        let mut connections = Vec::from_iter((1..=5).map(open));
        connections.remove(1);
        let ids = |after| Vec::from_iter(directory.page(after, 2).iter().map(|it| it.id));
        assert_eq!([ids(0), ids(3), ids(5)], [vec![1, 3], vec![4, 5], vec![]]);
        drop(connections);
        assert!(directory.lock().open.is_empty());
    }
}
