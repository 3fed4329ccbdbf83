//! Lets so many tasks of a shard at a time do something; others wait in line.

use std::cell::Cell;

use crate::io::Io;
use crate::io::budget::ReleaseSignal;
use crate::task::line::Line;

pub struct Turns {
    free: Cell<usize>,
    released: ReleaseSignal,
    line: Line,
}

/// Another task's from when this is dropped.
pub struct Turn<'a>(&'a Turns);

impl Turns {
    pub fn new(at_once: usize) -> Turns {
        let released = ReleaseSignal::default();
        Turns {
            free: Cell::new(at_once),
            line: Line::new([released.clone()]),
            released,
        }
    }

    pub async fn take<I: Io>(&self, io: &I) -> Turn<'_> {
        let attempt = || {
            let left = self.free.get().checked_sub(1)?;
            self.free.set(left);
            Some(Turn(self))
        };
        self.line.until(io, attempt).await
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.free.set(self.0.free.get() + 1);
        self.0.released.notify();
    }
}
