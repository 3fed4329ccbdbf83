//! Gives a name another log in one guarded step, and follows what brokers report afterwards
//! (feature level 13). [`control_api::succession`] has the steps.

use super::{Change, MetaState, deleted_topics, eviction, protection, topics};
use control_api::backup::is_hidden;
use control_api::ids::{BrokerId, LeaderEpoch, TopicId};
use control_api::image::{COORDINATOR_SHARDS, MetadataEvent, MetadataImage, TopicRecord};
use control_api::message::ControlError;
use control_api::retained::Deleter;
use control_api::succession::{NameAssignment, Succession, SuccessionReport, UnknownEnd};
use std::collections::{BTreeMap, BTreeSet};

/// The topic that is to get a name.
struct Incoming {
    partitions: usize,
    last_epoch: LeaderEpoch,
    /// The topic whose readers may read it.
    source: TopicId,
    /// It had the name until this index, or 0.
    named_until: u64,
}

/// Either everything changes or nothing: all checks come first.
pub(super) fn assign_name(
    change: &mut Change,
    wanted: &NameAssignment,
    now_ms: i64,
) -> Result<TopicRecord, ControlError> {
    if let Some(result) = deleted_topics::repeated(change.image, wanted.token) {
        return result;
    }
    let incoming = find_incoming(change.image, wanted)?;
    let replaced = check_replaced(change.image, wanted)?;
    let is_live = change.image.topics.contains_key(&wanted.topic);
    if !is_live && replaced.is_none() {
        topics::check_capacity(change, incoming.partitions)?;
    } else if !is_live {
        topics::check_growth(
            change,
            incoming.partitions.saturating_sub(replaced.unwrap_or(0)),
        )?;
    }
    let readers = wanted
        .readers
        .check(change.image, incoming.source, &wanted.name);
    readers.map_err(ControlError::PolicyViolation)?;
    let mut predecessors = find_predecessors(change.image, &wanted.name, incoming.named_until);
    check_ends_available(change.image, &predecessors, incoming.partitions)?;
    let is_retained = is_live || change.image.deleted_topics.is_retained(wanted.topic);
    if !is_retained {
        deleted_topics::check_placement(change, wanted.topic)?;
    }
    let deletion = change.unpublished.stale_names.deletions.get(&wanted.name);
    let is_new_log = !is_retained
        || replaced.is_some()
        || !predecessors.is_empty()
        || incoming.named_until == 0
        || deletion.is_some_and(|it| it.index > incoming.named_until);

    if let Some(topic) = wanted.replaced {
        topics::remove(change, topic, Some(now_ms), Some(&Deleter::default()))?;
        predecessors.push(topic);
    }
    if is_live {
        topics::remove(change, wanted.topic, Some(now_ms), None)?;
        super::backup::complete_load(change, wanted.topic);
    }
    let id = if is_retained {
        wanted.topic
    } else {
        wanted.token
    };
    let succession = is_new_log.then(|| {
        let earlier = change
            .image
            .successions
            .get(&id)
            .cloned()
            .unwrap_or_default();
        let last_epoch = incoming.last_epoch;
        plan(
            change,
            earlier,
            predecessors,
            incoming.partitions,
            last_epoch,
        )
    });
    let first_epoch = succession.as_ref().map(|it| it.first_epoch);
    if succession.is_some() {
        set(change, id, succession);
    }
    let record = deleted_topics::bring_back(change, wanted, first_epoch);
    review(change);
    eviction::enforce_limits(change);
    record
}

fn find_incoming(image: &MetadataImage, wanted: &NameAssignment) -> Result<Incoming, ControlError> {
    let named_until = |name: &str, index: u64| if name == wanted.name { index } else { 0 };
    if let Some(retained) = image.deleted_topics.retained(wanted.topic) {
        return Ok(Incoming {
            partitions: retained.record.partitions.len(),
            last_epoch: last_epoch(&retained.record),
            source: wanted.topic,
            named_until: named_until(&retained.record.name, retained.index),
        });
    }
    if let Some(tiered) = image.deleted_topics.tiered(wanted.topic) {
        let epochs = tiered.partitions.iter().map(|(epoch, _)| *epoch);
        return Ok(Incoming {
            partitions: tiered.partitions.len(),
            last_epoch: epochs.max().unwrap_or_default(),
            source: wanted.topic,
            named_until: named_until(&tiered.name, tiered.index),
        });
    }
    let record = image.topics.get(&wanted.topic);
    let load = image.backup.loads.get(&wanted.topic);
    let loaded = record.filter(|it| is_hidden(&it.name)).zip(load);
    let (record, load) = loaded.filter(|(_, it)| it.is_finished).ok_or_else(|| {
        refusal("it is neither deleted nor loaded any more; another command may have been first")
    })?;
    Ok(Incoming {
        partitions: record.partitions.len(),
        last_epoch: last_epoch(record),
        source: load.source,
        named_until: 0,
    })
}

