//! Allocates the blocks of a Raft log before it writes them, because a failed write is fatal.

use super::reserve::{Reserve, is_out_of_space};
use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracing::{error, info};

/// How far an allocation goes beyond the record that needs it.
const AHEAD_BYTES: u64 = 512 << 10;
/// More than any record has beside its payload.
const RECORD_BYTES: u64 = 256;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The file that the log appends to.
pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    /// Includes what is not written yet.
    pub(super) bytes: u64,
    /// The record that reaches this size is its last.
    pub(super) bytes_max: u64,
}

pub(super) struct LogSpace {
    reserve: Arc<Reserve>,
    /// Records of this size are allocated, and do not begin a new file. One task writes a log.
    room: AtomicU64,
}

impl LogSpace {
    pub(super) fn new(reserve: Arc<Reserve>) -> LogSpace {
        let room = AtomicU64::new(0);
        LogSpace { reserve, room }
    }

    /// Returns once the next record can be written.
    pub(super) async fn take(
        &self,
        payload_bytes: usize,
        open_file: impl Fn() -> OpenFile,
    ) -> io::Result<()> {
        let bytes = payload_bytes as u64 + RECORD_BYTES;
        let mut room = self.room.load(Ordering::Relaxed);
        let mut waiting = None;
        while room < bytes {
            match self.allocate(&open_file(), bytes) {
                Ok(allocated) => room = allocated,
                Err(error) if is_out_of_space(&error) && !self.reserve.is_stopping() => {
                    waiting.get_or_insert_with(|| {
                        error!("the disk and its reserve are full; a Raft log waits for space");
                        self.reserve.wait()
                    });
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        if waiting.is_some() {
            info!("a Raft log has space again");
        }
        self.room.store(room - bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the new room, which is at least `bytes`.
    fn allocate(&self, open: &OpenFile, bytes: u64) -> io::Result<u64> {
        let end = open.bytes + bytes;
        let ahead = (open.bytes_max.saturating_sub(end + 1)).min(AHEAD_BYTES);
        let file = match OpenOptions::new().write(true).open(&open.path) {
            Ok(file) => Some(file),
            // For example, descriptors have run out. The write may well succeed.
            Err(error) => {
                tracing::debug!(%error, "cannot open a Raft log file to allocate space");
                None
            }
        };
        if let Some(file) = &file {
            self.reserve.allocate(file, end + ahead)?;
        }
        if end >= open.bytes_max {
            self.reserve.make_room_for_file()?;
        }
        Ok(bytes + ahead)
    }
}
