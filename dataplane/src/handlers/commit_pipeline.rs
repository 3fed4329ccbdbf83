//! Counts the offset commits that are being stored while their connections read further requests.
//!
//! A request that names many groups or partitions takes the same permits to work on several at once.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use foldhash::fast::RandomState;
use futures::{StreamExt, stream};

use super::connection_key::ConnectionKey;
use crate::limits::{APPEND_CALLS_MAX, CALLS_MAX};
use crate::request::context::Peer;
use crate::task::event::Event;
use crate::task::pace::Pace;

/// Each commit holds a call. Together they take half of those that producers leave.
const COMMITS_MAX: usize = (CALLS_MAX - APPEND_CALLS_MAX) / 2;

#[derive(Default)]
pub(crate) struct CommitPipeline {
    total: Cell<usize>,
    by_connection: RefCell<HashMap<ConnectionKey, usize, RandomState>>,
    connection_drained: Event,
}

/// Held until a commit has its result.
pub(super) struct Permit {
    pipeline: Rc<CommitPipeline>,
    connection: ConnectionKey,
}

impl CommitPipeline {
    /// A connection gets at most as many permits as remain free, so that others get some too.
    pub(super) fn try_enter(self: &Rc<Self>, peer: &Peer) -> Option<Permit> {
        let connection = ConnectionKey::of(peer);
        let mut counts = self.by_connection.borrow_mut();
        let held = counts.get(&connection).copied().unwrap_or(0);
        if held >= COMMITS_MAX - self.total.get() {
            return None;
        }
        counts.insert(connection, held + 1);
        self.total.update(|total| total + 1);
        Some(Permit {
            pipeline: self.clone(),
            connection,
        })
    }

    /// Runs the items of one request concurrently, so that they share flushes and round trips, and
    /// returns their results in order. One item runs without a permit, so this never waits for one.
    pub(super) async fn run_all<F: Future>(
        self: &Rc<Self>,
        peer: &Peer,
        at_once_max: usize,
        items: impl ExactSizeIterator<Item = F>,
    ) -> Vec<F::Output> {
        let wanted = items.len().min(at_once_max).saturating_sub(1);
        let permits = Vec::from_iter(std::iter::from_fn(|| self.try_enter(peer)).take(wanted));
        let mut results = Vec::with_capacity(items.len());
        let mut running = stream::iter(items).buffered(1 + permits.len());
        let mut pace = Pace::default();
        while let Some(result) = running.next().await {
            results.push(result);
            pace.step().await;
        }
        results
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.total.get() == 0
    }

    /// Waits until all commits of the connection have their results.
    pub(crate) async fn drain(&self, peer: &Peer) {
        let connection = ConnectionKey::of(peer);
        while self.by_connection.borrow().contains_key(&connection) {
            let seen = self.connection_drained.generation();
            self.connection_drained.changed_since(seen).await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.pipeline.by_connection.borrow_mut();
        let count = counts
            .get_mut(&self.connection)
            .expect("a permit should be counted");
        *count -= 1;
        self.pipeline.total.update(|total| total - 1);
        if *count == 0 {
            counts.remove(&self.connection);
            self.pipeline.connection_drained.notify();
        }
    }
}
