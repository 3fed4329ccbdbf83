//! Notices that a shard's shared-memory file was removed under the running broker, as systemd's `RemoveIPC=yes` does at a logout.
//!
//! The mapping stays valid, but it now ends with the process, and Linux cannot link a removed file again. So the shard stops acknowledging
//! from memory until the broker restarts. Once the disk has every record that was acknowledged from memory, the file is taken off
//! `DATA/tails`, and a later kill is not reported to the controllers as a loss.

use std::rc::Rc;

use prometheus::{IntCounter, Registry};

use super::kept_tails::ListedTail;
use crate::io::Io;
use crate::shard::Shard;

/// For an idle shard. A busy one also checks before it acknowledges (`log/memory/backlog.rs`).
const CHECK_INTERVAL_MS: u64 = 250;

/// Registers the counter of removed files, which all shards share.
pub(super) fn register_counter(registry: &Registry) -> prometheus::Result<IntCounter> {
    let counter = IntCounter::new(
        "millrace_tail_files_removed_total",
        "Shared-memory files that were removed while in use. Until a restart, the affected shards acknowledge records only after writing \
         them to disk.",
    )?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}

/// Starts to watch the shard's file. Call it before the shard serves.
pub(super) fn start<I: Io>(shard: &Rc<Shard<I>>, tail: ListedTail, removed: IntCounter) {
    let checked = tail.clone();
    shard
        .log_shared
        .set_memory_check(Box::new(move || checked.is_linked()));
    shard.io.spawn(watch(Rc::clone(shard), tail, removed));
}

async fn watch<I: Io>(shard: Rc<Shard<I>>, tail: ListedTail, removed: IntCounter) {
    let (io, logs) = (&shard.io, &shard.log_shared);
    let pause = || io.sleep_until(io.now().after_ms(CHECK_INTERVAL_MS));
    while logs.memory_survives(io.now()) {
        pause().await;
    }
    removed.inc();
    tracing::error!(
        shard = shard.id.0,
        file = %tail.path().display(),
        "the shared-memory file was removed; until the broker restarts, this shard acknowledges records only after writing them to disk. \
         If systemd removed the file, set RemoveIPC=no or run the broker as a system user"
    );
    // A poisoned log has given up writes, so memory may hold the only copy of records that it acknowledged.
    let is_poisoned = || shard.open_partitions().iter().any(|one| one.is_poisoned());
    while !logs.is_drained() || is_poisoned() {
        pause().await;
    }
    let unlisting = std::thread::Builder::new().name("tail-unlist".to_owned());
    if let Err(error) = unlisting.spawn(move || tail.unlist()) {
        tracing::warn!(
            %error,
            "cannot start a thread to update the list of shared-memory files; after a crash the broker will report possible data loss"
        );
    }
}
