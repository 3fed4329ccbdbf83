//! How far a log has come.
//!
//! ```text
//! log start <= synced <= written <= kept <= log end
//!              synced <= flushed <= kept
//! log start <= high watermark <= log end: what its owner lets consumers see
//! ```
//! `written` and `synced` describe the segment files. Everything before `flushed` survives a power loss, in a synced segment or in the
//! journal. Everything before `kept` survives the death of the process.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;

use crate::log::types::Offset;

/// Whether the log's writer has what it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Supply {
    Enough,
    /// It was refused something and tries again.
    Short,
    /// It has been for long: nothing is appended until it has it.
    Stalled,
}

/// What a log's owner needs to say what consumers may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOffsets {
    pub kept: Offset,
    pub flushed: Offset,
    /// `write.caching` of the topic.
    pub write_caching: bool,
    /// What consumers may see so far.
    pub high_watermark: Offset,
}

/// Who decides what consumers may see of a log, and knows who waits for what it holds. Called by the log; must not call it back.
pub trait LogOwner {
    /// Writes or flushes have completed, or settings changed; answers with the high watermark, which never falls.
    fn advanced(&self, offsets: LogOffsets) -> Offset;

    /// The log has failed, is short of something, or closes: who waits for it looks again.
    fn hindered(&self);

    /// A call of [`LogOwner::advanced`] follows soon.
    fn prefetch(&self) {}

    /// The log has taken a batch.
    fn appended(&self) {}

    /// The log has loaded an index, or has begun or queued a file operation.
    fn work_began(&self) {}

    /// What consumers can read has changed without a call of [`LogOwner::advanced`], as by retention or a truncation.
    fn range_changed(&self) {}
}

pub(crate) struct Progress {
    log_start: Cell<Offset>,
    log_end: Cell<Offset>,
    written: Cell<Offset>,
    /// What is only in memory, which survives the process.
    kept: Cell<Offset>,
    synced: Cell<Offset>,
    flushed: Cell<Offset>,
    /// Offsets that the journal holds, and that follow some which are not flushed yet.
    journaled: RefCell<VecDeque<Range<Offset>>>,
    high_watermark: Cell<Offset>,
    poisoned: Cell<bool>,
    supply: Cell<Supply>,
}

impl Progress {
    /// Everything up to `log_end` is flushed.
    pub(crate) fn new(log_start: Offset, log_end: Offset, high_watermark: Offset) -> Progress {
        assert!(
            log_start <= high_watermark && high_watermark <= log_end,
            "the high watermark must be between the log start and end offsets"
        );
        Progress {
            log_start: Cell::new(log_start),
            log_end: Cell::new(log_end),
            written: Cell::new(log_end),
            kept: Cell::new(log_end),
            synced: Cell::new(log_end),
            flushed: Cell::new(log_end),
            journaled: RefCell::default(),
            high_watermark: Cell::new(high_watermark),
            poisoned: Cell::new(false),
            supply: Cell::new(Supply::Enough),
        }
    }

    /// The log was cut, and everything up to `log_end` is flushed.
    pub(crate) fn cut_to(&self, log_start: Offset, log_end: Offset) {
        self.log_start.set(log_start);
        self.log_end.set(log_end);
        self.written.set(log_end);
        self.kept.set(log_end);
        self.synced.set(log_end);
        self.flushed.set(log_end);
        self.journaled.take();
        let high_watermark = self.high_watermark.get().clamp(log_start, log_end);
        self.high_watermark.set(high_watermark);
    }

    pub(crate) fn log_start(&self) -> Offset {
        self.log_start.get()
    }

    pub(crate) fn log_end(&self) -> Offset {
        self.log_end.get()
    }

    pub(crate) fn written(&self) -> Offset {
        self.written.get()
    }

    pub(crate) fn kept(&self) -> Offset {
        self.kept.get().max(self.written()).max(self.flushed())
    }

    pub(crate) fn synced(&self) -> Offset {
        self.synced.get()
    }

