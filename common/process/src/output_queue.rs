//! Output that never blocks its caller: lines wait in a bounded queue, and one thread writes them.
//!
//! The reader of a pipe, a socket or a terminal can stall, and so can the disk of a log file. Lines
//! that do not fit are dropped and counted. Each [`LineKind`] has its own space, so that a flood of
//! debug lines cannot displace an audit line or the error that ends the process.

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

/// What a queued line costs besides its text.
const LINE_OVERHEAD_BYTES: u64 = 64;

const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A flush gives up when the reader has taken no line for two seconds, or after five in all.
const FLUSH_IDLE_POLLS_MAX: u32 = 400;
const FLUSH_POLLS_MAX: u32 = 1_000;
/// After two seconds a flush drops info lines, so that a slow reader still gets the last error.
const FLUSH_PATIENT_POLLS_MAX: u32 = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineKind {
    Audit,
    Error,
    Warning,
    /// Also the debug and trace levels.
    Info,
}

impl LineKind {
    pub const ALL: [LineKind; 4] = [Self::Audit, Self::Error, Self::Warning, Self::Info];

    pub fn name(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Info => "info",
        }
    }

    fn queued_bytes_max(self) -> u64 {
        match self {
            Self::Audit => 4 << 20,
            Self::Error | Self::Warning => 1 << 20,
            Self::Info => 2 << 20,
        }
    }
}

/// The lines that were dropped since the last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    pub lines: u64,
    /// Included in `lines`.
    pub audit_lines: u64,
}

pub struct OutputQueue {
    sender: Sender<Line>,
    shared: Arc<Shared>,
}

struct Line {
    kind: LineKind,
    text: Box<[u8]>,
}

struct Shared {
    /// Indexed by [`LineKind`].
    counters: [Counters; 4],
    accepted_lines: AtomicU64,
    /// Accepted lines that were written, or whose write failed.
    finished_lines: AtomicU64,
    drops_info: AtomicBool,
    report: Box<dyn Fn(Dropped) + Send + Sync>,
}

#[derive(Default)]
struct Counters {
    queued_bytes: AtomicU64,
    dropped: AtomicU64,
    unreported: AtomicU64,
}

impl OutputQueue {
    /// Starts the writing thread, which inherits the caller's signal mask. `report` is called when
    /// the output works again after lines were dropped. It may push a line.
    pub fn start(
        output: impl AsFd + Send + 'static,
        report: impl Fn(Dropped) + Send + Sync + 'static,
    ) -> io::Result<OutputQueue> {
        let (sender, lines) = channel();
        let shared = Arc::new(Shared {
            counters: Default::default(),
            accepted_lines: AtomicU64::new(0),
            finished_lines: AtomicU64::new(0),
            drops_info: AtomicBool::new(false),
            report: Box::new(report),
        });
        let writer = Arc::clone(&shared);
        let thread = thread::Builder::new().name("output".to_owned());
        thread.spawn(move || writer.write_lines(output.as_fd(), &lines))?;
        Ok(OutputQueue { sender, shared })
    }

    /// Queues the text or drops it, as a whole.
    pub fn push(&self, kind: LineKind, text: &[u8]) {
        let reserve = |queued| (queued < kind.queued_bytes_max()).then(|| queued + cost(text));
        let queued_bytes = &self.shared.counters(kind).queued_bytes;
        let reserved = queued_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, reserve);
        if reserved.is_err() {
            return self.shared.count_drop(kind);
        }
        self.shared.accepted_lines.fetch_add(1, Ordering::SeqCst);
        let text = text.into();
        // The thread runs for as long as the sender exists.
        let _ = self.sender.send(Line { kind, text });
    }

    /// Waits for the lines that were pushed so far, but not for a stalled reader.
    pub fn flush(&self) {
        self.shared.report_drops();
        let accepted = self.shared.accepted_lines.load(Ordering::SeqCst);
        let mut finished = 0;
        let mut idle_polls = 0;
        for polls in 0..FLUSH_POLLS_MAX {
            if polls == FLUSH_PATIENT_POLLS_MAX {
                self.shared.drops_info.store(true, Ordering::Relaxed);
            }
            let before = finished;
            finished = self.shared.finished_lines.load(Ordering::SeqCst);
            idle_polls = if finished > before { 0 } else { idle_polls + 1 };
            if finished >= accepted || idle_polls > FLUSH_IDLE_POLLS_MAX {
                break;
            }
            thread::sleep(FLUSH_POLL_INTERVAL);
        }
        self.shared.drops_info.store(false, Ordering::Relaxed);
    }

    /// The lines that did not fit or could not be written, since the start.
    pub fn dropped(&self, kind: LineKind) -> u64 {
        self.shared.counters(kind).dropped.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn counters(&self, kind: LineKind) -> &Counters {
        &self.counters[kind as usize]
    }

    fn count_drop(&self, kind: LineKind) {
        let counters = self.counters(kind);
        counters.dropped.fetch_add(1, Ordering::Relaxed);
        counters.unreported.fetch_add(1, Ordering::Relaxed);
    }

    fn report_drops(&self) {
        let take = |kind| self.counters(kind).unreported.swap(0, Ordering::Relaxed);
        let counts = LineKind::ALL.map(take);
        let dropped = Dropped {
            lines: counts.iter().sum(),
            audit_lines: counts[LineKind::Audit as usize],
        };
        if dropped.lines > 0 {
            (self.report)(dropped);
        }
    }

    /// Reports once for each batch, so that a reader that is always too slow gets few reports.
    fn write_lines(&self, output: BorrowedFd<'_>, lines: &Receiver<Line>) {
        while let Ok(first) = lines.recv() {
            let batch = Vec::from_iter([first].into_iter().chain(lines.try_iter()));
            let mut is_written = false;
            for Line { kind, text } in batch {
                let is_dropped = kind == LineKind::Info && self.drops_info.load(Ordering::Relaxed);
                is_written = !is_dropped && write_all(output, &text).is_ok();
                if !is_written {
                    self.count_drop(kind);
                }
                let queued_bytes = &self.counters(kind).queued_bytes;
                queued_bytes.fetch_sub(cost(&text), Ordering::Relaxed);
                self.finished_lines.fetch_add(1, Ordering::SeqCst);
            }
            // The report of a failed write would fail too, and cause the next report.
            if is_written {
                self.report_drops();
            }
        }
    }
}

