//! Decides when the sender of a large frame is too slow to keep memory that other frames wait for.
//!
//! Only time spent waiting for the sender's bytes counts. A frame that waits for memory is never blamed for it.

use std::future::Future;
use std::pin::pin;

use crate::io::Io;
use crate::limits::*;
use crate::task::select;

/// A sender at 1 MB/s or more is never disconnected.
const STEADY_BYTES_PER_CHECK_MIN: u64 = 1_000 * LARGE_FRAME_CHECK_MS;

/// The state of one frame's sender.
#[derive(Default)]
pub(super) struct SenderWatch {
    /// Spent waiting for the sender since the last check.
    waited_nanos: u64,
    moved_bytes: Option<u64>,
    slow_checks: u32,
    contended_checks: u32,
}

impl SenderWatch {
    /// The output of `receiving`, or `None` if the sender is to be disconnected.
    pub(super) async fn receive<I: Io, T>(
        &mut self,
        io: &I,
        socket: &I::Socket,
        is_contended: impl Fn() -> bool,
        receiving: impl Future<Output = T>,
    ) -> Option<T> {
        let mut receiving = pin!(receiving);
        loop {
            let begun = io.now();
            let left_nanos = (LARGE_FRAME_CHECK_MS * 1_000_000).saturating_sub(self.waited_nanos);
            if let Some(output) =
                select::until(io, begun.after_nanos(left_nanos), receiving.as_mut()).await
            {
                self.waited_nanos += io.now().nanos_since(begun);
                return Some(output);
            }
            if self.is_too_slow(io.moved_bytes(socket), is_contended()) {
                return None;
            }
        }
    }

    fn is_too_slow(&mut self, moved_bytes: Option<u64>, is_contended: bool) -> bool {
        self.waited_nanos = 0;
        let before = std::mem::replace(&mut self.moved_bytes, moved_bytes);
        let is_slow = before
            .zip(moved_bytes)
            .is_some_and(|(before, now)| now < before + LARGE_FRAME_CHECK_BYTES_MIN);
        self.slow_checks = if is_slow {
            self.slow_checks.saturating_add(1)
        } else {
            0
        };
        // Under contention only one frame receives. Evicting a sender that will finish would discard the only progress there is.
        let will_finish = (before.zip(moved_bytes))
            .is_some_and(|(before, now)| now >= before + STEADY_BYTES_PER_CHECK_MIN);
        self.contended_checks += u32::from(is_contended && !will_finish);
        is_contended
            && (self.slow_checks >= LARGE_FRAME_SLOW_CHECKS_MAX
                || self.contended_checks >= LARGE_FRAME_CONTENDED_CHECKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_sender_finishes_and_a_trickling_one_is_disconnected() {
        let is_disconnected = |bytes_per_check: u64| {
            let mut watch = SenderWatch::default();
            (0..200).any(|check| watch.is_too_slow(Some(check * bytes_per_check), true))
        };
        assert!(!is_disconnected(1 << 20));
        assert!(is_disconnected(100 << 10));
    }
}
