//! Finds out whether the store belongs to this cluster. Nothing is uploaded, committed or deleted unless it does.
//!
//! The cluster id alone does not tell, because a copy of a cluster and a restored one have the same. So the newest claim in the store must
//! be one that this cluster's metadata has (`snapshots.rs` makes them).

use std::cell::Cell;
use std::rc::Rc;

use control_api::calls::MetadataIndex;
use control_api::image::MetadataImage;

use crate::io::Io;
use crate::io::objects::{Cause, StoreError};
use crate::log::remote::snapshot::{
    OWNER, StoredClaim, claim_name, claims_directory, decode_owner, encode_owner, parse_sequence,
};
use crate::shard::task_state::TieringContext;

const REVIEW_MS: u64 = 1_000;
const METADATA_WAIT_MS_MAX: u64 = 5_000;
const NO_OWNER: &str =
    "the store has no object `owner`, so it is not the one that this cluster has used";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreState {
    /// With the newest claim.
    Owned(StoredClaim),
    /// This cluster may store its current claim.
    Unclaimed,
    /// It is no failure: the metadata is old, or the claims changed during the check.
    Unknown,
}

pub(crate) struct Ownership<I: Io> {
    context: Rc<TieringContext<I>>,
    /// The last claim that was found to be this cluster's. It saves a request.
    verified: Cell<Option<StoredClaim>>,
}

impl<I: Io> Ownership<I> {
    pub(crate) fn new(context: Rc<TieringContext<I>>) -> Rc<Self> {
        let verified = Cell::default();
        Rc::new(Ownership { context, verified })
    }

    /// It fails for the store of another cluster, and for an empty one in the place of the right one, such as an unmounted directory.
    pub(crate) async fn check(&self) -> Result<StoreState, StoreError> {
        let state = self.read_state().await?;
        self.context.partitions.remote.store.note_success("check");
        Ok(state)
    }

    /// Runs until the shard stops. A shard may have no other request that would show a repair.
    pub(crate) async fn check_after_failures(self: Rc<Self>) {
        let io = &self.context.io;
        while !self.context.stopping.get() {
            io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
            if self.context.partitions.remote.store.awaits_check() {
                // The store notes the result.
                let _ = self.check().await;
            }
        }
    }

    /// Whether the backup may upload. Unlike tiering, it does so before the first claim.
    pub(crate) async fn allows_backup(&self) -> Result<bool, StoreError> {
        let store = &self.context.partitions.remote.store;
        Ok(match self.check().await? {
            StoreState::Owned(_) => true,
            StoreState::Unknown => false,
            StoreState::Unclaimed => {
                let owner = store.find(OWNER.to_owned(), decode_owner).await?;
                let absent = || store.report("check", Cause::NotFound.error(NO_OWNER));
                owner.map(|_| true).ok_or_else(absent)?
            }
        })
    }

    /// Makes a store without the object `owner` this cluster's.
    pub(crate) async fn ensure_owner(&self, cluster: &str) -> Result<(), StoreError> {
        let store = &self.context.partitions.remote.store;
        let owner = match store.find(OWNER.to_owned(), decode_owner).await? {
            Some(owner) => owner,
            None => {
                // The store may have been unmounted since the caller's check.
                self.check().await?;
                (store.create(OWNER.to_owned(), encode_owner(cluster))).await?;
                (store.get(OWNER.to_owned(), None, |it| decode_owner(&it))).await?
            }
        };
        if owner != cluster {
            let taken = format!("the object `owner` names another cluster, {owner}");
            return Err(store.report("check", Cause::NotOwner.error(taken)));
        }
        Ok(())
    }

    async fn read_state(&self) -> Result<StoreState, StoreError> {
        let (context, store) = (&self.context, &self.context.partitions.remote.store);
        let (cluster, before) = context.with_image(|it| (it.cluster_id.clone(), it.store_claims));
        let names = store.list(claims_directory(&cluster)).await?;
        let Some(sequence) = names.iter().filter_map(|it| parse_sequence(it)).max() else {
            return self.check_owner(&cluster).await;
        };
        if let Some(verified) = self.verified.get()
            && verified.claim.sequence == sequence
            && before.contain(verified.claim)
        {
            return Ok(StoreState::Owned(verified));
        }
        let Some(newest) =
            (store.find(claim_name(&cluster, sequence), StoredClaim::decode)).await?
        else {
            return Ok(StoreState::Unknown);
        };
        if !before.contain(newest.claim) && !self.await_current_metadata().await {
            return Ok(StoreState::Unknown);
        }
        let now = context.with_image(|it| it.store_claims);
        if before.contain(newest.claim) || now.contain(newest.claim) {
            self.note_verified(newest);
            return Ok(StoreState::Owned(newest));
        }
        let is_older = sequence < now.previous.sequence;
        let reason = match is_older {
            _ if now != before => return Ok(StoreState::Unknown),
            true => "the store lacks this cluster's latest claims, so it is an older copy",
            false => {
                "a copy of this cluster, or one that was restored from the store, has claimed it"
            }
        };
        Err(store.report("check", Cause::NotOwner.error(reason)))
    }

    /// Reads a claim back after its creation. Returns whether it is this one.
    pub(crate) async fn confirm(&self, created: StoredClaim) -> Result<bool, StoreError> {
        let store = &self.context.partitions.remote.store;
        let cluster = self.context.with_image(|it| it.cluster_id.clone());
        let name = claim_name(&cluster, created.claim.sequence);
        let is_own = store.find(name, StoredClaim::decode).await? == Some(created);
        if is_own {
            self.note_verified(created);
        }
        Ok(is_own)
    }

    fn note_verified(&self, newest: StoredClaim) {
        self.verified.set(Some(newest));
        let shown = &self
            .context
            .partitions
            .remote
            .store
            .metrics
            .snapshot_timestamp;
        shown.set(shown.get().max(newest.snapshot.taken_ms / 1_000));
    }

    /// For a store without claims of this cluster.
    async fn check_owner(&self, cluster: &str) -> Result<StoreState, StoreError> {
        let store = &self.context.partitions.remote.store;
        let error = match store.find(OWNER.to_owned(), decode_owner).await? {
            Some(owner) if owner != cluster => Cause::NotOwner.error(format!(
                "the store belongs to cluster {owner}; give each cluster a prefix or directory of its own"
            )),
            None if self.context.with_image(has_store) => Cause::NotFound.error(NO_OWNER),
            Some(_) | None => return Ok(StoreState::Unclaimed),
        };
        Err(store.report("check", error))
    }

    async fn await_current_metadata(&self) -> bool {
        let Ok(index) = self.context.peers.call_controller(MetadataIndex).await else {
            return false;
        };
        let is_current = |image: &MetadataImage| image.index >= index;
        (self
            .context
            .metadata
            .wait_for_image(METADATA_WAIT_MS_MAX, is_current))
        .await
    }
}

/// Whether the cluster has used a store. Its first claim is in the metadata before it is in any.
fn has_store(image: &MetadataImage) -> bool {
    let mut tiers = image.replica_states.values().filter_map(|it| it.remote);
    image.store_claims.current.sequence > 1
        || image.deleted_topics.all_tiered().next().is_some()
        || tiers.any(|it| !it.is_empty())
}
