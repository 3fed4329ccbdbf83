//! Applies a coordinator's changes of share groups and Streams groups, and keeps each group id to one type.

use super::OffsetsState;
use super::expiry::RESET_TIMESTAMP_MS;
use control_api::groups::roster::{Roster, RosterKind, RosterUpdate};
use control_api::groups::{Authority, GroupAction, StoredMembers};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::share::ShareReset;

type Outcome = Result<(), ControlError>;

impl OffsetsState {
    /// Nothing but a share group's own actions may touch it, and only a new group becomes one.
    pub(super) fn check_type(&self, name: &str, action: &GroupAction) -> Outcome {
        let is_for_share_group = match action {
            GroupAction::Delete => return Ok(()),
            GroupAction::UpdateRoster(update) => update.kind == RosterKind::Share,
            GroupAction::ResetShares(_) => true,
            GroupAction::Commit(_)
            | GroupAction::Complete(_)
            | GroupAction::DeleteOffsets(_)
            | GroupAction::ChangeConsumers(_)
            | GroupAction::AmendGeneration(_)
            | GroupAction::UpdateConsumers(_)
            | GroupAction::Stage(_) => false,
        };
        match self.groups.get(name) {
            Some(group) if group.is_share_group() != is_for_share_group => {
                Err(ControlError::UnknownGroup)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn update_roster(
        &mut self,
        name: &str,
        by: Authority,
        update: &RosterUpdate,
    ) -> Outcome {
        let missing = self.shares.missing(name, &update.topics)?;
        if let Some(StoredMembers::Roster(roster)) = self.members(name) {
            let (freed, added) = roster.freed_and_added_bytes(update);
            if let Some(StoredMembers::Roster(roster)) = self.resize(name, by, freed, added)? {
                roster.apply(update);
            }
        } else {
            let mut roster = Box::new(Roster::new(update.kind));
            roster.apply(update);
            self.keep_members(name, by, StoredMembers::Roster(roster))?;
        }
        self.shares.reset(name, &missing);
        Ok(())
    }

    pub(super) fn reset_shares(
        &mut self,
        name: &str,
        by: Authority,
        reset: &ShareReset,
    ) -> Outcome {
        self.shares.check_reset(name, reset)?;
        // Recording the decision keeps a repeated copy from resetting the group again.
        let postpones_expiry =
            self.feature_level >= Level::SHARE_EXPIRY && !reset.starts.is_empty();
        match self.resize(name, by, 0, 0)? {
            Some(StoredMembers::Roster(roster)) if postpones_expiry => {
                roster.timestamp_ms = RESET_TIMESTAMP_MS;
            }
            Some(_) => {}
            None => {
                let mut roster = Box::new(Roster::new(RosterKind::Share));
                roster.timestamp_ms = RESET_TIMESTAMP_MS;
                self.keep_members(name, by, StoredMembers::Roster(roster))?;
            }
        }
        self.shares.reset(name, reset);
        Ok(())
    }
}
