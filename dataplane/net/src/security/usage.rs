//! Records which permissions each client has used, for `millrace clients` and `acl suggest`.
//!
//! A connection remembers the hashes of what it has recorded, so a request costs one lookup for each
//! resource that it names, and takes no lock.

use control_api::security::acl::{Operation, ResourceType};
use foldhash::fast::RandomState;
use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A full table starts over, so that clients with random ids or groups cannot fill it for good.
/// That takes half as many bytes of first uses, or recording everything again could fill it anew.
const TABLE_BYTES_MAX: usize = 4 << 20;
/// What an entry takes besides its texts.
const ENTRY_BYTES: usize = 160;
const CONNECTION_USES_MAX: usize = 3_500;

/// One for the whole broker.
#[derive(Default)]
pub struct Usage {
    hasher: RandomState,
    /// How often the table has started over. Connections then record everything again.
    resets: AtomicU64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    uses: Vec<Arc<Use>>,
    known: HashSet<Arc<Use>, RandomState>,
    bytes: usize,
    /// Includes those that did not fit.
    first_use_bytes: usize,
    is_incomplete: bool,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Use {
    pub principal: String,
    pub client_id: String,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: String,
}

/// What one connection has recorded.
#[derive(Clone, Default)]
pub struct RecordedUses(RefCell<Recorded>);

#[derive(Clone, Default)]
struct Recorded {
    resets: u64,
    /// So many of the next uses count as recorded before the table started over.
    repeats: usize,
    hashes: HashSet<u64, RandomState>,
}

impl Usage {
    /// `client` returns the principal and the client id.
    #[inline]
    pub fn record<'a>(
        &self,
        connection: &RecordedUses,
        permission: (Operation, ResourceType, &str),
        client: impl FnOnce() -> (&'a str, &'a str),
    ) {
        let hash = self.hasher.hash_one(permission);
        let resets = self.resets.load(Ordering::Relaxed);
        let recorded = &mut *connection.0.borrow_mut();
        if recorded.resets != resets {
            recorded.resets = resets;
            recorded.repeats += recorded.hashes.len();
            recorded.hashes.clear();
        }
        if !recorded.hashes.contains(&hash) && recorded.hashes.len() < CONNECTION_USES_MAX {
            recorded.hashes.insert(hash);
            self.insert(permission, client(), recorded);
        }
    }

    #[cold]
    fn insert(
        &self,
        (operation, resource_type, name): (Operation, ResourceType, &str),
        (principal, client_id): (&str, &str),
        recorded: &mut Recorded,
    ) {
        let is_first_use = recorded.repeats == 0;
        recorded.repeats = recorded.repeats.saturating_sub(1);
        let bytes = ENTRY_BYTES + principal.len() + client_id.len() + name.len();
        let new = Use {
            principal: principal.to_owned(),
            client_id: client_id.to_owned(),
            operation,
            resource_type,
            name: name.to_owned(),
        };
        let mut table = self.lock();
        table.is_incomplete |= recorded.hashes.len() == CONNECTION_USES_MAX;
        if table.known.contains(&new) {
            return;
        }
        if is_first_use {
            table.first_use_bytes += bytes;
        }
        if table.bytes + bytes > TABLE_BYTES_MAX {
            if table.first_use_bytes < TABLE_BYTES_MAX / 2 {
                table.is_incomplete = true;
                return;
            }
            *table = Table {
                is_incomplete: true,
                ..Table::default()
            };
            self.resets.fetch_add(1, Ordering::Relaxed);
        }
        let new = Arc::new(new);
        table.bytes += bytes;
        table.known.insert(new.clone());
        table.uses.push(new);
    }

    /// In the order of their first use.
    pub fn page(&self, first: usize, count: usize) -> Vec<Arc<Use>> {
        Vec::from_iter(self.lock().uses.iter().skip(first).take(count).cloned())
    }

    /// Whether a limit has ever left out or dropped a use.
    pub fn is_incomplete(&self) -> bool {
        self.lock().is_incomplete
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_a_running_client_is_recorded_again() {
        let usage = Usage::default();
        let record = |connection: &RecordedUses, name: &str| {
            let permission = (Operation::Read, ResourceType::Group, name);
            usage.record(connection, permission, || ("User:a", "client"));
        };
        let count = |name: &str| {
            let all = usage.page(0, usize::MAX);
            all.iter().filter(|it| it.name == name).count()
        };
        let running = RecordedUses::default();
        for connection in [&running, &running, &RecordedUses::default()] {
            record(connection, "billing");
        }
        assert_eq!((count("billing"), usage.is_incomplete()), (1, false));
        for number in 0..5_000 {
            record(&RecordedUses::default(), &format!("{number:01000}"));
        }
        assert!(usage.lock().bytes <= TABLE_BYTES_MAX);
        assert_eq!((count("billing"), usage.is_incomplete()), (0, true));
        record(&running, "billing");
        assert_eq!(count("billing"), 1);
    }

    #[test]
    fn clients_that_do_not_fit_stop_recording() {
        let usage = Usage::default();
        let connections = vec![RecordedUses::default(); 100];
        let round = || {
            for (number, connection) in connections.iter().enumerate() {
                for topic in 0..100 {
                    let name = format!("{number}-{topic:01000}");
                    let permission = (Operation::Read, ResourceType::Topic, name.as_str());
                    usage.record(connection, permission, || ("User:a", "client"));
                }
            }
            usage.resets.load(Ordering::Relaxed)
        };
        let resets = Vec::from_iter((0..4).map(|_| round()));
        assert!(resets[0] > 0 && resets[2] == resets[3], "{resets:?}");
    }
}
