//! Lets a member of a group finish its work and leave when it gets SIGINT or SIGTERM.

use super::printer::Printer;
use anyhow::{Context, Result};
use kafka_client::clock::now;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long the reader of a pipe may still take the record that is in it.
const READER_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Interrupt {
    is_set: Arc<AtomicBool>,
    noticed: OnceCell<Instant>,
}

impl Interrupt {
    /// From here on, the first signal only sets a flag. A second one ends the process at once.
    pub(super) fn install() -> Result<Self> {
        let is_set = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&is_set))
                .and_then(|_| flag::register(signal, Arc::clone(&is_set)))
                .context("cannot handle signals")?;
        }
        Ok(Interrupt {
            is_set,
            noticed: OnceCell::new(),
        })
    }

    /// Whether the member should leave now. An unread record in the pipe delays that, because the
    /// group would deliver it again.
    pub(super) fn should_stop(&self, printer: &Printer) -> bool {
        self.is_set.load(Ordering::Relaxed)
            && (printer.in_flight_for().is_none()
                || now() >= *self.noticed.get_or_init(now) + READER_GRACE)
    }
}
