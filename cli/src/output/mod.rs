//! Writes results to stdout and diagnostics to stderr. Unlike `println!`, nothing here panics when the reader has gone.

mod table;

pub(crate) use self::table::Table;

use anyhow::{Context, Result, ensure};
use process_support::output_queue::{Dropped, LineKind, OutputQueue};
use process_support::printable::{Printable, printable_lines};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::fstat;
use serde_json::Value;
use std::fmt::{self, Display};
use std::io::{ErrorKind, Write, stderr, stdout};
use std::sync::OnceLock;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

static STDOUT_QUEUE: OnceLock<OutputQueue> = OnceLock::new();
/// Unset if stderr is the same file as stdout, so that the lines of both stay in order.
static STDERR_QUEUE: OnceLock<OutputQueue> = OnceLock::new();

/// The reader of stdout has exited, as `head` does. The command ends quietly.
#[derive(Debug)]
pub(crate) struct StdoutClosed;

impl Display for StdoutClosed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("stdout is closed")
    }
}

impl std::error::Error for StdoutClosed {}

/// `width` counts terminal columns.
pub(crate) fn shorten(text: String, width: usize) -> String {
    if text.width() <= width {
        return text;
    }
    let mut left = width - 1;
    let fits = |it: &char| {
        let rest = left.checked_sub(it.width().unwrap_or(0));
        left = rest.unwrap_or(0);
        rest.is_some()
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

/// A number and its noun, such as `1 record` or `2 records`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// How a command prints its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

impl Format {
    /// Prints one of two forms of the same result. The caller has escaped `text`.
    pub(crate) fn print(self, text: &str, json: &Value) -> Result<()> {
        match self {
            Format::Text => write(text.as_bytes()),
            Format::Json => write(printable_lines(&format!("{json:#}\n")).as_bytes()),
        }
    }

    pub(crate) fn table(self, table: &Table) -> Result<()> {
        self.print(&table.text(), &table.json())
    }

    /// Prints the table of a command that acts on several names, and fails if any of them failed, even if stdout is closed.
    pub(crate) fn outcomes(self, table: &Table, failures: &[anyhow::Error]) -> Result<()> {
        let printed = match self == Format::Text && table.json()[0].is_null() {
            true => Ok(()),
            false => self.table(table),
        };
        match failures.split_last() {
            None => printed,
            Some((last, others)) => {
                others.iter().for_each(report);
                Err(anyhow::anyhow!("{last:#}"))
            }
        }
    }
}

/// For a command that supervises servers: from now on, output that is not read is dropped.
pub(crate) fn start_queues() -> Result<()> {
    let report = |Dropped { lines, .. }| {
        note(&format!("{} of output dropped", counted(lines, "line")));
    };
    let files = [fstat(stdout())?, fstat(stderr())?].map(|it| (it.st_dev, it.st_ino));
    if files[0] != files[1] {
        let queue = OutputQueue::start(stderr(), report).context("cannot start a thread")?;
        STDERR_QUEUE.get_or_init(|| queue);
    }
    let queue = OutputQueue::start(stdout(), report).context("cannot start a thread")?;
    STDOUT_QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Waits for queued output, but not for a stalled reader.
pub(crate) fn flush() {
    let queues = [STDOUT_QUEUE.get(), STDERR_QUEUE.get()];
    queues.into_iter().flatten().for_each(OutputQueue::flush);
}

pub(crate) fn write(bytes: &[u8]) -> Result<()> {
    if let Some(queue) = STDOUT_QUEUE.get() {
        queue.push(LineKind::Info, bytes);
        return Ok(());
    }
    let mut stdout = stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        written => written.context("cannot write to stdout"),
    }
}

/// Detects a closed pipe without writing to it, so that an idle consumer exits with its reader.
pub(crate) fn check_open() -> Result<()> {
    let stdout = stdout();
    let mut watched = [PollFd::new(&stdout, PollFlags::empty())];
    let events = poll(&mut watched, Some(&Timespec::default()));
    ensure!(events.unwrap_or(0) == 0, StdoutClosed);
    Ok(())
}

/// Prints a line on stderr. If that fails, there is nowhere left to report it.
pub(crate) fn warn(text: impl Display) {
    print_on_stderr(LineKind::Warning, text);
}

fn print_on_stderr(kind: LineKind, text: impl Display) {
    match STDERR_QUEUE.get().or(STDOUT_QUEUE.get()) {
        Some(queue) => queue.push(kind, format!("{text}\n").as_bytes()),
        None => drop(writeln!(stderr(), "{text}")),
    }
}

/// Prints a line on stderr, escaped and after the program's name.
pub(crate) fn note(text: &str) {
    print_on_stderr(LineKind::Error, format!("millrace: {}", Printable(text)));
}

pub(crate) fn report(error: &anyhow::Error) {
    note(&format!("{error:#}"));
}
