//! The `meta` state machine: brokers, topics, partitions, configs, coordinators, security.
//!
//! Pure: no clock, no randomness, no I/O. A command at a log index turns the same state into the same state everywhere, and
//! the events it answers with turn any copy of the image into the same image. Raft calls [`MetaState::apply`]; so may a
//! simulator.

mod availability;
mod backup;
mod balancing;
mod brokers;
mod configs;
mod coordinators;
mod deleted_topics;
mod election;
mod elections;
mod erased;
mod eviction;
mod handover;
mod in_sync;
mod integrity;
mod legacy_election;
mod mirror;
mod placement;
pub mod protection;
mod reassignment;
mod recovery;
mod replica_state;
mod replicas;
mod reports;
mod restored;
mod retained;
mod security;
mod short_topics;
mod stale_names;
mod storage_health;
mod stored;
mod succession;
mod tiering;
mod topics;
mod unpublished;

pub use configs::{find as find_configs, items as config_items};
pub use election::led_by_another;
pub use elections::Elections;
pub use topics::{check_loaded_name, check_name as check_topic_name};

use crate::command::{AvoidedBrokers, MetaCommand};
use crate::rules::Rules;
use control_api::balancing::MoveReason;
use control_api::ids::{BrokerId, DiskId, Position, TopicId};
use control_api::image::{MetadataEvent, MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::message::{ControlError, Response};
use control_api::partitions::OngoingReassignment;
use control_api::recovery::PartitionRecovery;
use control_api::replica_health::PartitionHealth;
use control_api::retained::Deleter;
use control_api::storage_health::{StorageHealth, StrayTotals};
use integrity::Integrity;
use security::SecurityBytes;
use std::collections::BTreeSet;
use unpublished::{Partition, Unpublished};

/// All that the `meta` log has come to. `stored.rs` has its stored forms.
#[derive(Clone, Debug, Default)]
pub struct MetaState {
    image: MetadataImage,
    /// The image's, kept up to date. Not stored, so that it cannot be taken for that of something that was read differently.
    digest: u64,
    /// Of all topics together. Kept up to date and not stored either.
    partition_count: usize,
    security_bytes: SecurityBytes,
    /// That this process has applied.
    elections: Elections,
    unpublished: Unpublished,
    integrity: Integrity,
}

/// The other fields follow from these.
impl PartialEq for MetaState {
    fn eq(&self, other: &Self) -> bool {
        self.image == other.image
            && self.unpublished == other.unpublished
            && self.integrity == other.integrity
    }
}

impl MetaState {
    pub(crate) fn of(image: MetadataImage) -> Self {
        let topics = image.topics.values();
        MetaState {
            digest: image.digest(),
            partition_count: topics.map(|topic| topic.partitions.len()).sum(),
            security_bytes: SecurityBytes::of(&image.security),
            elections: Elections::default(),
            unpublished: Unpublished {
                manual_topics: image.manual_topics.keys().copied().collect(),
                ..Unpublished::default()
            },
            integrity: Integrity::default(),
            image,
        }
    }

    /// The state of a restored cluster, which reports a data loss in these partitions.
    pub(crate) fn restored(image: MetadataImage, incomplete: &BTreeSet<(TopicId, u32)>) -> Self {
        let mut state = MetaState::of(image);
        storage_health::record_restore_losses(&state.image, &mut state.integrity, incomplete);
        restored::adopt_log_starts(&state.image, &mut state.integrity);
        state
    }

    pub fn reassignments(&self) -> Vec<OngoingReassignment> {
        reassignment::ongoing(&self.image, &self.unpublished.moves)
    }

    /// Why the balancer is moving a partition. `None` if it is not.
    pub fn move_reason(&self, topic: TopicId, partition: u32) -> Option<MoveReason> {
        let moves = &self.unpublished.automatic_moves;
        moves.get(&(topic, partition)).copied()
    }

    /// The topics whose replicas an operator has placed.
    pub fn manual_topics(&self) -> &BTreeSet<TopicId> {
        &self.unpublished.manual_topics
    }

    /// Replicas of a partition that may lead although they are not in sync: they have everything that was acknowledged.
    pub fn eligible(&self, topic: TopicId, partition: u32) -> &[BrokerId] {
        let reserve = self.unpublished.reserves.get(&(topic, partition));
        reserve.map_or(&[], |reserve| &reserve.eligible)
    }

    /// Describes these partitions, or with `None` all that have a problem.
    pub fn replica_health(&self, places: Option<&[(TopicId, u32)]>) -> Vec<PartitionHealth> {
        let describe = |place: &(TopicId, u32)| {
            let reserve = self.unpublished.reserves.get(place);
            let known = self.integrity.partitions.get(place);
            let known = known.cloned().unwrap_or_default();
            PartitionHealth {
                topic: place.0,
                partition: place.1,
                unclean_epoch: known.unclean_epoch,
                failed: reserve.map(|it| it.failed.clone()).unwrap_or_default(),
                conditions: known.conditions.into_iter().collect(),
                absent_disks: known.absent_disks.iter().map(|(id, _)| *id).collect(),
            }
        };
        if let Some(places) = places {
            return places.iter().map(describe).collect();
        }
        let places = self.unpublished.reserves.keys();
        let places: BTreeSet<_> = places.chain(self.integrity.partitions.keys()).collect();
        let has_problem = |it: &PartitionHealth| {
            !(it.failed.is_empty() && it.conditions.is_empty() && it.absent_disks.is_empty())
        };
        places
            .into_iter()
            .map(describe)
            .filter(has_problem)
            .collect()
    }

    /// The replicated partitions that wait for a leader, and those with an unacknowledged loss.
    pub fn recoveries(&self) -> Vec<PartitionRecovery> {
        recovery::describe(&self.image, &self.unpublished, &self.integrity)
    }

    pub fn storage_health(&self) -> StorageHealth {
        let losses = self.integrity.losses.iter();
        StorageHealth {
            refuses_new_groups: false,
            losses: losses
                .map(|(place, loss)| (place.0, place.1, *loss))
                .collect(),
            strays: self.integrity.strays.clone().into_iter().collect(),
        }
    }

    /// How many partitions have a loss that no operator has acknowledged.
    pub fn loss_count(&self) -> usize {
        self.integrity.losses.len()
    }

    pub fn strays(&self, broker: BrokerId) -> StrayTotals {
        self.integrity
            .strays
            .get(&broker)
            .copied()
            .unwrap_or_default()
    }

    /// The disk that the broker had its replicas on last, if it was ever said.
    pub fn disk(&self, broker: BrokerId) -> Option<DiskId> {
        self.unpublished.disks.get(&broker).copied()
    }

    /// Whether the broker has kept its disk and its unflushed records since this index.
    pub(crate) fn is_intact_since(&self, broker: BrokerId, index: u64) -> bool {
        let since = self.unpublished.intact_since.get(&broker);
        since.is_none_or(|it| *it <= index)
    }

    /// Whether the broker must be admitted before it registers.
    pub fn is_removed(&self, broker: BrokerId) -> bool {
        self.unpublished.removed_brokers.contains(&broker)
    }

    /// The brokers on which a log has failed since their start.
    pub fn failed_disks(&self) -> &BTreeSet<BrokerId> {
        &self.integrity.failed_disks
    }

    pub(crate) fn avoided_brokers(&self) -> &AvoidedBrokers {
        &self.unpublished.avoided
    }

    /// Whether the balancer has put this partition of a manual topic into fewer racks than it had.
    pub(crate) fn has_lost_rack(&self, key: (TopicId, u32)) -> bool {
        self.unpublished.lost_racks.get(&key).is_some()
    }

    pub(crate) fn stale_names(&self) -> &stale_names::StaleNames {
        &self.unpublished.stale_names
    }

    pub fn elections(&self) -> Elections {
        self.elections
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Which commands may be in the log; 0 until the first command.
    pub fn feature_level(&self) -> Level {
        self.image.feature_level
    }

    /// `at` is the command's place in the log and must grow.
    pub fn apply(&mut self, at: Position, command: &MetaCommand) -> (Response, Vec<MetadataEvent>) {
        let bootstrapped = !self.image.cluster_id.is_empty();
        if !bootstrapped && !matches!(command, MetaCommand::Bootstrap { .. }) {
            return (Response::Error(ControlError::Unavailable), Vec::new());
        }
        let mut change = self.begin_change(at);
        let response = match command {
            MetaCommand::Bootstrap {
                cluster_id,
                feature_level,
            } if !bootstrapped => {
                change.push(MetadataEvent::ClusterIdSet(cluster_id.clone()));
                change.push(MetadataEvent::FeatureLevelSet(*feature_level));
                Response::Done(vec![Ok(())])
            }
            MetaCommand::Bootstrap { .. } => Response::Done(vec![Ok(())]),
            MetaCommand::RegisterBroker(registration) => {
                or_error(brokers::register(&mut change, registration))
            }
            MetaCommand::FenceBroker(broker) => done(brokers::fence(&mut change, *broker)),
            MetaCommand::UnfenceBroker(broker) => done(brokers::unfence(&mut change, *broker)),
            MetaCommand::ShutDownBroker(broker) => done(brokers::shut_down(&mut change, *broker)),
            MetaCommand::CreateTopics(new) => Response::Topics(
                new.iter()
                    .map(|new| topics::create(&mut change, new))
                    .collect(),
            ),
            MetaCommand::DeleteTopics(ids) => Response::Topics(
                ids.iter()
                    .map(|id| topics::delete(&mut change, *id, None))
                    .collect(),
            ),
            MetaCommand::DeleteAndRetainTopics {
                topics: ids,
                retained,
                deleted_ms,
            } => {
                let delete = |id: &TopicId| {
                    let retained_from_ms = retained.contains(id).then_some(*deleted_ms);
                    topics::delete(&mut change, *id, retained_from_ms)
                };
                Response::Topics(ids.iter().map(delete).collect())
            }
            MetaCommand::DeleteUnprotectedTopics {
                topics: ids,
                retained,
                deleted_ms,
                by,
            } => {
                let delete = |id: &TopicId| {
                    protection::check_unprotected(change.image, *id, "delete it")?;
                    let retained_from_ms = retained.contains(id).then_some(*deleted_ms);
                    topics::remove(&mut change, *id, retained_from_ms, Some(by))
                };
                let results = ids.iter().map(delete).collect();
                eviction::enforce_limits(&mut change);
                Response::Topics(results)
            }
            MetaCommand::AssignName { assignment, now_ms } => {
                Response::Topics(vec![succession::assign_name(
                    &mut change,
                    assignment,
                    *now_ms,
                )])
            }
            MetaCommand::AdvanceSuccession(report) => {
                succession::advance(&mut change, report);
                done(Ok(()))
            }
            MetaCommand::PurgeTopics(purge) => done(erased::purge(&mut change, purge)),
            MetaCommand::RecordMarkers(markers) => {
                Response::Done(retained::record_markers(&mut change, markers))
            }
            MetaCommand::ClearMarkers { partition, markers } => {
                retained::clear_markers(&mut change, *partition, markers);
                done(Ok(()))
            }
            MetaCommand::CreatePartitions(new) => Response::Topics(
                new.iter()
                    .map(|new| topics::extend(&mut change, new))
                    .collect(),
            ),
            MetaCommand::AlterCheckedConfigs {
                changes,
                fingerprint,
                ..
            } if protection::fingerprint(change.image, changes) != *fingerprint => {
                Response::Error(ControlError::Unavailable)
            }
            MetaCommand::AlterConfigs {
                changes,
                list_defaults,
            }
            | MetaCommand::AlterCheckedConfigs {
                changes,
                list_defaults,
                ..
            } => Response::Done(
                changes
                    .iter()
                    .map(|one| configs::alter(&mut change, one, list_defaults))
                    .collect(),
            ),
            MetaCommand::AllocateProducerIds(broker) => {
                or_error(brokers::allocate_producer_ids(&mut change, *broker))
            }
            MetaCommand::RaiseFeatureLevel(level) => done(raise(&mut change, *level)),
            MetaCommand::UnregisterBroker(broker) => {
                done(brokers::unregister(&mut change, *broker))
            }
            MetaCommand::AdmitBroker(broker) => {
                brokers::admit(&mut change, *broker);
                done(Ok(()))
            }
            MetaCommand::AlterPartitions { broker, changes } => {
                or_error(in_sync::alter(&mut change, *broker, changes))
            }
            MetaCommand::ElectLeaders {
                partitions,
                unclean,
            } => Response::LeadersElected(match partitions {
                None => election::elect_everywhere(&mut change, *unclean),
                Some(places) => {
                    let places = places.iter();
                    let results = places.map(|place| {
                        let elected = election::elect(&mut change, *place, *unclean);
                        (place.0, place.1, elected)
                    });
                    results.collect()
                }
            }),
            MetaCommand::ReassignPartitions(wanted) => Response::PartitionsReassigned(
                wanted
                    .iter()
                    .map(|one| balancing::reassign(&mut change, one))
                    .collect(),
            ),
            MetaCommand::MoveReplicas(moves) => Response::Done(
                moves
                    .iter()
                    .map(|one| balancing::start(&mut change, one))
                    .collect(),
            ),
            MetaCommand::SetManualTopic { topic, is_manual } => {
                done(balancing::set_manual(&mut change, *topic, *is_manual))
            }
            MetaCommand::PartitionsFailed { broker, partitions } => {
                done(replicas::failed(&mut change, *broker, partitions))
            }
            MetaCommand::ReportDiskGeneration { broker, generation } => {
                or_error(reports::disk_generation(&mut change, *broker, *generation))
            }
            MetaCommand::ReportReplicas(all) => or_error(reports::apply(&mut change, all)),
            MetaCommand::RecordUnflushed {
                broker,
                topics,
                survivors,
            } => done(reports::unflushed(&mut change, *broker, topics, survivors)),
            MetaCommand::BeginEpochs { broker, epochs } => {
                or_error(recovery::begin_epochs(&mut change, *broker, epochs))
            }
            MetaCommand::CommitLogStarts(starts) => {
                recovery::commit_log_starts(&mut change, starts)
            }
            MetaCommand::SetStalledMarkers(markers) => {
                restored::set_stalled_markers(&mut change, markers);
                done(Ok(()))
            }
            MetaCommand::RecordUnknownTransactions { broker, partitions } => {
                restored::record_unknown_transactions(&mut change, *broker, partitions);
                done(Ok(()))
            }
            MetaCommand::ChangeTiers { broker, changes } => {
                or_error(tiering::change_tiers(&mut change, *broker, changes))
            }
            MetaCommand::RenewStoreClaim(renewal) => {
                tiering::renew_claim(&mut change, *renewal);
                done(Ok(()))
            }
            MetaCommand::RestoreTopic(restore) => {
                Response::Topics(vec![deleted_topics::restore(&mut change, restore)])
            }
            MetaCommand::ChangeBackup(wanted) => done(backup::apply(&mut change, wanted)),
            MetaCommand::ChangeMirror {
                name,
                change: wanted,
            } => done(mirror::apply(&mut change, name, wanted)),
            MetaCommand::AddMirroredTopics { name, topics } => Response::Done(
                topics
                    .iter()
                    .map(|new| mirror::add_topic(&mut change, name, new))
                    .collect(),
            ),
            MetaCommand::ReverseTopic { name, reversal } => {
                let mut allowed = Ok(());
                if change.image.feature_level >= Level::GUARDED_RESTORES {
                    let action = protection::REVERSAL;
                    allowed = protection::check_unprotected(change.image, reversal.topic, action);
                }
                done(allowed.and_then(|()| mirror::reverse(&mut change, name, reversal)))
            }
            MetaCommand::ChangeStorage(wanted) => done(storage_health::apply(&mut change, *wanted)),
            MetaCommand::CreateAcls(acls) => {
                Response::Done(security::create_acls(&mut change, acls))
            }
            MetaCommand::DeleteAcls(filters) => {
                Response::AclsDeleted(security::delete_acls(&mut change, filters))
            }
            MetaCommand::AlterUsers(changes) => Response::Done(
                changes
                    .iter()
                    .map(|one| security::alter_user(&mut change, one))
                    .collect(),
            ),
            MetaCommand::AlterQuotas(changes) => Response::Done(
                changes
                    .iter()
                    .map(|one| security::alter_quotas(&mut change, one))
                    .collect(),
            ),
            MetaCommand::SetEndpoints { broker, endpoints } => {
                done(security::set_endpoints(&mut change, *broker, endpoints))
            }
            MetaCommand::FenceBrokers(all) => {
                brokers::fence_together(&mut change, all);
                done(Ok(()))
            }
            MetaCommand::AvoidBrokers(all) => {
                change.unpublished.avoided.clone_from(all);
                done(Ok(()))
            }
        };
        short_topics::review(&mut change);
        erased::finish_command(&mut change);
        let events = change.events;
        (response, events)
    }

    fn begin_change(&mut self, at: Position) -> Change<'_> {
        Change {
            at,
            rules: Rules::of(self.image.feature_level),
            image: &mut self.image,
            digest: &mut self.digest,
            partition_count: &mut self.partition_count,
            elections: &mut self.elections,
            unpublished: &mut self.unpublished,
            integrity: &mut self.integrity,
            security_bytes: &mut self.security_bytes,
            departures: Vec::new(),
            events: Vec::new(),
        }
    }

    /// What a command would answer, without its taking place.
    pub fn validate(&self, command: &MetaCommand) -> Response {
        let mut copy = self.clone();
        let at = Position {
            term: self.image.term,
            index: self.image.index + 1,
        };
        copy.apply(at, command).0
    }
}

/// A change under way: each event takes effect on the image as it is recorded, so later steps see earlier ones.
struct Change<'a> {
    at: Position,
    rules: &'static Rules,
    image: &'a mut MetadataImage,
    digest: &'a mut u64,
    partition_count: &'a mut usize,
    elections: &'a mut Elections,
    unpublished: &'a mut Unpublished,
    integrity: &'a mut Integrity,
    security_bytes: &'a mut SecurityBytes,
    /// The topics that have left one of the image's lists, with their names.
    departures: Vec<(TopicId, String)>,
    events: Vec<MetadataEvent>,
}

