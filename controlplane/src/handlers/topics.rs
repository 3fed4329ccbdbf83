//! Topics and configs.

use super::{Backend, Handlers};
use crate::command::MetaCommand;
use crate::proposal;
use control_api::calls::{
    AlterConfigs, CreatePartitions, CreateTopics, Handler, Outcome, TopicResults,
};
use control_api::message::{ControlError, NewPartitions, NewTopic};
use control_api::offsets_topic::is_offsets_topic;
use tracing::info;

impl<B: Backend> Handler<CreateTopics> for Handlers<B> {
    async fn handle(&self, call: CreateTopics) -> Outcome<CreateTopics> {
        self.require_serving_level()?;
        let (topics, refused) = (self.0).meta(|state| proposal::topics(state.image(), call.topics));
        let (topics, in_use) = self.0.meta(|state| {
            let check = |new: NewTopic| {
                self.check_not_being_replaced(state, &new.name)?;
                self.check_name_reuse(state, &new.name).map(|()| new)
            };
            proposal::sort(topics.into_iter().map(check))
        });
        if in_use
            .iter()
            .any(|(_, it)| *it == ControlError::Unavailable)
        {
            return Err(ControlError::Unavailable);
        }
        let mut results = Vec::new();
        if !topics.is_empty() {
            let command = MetaCommand::CreateTopics(topics);
            results = change_topics(self, command, call.validate_only, "topic created").await?;
        }
        Ok(proposal::weave(proposal::weave(results, in_use), refused))
    }
}

impl<B: Backend> Handler<CreatePartitions> for Handlers<B> {
    async fn handle(&self, call: CreatePartitions) -> Outcome<CreatePartitions> {
        let (topics, refused) = self.0.meta(|state| {
            let check = |new: NewPartitions| match state.image().topics.get(&new.topic) {
                Some(topic) if is_offsets_topic(&topic.name, topic.id) => {
                    let text = format!("{} always has one partition.", topic.name);
                    Err(ControlError::InvalidPartitions(text))
                }
                Some(topic) if state.image().mirrors.is_read_only(topic.id) => {
                    let text = format!(
                        "{} is a mirror; add the partitions at its source.",
                        topic.name
                    );
                    Err(ControlError::InvalidPartitions(text))
                }
                Some(_) | None => Ok(new),
            };
            proposal::sort(call.topics.into_iter().map(check))
        });
        let command = MetaCommand::CreatePartitions(topics);
        let results = change_topics(self, command, call.validate_only, "partitions added").await?;
        Ok(proposal::weave(results, refused))
    }
}

impl<B: Backend> Handler<AlterConfigs> for Handlers<B> {
    async fn handle(&self, call: AlterConfigs) -> Outcome<AlterConfigs> {
        self.require_serving_level()?;
        let (changes, list_defaults, refused) =
            (self.0).meta(|state| proposal::config_changes(state.image(), call.changes));
        let mut results = Vec::new();
        if !changes.is_empty() {
            let command = MetaCommand::AlterConfigs {
                changes,
                list_defaults,
            };
            results = self.change_or_validate(command, call.validate_only).await?;
        }
        Ok(proposal::weave(results, refused))
    }
}

/// Logs `message` for each topic that the command changed.
async fn change_topics<B: Backend>(
    handlers: &Handlers<B>,
    command: MetaCommand,
    validate_only: bool,
    message: &str,
) -> Result<TopicResults, ControlError> {
    let results: TopicResults = handlers.change_or_validate(command, validate_only).await?;
    for topic in results.iter().flatten().filter(|_| !validate_only) {
        info!(topic = topic.name, id = %topic.id, partitions = topic.partitions.len(), "{message}");
    }
    Ok(results)
}
