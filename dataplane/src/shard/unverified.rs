//! Carries an unfinished roll call (`partition/leader/roll_call.rs`) across a clean stop, as an empty file in the data directory.
//!
//! A process that finds the file behaves as after an unclean restart. It removes the file once it has written `boot.id`, which says the same.

use crate::io::{Io, OpenMode};
use crate::shard::Shard;
use crate::shard::held::Held;

pub const UNVERIFIED_FILE: &str = "unverified";

/// Creates the file if a replica has not been compared with enough others since an unclean restart. Returns false if that failed.
pub(crate) async fn record<I: Io>(shard: &Shard<I>) -> bool {
    if !has_unverified_replicas(shard) {
        return true;
    }
    let path = shard.data.join(UNVERIFIED_FILE);
    let created = async {
        shard.io.open(&path, OpenMode::DirectCreate).await?;
        shard.io.sync_directory(&shard.data).await
    };
    let created = created.await;
    if let Err(error) = &created {
        tracing::error!(
            path = %path.display(), %error,
            "cannot create the marker file; the next start will be treated as an unclean restart"
        );
    }
    created.is_ok()
}

fn has_unverified_replicas<I: Io>(shard: &Shard<I>) -> bool {
    let is_unverified = |held: &Held<I>| match held {
        Held::Open(partition) => partition.verification().is_roll_call_due(),
        Held::Opening(_) | Held::Failed => true,
        Held::Leaving(_) => false,
    };
    shard.is_unclean_restart
        && (!shard.metadata.is_complete() || shard.held.borrow().values().any(is_unverified))
}
