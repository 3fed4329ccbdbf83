//! Tells a lost object from a response that was corrupted on its way.

use crate::io::Io;
use crate::io::objects::{Cause, StoreError};

const READS_MAX: usize = 4;
/// Longer than the caches of the remote tier remember a failure.
const PAUSE_MS: u64 = 600;

/// Whether the object is missing or corrupt. Use it on the result of [`read_patiently`].
pub(super) fn is_lost(error: &StoreError) -> bool {
    matches!(error.cause, Cause::NotFound | Cause::Corrupt)
}

/// Repeats a read that finds its object corrupt, because the caller then gives up records.
pub(super) async fn read_patiently<T, F>(
    io: &impl Io,
    read: impl Fn() -> F,
) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for _ in 1..READS_MAX {
        match read().await {
            Err(error) if matches!(error.cause, Cause::Corrupt) => {}
            result => return result,
        }
        io.sleep_until(io.now().after_ms(PAUSE_MS)).await;
    }
    read().await
}
