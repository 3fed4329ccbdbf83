//! Reviews the space on a shard's disk, and shows the result in the log and in metrics.

use std::rc::Rc;

use crate::io::Io;
use crate::shard::Shard;

const REVIEW_MS: u64 = 500;

/// Runs until the shard stops. `after_review` shares its wake-ups.
pub(super) async fn run<I: Io>(shard: Rc<Shard<I>>, after_review: fn(&Rc<Shard<I>>)) {
    let (io, disk) = (&shard.io, &shard.log_shared.disk);
    let metrics = &shard.metrics.families.resources;
    let label = shard.id.0.to_string();
    let full = metrics.disk_full.with_label_values(&[&label]);
    let reserve = metrics.disk_reserve_bytes.with_label_values(&[&label]);
    let mut was_full = false;
    let mut publish = || {
        full.set(disk.is_full().into());
        reserve.set(disk.reserve_bytes() as i64);
        let available = disk.available_bytes().map_or(-1, |bytes| bytes as i64);
        metrics
            .disk_available_bytes
            .set(if disk.is_full() { 0 } else { available });
        if std::mem::replace(&mut was_full, disk.is_full()) == disk.is_full() {
            return;
        }
        let data = shard.data.display();
        match disk.is_full() {
            true => tracing::error!(
                %data, shard = shard.id.0,
                "the disk is full; appends are refused. Lower retention, delete records or topics, or add space"
            ),
            false => {
                tracing::info!(%data, shard = shard.id.0, "the disk has space again; appends resume")
            }
        }
        shard.hindered.notify();
    };
    while !shard.stopping.get() {
        disk.review(io).await;
        after_review(&shard);
        publish();
        shard.log_shared.spares.remove_one_if_short(io, disk).await;
        io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
        // An allocation may have found the disk full meanwhile.
        publish();
    }
}
