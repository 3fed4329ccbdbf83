//! Opens a directory store so that the brokers can read what this command writes there.
//!
//! The command's files have mode 0600, and operators usually run it as root.

use crate::output;
use anyhow::{Context, Result, anyhow};
use dataplane::io::objects::client::{StoreClient, StoreConfig, StoreThreads};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};
use std::os::unix::fs::MetadataExt;

/// A client that acts as the owner of the cluster's files. `None` if there is no need or no way.
pub(crate) fn open_as_owner(config: &StoreConfig, cluster: &str) -> Result<Option<StoreClient>> {
    let StoreConfig::Directory(root) = config else {
        return Ok(None);
    };
    let directory = root.join(cluster);
    let owner = std::fs::metadata(&directory)
        .with_context(|| format!("cannot find the owner of {}", directory.display()))?;
    let user = geteuid();
    if owner.uid() == user.as_raw() || owner.uid() == Uid::ROOT.as_raw() {
        return Ok(None);
    }
    if !user.is_root() {
        output::note(&format!(
            "warning: {} belongs to user {}. Give that user the new files before you start the brokers",
            directory.display(),
            owner.uid()
        ));
        return Ok(None);
    }
    // On Linux each thread has its own credentials, and the client's threads inherit them.
    let open = || {
        set_thread_res_gid(None, Gid::from_raw(owner.gid()), None)?;
        set_thread_res_uid(None, Uid::from_raw(owner.uid()), None)?;
        StoreClient::open(config, StoreThreads::FEW)
    };
    let opened = std::thread::scope(|scope| scope.spawn(open).join());
    let client = opened
        .map_err(|_| anyhow!("the thread that opens the store has panicked"))?
        .with_context(|| format!("cannot open the store as its owner, user {}", owner.uid()))?;
    Ok(Some(client))
}
