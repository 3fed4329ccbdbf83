//! Hands records to the reader of a pipe one at a time, so that a group finishes only those that
//! were read.
//!
//! A reader such as `head` takes all that the pipe holds, and drops what it does not need. So the
//! pipe never holds more than one record. It is shrunk to one page, because `poll` then reports it
//! as writable only when it is empty.

use crate::output::{self, StdoutClosed};
use anyhow::{Context, Result, ensure};
use kafka_client::clock::now;
use kafka_client::offsets::{Offsets, TopicPartition};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};
use rustix::pipe::{PIPE_BUF, fcntl_getpipe_size, fcntl_setpipe_size};
use std::collections::VecDeque;
use std::io::stdout;
use std::time::{Duration, Instant};

/// How long one call waits for the reader. The consumer commits and sends heartbeats in between.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// The pause between two looks at a pipe that cannot be shrunk.
const POLL_PAUSE: Duration = Duration::from_millis(1);
const BYTES_MAX: usize = 64 << 20;
const RECORD_OVERHEAD_BYTES: usize = 64;

pub(super) struct Backlog {
    /// The pipe gets this size back, because other programs may write to it later.
    pipe_bytes: usize,
    runs: VecDeque<Run>,
    /// Of the records that were added since the backlog was last empty.
    bytes: usize,
    in_flight: Option<InFlight>,
}

/// Consecutive records of one partition, each with its offset. It is never empty.
struct Run {
    partition: TopicPartition,
    records: VecDeque<(i64, Vec<u8>)>,
}

/// The first record, once its writing has begun.
struct InFlight {
    since: Instant,
    written_bytes: usize,
}

/// What [`Backlog::discard`] has removed.
#[derive(Default)]
pub(super) struct Discarded {
    pub(super) records: u64,
    pub(super) first_offsets: Offsets,
}

impl Backlog {
    /// `None` unless stdout is a pipe.
    pub(super) fn of_stdout() -> Option<Backlog> {
        Some(Backlog {
            pipe_bytes: fcntl_getpipe_size(stdout()).ok()?,
            runs: VecDeque::new(),
            bytes: 0,
            in_flight: None,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        !self.is_empty() && self.bytes >= BYTES_MAX
    }

    /// How long a record has been waiting for the reader. It can no longer be taken back.
    pub(super) fn in_flight_for(&self) -> Option<Duration> {
        self.in_flight.as_ref().map(|it| now() - it.since)
    }

    pub(super) fn push(&mut self, topic: &str, index: i32, offset: i64, bytes: Vec<u8>) {
        if self.is_empty() {
            self.bytes = 0;
        }
        self.bytes += bytes.capacity() + RECORD_OVERHEAD_BYTES;
        match self.runs.back_mut() {
            Some(run) if run.partition.0 == topic && run.partition.1 == index => {
                run.records.push_back((offset, bytes));
            }
            _ => self.runs.push_back(Run {
                partition: (topic.to_owned(), index),
                records: VecDeque::from([(offset, bytes)]),
            }),
        }
    }

    /// For each partition, the first offset that the reader has not taken.
    pub(super) fn first_unread(&self) -> Offsets {
        let last_first = self.runs.iter().rev();
        let mut offsets = Offsets::new();
        offsets.extend(last_first.map(|run| (run.partition.clone(), run.records[0].0)));
        offsets
    }

    /// Removes the records of the partitions that are not kept, except the one in flight.
    pub(super) fn discard(&mut self, is_kept: impl Fn(&TopicPartition) -> bool) -> Discarded {
        let mut discarded = Discarded::default();
        for (position, run) in self.runs.iter_mut().enumerate() {
            let staying = usize::from(position == 0 && self.in_flight.is_some());
            if !is_kept(&run.partition) && staying < run.records.len() {
                let first = discarded.first_offsets.entry(run.partition.clone());
                first.or_insert(run.records[staying].0);
                discarded.records += (run.records.len() - staying) as u64;
                run.records.truncate(staying);
            }
        }
        self.runs.retain(|run| !run.records.is_empty());
        discarded
    }

    /// Delivers records for a short time. If one is in flight, it delivers only that one, so that
    /// the consumer regularly has none in flight.
    ///
    /// A closed pipe is no error here: the consumer must still finish what was read.
    pub(super) fn deliver(&mut self) -> Result<()> {
        let deadline = now() + WAIT_MAX;
        let stops_after_one = self.in_flight.is_some();
        loop {
            match self.deliver_first(deadline) {
                Ok(true) if !stops_after_one && now() < deadline => {}
                Err(error) if !error.is::<StdoutClosed>() => return Err(error),
                _ => return Ok(()),
            }
        }
    }

    /// Returns whether the reader has taken the first record.
    fn deliver_first(&mut self, deadline: Instant) -> Result<bool> {
        let Some(run) = self.runs.front_mut() else {
            return Ok(false);
        };
        let in_flight = self.in_flight.get_or_insert_with(|| InFlight {
            since: now(),
            written_bytes: 0,
        });
        loop {
            if !wait_until_empty(deadline)? {
                return Ok(false);
            }
            // An empty pipe takes this much without blocking.
            let mut pieces = run.records[0].1[in_flight.written_bytes..].chunks(PIPE_BUF);
            let Some(piece) = pieces.next() else {
                break;
            };
            output::write(piece)?;
            in_flight.written_bytes += piece.len();
        }
        self.in_flight = None;
        run.records.pop_front();
        if run.records.is_empty() {
            self.runs.pop_front();
        }
        Ok(true)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        let _ = fcntl_setpipe_size(stdout(), self.pipe_bytes);
    }
}

/// Returns false at the deadline.
fn wait_until_empty(deadline: Instant) -> Result<bool> {
    let stdout = stdout();
    let mut events = PollFlags::empty();
    while ioctl_fionread(&stdout).context("cannot inspect stdout")? > 0 {
        ensure!(!events.contains(PollFlags::ERR), StdoutClosed);
        let Some(left) = deadline.checked_duration_since(now()) else {
            return Ok(false);
        };
        // It is writable although it is not empty, so it has more than one page.
        if events.contains(PollFlags::OUT) && fcntl_setpipe_size(&stdout, PIPE_BUF).is_err() {
            std::thread::sleep(POLL_PAUSE);
        }
        let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
        match poll(&mut watched, Some(&Timespec::try_from(left)?)) {
            Ok(_) | Err(Errno::INTR) => events = watched[0].revents(),
            Err(error) => return Err(error).context("cannot wait for the reader of stdout"),
        }
    }
    Ok(true)
}
