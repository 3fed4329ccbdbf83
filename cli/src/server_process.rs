//! How a running broker or controller treats its log, SIGHUP and panics.

use anyhow::Context;
use process_support::logging;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;

/// From now on, logging never blocks and SIGHUP has no effect.
pub(crate) fn prepare() -> anyhow::Result<()> {
    ring::signals::ignore_hangup().context("cannot ignore SIGHUP")?;
    logging::start_queue().context("cannot start the log thread")
}

/// Replaces the default hook, which would block on a stalled log reader.
pub(crate) fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("\nstack backtrace:\n{backtrace}");
    }
    logging::write_error(&text);
}

/// Flushes the log when `main` returns or unwinds.
pub(crate) struct FlushLogOnExit;

impl Drop for FlushLogOnExit {
    fn drop(&mut self) {
        logging::flush();
    }
}
