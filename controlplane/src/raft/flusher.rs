//! Group commit for a Raft log.
//!
//! One flush is in progress at a time, and the next one covers everything that was written meanwhile. A write to an idle log is flushed
//! at once. Under load, flushes are spaced out so that each covers more writes.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The log counts as loaded after a flush that covered this many writes.
const LOADED_WRITES_MIN: usize = 4;
/// How long a loaded log collects writes for the next flush.
const LOADED_WAIT: Duration = Duration::from_millis(1);
/// Writers block when this many are waiting for a flush.
const WAITING_MAX: usize = 4_096;

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Dropping it waits for the requested flushes, and releases the log.
pub(super) struct Flusher(Option<(SyncSender<Callback>, JoinHandle<()>)>);

impl Flusher {
    /// `flush` returns when everything that was written before its call is on stable storage.
    pub(super) fn start(
        flush: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let builder = thread::Builder::new().name("raft-flusher".to_owned());
        let thread = builder.spawn(move || run(&receiver, flush))?;
        Ok(Flusher(Some((sender, thread))))
    }

    /// Calls `done` when everything written so far is on stable storage. Callbacks run in the order of their requests.
    /// The caller must not hold the lock of the log.
    pub(super) fn request(
        &self,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let sender = self.0.as_ref().map(|(sender, _)| sender);
        let sent = sender.and_then(|sender| sender.send(Box::new(done)).ok());
        sent.ok_or_else(|| io::Error::other("the flush thread of the Raft log has stopped"))
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            if thread.join().is_err() {
                tracing::error!("the flush thread of the Raft log panicked");
            }
        }
    }
}

fn run(requests: &Receiver<Callback>, mut flush: impl FnMut() -> io::Result<()>) {
    while let Ok(first) = requests.recv() {
        let mut batch = vec![first];
        batch.extend(requests.try_iter().take(WAITING_MAX));
        let is_loaded = batch.len() >= LOADED_WRITES_MIN;
        let result = flush();
        for done in batch {
            done(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        if is_loaded {
            thread::sleep(LOADED_WAIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn writes_during_a_flush_share_the_next_one_and_its_result() {
        let (started, starts) = channel();
        let (finish, finishes) = channel();
        let flusher = Flusher::start(move || {
            started.send(()).unwrap();
            finishes.recv().unwrap()
        })
        .unwrap();
        let (report, reports) = channel();
        let request = |number: u32| {
            let report = report.clone();
            let done = move |result: io::Result<()>| report.send((number, result.is_ok())).unwrap();
            flusher.request(done).unwrap();
        };
        request(0);
        starts.recv().unwrap();
        (1..4).for_each(request);
        assert!(reports.try_recv().is_err());
        finish.send(Ok(())).unwrap();
        finish.send(Err(io::Error::other("disk"))).unwrap();
        drop(finish);
        drop(flusher);
        let reports: Vec<_> = reports.try_iter().collect();
        assert_eq!(reports, [(0, true), (1, false), (2, false), (3, false)]);
        assert_eq!(starts.try_iter().count(), 1);
    }
}
