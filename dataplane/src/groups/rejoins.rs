//! Removes the members of groups that have positions in a log which has lost its name. They join
//! again, and then continue at the offsets of the new log. See [`control_api::succession`].
//!
//! A member gets an assignment only after it is stored. So the stored members are all that can have
//! positions, and once they are gone there, no coordinator accepts their commits.

use super::claims::load_pages;
use super::coordinator::Coordinator;
use crate::io::{Instant, Io};
use crate::messages::group::Name;
use crate::shard::services::Services;
use control_api::calls::ReportSuccession;
use control_api::groups::{StoredGroup, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, coordinator_shard};
use control_api::message::ControlError;
use control_api::succession::{Succession, SuccessionReport};
use kafka_client::groups::has_old_positions;
use process_support::printable::Printable;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const POLL_MS: u64 = 25;
/// Each look at the stored groups reads them from the controllers.
const RELOAD_MS: u64 = 250;
const METADATA_WAIT_MS: u64 = 1_000;
/// For the next heartbeat of a removed member: twice the longest default interval. One that is
/// slower gets records from its old position until then, and cannot commit them.
const HEARTBEAT_WAIT_MS: u64 = 10_000;
/// A group that rebalances all the time must not keep its topic from serving.
const REMOVALS_MAX: u32 = 4;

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
        // Until the old logs are closed, a member that joins again could still read them.
        let pending = image.pending_successions();
        let mut due = Vec::from_iter(pending.filter(|(_, it)| it.unknown_ends.is_empty()));
        // A coordinator shard may still be loading, or come to this one.
        let is_waiting = !due.is_empty();
        // Any shard may serve the member's request for its offsets.
        due.retain(|(_, it)| have_all_reached(it.index));
        let shards = due.iter().flat_map(|(_, it)| &it.coordinator_shards);
        let shards = BTreeSet::from_iter(shards.filter(|it| coordinator.has_loaded(**it)));
        let round = Round {
            services: &services,
            coordinator: &coordinator,
            image: &image,
            shards: shards.into_iter().copied().collect(),
            due,
        };
        if !round.shards.is_empty()
            && let Err(error) = Box::pin(round.run()).await
        {
            tracing::debug!(%error, "cannot make the groups of a restored topic rejoin yet");
        }
        drop(round);
        drop(image);
        if is_waiting {
            (services.io.sleep_until(services.io.now().after_ms(POLL_MS))).await;
        } else {
            services.metadata.changed.changed_since(seen).await;
        }
    }
}

/// The ids of each group's members.
type Members = BTreeMap<String, BTreeSet<String>>;

/// Serves all successions that are due together, so that their waits do not add up.
struct Round<'a, I: Io> {
    services: &'a Services<I>,
    coordinator: &'a Rc<Coordinator<I>>,
    image: &'a MetadataImage,
    due: Vec<(TopicId, &'a Succession)>,
    /// The coordinator shards here that one of them waits for.
    shards: Vec<u32>,
}

