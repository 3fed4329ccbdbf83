//! A shard's memory for recent records follows its load, as a page cache would.
//!
//! It grows while readers need the disk and appends push records out, and while the journal is too small for its logs, up to a share of the
//! host's memory. It shrinks when the host runs short.
//! A thread beside the shard asks the kernel for both. How much may be answered before the disk has it does not grow.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use process_support::host_memory::HostMemory;
use prometheus::IntGauge;
use ring::Ring;
use ring::directory::volume_bytes;

use crate::limits::{TAIL_BUFFER_BYTES, TAIL_STEP_BUFFERS};
use crate::log::LogShared;

/// Tails grow while more than one part in so many is left, and shrink with less than one in so many.
const PLENTY_PARTS: u64 = 4;
const SHORT_PARTS: u64 = 8;

/// Growing takes one part in so many of a core's time at most. In a virtual machine fresh memory may take 10 ms for each megabyte.
const GROWING_PARTS: u64 = 10;

const LOOK_NANOS: u64 = 250_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Room {
    Short,
    Enough,
    Plenty,
}

/// Runs as long as the shard does, whose pool may grow by `extra` buffers. `directory` is where it lies, if in a file.
pub(super) async fn follow_load(
    ring: Ring,
    logs: Rc<LogShared>,
    extra: usize,
    directory: Option<PathBuf>,
    shown: IntGauge,
) {
    let (mut grown, mut lacked, mut for_journal) = (0, 0, 0);
    let mut goes_on = false;
    loop {
        shown.set(((ring.pool().count() + grown) * TAIL_BUFFER_BYTES) as i64);
        if !goes_on {
            ring.sleep_until(ring.now() + LOOK_NANOS).await;
            lacked += logs.take_buffers_lacked();
        }
        let journal_wants_more = logs.journal.wants_more_buffers();
        let is_lacking = lacked >= TAIL_STEP_BUFFERS || journal_wants_more && for_journal == grown;
        let wants_more = is_lacking && grown < extra;
        goes_on = false;
        if !wants_more && grown == 0 {
            continue;
        }
        let (pool, directory) = (ring.pool().clone(), directory.clone());
        let room = ring.elsewhere(move || room(directory.as_deref())).await;
        if journal_wants_more && for_journal < grown && room != Room::Short {
            for_journal = grown.min(for_journal + TAIL_STEP_BUFFERS);
            logs.journal.set_extra_buffers(for_journal);
        }
        let changed = match room {
            Room::Plenty if wants_more => {
                lacked = lacked.saturating_sub(TAIL_STEP_BUFFERS);
                let begun = ring.now();
                let growing = ring.elsewhere(move || (pool.grow(TAIL_STEP_BUFFERS), pool.grown()));
                let changed = growing.await;
                // The process may have been held up meanwhile.
                let took = (ring.now() - begun).min(LOOK_NANOS);
                ring.sleep_until(begun + GROWING_PARTS * took).await;
                changed
            }
            Room::Short if grown > 0 => {
                (lacked, for_journal) = (0, 0);
                logs.journal.set_extra_buffers(0);
                if logs.journal.holds_extra_buffers() {
                    continue;
                }
                logs.evict(TAIL_STEP_BUFFERS);
                ring.elsewhere(move || (pool.shrink(), pool.grown())).await
            }
            Room::Short | Room::Enough | Room::Plenty => {
                lacked %= TAIL_STEP_BUFFERS;
                continue;
            }
        };
        let (result, now) = changed;
        if let Err(error) = result {
            tracing::debug!(%error, "cannot resize the tail cache");
        }
        goes_on = now != grown;
        grown = now;
    }
}

/// Of memory, and of the file system that shares it.
fn room(directory: Option<&Path>) -> Room {
    let of_host = HostMemory::now().map_or(Room::Enough, |memory| {
        Room::of(memory.available, memory.total)
    });
    match directory.map(volume_bytes) {
        Some(Ok(volume)) => of_host.min(Room::of(volume.usable, volume.total)),
        Some(Err(_)) | None => of_host,
    }
}

impl Room {
    fn of(left: u64, total: u64) -> Room {
        let step = (TAIL_STEP_BUFFERS * TAIL_BUFFER_BYTES) as u64;
        if left < total / SHORT_PARTS {
            Room::Short
        } else if left < total / PLENTY_PARTS + step {
            Room::Enough
        } else {
            Room::Plenty
        }
    }
}