/// Returns the number of partitions of the topic that has the name.
fn check_replaced(
    image: &MetadataImage,
    wanted: &NameAssignment,
) -> Result<Option<usize>, ControlError> {
    let Some(id) = wanted.replaced else {
        return topics::check_name(image, &wanted.name).map(|()| None);
    };
    let holder = image.topic(&wanted.name).filter(|it| it.id == id);
    let holder = holder.filter(|it| !is_hidden(&it.name));
    let holder = holder.ok_or_else(|| refusal("the name belongs to another topic by now"))?;
    protection::check_unprotected(image, id, "replace it")?;
    if image
        .mirrors
        .topics
        .get(&id)
        .is_some_and(|it| !it.is_writable())
    {
        return Err(refusal("a mirror is copying it; use --as"));
    }
    if image.backup.unfinished_load(id).is_some() {
        return Err(refusal("the topic of this name is being loaded"));
    }
    let is_live = |id: &BrokerId| image.brokers.get(id).is_some_and(|it| !it.fenced);
    for (number, record) in (0..).zip(&holder.partitions) {
        let eligible = image.replica_state(id, number).map(|it| &it.eligible);
        let holders = eligible
            .filter(|it| !it.is_empty())
            .unwrap_or(&record.replicas);
        if record.leader.is_none() && !holders.iter().any(is_live) {
            return Err(refusal(&format!(
                "no running broker knows where partition {number} of the live topic ends; see `millrace status`"
            )));
        }
    }
    Ok(Some(holder.partitions.len()))
}

/// The retained topics that gave up the name after this index.
fn find_predecessors(image: &MetadataImage, name: &str, after: u64) -> Vec<TopicId> {
    let retained = image.deleted_topics.all_retained();
    let named = retained.filter(|it| it.record.name == name && it.index > after);
    named.map(|it| it.record.id).collect()
}

fn unknown_ends(image: &MetadataImage, topics: &[TopicId], count: usize) -> Vec<UnknownEnd> {
    let mut all = Vec::new();
    for retained in topics
        .iter()
        .filter_map(|id| image.deleted_topics.retained(*id))
    {
        for (number, record) in (0..).zip(&retained.record.partitions).take(count) {
            let mut holders = record.in_sync.clone();
            if holders.is_empty() {
                holders.clone_from(&record.replicas);
            }
            holders.retain(|id| super::restored::is_member(image, *id));
            let partition = (retained.record.id, number);
            all.extend((!holders.is_empty()).then_some(UnknownEnd { partition, holders }));
        }
    }
    all
}

fn check_ends_available(
    image: &MetadataImage,
    predecessors: &[TopicId],
    partitions: usize,
) -> Result<(), ControlError> {
    let ends = unknown_ends(image, predecessors, partitions);
    let Some(end) = ends.iter().find(|it| it.reporter(image).is_none()) else {
        return Ok(());
    };
    let brokers = Vec::from_iter(end.holders.iter().map(BrokerId::to_string)).join(" or ");
    let topic = end.partition.0;
    Err(refusal(&format!(
        "the deleted topic {topic} had this name, and only broker {brokers} knows where it ended; start that broker, purge that topic, or choose another name"
    )))
}

