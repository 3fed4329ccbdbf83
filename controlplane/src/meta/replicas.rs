//! What becomes of a broker's replicas when it says that their logs may lack something: it has another disk, its power failed, or a log
//! did.
//!
//! ```text
//! said of           leaves the in-sync set and is not eligible                  stays
//! another disk      every replica of the broker                                 the only replica: it begins empty, since nobody has more
//! a loss of power   those of topics with `write.caching`, while another         the last that may have everything
//! a failed log      that one, while another has everything                      the last that has everything: clients are told of the error
//! ```
//! From feature level 8 on, the last complete replica leaves after a loss of power too, and the longest log is elected (`reports.rs`); and
//! a complete disk is remembered while its broker runs on another one.
//!
//! So a partition whose last complete replica was on a disk that is gone has no leader, like any whose last complete replica is away: an
//! operator who gives up what is missing has one elected that is not in sync (`kafka-leader-election --election-type unclean`).

use super::unpublished::Partition;
use super::{Change, brokers, configs, election, reports, retained, storage_health};
use control_api::ids::{BrokerId, RegisteredBroker, TopicId};
use control_api::image::TopicRecord;
use control_api::level::Level;
use control_api::message::{BrokerDisk, ControlError};
use control_api::storage_health::LossCause;

/// A process says what its logs are on. Once it is in service that changes nothing: it has what it has caught up with.
pub(super) fn told_disk(change: &mut Change, id: BrokerId, disk: BrokerDisk, in_service: bool) {
    let known = change.unpublished.disks.insert(id, disk.id);
    if in_service {
        return;
    }
    let may_lack_records = disk.lost_power || known.is_some_and(|it| it != disk.id);
    if may_lack_records && change.image.feature_level >= Level::SAFE_DEFAULTS {
        change.unpublished.intact_since.insert(id, change.at.index);
    }
    let (tracks_integrity, keeps_report) =
        (change.rules.tracks_integrity, change.uses_recovery_rule());
    if let Some(previous) = known.filter(|known| *known != disk.id) {
        storage_health::record_sole_replicas(change, id, LossCause::OtherDisk);
        retained::note_emptied(change, id, LossCause::OtherDisk);
        leave(change, id, |_, mut partition| {
            let has_others = partition.record.replicas.len() > 1;
            if tracks_integrity && has_others && partition.complete().any(|it| it == id) {
                partition.integrity.absent_disks.push((id, previous));
            }
            (has_others || tracks_integrity).then(|| partition.incomplete(id, keeps_report))
        });
        if !tracks_integrity {
            return;
        }
    }
    if disk.lost_power {
        retained::note_power_loss(change, id);
        let by_default = configs::cache_writes_by_default(change.image);
        let marks_incoming = change.image.feature_level >= Level::INCOMING_REPLICAS;
        leave(change, id, |topic, mut partition| {
            reports::take_absent_disk(&mut partition, id, disk.id);
            let has_others = match tracks_integrity {
                true => partition.record.replicas.len() > 1,
                false => has_another(&partition, id),
            };
            // It may still have the longest log, so elections must go on waiting for it.
            let is_incoming_holder = marks_incoming
                && partition.adding.contains(&id)
                && partition.complete().any(|it| it == id);
            (has_others && configs::caches_writes(topic, by_default)).then(|| {
                match is_incoming_holder {
                    true => partition.incomplete(id, keeps_report),
                    false => partition.without(id),
                }
            })
        });
    }
}

/// Repeated, it changes nothing.
pub(super) fn failed(
    change: &mut Change,
    broker: RegisteredBroker,
    places: &[(TopicId, u32)],
) -> Result<(), ControlError> {
    brokers::current(change, broker)?;
    for place in places {
        // The topic may be gone, or the replica elsewhere.
        let known = change.partition(*place);
        let id = broker.id;
        if let Some(mut known) = known.filter(|one| one.record.replicas.contains(&id))
            && !known.reserve.failed.contains(&id)
        {
            known.reserve.failed.push(id);
            if change.image.feature_level >= Level::PARTIAL_FAILURES {
                change.integrity.failed_disks.insert(id);
            }
            // The recovery rule keeps it as a holder, which is distrusted after its restart.
            let left = match has_another(&known, id) && !change.uses_recovery_rule() {
                true => known.without(id),
                false => known,
            };
            election::settle(change, *place, left);
        }
    }
    Ok(())
}

fn has_another(partition: &Partition, broker: BrokerId) -> bool {
    partition.complete().any(|id| id != broker)
}

/// Changes each of the broker's replicas for which `left` returns something.
pub(super) fn leave(
    change: &mut Change,
    broker: BrokerId,
    left: impl Fn(&TopicRecord, Partition) -> Option<Partition>,
) {
    let mut all_left = Vec::new();
    for topic in change.image.topics.values() {
        let numbered = (0..).zip(&topic.partitions);
        let held = numbered.filter(|(_, record)| record.replicas.contains(&broker));
        for place in held.map(|(number, _)| (topic.id, number)) {
            let left = change.partition(place).and_then(|known| left(topic, known));
            all_left.extend(left.map(|left| (place, left)));
        }
    }
    for (place, left) in all_left {
        election::settle(change, place, left);
    }
}
