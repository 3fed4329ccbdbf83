//! Stores a snapshot of the metadata and the committed offsets at intervals, and with it the cluster's next claim to the store.
//!
//! Each broker's first shard runs this. The broker with the lowest id goes first, and the others only act if no claim follows. Several
//! at once do no harm: the controllers make each claim once, and the store accepts it once.

use std::rc::Rc;
use std::sync::Arc;

use control_api::calls::{ExportOffsets, RenewStoreClaim};
use control_api::image::{BrokerRecord, MetadataImage};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::secured::SecretSource;
use control_api::tiering::{ClaimRenewal, StoreClaim};
use futures::{TryStreamExt, stream};

use super::ownership::{Ownership, StoreState};
use crate::io::Io;
use crate::io::objects::{Cause, StoreError};
use crate::log::remote::format::{Directory, Kind, Manifest};
use crate::log::remote::snapshot::{
    OWNER, SnapshotId, StoredClaim, claim_name, claims_directory, decode_owner, encode_image,
    encode_owner, encode_page, parse_sequence, snapshots_directory,
};
use crate::shard::Shard;
use crate::task::log_limit::LogLimit;

const REVIEW_MS: u64 = 250;
/// The pause after a failure doubles up to this, or to the interval.
const BACKOFF_MS_MAX: u64 = 30_000;
/// How much longer a broker waits for each live broker with a lower id.
const TURN_MS: u64 = 5_000;
/// How long a new claim may take to reach the broker's disk.
const CLAIM_STORED_MS_MAX: u64 = 10_000;
/// A restore can fall back to an earlier snapshot if the newest is corrupt.
const SNAPSHOTS_KEPT: u64 = 3;
const CHECKS_IN_FLIGHT: usize = 16;

#[derive(Debug, thiserror::Error)]
enum SnapshotError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("this broker's metadata is behind, or is not on its disk")]
    Behind,
}

struct Writer<I: Io> {
    shard: Rc<Shard<I>>,
    ownership: Rc<Ownership<I>>,
    /// Its snapshot is stored, so a retry need not store another.
    prepared: Option<StoredClaim>,
}

/// Runs until the shard stops.
pub(super) async fn run<I: Io>(shard: Rc<Shard<I>>, ownership: Rc<Ownership<I>>) {
    let (io, interval_ms) = (&shard.io, shard.settings.tiered_snapshot_interval);
    let mut writer = Writer {
        shard: shard.clone(),
        ownership,
        prepared: None,
    };
    let current = || shard.with_image(|image| image.store_claims.current.sequence);
    let (mut seen, mut due, mut backoff_ms) = (None, io.now(), 0);
    let failure_lines = LogLimit::default();
    while !shard.stopping.get() {
        io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
        if !shard.metadata.is_registered()
            || shard.with_image(|it| it.feature_level) < Level::TIERING
        {
            continue;
        }
        let intervals = match seen.replace(current()) {
            // If this is a copy of a running cluster, the original makes the next claim meanwhile. A new or restored one has no original.
            None if shard.with_image(|it| it.store_claims.previous.sequence) > 0 => Some(2),
            None => Some(0),
            Some(before) => (before != current()).then_some(1),
        };
        if let Some(intervals) = intervals {
            due = io.now().after_ms(intervals * interval_ms);
        }
        let is_earlier = |it: &&BrokerRecord| it.id < shard.broker && !it.fenced;
        let turn = shard.with_image(|image| image.brokers.values().filter(is_earlier).count());
        if io.now() < due.after_ms(turn as u64 * TURN_MS) {
            continue;
        }
        let result = Box::pin(writer.store_next()).await;
        seen = Some(current());
        backoff_ms = result.as_ref().map_or_else(
            |_| (2 * backoff_ms).clamp(REVIEW_MS, BACKOFF_MS_MAX),
            |()| 0,
        );
        due = io.now().after_ms(match result {
            Ok(()) => interval_ms,
            Err(error) => {
                if let Some(suppressed) = failure_lines.allow(io.now()) {
                    tracing::warn!(%error, suppressed, "cannot store a metadata snapshot in the object store; retrying");
                }
                backoff_ms.min(interval_ms)
            }
        });
    }
}

