//! Tells the controllers which principal uses a group or a transactional id.
//!
//! The controllers charge the state to that principal. Each request repeats the report until the
//! subject exists and the controllers have confirmed its owner.

use crate::io::{Instant, Io};
use crate::security::Principal;
use crate::shard::services::Services;
use crate::task::select;
use control_api::calls::ChangeGroups;
use control_api::level::Level;
use control_api::owners::{OwnerReport, Subject};
use foldhash::fast::RandomState;
use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::BuildHasher;

/// A report is repeated after this long, because the subject may have been created again.
const REPORT_INTERVAL_MS: u64 = 60_000;

/// The request that follows waits at most this long for the report.
const REPORT_WAIT_MS_MAX: u64 = 250;

/// While the controllers do not respond, not every request waits for them.
const RETRY_PAUSE_MS: u64 = 2_000;

const REMEMBERED_REPORTS_MAX: usize = 16_384;

/// No group or transactional id has a longer name.
const NAME_BYTES_MAX: usize = i16::MAX as usize;

/// When each report is due again, by a hash of its subject and principal.
#[derive(Default)]
pub(crate) struct OwnerReports {
    hasher: RandomState,
    due: RefCell<HashMap<u64, Instant, RandomState>>,
}

/// Call it after authorization, and before the request that may add state.
pub(crate) async fn report<I: Io>(
    services: &Services<I>,
    principal: &Principal,
    subject: Subject<'_>,
) {
    if principal.name() == "ANONYMOUS"
        || subject.name().len() > NAME_BYTES_MAX
        || services.with_image(|image| image.feature_level < Level::OWNERS)
    {
        return;
    }
    let reports = &services.owner_reports;
    let key = reports.hasher.hash_one((principal, subject));
    let now = services.io.now();
    if reports.due.borrow().get(&key).is_some_and(|due| now < *due) {
        return;
    }
    let change = OwnerReport::new(subject, principal.as_str()).to_change();
    let call = Box::pin(services.peers.call_controller(ChangeGroups(vec![change])));
    let pause_ms = match select::until(&services.io, now.after_ms(REPORT_WAIT_MS_MAX), call).await {
        Some(Ok(results)) if results.iter().all(Result::is_ok) => REPORT_INTERVAL_MS,
        Some(Ok(_)) => return,
        Some(Err(_)) | None => RETRY_PAUSE_MS,
    };
    let mut due = reports.due.borrow_mut();
    if due.len() >= REMEMBERED_REPORTS_MAX {
        due.clear();
    }
    due.insert(key, now.after_ms(pause_ms));
}
