//! Says how far purges have come, as [`kafka_client::purges`] describes it.

use super::admin::Refusal;
use super::private_resources::Entry;
use super::staleness::Staleness;
use crate::io::Io;
use crate::request::access::Access;
use crate::shard::backup_port::{backup_config, purge_delay_ms};
use crate::shard::deletion::purge;
use crate::shard::services::Services;
use crate::shard::storage::strays;
use control_api::erased::{ErasedTopic, ErasureStage};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::security::acl::{Operation, ResourceType};
use kafka_client::purges::{PurgeState, Stage};
use std::path::Path;

/// For the snapshot before the delay, and the requests after it.
const STORE_MARGIN_MS: u64 = 10_000;
/// For the snapshot and the shared objects of one cut in the history.
const CUT_MS: u64 = 200;

pub(super) async fn describe<I: Io>(
    services: &Services<I>,
    data: &Path,
    access: &Access<'_>,
    name_or_id: &str,
) -> Result<Vec<Entry>, Refusal> {
    Staleness::of(services).check_admin()?;
    let image = services.image();
    let mut entries = Vec::new();
    for topic in find(&image, access, name_or_id) {
        let erased = image.erased_topics.get(&topic);
        let stage = if image.feature_level < Level::GUARDED_RESTORES {
            Stage::Untracked
        } else if image.topics.contains_key(&topic) {
            Stage::Live
        } else if !image.is_purged(topic) {
            Stage::Deleted
        } else if purge::is_finished(&services.io, data, &image, topic).await {
            Stage::Erased
        } else {
            Stage::Erasing
        };
        let mut brokers = Vec::from_iter(image.brokers.keys().map(|it| it.0));
        brokers.extend(image.restore.absent_brokers.iter().map(|it| it.0));
        let state = PurgeState {
            id: topic.to_string(),
            stage,
            store_until_ms: erased.and_then(|it| store_until_ms(services, &image, it)),
            brokers,
        };
        entries.push(Entry {
            json: state.to_json(),
            id: state.id,
        });
    }
    Ok(entries)
}

/// As for a deleted topic's files, a request by topic id needs no permission.
fn find(image: &MetadataImage, access: &Access<'_>, name_or_id: &str) -> Vec<TopicId> {
    let id = strays::parse_id(name_or_id);
    let matching = |is_wanted: &dyn Fn(&ErasedTopic) -> bool| {
        let erased = image.erased_topics.iter().filter(|(_, it)| is_wanted(it));
        Vec::from_iter(erased.map(|(topic, _)| *topic))
    };
    match id {
        Some(id) if image.is_purged(id) => {
            let index = image.erased_topics[&id].index;
            matching(&|it| it.index == index && it.stage != ErasureStage::Expired)
        }
        Some(id) if image.knows_topic(id) || image.feature_level < Level::GUARDED_RESTORES => {
            vec![id]
        }
        _ if access.may_silently(Operation::Describe, ResourceType::Topic, name_or_id) => {
            matching(&|it| it.name == name_or_id)
        }
        _ => Vec::new(),
    }
}

fn store_until_ms<I: Io>(
    services: &Services<I>,
    image: &MetadataImage,
    erased: &ErasedTopic,
) -> Option<i64> {
    let history = image.backup.summary.as_ref().and_then(|it| it.history);
    let history_ms = history.map_or(0, |it| it.end_ms.abs_diff(it.start_ms));
    let cuts = history_ms / backup_config(image).interval_ms.unwrap_or(u64::MAX);
    let total_ms = purge_delay_ms(&services.settings) + STORE_MARGIN_MS + cuts * CUT_MS;
    let passed_ms = (image.store_claims.elapsed_ms).saturating_sub(erased.elapsed_ms);
    let begun_ms = services
        .io
        .wall_clock_ms()
        .saturating_sub_unsigned(passed_ms);
    (erased.stage == ErasureStage::Purging).then(|| begun_ms.saturating_add_unsigned(total_ms))
}