impl<I: Io> Writer<I> {
    async fn store_next(&mut self) -> Result<(), SnapshotError> {
        let cluster = self.shard.with_image(|image| image.cluster_id.clone());
        let newest = match self.ownership.check().await? {
            StoreState::Owned(newest) => Some(newest),
            StoreState::Unclaimed => {
                self.check_manifests().await?;
                self.ensure_owner(&cluster).await?;
                None
            }
            StoreState::Unknown => return Err(SnapshotError::Behind),
        };
        let claim = (self.claim_after(newest.map_or(0, |it| it.claim.sequence))).await?;
        self.store_claim(&cluster, claim, newest).await?;
        match self.ownership.check().await? {
            StoreState::Owned(newest) if newest.claim.sequence >= claim.sequence => {}
            _ => return Err(SnapshotError::Behind),
        }
        let oldest_kept = (claim.sequence + 1).saturating_sub(SNAPSHOTS_KEPT);
        self.delete_before(&cluster, oldest_kept).await?;
        // A restore finds the cluster by this object.
        Ok(self.ensure_owner(&cluster).await?)
    }

    async fn ensure_owner(&self, cluster: &str) -> Result<(), StoreError> {
        let store = &self.shard.partitions.remote.store;
        let owner = match store.find(OWNER.to_owned(), decode_owner).await? {
            Some(owner) => owner,
            None => {
                (store.create(OWNER.to_owned(), encode_owner(cluster))).await?;
                (store.get(OWNER.to_owned(), None, |it| decode_owner(&it))).await?
            }
        };
        let taken = format!("the object `owner` names another cluster, {owner}");
        match owner == cluster {
            true => Ok(()),
            false => Err(store.report("check", Cause::NotOwner.error(taken))),
        }
    }

    /// A store without claims is not taken if it lacks this cluster's records. Outdated metadata would replace its snapshots.
    async fn check_manifests(&self) -> Result<(), StoreError> {
        let (image, store) = (self.shard.image(), &self.shard.partitions.remote.store);
        let names = image
            .replica_states
            .iter()
            .filter_map(|((_, partition), state)| {
                let remote = state.remote.filter(|it| !it.is_empty())?;
                let directory = Directory::of(&image.cluster_id, &remote, *partition);
                Some(Ok(directory.object(remote.manifest.id, Kind::Manifest)))
            });
        let check = |name| store.get(name, None, |it| Manifest::decode(&it).map(drop));
        stream::iter(names)
            .try_for_each_concurrent(CHECKS_IN_FLIGHT, check)
            .await
    }

    /// If the store is full, the older snapshots make room for a second attempt: nothing else is deleted without a new claim.
    async fn store_claim(
        &mut self,
        cluster: &str,
        claim: StoreClaim,
        newest: Option<StoredClaim>,
    ) -> Result<(), SnapshotError> {
        let first_attempt = self.try_store_claim(cluster, claim).await;
        let (Err(SnapshotError::Store(_)), Some(newest)) = (&first_attempt, newest) else {
            return first_attempt;
        };
        (self.delete_before(cluster, newest.snapshot.id.sequence)).await?;
        self.try_store_claim(cluster, claim).await
    }

    async fn try_store_claim(
        &mut self,
        cluster: &str,
        claim: StoreClaim,
    ) -> Result<(), SnapshotError> {
        let stored = match self.prepared.filter(|it| it.claim == claim) {
            Some(prepared) => prepared,
            None => StoredClaim {
                claim,
                snapshot: self.store_snapshot(claim).await?,
                interval_ms: self.shard.settings.tiered_snapshot_interval,
                restored_ms: None,
            },
        };
        self.prepared = Some(stored);
        let (store, name) = (
            &self.shard.partitions.remote.store,
            claim_name(cluster, claim.sequence),
        );
        Ok(store.create(name, stored.encode()).await?)
    }