    pub(crate) fn flushed(&self) -> Offset {
        self.flushed.get()
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark.get()
    }

    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned.get()
    }

    pub(crate) fn supply(&self) -> Supply {
        self.supply.get()
    }

    pub(crate) fn appended(&self, log_end: Offset) {
        assert!(
            log_end > self.log_end.get(),
            "an append must advance the log end offset"
        );
        self.log_end.set(log_end);
    }

    pub(crate) fn advance_kept(&self, kept: Offset) {
        assert!(
            kept <= self.log_end.get(),
            "the buffered offset exceeds the log end offset"
        );
        self.kept.set(self.kept.get().max(kept));
    }

    pub(crate) fn advance_written(&self, written: Offset) {
        assert!(
            written <= self.log_end.get(),
            "the written offset exceeds the log end offset"
        );
        self.written.set(self.written.get().max(written));
    }

    pub(crate) fn advance_synced(&self, synced: Offset) {
        assert!(
            synced <= self.written.get(),
            "the synced offset exceeds the written offset"
        );
        self.synced.set(self.synced.get().max(synced));
        self.advance_flushed(synced);
    }

    /// The journal holds these offsets durably. They count as flushed once all earlier ones do.
    pub(crate) fn journaled(&self, offsets: Range<Offset>) {
        debug_assert!(!offsets.is_empty(), "a journaled batch must have an offset");
        if offsets.start <= self.flushed() {
            return self.advance_flushed(offsets.end);
        }
        let mut journaled = self.journaled.borrow_mut();
        assert!(
            journaled
                .back()
                .is_none_or(|last| last.end <= offsets.start),
            "batches must become durable in offset order"
        );
        match journaled.back_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => journaled.push_back(offsets),
        }
    }

    fn advance_flushed(&self, end: Offset) {
        let mut flushed = self.flushed().max(end);
        let mut journaled = self.journaled.borrow_mut();
        while let Some(next) = journaled.front().filter(|next| next.start <= flushed) {
            flushed = flushed.max(next.end);
            journaled.pop_front();
        }
        assert!(
            flushed <= self.log_end(),
            "the flushed offset exceeds the log end offset"
        );
        self.flushed.set(flushed);
    }

    pub(crate) fn advance_log_start(&self, log_start: Offset) {
        assert!(
            log_start <= self.high_watermark.get(),
            "the log start offset exceeds the high watermark"
        );
        self.log_start.set(self.log_start.get().max(log_start));
    }

    pub(crate) fn set_high_watermark(&self, high_watermark: Offset) {
        assert!(
            high_watermark >= self.high_watermark.get() && high_watermark <= self.log_end.get(),
            "the high watermark must not decrease or exceed the log end offset"
        );
        self.high_watermark.set(high_watermark);
    }

    /// No append from now on.
    pub(crate) fn poison(&self) {
        self.poisoned.set(true);
    }

    /// The writer has no better supply than this until [`Progress::go_on`]; true if that is news.
    pub(crate) fn lacks(&self, supply: Supply) -> bool {
        let worse = supply > self.supply.get();
        if worse {
            self.supply.set(supply);
        }
        worse
    }

    /// True if it was stalled.
    pub(crate) fn go_on(&self) -> bool {
        self.supply.replace(Supply::Enough) == Supply::Stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushed_is_the_prefix_that_segments_and_the_journal_cover_together() {
        let progress = Progress::new(Offset(0), Offset(0), Offset(0));
        progress.appended(Offset(10));
        progress.journaled(Offset(0)..Offset(1));
        progress.journaled(Offset(3)..Offset(4));
        progress.journaled(Offset(4)..Offset(5));
        progress.journaled(Offset(8)..Offset(9));
        assert_eq!(
            (progress.flushed(), progress.kept()),
            (Offset(1), Offset(1))
        );
        progress.advance_written(Offset(8));
        progress.advance_synced(Offset(3));
        assert_eq!(progress.flushed(), Offset(5));
        progress.advance_synced(Offset(8));
        assert_eq!(
            (progress.flushed(), progress.synced()),
            (Offset(9), Offset(8))
        );
    }
}
