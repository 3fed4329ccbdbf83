//! The leader epochs and the records by which a topic changes its owner (feature level 11).

use super::{Change, partition, tiering};
use control_api::handover::{Reversal, ReversalStep, Rewind, RewindPoint};
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::MetadataEvent;
use control_api::message::ControlError;
use control_api::mirror::{LastEpoch, MirrorState, MirroredTopic, StopReason};

/// Gives each partition a new leader epoch. The cut is its start offset, even after an election.
pub(super) fn await_cuts(change: &mut Change, topic: TopicId) {
    let Some(mut record) = change.image.mirrors.topics.get(&topic).cloned() else {
        return;
    };
    for number in 0..partition_count(change, topic) {
        let epoch = begin_epoch(change, (topic, number), false);
        record.awaited_cuts.insert(number, epoch);
    }
    store(change, topic, record);
}

/// Ignores the cuts that are not awaited.
pub(super) fn store_cuts(change: &mut Change, topic: TopicId, cuts: &[(u32, LastEpoch)]) {
    let Some(known) = change
        .image
        .mirrors
        .topics
        .get(&topic)
        .filter(|it| it.is_promoted())
    else {
        return;
    };
    let mut record = known.clone();
    for (number, cut) in cuts {
        record.set_cut(*number, *cut);
    }
    if record != *known {
        store(change, topic, record);
    }
}

/// Each partition gets a new leader epoch, so a leader in that epoch knows of the change.
pub(super) fn set_rolled_back(
    change: &mut Change,
    topic: TopicId,
    is_rolled_back: bool,
) -> Result<(), ControlError> {
    let not_promoted = || ControlError::InvalidRequest("the topic was not promoted".to_owned());
    let known = change.image.mirrors.topics.get(&topic);
    let mut record = known.cloned().ok_or_else(not_promoted)?;
    record.state = match record.state {
        MirrorState::Mirroring | MirrorState::Draining(_) => return Err(not_promoted()),
        MirrorState::Promoted { end_sum } if is_rolled_back => MirrorState::RolledBack { end_sum },
        MirrorState::RolledBack { end_sum } if !is_rolled_back => MirrorState::Promoted { end_sum },
        MirrorState::Promoted { .. } | MirrorState::RolledBack { .. } => return Ok(()),
    };
    store(change, topic, record);
    for number in 0..partition_count(change, topic) {
        begin_epoch(change, (topic, number), false);
    }
    Ok(())
}

/// A repeated step changes nothing.
pub(super) fn reverse(
    change: &mut Change,
    mirror: &str,
    reversal: &Reversal,
) -> Result<(), ControlError> {
    let topic = reversal.topic;
    let count = partition_count(change, topic);
    let refuse = |why: &str| Err(ControlError::InvalidRequest(why.to_owned()));
    let known = change.image.mirrors.topics.get(&topic);
    let known = known.filter(|it| !it.is_promoted());
    if count == 0 {
        return Err(ControlError::UnknownTopic);
    }
    if known.is_some_and(|it| it.mirror != mirror || it.source_id != reversal.source_id) {
        return refuse("it is the copy of another topic");
    }
    let is_frozen = known.map(|it| it.is_frozen);
    let mut record = MirroredTopic {
        mirror: mirror.to_owned(),
        source_id: reversal.source_id,
        state: MirrorState::Mirroring,
        first_offsets: Default::default(),
        stopped: Default::default(),
        current_as_of_ms: reversal.current_as_of_ms,
        last_epochs: Default::default(),
        awaited_cuts: Default::default(),
        cuts: Default::default(),
        rewinds: Default::default(),
        is_frozen: false,
    };
    match (&reversal.step, is_frozen) {
        (ReversalStep::Freeze, Some(_)) | (ReversalStep::Rewind(_), Some(false)) => return Ok(()),
        (ReversalStep::Freeze, None) => {
            record.is_frozen = true;
            record.stopped = (0..count).map(|it| (it, StopReason::Truncated)).collect();
        }
        (ReversalStep::Rewind(points), Some(true)) if points.len() == count as usize => {
            let has_leader = |number| {
                partition(change.image, (topic, number)).is_some_and(|it| it.leader.is_some())
            };
            if !(0..count).all(has_leader) {
                return refuse("a partition has no leader");
            }
            for (number, point) in (0..).zip(points) {
                rewind(change, &mut record, (topic, number), *point);
            }
        }
        _ => return refuse("it was promoted meanwhile, or has other partitions"),
    }
    store(change, topic, record);
    Ok(())
}

fn rewind(
    change: &mut Change,
    record: &mut MirroredTopic,
    place: (TopicId, u32),
    mut point: RewindPoint,
) {
    let remote = change
        .image
        .replica_state(place.0, place.1)
        .and_then(|it| it.remote);
    // A remote tier cannot be truncated, so the partition is copied from its start.
    if remote.is_some_and(|it| it.end() > point.offset) {
        tiering::set(change, place, None);
        point.offset = 0;
        point.drops_records = true;
    }
    let epoch = begin_epoch(change, place, point.drops_records);
    let offset = point.offset;
    record.rewinds.insert(place.1, Rewind { offset, epoch });
    let last = LastEpoch {
        end: point.offset,
        source_epoch: point.source_epoch,
    };
    record
        .last_epochs
        .extend((point.offset > 0).then_some((place.1, last)));
}

/// Returns the first epoch in which a leader knows of this change. With `drops_records`, followers
/// may truncate committed records, as after an unclean election.
fn begin_epoch(change: &mut Change, place: (TopicId, u32), drops_records: bool) -> LeaderEpoch {
    let Some(mut known) = change.partition(place) else {
        return LeaderEpoch(0);
    };
    let epoch = LeaderEpoch(known.record.leader_epoch.0 + 1);
    // Otherwise the next election raises it.
    if known.record.leader.is_some() {
        known.record.leader_epoch = epoch;
        known.record.partition_epoch.0 += 1;
        if drops_records {
            known.integrity.unclean_epoch = Some(epoch);
        }
        change.push_partition(place, known);
    }
    epoch
}

fn partition_count(change: &Change, topic: TopicId) -> u32 {
    change
        .image
        .topics
        .get(&topic)
        .map_or(0, |it| it.partitions.len() as u32)
}

fn store(change: &mut Change, topic: TopicId, record: MirroredTopic) {
    let record = Some(record);
    change.push(MetadataEvent::MirroredTopicChanged { topic, record });
}