    /// The current claim, which is renewed if the store has it. It is on this broker's disk, so restored controllers will know it.
    async fn claim_after(&self, stored_sequence: u64) -> Result<StoreClaim, SnapshotError> {
        let (shard, io) = (&self.shard, &self.shard.io);
        let current = || shard.with_image(|image| image.store_claims.current);
        if current().sequence == stored_sequence {
            let renewal = ClaimRenewal {
                after: stored_sequence,
                token: io.random_u64(),
                interval_ms: shard.settings.tiered_snapshot_interval,
                restore_window_ms: shard.settings.tiered_restore_window,
            };
            shard
                .peers
                .call_controller(RenewStoreClaim(renewal))
                .await?;
        }
        let deadline = io.now().after_ms(CLAIM_STORED_MS_MAX);
        while current().sequence <= stored_sequence || shard.stored_index() < current().index {
            if io.now() >= deadline {
                return Err(SnapshotError::Behind);
            }
            io.sleep_until(io.now().after_ms(REVIEW_MS / 5)).await;
        }
        Ok(current())
    }

    async fn store_snapshot(&self, claim: StoreClaim) -> Result<SnapshotId, SnapshotError> {
        let (image, tier) = (self.shard.image(), &self.shard.partitions.remote);
        let mut snapshot = SnapshotId {
            id: tier.new_id(claim.sequence),
            offset_pages: 0,
            taken_ms: self.shard.io.wall_clock_ms(),
        };
        let stored = self.store_parts(image.clone(), claim, &mut snapshot).await;
        if stored.is_err() && snapshot.offset_pages > 0 {
            let name = |part| snapshot.part_name(&image.cluster_id, part);
            // What stays after a failure goes with the old snapshots.
            let _ = (tier
                .store
                .delete((1..=snapshot.offset_pages).map(name).collect()))
            .await;
        }
        stored.map(|()| snapshot)
    }

    /// The offsets are read after the image, so a group is not behind the records that a restore brings back.
    async fn store_parts(
        &self,
        image: Arc<MetadataImage>,
        claim: StoreClaim,
        snapshot: &mut SnapshotId,
    ) -> Result<(), SnapshotError> {
        let (shard, tier) = (&self.shard, &self.shard.partitions.remote);
        let (cluster, level) = (image.cluster_id.clone(), image.feature_level);
        let mut after = None;
        loop {
            let page = shard.peers.call_controller(ExportOffsets { after }).await?;
            after = page.last_key();
            if after.is_none() {
                break;
            }
            snapshot.offset_pages += 1;
            let name = snapshot.part_name(&cluster, snapshot.offset_pages);
            (tier
                .store
                .put_encoded(name, Box::new(move || encode_page(level, page))))
            .await?;
        }
        let secret = match &shard.secret {
            SecretSource::File(secret) => Some(secret.clone()),
            SecretSource::None | SecretSource::Tls(_) => None,
        };
        let name = snapshot.part_name(&cluster, 0);
        let salt = format!("{name} {}", claim.token);
        let encode = move || encode_image(&image, secret.as_ref(), salt.as_bytes());
        Ok(tier.store.put_encoded(name, Box::new(encode)).await?)
    }

    /// Deletes the claims and the snapshots with lower sequence numbers.
    async fn delete_before(&self, cluster: &str, sequence: u64) -> Result<(), StoreError> {
        let store = &self.shard.partitions.remote.store;
        for directory in [claims_directory(cluster), snapshots_directory(cluster)] {
            let mut names = store.list(directory.clone()).await?;
            names.retain(|it| parse_sequence(it).is_some_and(|it| it < sequence));
            if !names.is_empty() {
                let old = names.iter().map(|name| format!("{directory}/{name}"));
                store.delete(old.collect()).await?;
            }
        }
        Ok(())
    }
}
