//! The reasons for which a cluster in the foreground stops: a signal, or the end of its owner.

use anyhow::{Context, Result};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::fs;
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) struct StopRequest {
    signalled: Arc<AtomicBool>,
    parent: Option<u32>,
}

impl StopRequest {
    /// With `follows_parent`, the exit of the process that started this one is also a request.
    pub(super) fn watch(follows_parent: bool) -> Result<Self> {
        Ok(StopRequest {
            parent: follows_parent.then(parent_id),
            signalled: watch_signals()?,
        })
    }

    pub(super) fn is_made(&self) -> bool {
        self.signalled.load(Ordering::Relaxed) || self.parent.is_some_and(|it| it != parent_id())
    }
}

/// Returns a flag that SIGINT, SIGTERM and SIGHUP set. Under `nohup`, SIGHUP stays ignored.
fn watch_signals() -> Result<Arc<AtomicBool>> {
    let status = fs::read_to_string("/proc/self/status").context("cannot read /proc")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let hangup = (ignored.unwrap_or(0) & (1 << (SIGHUP - 1)) == 0).then_some(SIGHUP);
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        signal_hook::flag::register(signal, Arc::clone(&flag)).context("cannot handle signals")?;
    }
    Ok(flag)
}
