//! Closes to other users what earlier releases created under the usual umask.
//!
//! The directories that the operator has named may be shared with other programs, so only the
//! broker's own entries in them are changed.

use std::fs;

use process_support::private::restrict;

use super::config::BrokerConfig;
use crate::io::objects::client::StoreConfig;
use crate::log::remote::snapshot::{OWNER, decode_owner};

/// The entries of the data directory that may hold records.
const RECORD_DIRECTORIES: [&str; 4] = ["topics", "stray", "spare", "journal"];

pub(super) fn restrict_existing(config: &BrokerConfig, journal_prefix: &str) {
    for name in RECORD_DIRECTORIES {
        restrict(&config.data.join(name));
    }
    let journals = config.journal_dir.iter().flat_map(fs::read_dir).flatten();
    for entry in journals.flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with(journal_prefix)
        {
            restrict(&entry.path());
        }
    }
    if let Some(StoreConfig::Directory(store)) = config.object_store.clone() {
        // A network file system that hangs must not delay the start.
        let restricting = std::thread::Builder::new().spawn(move || {
            // A store without an owner has no objects, and tiering reports one that it cannot read.
            let owner = fs::read(store.join(OWNER)).unwrap_or_default();
            if let Ok(cluster) = decode_owner(&owner) {
                restrict(&store.join(cluster));
            }
        });
        if let Err(error) = restricting {
            tracing::warn!(%error, "cannot start a thread to restrict the object store to its owner");
        }
    }
}
