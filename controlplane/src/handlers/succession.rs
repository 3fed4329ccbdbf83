//! The calls that give a name another log.

use super::{Backend, Handlers};
use crate::command::MetaCommand;
use crate::offsets::OffsetsState;
use config_tables::deletion::DeletionConfig;
use control_api::calls::{
    AssignName, Handler, Outcome, ReportSuccession, RestoreTopic, TopicResults,
};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::retained::ITEMS_MAX;
use control_api::succession::{NameAssignment, RUNNING_AFTER_COMMIT_MS, RUNNING_GROUPS};
use control_api::topic_config::check_not_reserved;
use kafka_client::groups::has_old_positions;
use process_support::printable::Printable;
use tracing::info;

const GROUPS_SHOWN_MAX: usize = 10;

impl<B: Backend> Handler<AssignName> for Handlers<B> {
    async fn handle(&self, AssignName(assignment): AssignName) -> Outcome<AssignName> {
        check_not_reserved(&assignment.name)?;
        (self.0).meta(|state| self.check_name_reuse(state, &assignment.name))?;
        let now_ms = self.latest_ms();
        let checked = assignment.clone();
        let offsets = self.0.offsets(OffsetsState::clone);
        let checking = self.scan_meta(move |state| {
            check_retention(state.image(), &checked)?;
            let Some((topic, succession)) = state.preview_succession(&checked)? else {
                return Ok(());
            };
            let mut groups = offsets.groups_without_offsets(&topic, |members| {
                has_old_positions(members, state.image(), &checked.name, &succession)
            });
            groups.extend(offsets.share_groups_without_state(&topic, &succession.predecessors));
            refuse_groups(&groups, "they have no offset on some of its partitions", "")?;
            let reason = "their consumers assign partitions to themselves";
            // A loaded replacement is a part of the log that these consumers have read.
            if !state.image().topics.contains_key(&checked.topic) {
                let groups = offsets.groups_ahead_without_members(topic.id, &succession.predecessors);
                let then = ", and then delete their offsets of the live topic, or purge the later deleted one";
                refuse_groups(&groups, reason, then)?;
            }
            let after_ms = now_ms.saturating_sub_unsigned(RUNNING_AFTER_COMMIT_MS);
            let committing = |it| offsets.groups_committing_without_members(it, after_ms);
            refuse_groups(&checked.replaced.map_or_else(Vec::new, committing), reason, "")
        });
        checking.await??;
        let replaced = assignment.replaced.map(|it| it.to_string());
        let command = MetaCommand::AssignName { assignment, now_ms };
        let results: TopicResults = self.change_meta(command).await?;
        for topic in results.iter().flatten() {
            info!(topic = topic.name, id = %topic.id, replaced, "topic restored");
        }
        Ok(results)
    }
}

fn check_retention(image: &MetadataImage, wanted: &NameAssignment) -> Result<(), ControlError> {
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    if wanted.replaced.is_some() && config.retention_ms == 0 {
        let text =
            "the replaced topic must be retained, but deleted.topic.retention.ms is 0; use --as";
        return Err(ControlError::InvalidRequest(text.to_owned()));
    }
    Ok(())
}

fn refuse_groups(groups: &[String], reason: &str, then: &str) -> Result<(), ControlError> {
    if groups.is_empty() {
        return Ok(());
    }
    let shown = groups.iter().take(GROUPS_SHOWN_MAX);
    let names = Vec::from_iter(shown.map(|it| Printable(it).to_string())).join(", ");
    Err(ControlError::InvalidRequest(format!(
        "{RUNNING_GROUPS}, because {reason}: {names}. Stop their consumers{then}"
    )))
}

impl<B: Backend> Handler<ReportSuccession> for Handlers<B> {
    async fn handle(&self, call: ReportSuccession) -> Outcome<ReportSuccession> {
        if call.0.ends.len() + call.0.coordinator_shards.len() > ITEMS_MAX {
            let text = format!("a report has at most {ITEMS_MAX} items");
            return Err(ControlError::InvalidRequest(text));
        }
        self.change_meta(MetaCommand::AdvanceSuccession(call.0))
            .await
    }
}

/// The undeletion of clusters below feature level 13, which cannot make consumers rejoin.
impl<B: Backend> Handler<RestoreTopic> for Handlers<B> {
    async fn handle(&self, RestoreTopic(restore): RestoreTopic) -> Outcome<RestoreTopic> {
        let image = self.read_meta(|state| state.image().clone()).await?;
        let found = image.find_deleted(&restore.name);
        if let Some((topic, _)) = found.filter(|_| image.feature_level >= Level::GUARDED_RESTORES) {
            return self
                .handle(AssignName(NameAssignment::of(&restore, topic)))
                .await;
        }
        check_not_reserved(&restore.new_name)?;
        self.0.meta(|state| {
            self.check_name_reuse(state, &restore.new_name)?;
            let deletion = state.stale_names().deletions.get(&restore.new_name);
            if found.zip(deletion).is_some_and(|((_, own), other)| other.index > own) {
                let level = Level::GUARDED_RESTORES;
                return Err(ControlError::InvalidRequest(format!(
                    "another topic has had this name since; use --as, or run `millrace features --raise {level}`"
                )));
            }
            Ok(())
        })?;
        let results: TopicResults = self.change_meta(MetaCommand::RestoreTopic(restore)).await?;
        for topic in results.iter().flatten() {
            info!(topic = topic.name, id = %topic.id, "topic restored");
        }
        Ok(results)
    }
}
