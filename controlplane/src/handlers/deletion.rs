//! The deletion of topics, and their retention afterwards.

use super::{Backend, Handlers, RaftGroup};
use crate::command::MetaCommand;
use crate::meta::protection::check_unprotected;
use crate::proposal;
use config_tables::deletion::DeletionConfig;
use control_api::backup::is_hidden;
use control_api::calls::{
    ClearMarkers, DeleteTopics, DeleteTopicsAs, Handler, Outcome, PurgeTopics, RecordMarkers,
    TopicResults,
};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::offsets_topic::is_offsets_topic;
use control_api::retained::{Deleter, ITEMS_MAX, Purge};
use std::collections::BTreeSet;
use tracing::{info, warn};

impl<B: Backend> Handler<DeleteTopics> for Handlers<B> {
    async fn handle(&self, call: DeleteTopics) -> Outcome<DeleteTopics> {
        let call = DeleteTopicsAs {
            topics: call.topics,
            by: Deleter::default(),
        };
        self.handle(call).await
    }
}

impl<B: Backend> Handler<DeleteTopicsAs> for Handlers<B> {
    async fn handle(&self, call: DeleteTopicsAs) -> Outcome<DeleteTopicsAs> {
        // The checks need the configs of a topic that was created just before an election.
        let image = self.read_meta(|state| state.image().clone()).await?;
        let check = |id: TopicId| check_unprotected(&image, id, "delete it").map(|()| id);
        let (topics, refused) = proposal::sort(call.topics.into_iter().map(check));
        let retained = topics.iter().copied().filter(|id| is_retained(&image, *id));
        let retained = BTreeSet::from_iter(retained);
        let deleted_ms = self.latest_ms();
        let command = if image.feature_level >= Level::GUARDED_RESTORES {
            MetaCommand::DeleteUnprotectedTopics {
                topics,
                retained,
                deleted_ms,
                by: call.by,
            }
        } else if retained.is_empty() {
            MetaCommand::DeleteTopics(topics)
        } else {
            MetaCommand::DeleteAndRetainTopics {
                topics,
                retained,
                deleted_ms,
            }
        };
        let results: TopicResults = self.change_meta(command).await?;
        for topic in results.iter().flatten() {
            let partitions = topic.partitions.len();
            info!(topic = topic.name, id = %topic.id, partitions, "topic deleted");
        }
        self.warn_of_lost_topics(&image, "newer ones take its place");
        Ok(proposal::weave(results, refused))
    }
}

/// The topics that are left out have no records of their own.
fn is_retained(image: &MetadataImage, id: TopicId) -> bool {
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    let Some(topic) = image.topics.get(&id) else {
        return false;
    };
    image.feature_level >= Level::RETAINED_TOPICS
        && config.retention_ms > 0
        && !is_offsets_topic(&topic.name, id)
        && !topic.name.starts_with(kafka_client::smoke::TOPIC_PREFIX)
        && (image.mirrors.topics.get(&id)).is_none_or(|it| it.is_writable())
        && !is_hidden(&topic.name)
        && image.backup.unfinished_load(id).is_none()
}

impl<B: Backend> Handler<PurgeTopics> for Handlers<B> {
    async fn handle(&self, PurgeTopics(purge): PurgeTopics) -> Outcome<PurgeTopics> {
        check_count(purge.topics.len())?;
        self.change_meta(MetaCommand::PurgeTopics(purge)).await
    }
}

impl<B: Backend> Handler<RecordMarkers> for Handlers<B> {
    async fn handle(&self, RecordMarkers(markers): RecordMarkers) -> Outcome<RecordMarkers> {
        check_count(markers.len())?;
        let image = self.0.meta(|state| state.image().clone());
        let results = self.change_meta(MetaCommand::RecordMarkers(markers)).await;
        self.warn_of_lost_topics(
            &image,
            "too many transactions have ended since its deletion",
        );
        results
    }
}

impl<B: Backend> Handler<ClearMarkers> for Handlers<B> {
    async fn handle(&self, call: ClearMarkers) -> Outcome<ClearMarkers> {
        let ClearMarkers { partition, markers } = call;
        check_count(markers.len())?;
        self.change_meta(MetaCommand::ClearMarkers { partition, markers })
            .await
    }
}

fn check_count(items: usize) -> Result<(), ControlError> {
    if items > ITEMS_MAX {
        let text = format!("a request has at most {ITEMS_MAX} items");
        return Err(ControlError::InvalidRequest(text));
    }
    Ok(())
}

impl<B: Backend> Handlers<B> {
    /// Purges the deleted topics whose retention has ended. Only the leader of `meta` does.
    pub async fn expire_deleted_topics(&self) -> Result<(), ControlError> {
        self.0.require_leader(RaftGroup::Meta)?;
        let image = self.0.meta(|state| state.image().clone());
        let retention_ms = DeletionConfig::resolve(image.broker_configs.get(&None)).retention_ms;
        let now_ms = self.clock_bounds().map_or(0, |it| it.earliest_ms);
        let retained = image.deleted_topics.all_retained();
        let expired = retained
            .filter(|it| retention_ms == 0 || now_ms.saturating_sub(it.deleted_ms) >= retention_ms);
        let expired = Vec::from_iter(expired.map(|it| &it.record));
        if expired.is_empty() {
            return Ok(());
        }
        let purge = Purge {
            topics: expired.iter().map(|it| it.id).collect(),
            index_max: image.index,
            includes_tiers: false,
        };
        self.change_meta::<()>(MetaCommand::PurgeTopics(purge))
            .await?;
        for topic in expired {
            info!(topic = topic.name, id = %topic.id, "the retention of a deleted topic has ended");
        }
        Ok(())
    }

    fn warn_of_lost_topics(&self, before: &MetadataImage, reason: &str) {
        let after = self.0.meta(|state| state.image().clone());
        for (id, topic, _) in before.restorable_topics() {
            if !after.topics.contains_key(&id) && !after.deleted_topics.contains(id) {
                warn!(topic, %id, reason, "a deleted topic can no longer be restored");
            }
        }
    }
}
