//! Deletes old snapshots and their claims.

use std::cell::Cell;
use std::rc::Rc;

use anyhow::{Result, bail};

use super::ownership::{Ownership, StoreState};
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::snapshot::{claims_directory, parse_sequence, snapshots_directory};
use crate::shard::task_state::TieringContext;

/// A restore can fall back to an earlier snapshot for as long as its objects stay, within these bounds.
const SNAPSHOTS_KEPT_MIN: u64 = 3;
const SNAPSHOTS_KEPT_MAX: u64 = 60;

pub(crate) struct Cleanup<I: Io> {
    context: Rc<TieringContext<I>>,
    ownership: Rc<Ownership<I>>,
    is_running: Cell<bool>,
    /// The ends of what the last listing of the snapshots could delete, before and after the history.
    cleared: Cell<Option<[u64; 2]>>,
}

/// The sequence numbers that decide which snapshots stay.
#[derive(Clone, Copy)]
pub(crate) struct Kept {
    pub(crate) newest: u64,
    /// That of the backup's last cut, whose committed offsets a paused backup restores.
    pub(crate) cut: u64,
    /// That of the oldest point. The snapshots from there to the cut are the backup's history.
    pub(crate) history_start: Option<u64>,
}

impl<I: Io> Cleanup<I> {
    pub(crate) fn new(context: Rc<TieringContext<I>>, ownership: Rc<Ownership<I>>) -> Rc<Self> {
        Rc::new(Cleanup {
            context,
            ownership,
            is_running: Cell::new(false),
            cleared: Cell::default(),
        })
    }

    /// Runs it beside the rounds of a backup, unless the last one still runs.
    pub(crate) fn start(self: &Rc<Self>, kept: Kept, interval_ms: u64) {
        if self.is_running.replace(true) {
            return;
        }
        let cleanup = self.clone();
        self.context.io.spawn(async move {
            // The store logs and counts a failure, and the next cleanup deletes the rest.
            let _ = cleanup.run(kept, interval_ms).await;
            cleanup.is_running.set(false);
        });
    }

    pub(crate) async fn run(&self, kept: Kept, interval_ms: u64) -> Result<()> {
        match self.ownership.check().await? {
            StoreState::Owned(newest) if newest.claim.sequence >= kept.newest => {}
            _ => bail!("this broker's metadata is behind"),
        }
        let count = self.context.settings.tiered_delete_delay / interval_ms.max(1);
        let count = count.clamp(SNAPSHOTS_KEPT_MIN, SNAPSHOTS_KEPT_MAX);
        self.keep_only(kept, count).await?;
        // A restore finds the cluster by this object.
        let cluster = self.context.with_image(|image| image.cluster_id.clone());
        Ok(self.ownership.ensure_owner(&cluster).await?)
    }

    /// Keeps the newest `count` claims and snapshots, those of the cut, and the history.
    pub(crate) async fn keep_only(&self, kept: Kept, count: u64) -> Result<(), StoreError> {
        let cluster = self.context.with_image(|image| image.cluster_id.clone());
        let first = (kept.newest + 1).saturating_sub(count);
        let is_old = |sequence| sequence < first && sequence != kept.cut;
        self.delete(claims_directory(&cluster), is_old).await?;
        let history = kept.history_start.unwrap_or(kept.cut)..=kept.cut;
        // A day's snapshots take several requests to list, and their start moves in large steps.
        let ends = [first.min(*history.start()), first.saturating_sub(kept.cut)];
        if kept.history_start.is_none() || self.cleared.get() != Some(ends) {
            let is_dead = |sequence| sequence < first && !history.contains(&sequence);
            self.delete(snapshots_directory(&cluster), is_dead).await?;
            self.cleared.set(Some(ends));
        }
        Ok(())
    }

    async fn delete(
        &self,
        directory: String,
        is_dead: impl Fn(u64) -> bool,
    ) -> Result<(), StoreError> {
        let store = &self.context.partitions.remote.store;
        let mut names = store.list(directory.clone()).await?;
        names.retain(|it| parse_sequence(it).is_some_and(&is_dead));
        if !names.is_empty() {
            let old = names.iter().map(|name| format!("{directory}/{name}"));
            store.delete(old.collect()).await?;
        }
        Ok(())
    }
}
