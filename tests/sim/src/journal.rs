//! The journal of a simulated shard.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use dataplane_base::io::Io;
use dataplane_log::log::LogShared;
use dataplane_log::log::journal::JournalConfig;

use crate::sim::SimIo;

/// Where a broker keeps its data on its host.
pub const DATA: &str = "/data";

/// A journal that is small and eager, so that a short history fills it and writes it back many times.
#[derive(Clone, Copy, Debug)]
pub struct JournalOptions {
    pub slots: usize,
    pub staged_ms_max: u64,
}

impl JournalOptions {
    pub fn config(self) -> JournalConfig {
        JournalConfig {
            data: DATA.into(),
            directory: Path::new(DATA).join("journal"),
            prefix: "disk".to_owned(),
            shard: 0,
            slots: self.slots,
            device: Arc::default(),
            // Writes overlap even at the simulated disk's usual speed.
            shards: 1,
            writes_apart_nanos: 50_000,
            staged_ms_max: self.staged_ms_max,
        }
    }

    /// What a journal starts with that [`JournalOptions::resize_at_random`] grows.
    pub fn initial(self) -> JournalOptions {
        let slots = (self.slots / 2).max(2);
        JournalOptions { slots, ..self }
    }

    /// Grows and shrinks a journal between its initial slots and these, as the broker does with its load and its memory.
    pub async fn resize_at_random(self, io: SimIo, shared: Rc<LogShared>, pause_ms_max: u64) {
        let extra_max = (self.slots - self.initial().slots) as u64;
        loop {
            (io.sleep_until(io.now().after_ms(1 + io.random_u64() % pause_ms_max))).await;
            let extra = io.random_u64() % (extra_max + 1);
            shared.journal.set_extra_buffers(extra as usize);
        }
    }
}
