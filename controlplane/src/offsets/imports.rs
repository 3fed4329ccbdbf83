//! Applies a mirror's imports from feature level 11 on. Each offset belongs either to the mirror or
//! to a group that has committed it here, whatever that group does with its other topics.

use super::OffsetsState;
use control_api::groups::{Authority, GroupAction};
use control_api::message::ControlError;
use control_api::mirror::{ImportKind, ImportedOffsets};
use control_api::share::{PartitionId, ShareReset};
use std::sync::Arc;

impl OffsetsState {
    /// Fails with `FencedCommit` if the group keeps an offset of its own. The others are stored.
    pub(super) fn import_by_partition(
        &mut self,
        import: &ImportedOffsets,
    ) -> Result<(), ControlError> {
        let name = import.group.as_str();
        let by = import.authority();
        let is_clearing = import.kind == ImportKind::Clearing;
        let author = |key: &PartitionId| Some(self.groups.get(name)?.offsets.get(key)?.by);
        let is_stale = |key: &&PartitionId| author(key).is_some_and(|it| is_clearing || it < by);
        let stale = Vec::from_iter(import.removed.iter().filter(is_stale).copied());
        let mut keys = import.offsets.iter().map(|it| (it.topic, it.partition));
        let is_in_use = keys.any(|key| author(&key).is_some_and(|it| it.epoch > by.epoch));
        self.remove_offsets(name, &stale);
        if is_clearing {
            self.shares
                .remove_topics(name, import.removed.iter().map(|(topic, _)| topic));
        }
        if import.offsets.is_empty() {
            return Ok(());
        }
        if import.kind == ImportKind::ShareStarts {
            return self.import_shares(import);
        }
        let commit = GroupAction::Commit(Vec::new());
        self.check_type(name, &commit)
            .map_err(|_| ControlError::FencedCommit)?;
        // A deletion here gives its offsets back to the mirror.
        let deleted_by = self.replace_offsets_deleted(name, Authority::default());
        let committed = self.commit_offsets(name, by, &import.offsets);
        self.replace_offsets_deleted(name, deleted_by);
        committed?;
        match is_in_use {
            true => Err(ControlError::FencedCommit),
            false => Ok(()),
        }
    }

    fn replace_offsets_deleted(&mut self, name: &str, by: Authority) -> Authority {
        let Some(group) = self.groups.get_mut(name) else {
            return Authority::default();
        };
        std::mem::replace(&mut Arc::make_mut(group).offsets_deleted, by)
    }

    fn import_shares(&mut self, import: &ImportedOffsets) -> Result<(), ControlError> {
        let name = import.group.as_str();
        let starts = import
            .offsets
            .iter()
            .map(|it| ((it.topic, it.partition), it.offset));
        let reset = ShareReset {
            starts: starts.collect(),
            deleted_topics: Vec::new(),
        };
        let action = GroupAction::ResetShares(Box::default());
        self.check_type(name, &action)
            .map_err(|_| ControlError::FencedCommit)?;
        self.shares.check_reset(name, &reset)?;
        if !self.knows(name) {
            self.reset_shares(name, import.authority(), &ShareReset::default())?;
        }
        match self.shares.import(name, &reset.starts, import.sequence) {
            true => Ok(()),
            false => Err(ControlError::FencedCommit),
        }
    }
}
