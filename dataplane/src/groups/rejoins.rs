//! Removes the members of groups that have positions in a log which has lost its name. They join
//! again, and then continue at the offsets of the new log. See [`control_api::succession`].
//!
//! A member gets an assignment only after it is stored. So the stored members are all that can have
//! positions, and once they are gone there, no coordinator accepts their commits.

use super::claims::load_pages;
use super::coordinator::Coordinator;
use crate::io::Io;
use crate::messages::group::Name;
use crate::shard::services::Services;
use control_api::calls::ReportSuccession;
use control_api::groups::{StoredGroup, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::succession::{Succession, SuccessionReport};
use kafka_client::groups::has_old_positions;
use process_support::printable::Printable;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const POLL_MS: u64 = 25;
const METADATA_WAIT_MS: u64 = 1_000;
/// For the next heartbeat of a removed member: twice the longest default interval. One that is
/// slower gets records from its old position until then, and cannot commit them.
const HEARTBEAT_WAIT_MS: u64 = 10_000;

/// Runs for as long as the shard does. `have_all_reached` says whether every shard has applied the
/// metadata up to an index.
pub(crate) async fn run<I: Io>(
    services: Rc<Services<I>>,
    coordinator: Rc<Coordinator<I>>,
    have_all_reached: impl Fn(u64) -> bool,
) {
    loop {
        let seen = services.metadata.changed.generation();
        let image = services.image();
        let mut is_waiting = false;
        // Until the old logs are closed, a member that joins again could still read them.
        let due = image.pending_successions();
        for (topic, succession) in due.filter(|(_, it)| it.unknown_ends.is_empty()) {
            // A coordinator shard may still be loading, or come to this one.
            is_waiting = true;
            // Any shard may serve the member's request for its offsets.
            if have_all_reached(succession.index) {
                let removing = remove_members(&services, &coordinator, &image, topic, succession);
                if let Err(error) = Box::pin(removing).await {
                    tracing::debug!(%error, "cannot make the groups of a restored topic rejoin yet");
                }
            }
        }
        drop(image);
        if is_waiting {
            (services.io.sleep_until(services.io.now().after_ms(POLL_MS))).await;
        } else {
            services.metadata.changed.changed_since(seen).await;
        }
    }
}

async fn remove_members<I: Io>(
    services: &Services<I>,
    coordinator: &Rc<Coordinator<I>>,
    image: &MetadataImage,
    topic: TopicId,
    succession: &Succession,
) -> Result<(), ControlError> {
    let mut shards = Vec::from_iter(succession.coordinator_shards.iter().copied());
    shards.retain(|it| coordinator.has_loaded(*it));
    if shards.is_empty() {
        return Ok(());
    }
    let live = image.topics.get(&topic).map(|it| it.name.as_str());
    let name = live
        .or_else(|| image.deleted_name(topic))
        .unwrap_or_default();
    let mut groups = load_pages(&services.peers, &shards).await?;
    // A topic that was created meanwhile must not pass for a purged one.
    let newest = services.image();
    groups.retain(|it| has_old_positions(&it.members, &newest, name, succession));
    let old = BTreeMap::from_iter(groups.iter().map(|it| (it.name.clone(), ids(&it.members))));
    for (group, members) in &old {
        let mut removed = coordinator.removed.borrow_mut();
        for member in members {
            removed.add(services.io.now(), group, Name::from(&**member));
        }
        let group = Printable(group);
        tracing::info!(%group, topic = name, "the group rejoins, because its topic was restored");
    }
    remove_durably(services, coordinator, &shards, groups, &old).await?;
    let deadline = services.io.now().after_ms(HEARTBEAT_WAIT_MS);
    while services.io.now() < deadline && !coordinator.removed.borrow().are_all_aware() {
        (services.io.sleep_until(services.io.now().after_ms(POLL_MS))).await;
    }
    coordinator.removed.borrow_mut().prune(services.io.now());
    let report = SuccessionReport {
        topic,
        index: succession.index,
        broker: services.broker,
        ends: Vec::new(),
        coordinator_shards: shards.clone(),
    };
    services
        .peers
        .call_controller(ReportSuccession(report))
        .await?;
    let is_applied = |now: &MetadataImage| {
        let known = now.successions.get(&topic);
        known.is_none_or(|it| !it.coordinator_shards.contains(&shards[0]))
    };
    (services
        .metadata
        .wait_for_image(METADATA_WAIT_MS, is_applied))
    .await;
    Ok(())
}

/// `old` has the ids of each group's members. Returns once none of them is stored as it was.
async fn remove_durably<I: Io>(
    services: &Services<I>,
    coordinator: &Rc<Coordinator<I>>,
    shards: &[u32],
    mut groups: Vec<StoredGroup>,
    old: &BTreeMap<String, BTreeSet<String>>,
) -> Result<(), ControlError> {
    // Outside the classic protocol a member keeps its id when it joins again. There, the epoch that
    // the removal has given the group shows when it is stored.
    let mut epochs = BTreeMap::new();
    while !groups.is_empty() {
        for group in groups {
            let name = group.name.clone();
            let before = epoch(&group.members);
            let members = Vec::from_iter(old[&name].iter().map(|it| Name::from(&**it)));
            let after = coordinator.remove_members(group, &members);
            let after = after.map_err(|_| ControlError::Unavailable)?;
            if let Some((_, after)) = before.zip(after).filter(|(before, after)| after > before) {
                epochs.entry(name).or_insert(after);
            }
        }
        (services.io.sleep_until(services.io.now().after_ms(POLL_MS))).await;
        groups = load_pages(&services.peers, shards).await?;
        groups.retain(|group| {
            let wanted = epochs.get(&group.name).zip(epoch(&group.members));
            let is_stored = wanted.is_some_and(|(wanted, stored)| stored >= *wanted);
            let old = old.get(&group.name).filter(|_| !is_stored);
            old.is_some_and(|old| !old.is_disjoint(&ids(&group.members)))
        });
    }
    Ok(())
}

fn ids(members: &StoredMembers) -> BTreeSet<String> {
    match members {
        StoredMembers::Classic(group) => group.members.iter().map(|it| it.id.clone()).collect(),
        StoredMembers::Consumer(group) => group.members.iter().map(|it| it.id.clone()).collect(),
        StoredMembers::Roster(group) => group
            .members
            .iter()
            .map(|it| it.info().id.clone())
            .collect(),
    }
}

fn epoch(members: &StoredMembers) -> Option<i32> {
    match members {
        StoredMembers::Classic(_) => None,
        StoredMembers::Consumer(group) => Some(group.epoch),
        StoredMembers::Roster(group) => Some(group.epoch),
    }
}
