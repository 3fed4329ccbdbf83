//! Committed offsets.

use super::{Backend, Handlers, RaftGroup};
use crate::command::{Commit, GroupClaim, GroupDeletion, OffsetsCommand, PLAIN_COMMAND_BYTES_MAX};
use control_api::calls::{
    CommitOffsets, DeleteGroups, DeleteOffsets, FetchOffsets, FetchStableOffsets, Handler,
    ListChangedOffsets, Outcome, ReportLogEnds, Results,
};
use control_api::message::OffsetCommit;
use std::collections::BTreeMap;
use std::sync::PoisonError;

impl<B: Backend> Handler<CommitOffsets> for Handlers<B> {
    async fn handle(&self, call: CommitOffsets) -> Outcome<CommitOffsets> {
        let mut results = Vec::with_capacity(call.commits.len());
        for commits in split(call.commits) {
            let applied: Results = self.change_offsets(commits_command(commits)).await?;
            self.metrics().count_refused_commits(&applied);
            self.metrics().offset_commits.inc_by(applied.len() as u64);
            results.extend(applied);
        }
        Ok(results)
    }
}

impl<B: Backend> Handler<DeleteOffsets> for Handlers<B> {
    async fn handle(&self, call: DeleteOffsets) -> Outcome<DeleteOffsets> {
        let command = OffsetsCommand::DeleteOffsets {
            group: call.group,
            coordinator_epoch: call.coordinator_epoch,
            partitions: call.partitions,
        };
        self.change_offsets(command).await
    }
}

impl<B: Backend> Handler<DeleteGroups> for Handlers<B> {
    async fn handle(&self, call: DeleteGroups) -> Outcome<DeleteGroups> {
        let deletion = |(group, coordinator_epoch)| GroupDeletion {
            group,
            coordinator_epoch,
        };
        let deletions = call.groups.into_iter().map(deletion).collect();
        self.change_offsets(OffsetsCommand::DeleteGroups(deletions))
            .await
    }
}

impl<B: Backend> Handler<FetchOffsets> for Handlers<B> {
    async fn handle(&self, call: FetchOffsets) -> Outcome<FetchOffsets> {
        self.scan_offsets(move |state| state.fetch(&call.group, &call.which))
            .await
    }
}

impl<B: Backend> Handler<FetchStableOffsets> for Handlers<B> {
    async fn handle(&self, call: FetchStableOffsets) -> Outcome<FetchStableOffsets> {
        self.scan_offsets(move |state| state.fetch_stable(&call.group, &call.which))
            .await
    }
}

impl<B: Backend> Handler<ListChangedOffsets> for Handlers<B> {
    async fn handle(&self, call: ListChangedOffsets) -> Outcome<ListChangedOffsets> {
        let term = self.0.require_leader(RaftGroup::Offsets)?;
        let tracker = self.0.state().offset_changes.clone();
        self.scan_offsets(move |state| {
            let mut tracker = tracker.lock().unwrap_or_else(PoisonError::into_inner);
            tracker.look(state, term, call.cursor)
        })
        .await
    }
}

impl<B: Backend> Handler<ReportLogEnds> for Handlers<B> {
    async fn handle(&self, call: ReportLogEnds) -> Outcome<ReportLogEnds> {
        self.0.require_leader(RaftGroup::Offsets)?;
        self.0.state().log_ends.hear(&call.0);
        Ok(())
    }
}

/// Splits commits, in order, into parts that each fit a command.
fn split(commits: Vec<OffsetCommit>) -> Vec<Vec<OffsetCommit>> {
    // An archived commit takes about a hundred bytes beside its strings.
    const FIXED_BYTES: usize = 128;
    let mut parts: Vec<Vec<OffsetCommit>> = Vec::new();
    let mut room = 0;
    for commit in commits {
        let bytes = FIXED_BYTES + commit.group.len() + commit.metadata.len();
        match parts.last_mut().filter(|_| bytes <= room) {
            Some(part) => part.push(commit),
            None => {
                parts.push(vec![commit]);
                room = PLAIN_COMMAND_BYTES_MAX / 2;
            }
        }
        room = room.saturating_sub(bytes);
    }
    parts
}

/// Writes each group's name and claim once.
fn commits_command(commits: Vec<OffsetCommit>) -> OffsetsCommand {
    let mut claims: BTreeMap<GroupClaim, u32> = BTreeMap::new();
    let mut groups = Vec::new();
    let commits = commits.into_iter().map(|commit| {
        let claim = GroupClaim {
            group: commit.group,
            coordinator_epoch: commit.coordinator_epoch,
            generation: commit.generation,
        };
        let next = u32::try_from(groups.len()).expect("bounded by the bytes of one command");
        let position = *claims.entry(claim.clone()).or_insert(next);
        if position == next {
            groups.push(claim);
        }
        Commit {
            claim: position,
            topic: commit.topic,
            partition: commit.partition,
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            metadata: commit.metadata,
            timestamp_ms: commit.timestamp_ms,
            retention_ms: commit.retention_ms,
        }
    });
    let commits = commits.collect();
    OffsetsCommand::Commit { groups, commits }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    fn commit(group: &str, offset: i64, metadata_bytes: usize) -> OffsetCommit {
        OffsetCommit {
            group: group.into(),
            topic: TopicId([1; 16]),
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata: "m".repeat(metadata_bytes),
            timestamp_ms: 0,
            coordinator_epoch: 1,
            generation: -1,
            retention_ms: -1,
        }
    }

    #[test]
    fn commits_are_split_in_order_into_commands_that_may_be_proposed() {
        let commits: Vec<_> = (0..2_000)
            .map(|offset| commit("g", offset, 1_000))
            .collect();
        let parts = split(commits.clone());
        assert!(parts.len() > 1);
        assert_eq!(parts.concat(), commits);
        for part in parts {
            let bytes = control_api::codec::encode(&commits_command(part));
            assert!(bytes.len() <= PLAIN_COMMAND_BYTES_MAX, "{}", bytes.len());
        }
    }

    #[test]
    fn a_command_names_each_group_once() {
        let commits = vec![commit("a", 1, 0), commit("b", 2, 0), commit("a", 3, 0)];
        let OffsetsCommand::Commit { groups, commits } = commits_command(commits) else {
            panic!("commits make a commit command")
        };
        assert_eq!(groups.len(), 2);
        assert_eq!(
            commits
                .iter()
                .map(|commit| commit.claim)
                .collect::<Vec<_>>(),
            [0, 1, 0]
        );
    }
}
