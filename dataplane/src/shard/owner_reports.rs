//! Tells the controllers which principal uses a group or a transactional id.
//!
//! The controllers charge the state to that principal. Each request repeats the report until the
//! subject exists and the controllers have confirmed its owner.

use crate::connection::peer::Peer;
use crate::io::{Instant, Io};
use crate::shard::calls::batches::Batches;
use crate::shard::calls::peers::Peers;
use crate::shard::services::Services;
use crate::task::event::Event;
use crate::task::select;
use control_api::calls::ReportOwners;
use control_api::owners::{OwnerReport, Ownership, Subject, address_principal};
use foldhash::fast::RandomState;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::rc::{Rc, Weak};

/// A report is repeated after this long, because the subject may have been created again.
const REPORT_INTERVAL_MS: u64 = 60_000;

/// The request that follows waits at most this long for the report.
const REPORT_WAIT_MS_MAX: u64 = 250;

/// While the controllers do not respond, not every request waits for them.
const RETRY_PAUSE_MS: u64 = 2_000;

const REMEMBERED_REPORTS_MAX: usize = 16_384;

/// No group or transactional id has a longer name.
const NAME_BYTES_MAX: usize = i16::MAX as usize;

const CALL_BYTES_MAX: usize = 256 * 1024;
/// A report without its subject's name.
const REPORT_BYTES: usize = 256;

pub(crate) struct OwnerReports {
    hasher: RandomState,
    /// When each report is due again, by a hash of its subject and principal.
    due: RefCell<HashMap<u64, Instant, RandomState>>,
    /// One call is in flight at a time, so that new names do not take the others' connections.
    waiting: Batches<Weak<Report>>,
}

struct Report {
    owner: Ownership,
    /// `None` until the controllers have responded.
    is_stored: Cell<Option<bool>>,
    ended: Event,
}

impl Default for OwnerReports {
    fn default() -> Self {
        OwnerReports {
            hasher: RandomState::default(),
            due: RefCell::default(),
            waiting: Batches::new(1),
        }
    }
}

/// Call it after authorization, and before the request that may add state.
pub(crate) async fn report<I: Io>(services: &Services<I>, peer: &Peer, subject: Subject<'_>) {
    let principal = peer.principal();
    let address = (principal.name() == "ANONYMOUS").then(|| peer.address.ip());
    if address.is_some() && !subject.is_group() || subject.name().len() > NAME_BYTES_MAX {
        return;
    }
    let reports = &services.owner_reports;
    let key = reports.hasher.hash_one((principal, subject));
    let now = services.io.now();
    if reports.due.borrow().get(&key).is_some_and(|due| now < *due) {
        return;
    }
    let address = address.map(address_principal);
    let owner = address.as_deref().unwrap_or(principal.as_str());
    let report = Rc::new(Report {
        owner: OwnerReport::new(subject, owner).to_ownership(),
        is_stored: Cell::new(None),
        ended: Event::default(),
    });
    let ended = report.ended.changed_since(report.ended.generation());
    if reports.waiting.push(Rc::downgrade(&report)) {
        (services.io).spawn(send(reports.clone(), services.peers.clone()));
    }
    select::until(&services.io, now.after_ms(REPORT_WAIT_MS_MAX), ended).await;
    let pause_ms = match report.is_stored.get() {
        Some(true) => REPORT_INTERVAL_MS,
        Some(false) => return,
        None => RETRY_PAUSE_MS,
    };
    let mut due = reports.due.borrow_mut();
    if due.len() >= REMEMBERED_REPORTS_MAX {
        due.clear();
    }
    due.insert(key, now.after_ms(pause_ms));
}

async fn send<I: Io>(reports: Rc<OwnerReports>, peers: Rc<Peers<I>>) {
    let bytes = |it: &Weak<Report>| {
        it.upgrade()
            .map_or(0, |it| REPORT_BYTES + it.owner.name.len())
    };
    while let Some(batch) = reports.waiting.take(CALL_BYTES_MAX, bytes) {
        let batch = Vec::from_iter(batch.iter().filter_map(Weak::upgrade));
        if batch.is_empty() {
            continue;
        }
        let owners = batch.iter().map(|it| it.owner.clone()).collect();
        let results = peers.call_controller(ReportOwners(owners)).await;
        let mut results = results.into_iter().flatten();
        for report in batch {
            report.is_stored.set(results.next().map(|it| it.is_ok()));
            report.ended.notify();
        }
    }
}