impl<I: Io> Round<'_, I> {
    async fn run(&self) -> Result<(), ControlError> {
        let mut groups = self.load_readers().await?;
        for removal in 1..=REMOVALS_MAX {
            let old = self.remove(groups, removal == 1).await?;
            let deadline = self.await_members().await;
            self.warn_of_silent_members(&old);
            groups = self.await_doubtful_groups(old, deadline).await?;
            if groups.is_empty() {
                break;
            }
        }
        (self.coordinator.removed.borrow_mut()).prune(self.services.io.now());
        self.report().await
    }

    async fn load_readers(&self) -> Result<Vec<StoredGroup>, ControlError> {
        let mut groups = load_pages(&self.services.peers, &self.shards).await?;
        // A topic that was created meanwhile must not pass for a purged one.
        let newest = self.services.image();
        groups.retain(|group| {
            let shard = coordinator_shard(&group.name);
            self.due.iter().any(|(topic, succession)| {
                let live = self.image.topics.get(topic).map(|it| it.name.as_str());
                let name = live.or_else(|| self.image.deleted_name(*topic));
                let name = name.unwrap_or_default();
                succession.coordinator_shards.contains(&shard)
                    && has_old_positions(&group.members, &newest, name, succession)
            })
        });
        Ok(groups)
    }

    async fn remove(
        &self,
        groups: Vec<StoredGroup>,
        is_first: bool,
    ) -> Result<Members, ControlError> {
        let now = self.services.io.now();
        self.coordinator.removed.borrow_mut().prune(now);
        self.coordinator.removed.borrow_mut().trusts_commits = !is_first;
        let old = Members::from_iter(groups.iter().map(|it| (it.name.clone(), ids(&it.members))));
        for group in &groups {
            let is_classic = matches!(group.members, StoredMembers::Classic(_));
            let mut removed = self.coordinator.removed.borrow_mut();
            for member in &old[&group.name] {
                removed.add(now, &group.name, Name::from(&**member), is_classic);
            }
            let group = Printable(&group.name);
            tracing::info!(%group, "the group rejoins, because its topic was restored");
        }
        remove_durably(self.services, self.coordinator, &self.shards, groups, &old).await?;
        Ok(old)
    }

    /// Waits until each removed member has been told. Returns the deadline of that wait.
    async fn await_members(&self) -> Instant {
        let io = &self.services.io;
        let deadline = io.now().after_ms(HEARTBEAT_WAIT_MS);
        while io.now() < deadline && !self.coordinator.removed.borrow().are_all_aware() {
            io.sleep_until(io.now().after_ms(POLL_MS)).await;
        }
        deadline
    }

    fn warn_of_silent_members(&self, old: &Members) {
        let removed = self.coordinator.removed.borrow();
        for (group, members) in old {
            if let Some(member) = members.iter().find(|it| !removed.is_aware(it)) {
                let group = Printable(group);
                let member = Printable(member);
                tracing::warn!(%group, %member, "a member has not noticed that its topic was restored; restart it");
            }
        }
    }

    /// The groups that may have rejoined with their old positions, once they have. Their rebalance
    /// is over then, so another removal makes them drop those.
    async fn await_doubtful_groups(
        &self,
        mut old: Members,
        deadline: Instant,
    ) -> Result<Vec<StoredGroup>, ControlError> {
        let io = &self.services.io;
        old.retain(|_, members| {
            let removed = self.coordinator.removed.borrow();
            (members.iter()).any(|it| removed.may_keep_positions(&Name::from(&**it)))
        });
        if old.is_empty() {
            return Ok(Vec::new());
        }
        loop {
            let mut groups = self.load_readers().await?;
            groups.retain(|it| old.contains_key(&it.name));
            let is_whole = |it: &StoredGroup| ids(&it.members).len() >= old[&it.name].len();
            if io.now() >= deadline || groups.len() == old.len() && groups.iter().all(is_whole) {
                return Ok(groups);
            }
            io.sleep_until(io.now().after_ms(RELOAD_MS)).await;
        }
    }

    async fn report(&self) -> Result<(), ControlError> {
        let services = self.services;
        for (topic, succession) in &self.due {
            let mut shards = self.shards.clone();
            shards.retain(|it| succession.coordinator_shards.contains(it));
            let Some(first) = shards.first().copied() else {
                continue;
            };
            let report = SuccessionReport {
                topic: *topic,
                index: succession.index,
                broker: services.broker,
                ends: Vec::new(),
                coordinator_shards: shards,
            };
            (services.peers.call_controller(ReportSuccession(report))).await?;
            let is_applied = |now: &MetadataImage| {
                let known = now.successions.get(topic);
                known.is_none_or(|it| !it.coordinator_shards.contains(&first))
            };
            let applying = services
                .metadata
                .wait_for_image(METADATA_WAIT_MS, is_applied);
            applying.await;
        }
        Ok(())
    }
}

/// Returns once none of the `old` members is stored as it was.
async fn remove_durably<I: Io>(
    services: &Services<I>,
    coordinator: &Rc<Coordinator<I>>,
    shards: &[u32],
    mut groups: Vec<StoredGroup>,
    old: &Members,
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
