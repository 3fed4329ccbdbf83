//! Topics and configs.

use super::{Backend, Handlers};
use crate::command::MetaCommand;
use crate::meta::protection;
use crate::proposal;
use control_api::calls::{
    AlterConfigs, CreatePartitions, CreateTopics, Handler, Outcome, TopicResults,
};
use control_api::level::Level;
use control_api::message::{ControlError, NewPartitions, NewTopic};
use control_api::offsets_topic::is_offsets_topic;
use tracing::info;

/// How often a change of configs is checked again because another one was applied first.
const CHECKS_MAX: usize = 8;

impl<B: Backend> Handler<CreateTopics> for Handlers<B> {
    async fn handle(&self, call: CreateTopics) -> Outcome<CreateTopics> {
        self.require_serving_level()?;
        let (topics, refused) = (self.0).meta(|state| proposal::topics(state.image(), call.topics));
        let (topics, in_use) = self.0.meta(|state| {
            let check = |new: NewTopic| self.check_name_reuse(state, &new.name).map(|()| new);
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
        let mut result = Err(ControlError::Unavailable);
        for _ in 0..CHECKS_MAX {
            let image = self.0.meta(|state| state.image().clone());
            let (changes, list_defaults, refused) =
                proposal::config_changes(&image, call.changes.clone());
            if changes.is_empty() {
                return Ok(proposal::weave(Vec::new(), refused));
            }
            let checked = changes.clone();
            let fingerprint = protection::fingerprint(&image, &checked);
            let command = if image.feature_level >= Level::GUARDED_RESTORES {
                MetaCommand::AlterCheckedConfigs {
                    changes,
                    list_defaults,
                    fingerprint,
                }
            } else {
                MetaCommand::AlterConfigs {
                    changes,
                    list_defaults,
                }
            };
            let applied = self.change_or_validate(command, call.validate_only).await;
            result = applied.map(|results| proposal::weave(results, refused));
            let now = || (self.0).meta(|it| protection::fingerprint(it.image(), &checked));
            if result != Err(ControlError::Unavailable) || now() == fingerprint {
                break;
            }
        }
        result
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
