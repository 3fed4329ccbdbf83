//! The end of a shard's partitions when the broker stops: several are closed side by side, and once a second the log says how far it is.

use crate::io::Io;
use crate::limits::CLOSES_AT_ONCE;
use crate::log::journal;
use crate::shard::Shard;
use crate::task::event::Event;
use crate::task::select;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

const PROGRESS_MS: u64 = 1000;
const DELETION_POLL_MS: u64 = 20;

/// Closes all that are open; one that cannot be closed in order is said and left to recovery. Whether there was none.
pub(super) async fn close_partitions<I: Io>(shard: &Rc<Shard<I>>) -> bool {
    let waiting = shard.open_partitions();
    let all = waiting.len();
    let (waiting, closed) = (Rc::new(RefCell::new(waiting)), Rc::new(Cell::new(0)));
    let ended = Rc::new(Event::default());
    let clean = Rc::new(Cell::new(true));
    for _ in 0..CLOSES_AT_ONCE.min(all) {
        let (waiting, closed, ended) = (waiting.clone(), closed.clone(), ended.clone());
        let clean = clean.clone();
        shard.io.spawn(async move {
            loop {
                let Some(partition) = waiting.borrow_mut().pop() else {
                    return;
                };
                if let Err(error) = partition.close().await {
                    clean.set(false);
                    tracing::error!(partition = %partition.identity(), %error, "cannot close the partition cleanly");
                }
                closed.set(closed.get() + 1);
                if closed.get() == all {
                    ended.notify();
                }
            }
        });
    }
    loop {
        let seen = ended.generation();
        if closed.get() == all {
            return clean.get();
        }
        let tick = shard.io.sleep_until(shard.io.now().after_ms(PROGRESS_MS));
        if !select::first(ended.changed_since(seen), tick).await {
            let shard = shard.id.0;
            tracing::info!(
                shard,
                "shutting down: closed {} of {all} partitions",
                closed.get()
            );
        }
    }
}

/// The next process would not know that these partitions were deleted, and would move their files to `stray/`.
pub(super) async fn finish_deletions<I: Io>(shard: &Shard<I>) {
    let mut log_at = shard.io.now().after_ms(PROGRESS_MS);
    while let left @ 1.. = shard.leaving_count() {
        let now = shard.io.now();
        if now >= log_at {
            log_at = now.after_ms(PROGRESS_MS);
            tracing::info!(
                shard = shard.id.0,
                "shutting down: {left} partitions are still being deleted"
            );
        }
        shard.io.sleep_until(now.after_ms(DELETION_POLL_MS)).await;
    }
}

/// Returns whether that succeeded. If not, the next process replays the journal.
pub(super) async fn close_journal<I: Io>(shard: &Shard<I>) -> bool {
    let stopped = journal::stop(&shard.io, &shard.log_shared).await;
    if let Err(error) = &stopped {
        tracing::error!(shard = shard.id.0, %error, "cannot close the journal cleanly");
    }
    stopped.is_ok()
}
