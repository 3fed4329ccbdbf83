//! Tells a lost object from a response that was corrupted on its way.

use crate::io::objects::{Cause, StoreError};

const READS_MAX: usize = 4;

/// Whether the object is missing or corrupt. Use it on the result of [`read_patiently`].
pub(super) fn is_lost(error: &StoreError) -> bool {
    matches!(error.cause, Cause::NotFound | Cause::Corrupt)
}

/// Repeats a read that finds its object lost, because the caller then gives up records.
pub(super) async fn read_patiently<T, F>(read: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for _ in 1..READS_MAX {
        match read().await {
            Err(error) if is_lost(&error) => {}
            result => return result,
        }
    }
    read().await
}
