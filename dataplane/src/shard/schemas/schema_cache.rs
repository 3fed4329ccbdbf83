//! The schema ids that a shard has been told about, by subject.

use crate::io::Instant;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::schema_id::SchemaId;

/// An id that was deleted for good stays valid this long.
const REFRESH_MS: u64 = 60_000;
const SUBJECTS_MAX: usize = 16_384;

/// A subject, or all that begin with a text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) struct Subjects {
    pub(in crate::shard) name: String,
    pub(in crate::shard) is_prefix: bool,
}

struct Entry {
    refresh_at: Instant,
    ids: Rc<[SchemaId]>,
}

#[derive(Default)]
pub(in crate::shard) struct SchemaCache(RefCell<BTreeMap<Subjects, Entry>>);

impl SchemaCache {
    /// The sorted ids, and whether the caller should refresh them. Meanwhile others use these.
    pub(in crate::shard) fn get(
        &self,
        subjects: &Subjects,
        now: Instant,
    ) -> Option<(Rc<[SchemaId]>, bool)> {
        let mut entries = self.0.borrow_mut();
        let entry = entries.get_mut(subjects)?;
        let is_due = now >= entry.refresh_at;
        if is_due {
            entry.refresh_at = now.after_ms(REFRESH_MS);
        }
        Some((entry.ids.clone(), is_due))
    }

    pub(in crate::shard) fn insert(&self, subjects: Subjects, ids: Rc<[SchemaId]>, now: Instant) {
        let mut entries = self.0.borrow_mut();
        if entries.len() >= SUBJECTS_MAX {
            entries.clear();
        }
        let refresh_at = now.after_ms(REFRESH_MS);
        entries.insert(subjects, Entry { refresh_at, ids });
    }
}
