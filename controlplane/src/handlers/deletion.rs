//! The deletion of topics, their retention afterwards, and their return.

use super::{Backend, Handlers, RaftGroup};
use crate::command::MetaCommand;
use crate::proposal::{self, check_unprotected};
use config_tables::deletion::DeletionConfig;
use control_api::calls::{
    ClearMarkers, DeleteTopics, Handler, Outcome, PurgeTopics, RecordMarkers, RestoreTopic,
    TopicResults,
};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::offsets_topic::is_offsets_topic;
use control_api::retained::{ITEMS_MAX, Purge};
use control_api::topic_config::check_not_reserved;
use std::collections::BTreeSet;
use tracing::{info, warn};

impl<B: Backend> Handler<DeleteTopics> for Handlers<B> {
    async fn handle(&self, call: DeleteTopics) -> Outcome<DeleteTopics> {
        // The checks need the configs of a topic that was created just before an election.
        let image = self.read_meta(|state| state.image().clone()).await?;
        let check = |id: TopicId| check_unprotected(&image, id, "delete it").map(|()| id);
        let (topics, refused) = proposal::sort(call.topics.into_iter().map(check));
        let retained = topics.iter().copied().filter(|id| is_retained(&image, *id));
        let retained = BTreeSet::from_iter(retained);
        let command = if retained.is_empty() {
            MetaCommand::DeleteTopics(topics)
        } else {
            let bounds = self.clock_bounds();
            MetaCommand::DeleteAndRetainTopics {
                topics,
                retained,
                deleted_ms: bounds.map_or(self.0.host_clock_ms(), |it| it.latest_ms),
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
        && image.backup.unfinished_load(id).is_none()
}

impl<B: Backend> Handler<RestoreTopic> for Handlers<B> {
    async fn handle(&self, RestoreTopic(restore): RestoreTopic) -> Outcome<RestoreTopic> {
        check_not_reserved(&restore.new_name)?;
        (self.0).meta(|state| self.check_name_reuse(state, &restore.new_name))?;
        let results: TopicResults = self.change_meta(MetaCommand::RestoreTopic(restore)).await?;
        for topic in results.iter().flatten() {
            info!(topic = topic.name, id = %topic.id, "topic restored");
        }
        Ok(results)
    }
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
        let retained = image.retained_topics.values();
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
            let stays = after.is_live_or_retained(id) || after.deleted_topics.contains_key(&id);
            if !stays {
                warn!(topic, %id, reason, "a deleted topic can no longer be restored");
            }
        }
    }
}
