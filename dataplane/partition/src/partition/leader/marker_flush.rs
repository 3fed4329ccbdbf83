//! Flushes transaction markers at once under `write.caching`: coordinators wait for that, and `flush.ms` may be long.

use std::rc::Rc;

use crate::io::Io;
use crate::log::Log;
use crate::partition::leadership::{Leadership, MarkerFlush};

#[cold]
pub(crate) fn flush_markers<I: Io>(io: &I, log: &Log<I>, leadership: &Rc<Leadership>) {
    let phase = &leadership.marker_flush;
    if !log.config().write_caching || phase.replace(MarkerFlush::Due) != MarkerFlush::Idle {
        return;
    }
    let (log, leadership) = (log.clone(), Rc::clone(leadership));
    io.spawn(async move {
        while leadership.marker_flush.replace(MarkerFlush::Running) == MarkerFlush::Due {
            // The log reports its own failure, and the waits for markers see it.
            drop(log.flush().await);
        }
        leadership.marker_flush.set(MarkerFlush::Idle);
    });
}
