//! Applies the `offsets` commands of release 475ee4b. Feature level 1 has the same rules, so they are translated.

use super::{Replay, command, format};
use crate::command::{Commit, GroupClaim, OffsetsCommand};
use crate::offsets::OffsetsState;
use control_api::codec::CodecError;
use control_api::compat::unversioned::decode;
use control_api::ids::{Position, TopicId};
use control_api::image::MetadataEvent;
use control_api::message::OffsetSelection;

impl Replay for OffsetsState {
    fn from_snapshot(_at: Position, state: &[u8]) -> Result<Self, CodecError> {
        let mut converted = OffsetsState::default();
        for (name, group) in decode::<format::OffsetsState>(state)? {
            let commit = |((topic, partition), offset)| format::Commit {
                claim: 0,
                topic,
                partition,
                offset,
            };
            converted.apply(&OffsetsCommand::Commit {
                groups: vec![GroupClaim {
                    group: name,
                    coordinator_epoch: group.coordinator_epoch,
                    generation: group.generation,
                }],
                commits: group.offsets.into_iter().map(commit).map(convert).collect(),
            });
        }
        Ok(converted)
    }

    fn replay(&mut self, _at: Position, entry: &[u8]) -> Result<Vec<MetadataEvent>, CodecError> {
        if let Some(old) = command(entry)? {
            let command = translate(self, old);
            self.apply(&command);
        }
        Ok(Vec::new())
    }
}

fn translate(state: &OffsetsState, old: format::OffsetsCommand) -> OffsetsCommand {
    match old {
        format::OffsetsCommand::Commit { groups, commits } => {
            let claim = |old: format::GroupClaim| GroupClaim {
                group: old.group,
                coordinator_epoch: old.coordinator_epoch,
                generation: old.generation,
            };
            OffsetsCommand::Commit {
                groups: groups.into_iter().map(claim).collect(),
                commits: commits.into_iter().map(convert).collect(),
            }
        }
        format::OffsetsCommand::DeleteOffsets { group, partitions } => {
            let partitions = partitions.unwrap_or_else(|| {
                let all = state.fetch(&group, &OffsetSelection::All);
                all.iter().map(|it| (it.topic.0, it.partition)).collect()
            });
            let partitions = partitions.into_iter();
            OffsetsCommand::DeleteOffsets {
                group,
                // The release did not fence deletions.
                coordinator_epoch: i32::MAX,
                partitions: partitions.map(|(id, it)| (TopicId(id), it)).collect(),
            }
        }
        format::OffsetsCommand::ForgetTopics(topics) => {
            OffsetsCommand::ForgetTopics(topics.into_iter().map(TopicId).collect())
        }
    }
}

fn convert(old: format::Commit) -> Commit {
    Commit {
        claim: old.claim,
        topic: TopicId(old.topic),
        partition: old.partition,
        offset: old.offset.offset,
        leader_epoch: old.offset.leader_epoch,
        metadata: old.offset.metadata,
        timestamp_ms: old.offset.timestamp_ms,
        retention_ms: -1,
    }
}
