//! Which coordinator shards this broker has claimed, and what it takes over with them.
//!
//! ```text
//! metadata: this broker coordinates 7 under epoch 5 --> claim (7, 5) --> load the groups of 7 --> serve them
//! ```
//! Once the claim is committed, nothing that the coordinator before decides is taken any more, so what is loaded then is the last of it.
//! Until then clients are told that the groups are being loaded. Below feature level 5 nobody claims.

use super::coordinator::Coordinator;
use super::ownership;
use crate::io::Io;
use crate::shard::peers::Peers;
use crate::task::pace::Pace;
use control_api::calls::{ClaimCoordinators, LoadGroupPage, LoadGroups};
use control_api::groups::parts::PageStart;
use control_api::groups::{CoordinatorClaim, StoredGroup};
use control_api::image::{MetadataImage, coordinator_shard};
use control_api::level::Level;
use control_api::message::ControlError;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// After a claim that did not go well, until the next.
const CLAIM_PAUSE_MS: u64 = 100;

/// While a takeover keeps failing, it is reported after this time and then at this interval.
const FAILURE_REPORT_MS: u64 = 5_000;

/// The epoch under which each coordinator shard is claimed whose groups are here.
#[derive(Default)]
pub(super) struct Claims(RefCell<BTreeMap<u32, i32>>);

impl Claims {
    pub(super) fn has(&self, group: &str, epoch: i32) -> bool {
        self.0.borrow().get(&coordinator_shard(group)) == Some(&epoch)
    }

    fn wanted(&self, owned: Vec<CoordinatorClaim>) -> Vec<CoordinatorClaim> {
        let claimed = self.0.borrow();
        let is_new = |claim: &CoordinatorClaim| claimed.get(&claim.shard) != Some(&claim.epoch);
        owned.into_iter().filter(is_new).collect()
    }
}

/// Whether the controllers have committed this claim. The transaction coordinator relies on the same claims.
pub(crate) fn is_claimed<I: Io>(coordinator: &Coordinator<I>, claim: CoordinatorClaim) -> bool {
    coordinator.claims.0.borrow().get(&claim.shard) == Some(&claim.epoch)
}

/// Takes over what the metadata says, and lets go of what it says is another's, for as long as the shard runs.
pub(crate) async fn follow_metadata<I: Io>(coordinator: Rc<Coordinator<I>>) {
    let shard = &coordinator.shard;
    let mut report_at = None;
    loop {
        let seen = shard.changed.generation();
        coordinator.let_go();
        let wanted = coordinator
            .claims
            .wanted(owned(&coordinator, &shard.image()));
        if wanted.is_empty() {
            report_at = None;
            shard.changed.changed_since(seen).await;
        } else if let Err(error) = take_over(&coordinator, wanted).await {
            let now = shard.io.now();
            let next_report = now.after_ms(FAILURE_REPORT_MS);
            if now >= *report_at.get_or_insert(next_report) {
                report_at = Some(next_report);
                tracing::warn!(%error, "cannot load consumer groups from the controllers; their clients get COORDINATOR_LOAD_IN_PROGRESS");
            } else {
                tracing::debug!(%error, "cannot load consumer groups yet; retrying");
            }
            shard.io.sleep_until(now.after_ms(CLAIM_PAUSE_MS)).await;
        }
    }
}

/// What this shard is to claim, as far as the metadata knows.
pub(crate) fn owned<I: Io>(
    coordinator: &Coordinator<I>,
    image: &MetadataImage,
) -> Vec<CoordinatorClaim> {
    let shard = &coordinator.shard;
    // What an earlier process of this broker coordinates is not this one's yet.
    if image.feature_level < Level::GROUPS || !shard.is_registered() {
        return Vec::new();
    }
    let records = (0..).zip(&image.coordinators);
    let own = records.filter(|(number, record)| {
        let home = ownership::home_of_shard(*number, shard.peers.count());
        record.owner == Some(shard.broker) && home == shard.id
    });
    own.map(|(shard, record)| CoordinatorClaim {
        shard,
        epoch: record.epoch,
    })
    .collect()
}

async fn take_over<I: Io>(
    coordinator: &Rc<Coordinator<I>>,
    claims: Vec<CoordinatorClaim>,
) -> Result<(), ControlError> {
    let peers = &coordinator.shard.peers;
    // A claim is refused if another broker owns the shard by now. The metadata will show that.
    let results = peers
        .call_controller(ClaimCoordinators(claims.clone()))
        .await?;
    results.into_iter().collect::<Result<(), ControlError>>()?;
    let epochs: BTreeMap<u32, i32> = claims.iter().map(|one| (one.shard, one.epoch)).collect();
    // Groups that are here already are from before the feature level was raised, and nobody has kept them.
    let unstored = coordinator.names(|name| epochs.contains_key(&coordinator_shard(name)));
    let shards: Vec<u32> = epochs.keys().copied().collect();
    // Sessions begin when a group is taken over, so that waits until all are loaded.
    let groups = match coordinator.shard.image().feature_level >= Level::SECTIONS {
        true => load_pages(peers, &shards).await?,
        false => load_whole_groups(peers, &shards).await?,
    };
    let mut pace = Pace::default();
    for group in groups {
        pace.step().await;
        if let Some(epoch) = epochs.get(&coordinator_shard(&group.name)) {
            coordinator.take_over(&group.name, *epoch, group.members);
        }
    }
    coordinator.claims.0.borrow_mut().extend(epochs);
    coordinator.store_all(unstored);
    Ok(())
}

async fn load_pages<I: Io>(
    peers: &Peers<I>,
    shards: &[u32],
) -> Result<Vec<StoredGroup>, ControlError> {
    let mut groups = Vec::new();
    let mut next = Some(PageStart::default());
    while let Some(start) = next {
        let shards = shards.to_vec();
        let page = peers
            .call_controller(LoadGroupPage { shards, start })
            .await?;
        next = page.append_to(&mut groups);
    }
    Ok(groups)
}

async fn load_whole_groups<I: Io>(
    peers: &Peers<I>,
    shards: &[u32],
) -> Result<Vec<StoredGroup>, ControlError> {
    let mut groups: Vec<StoredGroup> = Vec::new();
    loop {
        let (shards, after) = (shards.to_vec(), groups.last().map(|last| last.name.clone()));
        let page = peers.call_controller(LoadGroups { shards, after }).await?;
        if page.is_empty() {
            return Ok(groups);
        }
        groups.extend(page);
    }
}
