//! Notices that this node has lost what it had acknowledged.

use super::log::LogStore;
use super::wire::WireAppend;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Clones are one memory.
#[derive(Clone)]
pub(crate) struct Memory {
    log: LogStore,
    /// What was lost, once something was: the node must not go on.
    lost: watch::Sender<Option<String>>,
    /// When a leader last sent anything, and its term. It starts as the time of the start, without a term.
    heard: watch::Sender<(Instant, Option<u64>)>,
    /// Heartbeats that wait for their response.
    pending_heartbeats: Arc<AtomicUsize>,
}

impl Memory {
    pub(crate) fn new(log: LogStore) -> Self {
        Memory {
            log,
            lost: watch::Sender::new(None),
            heard: watch::Sender::new((Instant::now(), None)),
            pending_heartbeats: Arc::default(),
        }
    }

    /// Whether nothing was ever written here, and nothing promised but votes.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.is_blank()
    }

    /// Refuses an append of a leader that has seen this node acknowledge what its log does not have, and stops the node: its votes
    /// and acknowledgements were counted, and it does not know them any more.
    pub(crate) fn stand_by(&self, append: &WireAppend) -> io::Result<()> {
        match append.acknowledged {
            Some(id) if self.log.has_lost(&id, append.term()) => {
                let text = format!(
                    "the disk has lost Raft log entries up to {} that this controller had acknowledged: the leader has them; keep \
                     the other controllers' data, and restart only this controller with an empty data directory",
                    id.index
                );
                self.lost.send_replace(Some(text.clone()));
                Err(io::Error::other(text))
            }
            _ => {
                self.note_append(append.term());
                Ok(())
            }
        }
    }

    /// A response waits for this node's flushes, and the leader sends no heartbeat meanwhile. So it
    /// counts as heard until then. `respond` must be awaited to its end.
    pub(crate) async fn while_responding<T>(
        &self,
        term: u64,
        respond: impl Future<Output = T>,
    ) -> T {
        self.pending_heartbeats.fetch_add(1, Ordering::Relaxed);
        let response = respond.await;
        self.note_append(term);
        self.pending_heartbeats.fetch_sub(1, Ordering::Relaxed);
        response
    }

    fn note_append(&self, term: u64) {
        self.heard.send_modify(|heard| {
            if Some(term) >= heard.1 {
                *heard = (Instant::now(), Some(term));
            }
        });
    }

    /// For how long no leader has sent anything.
    pub(crate) fn silence(&self) -> Duration {
        self.heard.borrow().0.elapsed()
    }

    /// When the last append arrived, unless it came from a leader before `term`: a deposed leader must not delay an election.
    pub(crate) fn last_append_since(&self, term: u64) -> Option<Instant> {
        let (at, sender_term) = *self.heard.borrow();
        let is_responding = self.pending_heartbeats.load(Ordering::Relaxed) > 0;
        (sender_term >= Some(term)).then(|| if is_responding { Instant::now() } else { at })
    }

    /// Returns once something was found to be lost.
    pub(crate) async fn lost(&self) -> String {
        let mut lost = self.lost.subscribe();
        let found = lost.wait_for(Option::is_some).await;
        // The sender is this memory's own.
        found.ok().and_then(|text| text.clone()).unwrap_or_default()
    }
}
