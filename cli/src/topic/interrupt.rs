//! Lets a member of a group finish its work and leave when it gets SIGINT or SIGTERM.

use anyhow::{Context, Result};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// From here on, the first signal only sets a flag. A second one ends the process at once.
    pub(super) fn install() -> Result<Self> {
        let is_set = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&is_set))
                .and_then(|_| flag::register(signal, Arc::clone(&is_set)))
                .context("cannot handle signals")?;
        }
        Ok(Interrupt(is_set))
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
