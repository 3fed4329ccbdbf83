//! Overwrites the copies of records that stay outside a log's directory when the log is deleted.
//! A purge calls it on every shard, once the directories are gone.

use crate::io::Io;
use crate::log::shared::LogShared;
use crate::task::pace::give_way;

const RETRY_MS: u64 = 100;

impl LogShared {
    /// Wipes the journal, the freed segments and shared memory. It waits while the journal has
    /// failed, and while a response to a slow client holds a buffer.
    pub async fn wipe<I: Io>(&self, io: &I) {
        // First, so that the buffers which the journal takes from now on are zeroed.
        io.buffer_pool().mark_stale();
        self.journal.wipe().await;
        self.spares.wipe().await;
        loop {
            self.wipe_stale_buffers(io).await;
            if !io.buffer_pool().has_stale() {
                return;
            }
            io.sleep_until(io.now().after_ms(RETRY_MS)).await;
        }
    }

    /// One attempt at the buffers that [`LogShared::wipe`] has marked.
    pub async fn wipe_stale_buffers<I: Io>(&self, io: &I) {
        let pool = io.buffer_pool();
        if !pool.has_stale() {
            return;
        }
        self.journal.wipe_stale_buffers();
        self.tails.wipe().await;
        while self.chunks.wipe_one() {
            give_way().await;
        }
        // Taking a buffer zeroes it, and it returns to the end of the pool's queue.
        for _ in 0..pool.available() {
            drop(pool.take());
            give_way().await;
        }
    }
}
