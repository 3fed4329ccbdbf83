//! Remembers decisions until the ACLs change. Each cache holds a copy of the ACLs that it was filled from, which costs one reference count,
//! so a pointer comparison tells whether it is current.

use super::audit::AuditWindow;
use super::policy::{Acls, Grants, Requester};
use foldhash::fast::RandomState;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// What one connection may cache: some hundreds of topics.
pub(super) const CACHE_BYTES_MAX: usize = 32 * 1024;

/// What an entry takes besides its name.
const ENTRY_BYTES: usize = 48;

/// A full cache starts over after this many misses. To evict on every miss would make a client that cycles through more topics miss on all.
pub(super) const MISSES_WHEN_FULL_MAX: u32 = 10_000;

/// The principals and addresses in a [`WriterCache`].
const WRITERS_MAX: usize = 1024;

/// What the principal of one connection may do on the topics that it uses.
#[derive(Clone, Default)]
pub struct GrantCache {
    topics: RefCell<Topics>,
    pub(super) audit_window: Cell<AuditWindow>,
}

#[derive(Clone, Default)]
struct Topics {
    acls: Option<Acls>,
    grants: HashMap<Box<str>, Grants, RandomState>,
    bytes: usize,
    misses_when_full: u32,
}

impl GrantCache {
    /// The grants on a topic under `acls`. `look_up` computes them on a miss.
    #[inline]
    pub fn topic(&self, acls: &Acls, name: &str, look_up: impl FnOnce() -> Grants) -> Grants {
        let mut topics = self.topics.borrow_mut();
        if topics.is_for(acls)
            && let Some(grants) = topics.grants.get(name)
        {
            return *grants;
        }
        let grants = look_up();
        topics.insert(acls, name, grants);
        grants
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.topics.borrow().bytes
    }
}

impl Topics {
    #[inline]
    fn is_for(&self, acls: &Acls) -> bool {
        self.acls.as_ref().is_some_and(|own| own.ptr_eq(acls))
    }

    #[cold]
    fn insert(&mut self, acls: &Acls, name: &str, grants: Grants) {
        if !self.is_for(acls) || self.misses_when_full >= MISSES_WHEN_FULL_MAX {
            *self = Topics {
                acls: Some(acls.clone()),
                ..Topics::default()
            };
        }
        let bytes = self.bytes + ENTRY_BYTES + name.len();
        if bytes > CACHE_BYTES_MAX {
            self.misses_when_full += 1;
            return;
        }
        self.bytes = bytes;
        self.grants.insert(name.into(), grants);
    }
}

/// Which requesters may write to some topic. All shards share it, because a producer asks only once for each connection.
#[derive(Default)]
pub(super) struct WriterCache(Mutex<Writers>);

#[derive(Default)]
struct Writers {
    acls: Acls,
    may_write: HashMap<(String, IpAddr), bool, RandomState>,
}

impl WriterCache {
    pub(super) fn get(&self, acls: &Acls, requester: Requester<'_>) -> Option<bool> {
        let key = (requester.principal.to_owned(), requester.address);
        let writers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = writers.may_write.get(&key).copied();
        known.filter(|_| writers.acls.ptr_eq(acls))
    }

    pub(super) fn insert(&self, acls: &Acls, requester: Requester<'_>, may_write: bool) {
        let key = (requester.principal.to_owned(), requester.address);
        let mut writers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !writers.acls.ptr_eq(acls) || writers.may_write.len() >= WRITERS_MAX {
            writers.may_write.clear();
            writers.acls = acls.clone();
        }
        writers.may_write.insert(key, may_write);
    }
}
