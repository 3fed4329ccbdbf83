//! The forms in which feature levels up to 11 store today's commands. They never change.
//!
//! Only encoders and `apply` import this module. What an old form means depends on the level at
//! which it is applied, so `apply` converts it back, and not the decoder.

use crate::command::{MetaCommand, OffsetsCommand};
use control_api::compat::{alteration, owners, reversal};

/// The command as which this one is stored below level 12, unless that is its own kind.
pub(crate) fn downgrade_offsets_command(command: &OffsetsCommand) -> Option<OffsetsCommand> {
    let OffsetsCommand::ChangeGroupsAndOwners { changes, owners } = command else {
        return None;
    };
    let owners = owners.iter().map(owners::to_change);
    let changes = changes.iter().cloned().chain(owners);
    Some(OffsetsCommand::ChangeGroups(changes.collect()))
}

/// See [`downgrade_offsets_command`].
pub(crate) fn downgrade_meta_command(command: &MetaCommand) -> Option<MetaCommand> {
    match command {
        MetaCommand::ChangeMirror { name, change } => Some(MetaCommand::ChangeMirror {
            change: alteration::downgrade(change)?,
            name: name.clone(),
        }),
        MetaCommand::ReverseTopic { name, reversal } => Some(MetaCommand::AddMirroredTopics {
            name: name.clone(),
            topics: vec![reversal::downgrade(reversal)],
        }),
        _ => None,
    }
}