impl Change<'_> {
    fn push(&mut self, event: MetadataEvent) {
        self.departures
            .extend(erased::departure(self.image, &event));
        let before = self.partitions_touched_by(&event);
        let growth = self.image.apply(self.at, std::slice::from_ref(&event));
        let after = self.partitions_touched_by(&event);
        *self.digest = self.digest.wrapping_add(growth);
        *self.partition_count = *self.partition_count + after - before;
        self.events.push(event);
    }

    fn partition(&self, place: (TopicId, u32)) -> Option<Partition> {
        let record = partition(self.image, place)?;
        Some(Partition::of(
            record,
            place,
            self.unpublished,
            self.integrity,
        ))
    }

    fn uses_recovery_rule(&self) -> bool {
        self.image.feature_level >= Level::RECOVERY
    }

    /// Whoever was a replica may hear late that it is none any more, and deletes its files only then. What it has must not count when it is one
    /// again by that time: followers say what they have in leader epochs that they know of.
    fn push_partition(&mut self, place: (TopicId, u32), changed: Partition) {
        let Partition {
            mut record,
            reserve,
            integrity,
            mut recovery,
            adding: _,
            final_log,
        } = changed;
        let taken_out = partition(self.image, place).is_some_and(|known| {
            let stay = |id| record.replicas.contains(id);
            known.leader_epoch == record.leader_epoch && !known.replicas.iter().all(stay)
        });
        if self.rules.removal_begins_epoch && taken_out {
            record.leader_epoch.0 += 1;
        }
        if let Some(before) = partition(self.image, place) {
            recovery::note_continuation(before, &record, &mut recovery);
        }
        if final_log.is_some_and(|it| record.leader_epoch.0 > it.end.epoch.0 + 1) {
            self.integrity.final_logs.remove(&place);
        }
        self.unpublished.keep(place, reserve);
        self.integrity.store(place, integrity);
        self.integrity.store_recovery(place, recovery);
        let (topic, partition) = place;
        self.push(MetadataEvent::PartitionChanged {
            topic,
            partition,
            record,
        });
        replica_state::publish(self, place);
    }

    /// How many partitions the topic has that an event makes longer, makes or removes; 0 for other events.
    fn partitions_touched_by(&self, event: &MetadataEvent) -> usize {
        let topic = match event {
            MetadataEvent::TopicCreated(topic) => &topic.id,
            MetadataEvent::TopicDeleted(topic) => topic,
            MetadataEvent::PartitionsAdded { topic, .. } => topic,
            MetadataEvent::ClusterIdSet(_)
            | MetadataEvent::BrokerChanged(_)
            | MetadataEvent::BrokerRemoved(_)
            | MetadataEvent::PartitionChanged { .. }
            | MetadataEvent::TopicConfigsChanged { .. }
            | MetadataEvent::DefaultMinIsrSet { .. }
            | MetadataEvent::WantedFactorSet { .. }
            | MetadataEvent::RestoreChanged(_)
            | MetadataEvent::BrokerConfigsChanged { .. }
            | MetadataEvent::CoordinatorChanged { .. }
            | MetadataEvent::NextProducerId(_)
            | MetadataEvent::FeatureLevelSet(_)
            | MetadataEvent::AclsChanged { .. }
            | MetadataEvent::UserChanged { .. }
            | MetadataEvent::QuotasChanged { .. }
            | MetadataEvent::EndpointsChanged { .. }
            | MetadataEvent::ReplicaStateChanged { .. }
            | MetadataEvent::StoreClaimsChanged(_)
            | MetadataEvent::BackupChanged(_)
            | MetadataEvent::DeletedTopicChanged { .. }
            | MetadataEvent::RetainedTopicChanged { .. }
            | MetadataEvent::DeletionChanged { .. }
            | MetadataEvent::SuccessionChanged { .. }
            | MetadataEvent::UndeletionChanged { .. }
            | MetadataEvent::ManualTopicSet { .. }
            | MetadataEvent::ErasedTopicChanged { .. }
            | MetadataEvent::MirrorChanged { .. }
            | MetadataEvent::MirroredTopicChanged { .. }
            | MetadataEvent::GroupConfigsChanged { .. } => return 0,
        };
        let topic = self.image.topics.get(topic);
        topic.map_or(0, |topic| topic.partitions.len())
    }
}