/// `earlier` is the topic's last succession, which may not have ended.
fn plan(
    change: &Change,
    earlier: Succession,
    mut predecessors: Vec<TopicId>,
    partitions: usize,
    own_epoch: LeaderEpoch,
) -> Succession {
    let image = &*change.image;
    predecessors.extend(earlier.unknown_ends.iter().map(|it| it.partition.0));
    let predecessors = Vec::from_iter(BTreeSet::from_iter(predecessors));
    let mut ends = earlier.ends;
    ends.resize(partitions, 0);
    // A predecessor may not have filled its own gap yet.
    for other in predecessors
        .iter()
        .filter_map(|id| image.successions.get(id))
    {
        (ends.iter_mut().zip(&other.ends)).for_each(|(own, other)| *own = (*own).max(*other));
    }
    let retained = predecessors
        .iter()
        .filter_map(|id| image.deleted_topics.retained(*id));
    let last = retained
        .map(|it| last_epoch(&it.record))
        .fold(own_epoch, Ord::max);
    Succession {
        index: change.at.index,
        // Clients ignore metadata whose leader epoch is below one that they have seen.
        first_epoch: LeaderEpoch(last.0.saturating_add(1)),
        unknown_ends: unknown_ends(image, &predecessors, partitions),
        predecessors,
        ends,
        coordinator_shards: (0..COORDINATOR_SHARDS).collect(),
    }
}

/// For a copy that is loaded under a name that clients see. The caller [`set`]s it.
pub(super) fn plan_copy(
    change: &Change,
    name: &str,
    partitions: usize,
    last_epoch: LeaderEpoch,
) -> Result<Succession, ControlError> {
    let predecessors = find_predecessors(change.image, name, 0);
    check_ends_available(change.image, &predecessors, partitions)?;
    let earlier = Succession::default();
    Ok(plan(change, earlier, predecessors, partitions, last_epoch))
}

pub(super) fn last_epoch(topic: &TopicRecord) -> LeaderEpoch {
    let epochs = topic.partitions.iter().map(|it| it.leader_epoch);
    epochs.max().unwrap_or_default()
}

pub(super) fn advance(change: &mut Change, report: &SuccessionReport) {
    let known = change.image.successions.get(&report.topic);
    let Some(mut succession) = known.filter(|it| it.index == report.index).cloned() else {
        return;
    };
    if succession.unknown_ends.is_empty() {
        let shards = &mut succession.coordinator_shards;
        shards.retain(|it| !report.coordinator_shards.contains(it));
    }
    let reported = BTreeMap::from_iter(report.ends.iter().copied());
    for unknown in &mut succession.unknown_ends {
        let is_reporter = unknown.reporter(change.image) == Some(report.broker);
        match reported.get(&unknown.partition).filter(|_| is_reporter) {
            Some(Some(end)) => {
                let known = &mut succession.ends[unknown.partition.1 as usize];
                *known = (*known).max(*end);
                unknown.holders.clear();
            }
            Some(None) => unknown.holders.retain(|id| *id != report.broker),
            None => {}
        }
    }
    succession.unknown_ends.retain(|it| !it.holders.is_empty());
    set(change, report.topic, Some(succession));
}

/// Stops waiting for the logs of erased topics, and for removed brokers.
pub(super) fn review(change: &mut Change) {
    let pending = change.image.pending_successions();
    for (topic, mut succession) in Vec::from_iter(pending.map(|(id, it)| (id, it.clone()))) {
        succession.unknown_ends.retain_mut(|it| {
            (it.holders).retain(|id| !change.unpublished.removed_brokers.contains(id));
            !it.holders.is_empty() && change.image.deleted_topics.is_retained(it.partition.0)
        });
        set(change, topic, Some(succession));
    }
}

pub(super) fn set(change: &mut Change, topic: TopicId, record: Option<Succession>) {
    if change.image.successions.get(&topic) != record.as_ref() {
        change.push(MetadataEvent::SuccessionChanged { topic, record });
    }
}

fn refusal(reason: &str) -> ControlError {
    ControlError::InvalidRequest(reason.to_owned())
}

impl MetaState {
    /// The succession that this assignment would begin, or its refusal.
    pub(crate) fn preview_succession(
        &self,
        wanted: &NameAssignment,
    ) -> Result<Option<(TopicRecord, Succession)>, ControlError> {
        let mut copy = self.clone();
        let mut at = self.image.position();
        at.index += 1;
        let topic = assign_name(&mut copy.begin_change(at), wanted, 0)?;
        let begun = copy.image.successions.get(&topic.id);
        Ok(begun
            .filter(|it| it.index == at.index)
            .map(|it| (topic, it.clone())))
    }
}
