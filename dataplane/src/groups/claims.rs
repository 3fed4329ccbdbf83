//! Loads the groups of the coordinator shards that this broker has claimed.

use super::coordinator::Coordinator;
use crate::coordination::runtime::StateMachine;
use crate::io::Io;
use crate::shard::calls::peers::Peers;
use crate::task::pace::Pace;
use control_api::calls::LoadGroupPage;
use control_api::groups::parts::PageStart;
use control_api::groups::{CoordinatorClaim, StoredGroup};
use control_api::image::coordinator_shard;
use control_api::message::ControlError;
use std::collections::BTreeMap;
use std::rc::Rc;

impl<I: Io> StateMachine for Coordinator<I> {
    const NAME: &'static str = "consumer groups";

    fn retain(self: &Rc<Self>, _owned: &[CoordinatorClaim]) {
        self.let_go();
    }

    fn is_loaded(&self, claim: CoordinatorClaim) -> bool {
        self.loaded.borrow().get(&claim.shard) == Some(&claim.epoch)
    }

    async fn load(self: &Rc<Self>, claims: &[CoordinatorClaim]) -> Result<(), ControlError> {
        let epochs: BTreeMap<u32, i32> = claims.iter().map(|one| (one.shard, one.epoch)).collect();
        let shards = Vec::from_iter(epochs.keys().copied());
        // A group's sessions start when it is installed, so all groups are read first.
        let groups = load_pages(&self.peers, &shards).await?;
        let mut pace = Pace::default();
        for group in groups {
            pace.step().await;
            if let Some(epoch) = epochs.get(&coordinator_shard(&group.name)) {
                self.take_over(&group.name, *epoch, group.members);
            }
        }
        self.loaded.borrow_mut().extend(epochs);
        Ok(())
    }
}

pub(super) async fn load_pages<I: Io>(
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
