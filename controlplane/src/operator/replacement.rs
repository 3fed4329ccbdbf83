//! Gives a restored topic the name of a live one. It deletes both, and undeletes the restored one.

use super::health::some;
use super::waiting::{ASK_TIME_MAX, LOOK_PAUSE, metadata, whole_metadata};
use crate::proposal::check_unprotected;
use anyhow::{Context, ensure};
use config_tables::deletion::DeletionConfig;
use control_api::backup::RestoredOffsets;
use control_api::calls::{
    DeleteTopics, ExportOffsets, LoadGroupPage, RestoreOffsets, RestoreTopic, SummarizeGroups,
};
use control_api::client::ControlClient;
use control_api::groups::parts::PageStart;
use control_api::groups::{StoredGroup, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::tiering::TopicRestore;
use kafka_client::groups::assignment;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// For the undeletion, while the name stays reserved, and then for the elections.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
const INTERRUPTED: &str = "the replacement was interrupted";

pub(super) fn check_replaceable(image: &MetadataImage, name: &str) -> anyhow::Result<()> {
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    ensure!(
        config.retention_ms > 0,
        "--replace needs deleted topics to be retained, but deleted.topic.retention.ms is 0; use --as"
    );
    let Some(topic) = image.topic(name) else {
        return Ok(());
    };
    let mirrored = image.mirrors.topics.get(&topic.id);
    ensure!(
        mirrored.is_none_or(|it| it.is_writable()),
        "a mirror is copying it; use --as"
    );
    Ok(check_unprotected(image, topic.id, "replace it")?)
}

/// Returns once every partition of the restored topic has a leader under its new name. `offsets`
/// are copied when the groups can no longer commit.
pub(super) async fn replace(
    client: &ControlClient,
    name: &str,
    offsets: RestoredOffsets,
) -> anyhow::Result<()> {
    let image = whole_metadata(client).await?;
    let loaded = offsets.topic;
    let live = image.topic(name).map(|it| it.id);
    // Another command may have been first.
    if live != Some(loaded) {
        check_replaceable(&image, name)?;
        if let Some(topic) = live {
            check_no_members(client, &image, topic).await?;
        }
        client.call(RestoreOffsets(offsets), ASK_TIME_MAX).await?;
        // One request for both topics reserves the name against automatic creation.
        let mut topics = Vec::from_iter(live.into_iter().chain([loaded]));
        topics.retain(|it| image.topics.contains_key(it));
        swap(client, name, loaded, topics)
            .await
            .context(INTERRUPTED)?;
    }
    await_leaders(client, loaded).await
}

async fn swap(
    client: &ControlClient,
    name: &str,
    loaded: TopicId,
    topics: Vec<TopicId>,
) -> anyhow::Result<()> {
    let deleted = client.call(DeleteTopics { topics }, ASK_TIME_MAX).await?;
    let undeletion = RestoreTopic(TopicRestore {
        name: loaded.to_string(),
        new_name: name.to_owned(),
        new_id: TopicId::random(rand::random),
    });
    // Whatever has failed, the restored topic must not stay deleted if it can have the name.
    let undeleted = client.call(undeletion, STEP_TIME_MAX).await?;
    if metadata(client).await?.topic(name).map(|it| it.id) != Some(loaded) {
        for result in deleted.into_iter().chain(undeleted) {
            result?;
        }
    }
    Ok(())
}

/// A running member would commit its old position, which may lie beyond the restored end.
async fn check_no_members(
    client: &ControlClient,
    image: &MetadataImage,
    topic: TopicId,
) -> anyhow::Result<()> {
    let mut running = assigned_groups(client, image, topic).await?;
    let mut after = None;
    loop {
        let page = client.call(ExportOffsets { after }, ASK_TIME_MAX).await?;
        after = page.last_key();
        if after.is_none() {
            break;
        }
        let readers = page.0.into_iter();
        let readers = readers.filter(|(_, all)| all.iter().any(|it| it.topic == topic));
        let groups = readers.map(|(name, _)| name).collect();
        let summaries = client
            .call(SummarizeGroups { groups }, ASK_TIME_MAX)
            .await?;
        let with_members = summaries.0.into_iter().filter(|it| it.members > 0);
        running.extend(with_members.map(|it| it.name));
    }
    ensure!(
        running.is_empty(),
        "the replacement is loaded, but the groups {} have members. Stop them, or delete their offsets of this topic if they no longer read it",
        some(&Vec::from_iter(running))
    );
    Ok(())
}

/// The groups with a member that reads the topic, whether or not they have committed yet.
async fn assigned_groups(
    client: &ControlClient,
    image: &MetadataImage,
    topic: TopicId,
) -> anyhow::Result<BTreeSet<String>> {
    let name = &image.topics[&topic].name;
    let reads_topic = |group: &StoredGroup| match &group.members {
        StoredMembers::Classic(generation) => {
            let members = generation.members.iter();
            // Other protocols, such as that of Connect, have assignments of their own.
            let assignments = members.filter_map(|it| assignment(&it.assignment).ok());
            assignments.flatten().any(|(it, _)| it == *name)
        }
        StoredMembers::Consumer(consumers) => {
            let mut assigned = consumers.members.iter().flat_map(|it| &it.assigned);
            assigned.any(|(it, _)| *it == topic)
        }
        StoredMembers::Roster(_) => false,
    };
    let shards = Vec::from_iter(0..u32::try_from(image.coordinators.len())?);
    let mut names = BTreeSet::new();
    let mut next = Some(PageStart::default());
    while let Some(start) = next {
        let shards = shards.clone();
        let page = client
            .call(LoadGroupPage { shards, start }, ASK_TIME_MAX)
            .await?;
        let mut groups = Vec::new();
        next = page.append_to(&mut groups);
        names.extend(groups.into_iter().filter(reads_topic).map(|it| it.name));
    }
    Ok(names)
}

async fn await_leaders(client: &ControlClient, topic: TopicId) -> anyhow::Result<()> {
    let deadline = Instant::now() + STEP_TIME_MAX;
    loop {
        let image = metadata(client).await?;
        let record = image.topics.get(&topic).context(INTERRUPTED)?;
        if record.partitions.iter().all(|it| it.leader.is_some()) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "it is replaced, but some partitions have no leader; see `millrace status`"
        );
        sleep(LOOK_PAUSE).await;
    }
}