fn cost(text: &[u8]) -> u64 {
    text.len() as u64 + LINE_OVERHEAD_BYTES
}

/// Bypasses the locks of `Stdout` and `Stderr`, which a stalled write would hold.
fn write_all(output: BorrowedFd<'_>, mut text: &[u8]) -> Result<(), Errno> {
    while !text.is_empty() {
        match rustix::io::write(output, text) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => text = &text[written..],
            Err(Errno::INTR) => {}
            // The parent process made the pipe non-blocking.
            Err(Errno::AGAIN) => {
                let mut watched = [PollFd::new(&output, PollFlags::OUT)];
                rustix::io::retry_on_intr(|| poll(&mut watched, None))?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::Read;

    #[test]
    fn a_flood_into_a_stalled_pipe_is_counted_and_displaces_no_other_kind() {
        const FLOOD: u64 = 5_000;
        for is_non_blocking in [false, true] {
            let (mut reader, writer) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&writer, is_non_blocking).unwrap();
            let (reporter, reports) = channel();
            let queue = OutputQueue::start(writer, move |it| reporter.send(it).unwrap()).unwrap();
            let line = format!("{}\n", "x".repeat(999));
            (0..FLOOD).for_each(|_| queue.push(LineKind::Info, line.as_bytes()));
            queue.push(LineKind::Audit, b"audit\n");
            queue.push(LineKind::Error, b"error\n");
            let [audit, error, _, info] = LineKind::ALL.map(|kind| queue.dropped(kind));
            assert_eq!([audit, error], [0, 0]);
            assert!(info > FLOOD / 2, "{info}");

            drop(queue);
            let mut text = String::new();
            reader.read_to_string(&mut text).unwrap();
            assert!(text == line.repeat((FLOOD - info) as usize) + "audit\nerror\n");
            assert_eq!(reports.iter().map(|it| it.lines).sum::<u64>(), info);
        }
    }

    #[test]
    fn a_flush_drops_info_lines_that_a_slow_reader_would_get_before_the_error() {
        let (mut reader, writer) = io::pipe().unwrap();
        let queue = OutputQueue::start(writer, drop).unwrap();
        let line = format!("{}\n", "x".repeat(999));
        (0..1_500).for_each(|_| queue.push(LineKind::Info, line.as_bytes()));
        queue.push(LineKind::Error, b"error\n");
        let flushing = thread::Builder::new().spawn(move || {
            queue.flush();
            queue.dropped(LineKind::Info)
        });
        let flushing = flushing.unwrap();
        // At this rate, all lines would take 15 s.
        let mut page = [0; 4096];
        while !flushing.is_finished() {
            let _ = reader.read(&mut page).unwrap();
            thread::sleep(Duration::from_millis(40));
        }
        assert!(flushing.join().unwrap() > 0);
    }

    #[test]
    fn failed_writes_are_counted_and_cause_no_report() {
        let full = File::create("/dev/full").unwrap();
        let (reporter, reports) = channel();
        let queue = OutputQueue::start(full, move |it| reporter.send(it).unwrap()).unwrap();
        queue.push(LineKind::Audit, b"audit\n");
        while queue.dropped(LineKind::Audit) == 0 {
            thread::yield_now();
        }
        drop(queue);
        assert_eq!(reports.iter().count(), 0);
    }
}
