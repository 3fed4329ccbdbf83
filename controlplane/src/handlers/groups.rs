//! The stored members of groups, and the claims of their coordinators.

use super::admission::Verdict;
use super::{Backend, Handlers};
use crate::command::{OffsetsCommand, PLAIN_COMMAND_BYTES_MAX};
use control_api::calls::{
    ChangeGroups, ClaimCoordinators, Handler, ListGroups, LoadGroupPage, Outcome, ReportOwners,
    Results, SummarizeGroups,
};
use control_api::groups::{GroupAction, GroupChange, GroupSummaries, GroupSummary};
use control_api::message::ControlError;
use control_api::owners::Ownership;

impl<B: Backend> Handler<ClaimCoordinators> for Handlers<B> {
    async fn handle(&self, call: ClaimCoordinators) -> Outcome<ClaimCoordinators> {
        self.change_offsets_at_level(OffsetsCommand::ClaimCoordinators(call.0))
            .await
    }
}

impl<B: Backend> Handler<ChangeGroups> for Handlers<B> {
    async fn handle(&self, ChangeGroups(changes): ChangeGroups) -> Outcome<ChangeGroups> {
        let admitted = self.admit(changes, |_, admission, change| {
            admission.admit_group_change(change).into()
        })?;
        let offsets: usize = admitted.changes.iter().map(offset_count).sum();
        let applied = self
            .change_groups(admitted.changes, admitted.owner_changes)
            .await?;
        let results = admitted.answers.complete(applied);
        self.metrics().count_refused_commits(&results);
        self.metrics().offset_commits.inc_by(offsets as u64);
        Ok(results)
    }
}

impl<B: Backend> Handler<ReportOwners> for Handlers<B> {
    async fn handle(&self, ReportOwners(reports): ReportOwners) -> Outcome<ReportOwners> {
        let admitted = self.admit(reports, |state, admission, owner| {
            let report = owner.as_report();
            admission.note(report);
            // The broker repeats its report until the subject exists.
            let exists = state.has(report.subject);
            Verdict::Answer(exists.then_some(()).ok_or(ControlError::UnknownGroup))
        })?;
        let applied = self
            .change_groups(Vec::new(), admitted.owner_changes)
            .await?;
        Ok(admitted.answers.complete(applied))
    }
}

impl<B: Backend> Handlers<B> {
    async fn change_groups(
        &self,
        changes: Vec<GroupChange>,
        owners: Vec<Ownership>,
    ) -> Result<Results, ControlError> {
        if changes.is_empty() && owners.is_empty() {
            return Ok(Vec::new());
        }
        let command = OffsetsCommand::change_groups(changes, owners);
        self.change_offsets_at_level(command).await
    }
}

impl<B: Backend> Handler<ListGroups> for Handlers<B> {
    async fn handle(&self, call: ListGroups) -> Outcome<ListGroups> {
        let groups_max = self.config().pages.groups;
        self.scan_offsets(move |state| {
            let groups = state.groups_after(call.after.as_deref());
            let bytes = |group: &GroupSummary| group.name.len() + protocol_type_bytes(group);
            GroupSummaries(page(groups.take(groups_max), bytes))
        })
        .await
    }
}

impl<B: Backend> Handler<SummarizeGroups> for Handlers<B> {
    async fn handle(&self, call: SummarizeGroups) -> Outcome<SummarizeGroups> {
        self.scan_offsets(move |state| {
            let known = call.groups.iter().filter_map(|group| state.summary(group));
            let (mut groups, mut bytes) = (Vec::from_iter(known), 0);
            // Clients choose the protocol types, so only a limit on their total size bounds the response.
            for group in &mut groups {
                bytes += protocol_type_bytes(group);
                let is_dropped = bytes >= PLAIN_COMMAND_BYTES_MAX && !group.is_consumer;
                group.protocol_type.take_if(|_| is_dropped);
            }
            GroupSummaries(groups)
        })
        .await
    }
}

impl<B: Backend> Handler<LoadGroupPage> for Handlers<B> {
    async fn handle(&self, call: LoadGroupPage) -> Outcome<LoadGroupPage> {
        let page_bytes = self.config().pages.group_bytes;
        self.scan_offsets(move |state| state.group_page(&call.shards, &call.start, page_bytes))
            .await
    }
}

fn offset_count(change: &GroupChange) -> usize {
    match &change.action {
        GroupAction::Commit(offsets) => offsets.len(),
        GroupAction::Stage(staged) => staged.offsets.len(),
        GroupAction::Complete(_)
        | GroupAction::ChangeConsumers(_)
        | GroupAction::AmendGeneration(_)
        | GroupAction::UpdateConsumers(_)
        | GroupAction::UpdateRoster(_)
        | GroupAction::ResetShares(_)
        | GroupAction::DeleteOffsets(_)
        | GroupAction::Delete => 0,
    }
}

fn protocol_type_bytes(group: &GroupSummary) -> usize {
    group.protocol_type.as_ref().map_or(0, String::len)
}

/// Takes items until they exceed a size limit. It always takes the first, so that paging makes progress.
fn page<T>(items: impl Iterator<Item = T>, bytes: impl Fn(&T) -> usize) -> Vec<T> {
    let mut total = 0;
    let fits = |item: &T| {
        let had_space = total < PLAIN_COMMAND_BYTES_MAX;
        total += bytes(item);
        had_space
    };
    items.take_while(fits).collect()
}