fn partition(image: &MetadataImage, place: (TopicId, u32)) -> Option<&PartitionRecord> {
    let topic = image.topics.get(&place.0)?;
    topic.partitions.get(place.1 as usize)
}

/// Repeated, it changes nothing. It is never lowered, because what was written since could not be read any more.
fn raise(change: &mut Change, level: Level) -> Result<(), ControlError> {
    let current = change.image.feature_level;
    if level == current {
        return Ok(());
    }
    if level < current {
        return Err(ControlError::UnsupportedLevel(format!(
            "the feature level is {current} and cannot be lowered"
        )));
    }
    let mut brokers = change.image.brokers.values();
    if let Some(other) = brokers.find(|broker| !broker.levels.contain(level)) {
        return Err(ControlError::UnsupportedLevel(format!(
            "broker {} supports feature levels {}, not {level}",
            other.id, other.levels
        )));
    }
    change.push(MetadataEvent::FeatureLevelSet(level));
    if !change.rules.tracks_integrity && Rules::of(level).tracks_integrity {
        reports::begin(change);
    }
    replica_state::publish_all(change);
    for topic in change.unpublished.manual_topics.clone() {
        balancing::publish_manual(change, topic);
    }
    if current < Level::GUARDED_RESTORES && level >= Level::GUARDED_RESTORES {
        for topic in Vec::from_iter(change.image.restorable_topics().map(|it| it.0)) {
            deleted_topics::note_deletion(change, topic, &Deleter::default());
        }
    }
    if current < Level::BALANCING && level >= Level::BALANCING {
        balancing::note_upgrade(change);
    }
    if current < Level::RECOVERY && change.uses_recovery_rule() {
        election::settle_leaderless(change);
    }
    if current < Level::INCOMING_REPLICAS && level >= Level::INCOMING_REPLICAS {
        reassignment::settle_all(change);
    }
    Ok(())
}

fn or_error(result: Result<Response, ControlError>) -> Response {
    result.unwrap_or_else(Response::Error)
}

fn done(result: Result<(), ControlError>) -> Response {
    or_error(result.map(|()| Response::Done(vec![Ok(())])))
}

#[cfg(test)]
mod tests;
