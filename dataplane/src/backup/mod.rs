//! The continuous backup (`docs/internals/backup.md`).
//!
//! ```text
//! coordinator.rs  one broker's rounds         worker.rs  what each shard does for it
//! cut.rs          takes a consistent cut      copier.rs  uploads a shard's records
//! sweep.rs        finds dead objects          shared.rs  objects with pieces of many partitions
//! monitor.rs      metrics and `status`        plan.rs    what a partition needs
//! decisions.rs    outcomes of transactions    loader.rs  fills restored logs
//! lost.rs         confirms a lost object      passes.rs  the calls to the leaders
//! retained.rs     lost copies and loads       parent.rs  the catalog to continue
//! history.rs      loads of earlier cuts       expiry.rs  what has left the history
//! purge.rs        erases purged topics        redaction.rs  their pieces in shared objects
//! requests.rs     calls to the controllers    snapshots.rs  stores the metadata, and runs rounds
//! ```

mod coordinator;
mod copier;
mod cut;
mod decisions;
mod expiry;
mod history;
mod loader;
mod lost;
mod monitor;
mod parent;
mod passes;
mod plan;
mod purge;
mod redaction;
mod requests;
mod retained;
mod shared;
mod snapshot_parts;
mod snapshots;
mod sweep;
mod worker;

use std::rc::Rc;

use futures::channel::mpsc;

use crate::io::Io;
use crate::shard::Shard;
use crate::shard::backup_port::Envelope;
use crate::tiering::garbage::Garbage;
use crate::tiering::ownership::Ownership;

/// A shard's ends of the channels between a broker's shards.
pub(crate) struct Channels {
    shards: Vec<mpsc::UnboundedSender<Envelope>>,
    inbox: mpsc::UnboundedReceiver<Envelope>,
}

pub(crate) fn channels(shards: usize) -> impl Iterator<Item = Channels> {
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..shards).map(|_| mpsc::unbounded()).unzip();
    inboxes.into_iter().map(move |inbox| Channels {
        shards: senders.clone(),
        inbox,
    })
}

/// Starts the tasks that every shard has.
pub(crate) fn start<I: Io>(shard: &Rc<Shard<I>>, channels: Channels) {
    shard.tiering.backup.shards.get_or_init(|| channels.shards);
    shard.io.spawn(worker::run(shard.clone(), channels.inbox));
    shard.io.spawn(loader::run(shard.clone()));
    if shard.id.0 == 0 {
        shard.io.spawn(monitor::run(shard.tiering.clone()));
    }
}

/// Starts the snapshots and the backup's rounds, on a broker's first shard.
pub(crate) fn start_snapshots<I: Io>(
    shard: &Shard<I>,
    ownership: Rc<Ownership<I>>,
    garbage: Rc<Garbage<I>>,
) {
    (shard.io).spawn(snapshots::run(shard.tiering.clone(), ownership, garbage));
}
