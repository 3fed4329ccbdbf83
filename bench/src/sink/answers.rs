//! The answers of one connection: its receiving task notes where each frame ends in the log, its answering task counts those that are stored.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use anyhow::{Result, ensure};

use super::UNANSWERED_MAX;

#[derive(Default)]
pub(super) struct Answers {
    /// Where in the log the unanswered frames end.
    ends: RefCell<VecDeque<u64>>,
    answered: Cell<u64>,
    finished: Cell<bool>,
}

impl Answers {
    pub(super) fn expect(&self, end: u64) -> Result<()> {
        let mut ends = self.ends.borrow_mut();
        ensure!(
            ends.len() < UNANSWERED_MAX,
            "more than {UNANSWERED_MAX} unacknowledged frames"
        );
        ends.push_back(end);
        Ok(())
    }

    /// No frame follows. The answering task has to be woken.
    pub(super) fn finish(&self) {
        self.finished.set(true);
    }

    /// Takes the frames that end at `stored` or before and are among the first `followed` of the connection; the number answered, or `None`
    /// where the last answer said as much. The inner `None` is the end.
    pub(super) fn due(&self, stored: u64, followed: u64) -> Option<Option<u64>> {
        let mut ends = self.ends.borrow_mut();
        let followed = followed.saturating_sub(self.answered.get()) as usize;
        let own = ends.iter().take_while(|end| **end <= stored).count();
        let count = own.min(followed);
        if count == 0 {
            return (self.finished.get() && ends.is_empty()).then_some(None);
        }
        ends.drain(..count);
        self.answered.set(self.answered.get() + count as u64);
        Some(Some(self.answered.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_counted_once_they_are_stored_and_the_end_comes_last() {
        let answers = Answers::default();
        for end in [10, 20, 30] {
            answers.expect(end).unwrap();
        }
        assert_eq!(answers.due(9, 3), None);
        assert_eq!(answers.due(29, 0), None);
        assert_eq!(answers.due(29, 1), Some(Some(1)));
        assert_eq!(answers.due(29, u64::MAX), Some(Some(2)));
        answers.finish();
        assert_eq!(answers.due(29, u64::MAX), None);
        assert_eq!(answers.due(30, 2), None);
        assert_eq!(answers.due(30, 3), Some(Some(3)));
        assert_eq!(answers.due(30, 3), Some(None));
    }
}
