//! The principals that brokers have recently reported for groups and transactional ids.
//!
//! Only the leader has them. They name the owner of what does not exist yet.

use control_api::owners::{OwnerReport, Subject};

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

const GENERATION_REPORTS_MAX: usize = 16_384;

/// Keyed by a hash of the subject, whose name may be long.
#[derive(Default)]
pub(crate) struct ReportedOwners {
    hasher: RandomState,
    current: HashMap<u64, Arc<str>>,
    previous: HashMap<u64, Arc<str>>,
}

impl ReportedOwners {
    pub(super) fn insert(&mut self, report: OwnerReport<'_>) {
        if self.current.len() >= GENERATION_REPORTS_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        let key = self.hasher.hash_one(report.subject);
        self.current.insert(key, report.principal.into());
    }

    pub(super) fn get(&self, subject: Subject<'_>) -> Option<Arc<str>> {
        let key = self.hasher.hash_one(subject);
        self.current.get(&key).or(self.previous.get(&key)).cloned()
    }
}
