//! Limits how many lines one kind of event may write to the log.

use crate::io::Instant;
use std::cell::Cell;

const WINDOW_MS: u64 = 10_000;
const LINES_PER_WINDOW_MAX: u32 = 10;

#[derive(Default)]
pub struct LogLimit {
    window_end: Cell<Instant>,
    lines: Cell<u32>,
    suppressed: Cell<u64>,
}

impl LogLimit {
    /// `None` if the line must be dropped; otherwise how many were dropped since the last one.
    pub fn allow(&self, now: Instant) -> Option<u64> {
        if now >= self.window_end.get() {
            self.window_end.set(now.after_ms(WINDOW_MS));
            self.lines.set(0);
        }
        if self.lines.get() == LINES_PER_WINDOW_MAX {
            self.suppressed.set(self.suppressed.get() + 1);
            return None;
        }
        self.lines.set(self.lines.get() + 1);
        Some(self.suppressed.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_cut_short_and_the_next_line_says_by_how_much() {
        let (limit, start) = (LogLimit::default(), Instant(1));
        let written = (0..25).filter_map(|_| limit.allow(start)).count();
        assert_eq!(written, 10);
        assert_eq!(limit.allow(start.after_ms(WINDOW_MS)), Some(15));
    }
}
