//! Answers to brokers and operators, one function per request.

use crate::admission;
use crate::command::{
    Commit, GroupClaim, GroupDeletion, MetaCommand, OffsetsCommand, PLAIN_COMMAND_BYTES_MAX,
    RegisteredBroker,
};
use crate::levels;
use crate::limits::{GROUP_PAGE_BYTES, GROUPS_PER_ANSWER_MAX, IN_SYNC_CHANGES_PER_COMMAND};
use crate::meta::MetaState;
use crate::node::Node;
use crate::proposal;
use crate::quorum;
use crate::replica_reports;
use crate::security_requests;
use crate::transaction_requests::{self, propose_offsets};
use control_api::frame::{FRAME_BYTES_MAX, META_GROUP, OFFSETS_GROUP};
use control_api::groups::parts::PageStart;
use control_api::groups::{
    GroupAction, GroupChange, GroupSummaries, GroupSummary, StoredGroup, StoredMembers,
};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::{Level, Levels};
use control_api::message::{
    BrokerHeartbeat, BrokerRegistration, ConfigChange, ControlError, NewTopic, NodeStatus,
    OffsetCommit, OffsetSelection, Request, Response,
};
use control_api::partitions::InSyncChange;
use control_api::security::SecurityImage;
use std::collections::BTreeMap;
use tracing::{error, info, warn};

type Answer = Result<Response, ControlError>;

pub(crate) async fn answer(node: &Node, request: Request) -> Response {
    let answer = match request {
        Request::RegisterBroker(registration) => register(node, registration).await,
        Request::Heartbeat(heartbeat) => beat(node, heartbeat).await,
        Request::CreateTopics {
            topics,
            validate_only,
        } => {
            let answer = create_topics(node, topics, validate_only).await;
            log_topics(&answer, "topic created", validate_only);
            answer
        }
        Request::DeleteTopics { topics } => {
            let answer = node.change(MetaCommand::DeleteTopics(topics), false).await;
            log_topics(&answer, "topic deleted", false);
            answer
        }
        Request::CreatePartitions {
            topics,
            validate_only,
        } => {
            let answer = node
                .change(MetaCommand::CreatePartitions(topics), validate_only)
                .await;
            log_topics(&answer, "partitions added", validate_only);
            answer
        }
        Request::AlterConfigs {
            changes,
            validate_only,
        } => alter_configs(node, changes, validate_only).await,
        Request::AllocateProducerIds { broker, epoch } => {
            let broker = RegisteredBroker { id: broker, epoch };
            node.change(MetaCommand::AllocateProducerIds(broker), false)
                .await
        }
        Request::CommitOffsets { commits } => commit_offsets(node, commits).await,
        Request::FetchOffsets { group, which } => fetch_offsets(node, &group, &which).await,
        Request::DeleteOffsets {
            group,
            coordinator_epoch,
            partitions,
        } => {
            let command = OffsetsCommand::DeleteOffsets {
                group,
                coordinator_epoch,
                partitions,
            };
            propose_offsets(node, &command).await
        }
        Request::DeleteGroups { groups } => delete_groups(node, groups).await,
        Request::ClaimCoordinators(claims) => {
            propose_offsets(node, &OffsetsCommand::ClaimCoordinators(claims)).await
        }
        Request::LoadGroups { shards, after } => load_groups(node, &shards, after.as_deref()).await,
        Request::LoadGroupPage { shards, start } => load_group_page(node, &shards, &start).await,
        Request::ChangeGroups(changes) => change_groups(node, changes).await,
        Request::ReportLogEnds(ends) => node.offsets.require_leader().map(|_| {
            node.log_ends.hear(&ends);
            Response::Done(vec![Ok(())])
        }),
        Request::ListGroups { after } => list_groups(node, after.as_deref()).await,
        Request::FindGroups { groups } => find_groups(node, &groups).await,
        Request::SummarizeGroups { groups } => summarize_groups(node, &groups).await,
        Request::DescribeSettings => (node.meta.require_leader())
            .map(|_| Response::Settings(crate::settings::kafka_settings(&node.config))),
        Request::Status => Ok(Response::Status(Box::new(status(node)))),
        Request::RaiseFeatureLevel {
            level,
            validate_only,
        } => levels::raise(node, level, validate_only).await,
        Request::UnregisterBroker { broker } => unregister(node, broker).await,
        Request::AlterPartitions { broker, changes } => {
            alter_partitions(node, broker, changes).await
        }
        Request::PartitionsFailed { broker, partitions } => {
            partitions_failed(node, broker, partitions).await
        }
        Request::ReportDiskGeneration { broker, generation } => {
            replica_reports::disk_generation(node, broker, generation).await
        }
        Request::ReportReplicas(reports) => replica_reports::replicas(node, reports).await,
        Request::DescribeStorage => replica_reports::describe_storage(node).await,
        Request::ChangeStorage(change) => replica_reports::change_storage(node, change).await,
        Request::DescribeReplicaHealth(places) => replica_reports::describe(node, places).await,
        Request::ElectLeaders {
            partitions,
            unclean,
        } => {
            let command = MetaCommand::ElectLeaders {
                partitions,
                unclean,
            };
            node.change(command, false).await
        }
        Request::ReassignPartitions { partitions } => {
            let command = MetaCommand::ReassignPartitions(partitions);
            node.change(command, false).await
        }
        Request::ListReassignments => {
            let read = node.meta.read_barrier().await;
            let list = || node.meta.shared.read(MetaState::reassignments);
            read.map(|()| Response::Reassignments(list()))
        }
        Request::FindEligibleReplicas(places) => {
            let read = node.meta.read_barrier().await;
            let find = |state: &MetaState| {
                let eligible = places
                    .iter()
                    .map(|(topic, number)| state.eligible(*topic, *number));
                eligible.map(<[BrokerId]>::to_vec).collect()
            };
            read.map(|()| Response::EligibleReplicas(node.meta.shared.read(find)))
        }
        Request::MetadataIndex => {
            let read = node.meta.read_barrier().await;
            read.map(|()| Response::MetadataIndex(*node.meta.shared.applied().borrow()))
        }
        Request::Barrier { group } => {
            let read = match group {
                META_GROUP => node.meta.read_barrier().await,
                OFFSETS_GROUP => node.offsets.read_barrier().await,
                _ => Err(no_group(group)),
            };
            read.map(|()| Response::Done(vec![Ok(())]))
        }
        Request::DescribeQuorum { group, by_leader } => describe_quorum(node, group, by_leader),
        Request::ChangeQuorum { group, change } => match group {
            META_GROUP => quorum::change::change(node, &node.meta, change).await,
            OFFSETS_GROUP => quorum::change::change(node, &node.offsets, change).await,
            _ => Err(no_group(group)),
        },
        Request::CreateAcls(acls) => security_requests::create_acls(node, acls).await,
        Request::DeleteAcls(filters) => security_requests::delete_acls(node, filters).await,
        Request::AlterUsers(changes) => security_requests::alter_users(node, changes).await,
        Request::AlterQuotas {
            changes,
            validate_only,
        } => security_requests::alter_quotas(node, changes, validate_only).await,
        Request::SetEndpoints { broker, endpoints } => {
            security_requests::set_endpoints(node, broker, endpoints).await
        }
        Request::DescribeSecurity { linearizable } => {
            security_requests::describe(node, linearizable).await
        }
        Request::ChangeTransactions(changes) => transaction_requests::change(node, changes).await,
        Request::LoadTransactions { shards, after } => {
            transaction_requests::load(node, shards, after).await
        }
        Request::ResolveTransactions(entries) => {
            transaction_requests::resolve(node, &entries).await
        }
        Request::FetchStableOffsets { group, which } => {
            transaction_requests::fetch_stable(node, &group, &which).await
        }
        Request::SummarizeTransactions => transaction_requests::summarize(node).await,
        Request::WatchMetadata { .. } => Err(ControlError::InvalidRequest(
            "a metadata stream needs a dedicated connection".to_owned(),
        )),
    };
    answer.unwrap_or_else(Response::Error)
}

async fn create_topics(node: &Node, topics: Vec<NewTopic>, validate_only: bool) -> Answer {
    node.meta.require_leader()?;
    let settle = |state: &MetaState| proposal::topics(state.image(), topics);
    let (topics, refused) = node.meta.shared.read(settle);
    let answers = match topics.is_empty() {
        true => Vec::new(),
        false => match node
            .change(MetaCommand::CreateTopics(topics), validate_only)
            .await?
        {
            Response::Topics(answers) => answers,
            other => return Ok(other),
        },
    };
    Ok(Response::Topics(proposal::weave(answers, refused)))
}

async fn alter_configs(node: &Node, changes: Vec<ConfigChange>, validate_only: bool) -> Answer {
    node.meta.require_leader()?;
    let settle = |state: &MetaState| proposal::config_changes(state.image(), changes);
    let (changes, list_defaults, refused) = node.meta.shared.read(settle);
    let answers = match changes.is_empty() {
        true => Vec::new(),
        false => {
            let command = MetaCommand::AlterConfigs {
                changes,
                list_defaults,
            };
            match node.change(command, validate_only).await? {
                Response::Done(answers) => answers,
                other => return Ok(other),
            }
        }
    };
    Ok(Response::Done(proposal::weave(answers, refused)))
}

async fn register(node: &Node, registration: BrokerRegistration) -> Answer {
    let term = node.meta.require_leader()?;
    let (id, incarnation) = (registration.id, registration.incarnation);
    let wanted = node.meta.shared.read(|state| {
        let (mut sessions, now) = (node.sessions(), node.now());
        sessions.lead(term, state.image(), now);
        sessions.register(&registration, now)
    })?;
    let known_disk = node.meta.shared.read(|state| state.disk(id));
    let response = node.change(wanted, false).await?;
    if let Response::Registered { epoch, .. } = &response {
        node.sessions().renew(id, *epoch, incarnation, node.now());
        if let (Some(known), Some(disk)) = (known_disk, registration.disk)
            && known != disk.id
        {
            warn_of_another_disk(node, id);
        }
        let address = format!("{}:{}", registration.host, registration.port);
        info!(broker = id.0, epoch = epoch.0, address, "broker registered");
    }
    Ok(response)
}

/// What its replicas had is copied from others again, where there are others.
fn warn_of_another_disk(node: &Node, id: BrokerId) {
    let lost = node.meta.shared.read(|state| {
        let topics = state.image().topics.values();
        let records = topics.flat_map(|topic| &topic.partitions);
        records.filter(|record| record.replicas == [id]).count()
    });
    match lost {
        0 => warn!(
            broker = id.0,
            "broker registered with a different disk; its replicas catch up from their leaders, except where the old disk \
             held the last complete replica"
        ),
        lost => error!(
            broker = id.0,
            partitions = lost,
            "broker registered with a different disk and held the only replica of some partitions; they continue with the \
             data on the new disk, so records may be lost"
        ),
    }
}

/// A new leader takes every broker that is in service for alive at first, so none is forgotten that it has not waited for.
async fn unregister(node: &Node, id: BrokerId) -> Answer {
    let term = node.meta.require_leader()?;
    let wanted = node.meta.shared.read(|state| {
        let (mut sessions, now) = (node.sessions(), node.now());
        sessions.lead(term, state.image(), now);
        sessions.unregister(id, state.image(), now)
    })?;
    let answer = node.change(wanted, false).await?;
    node.sessions().end(id);
    info!(broker = id.0, "broker unregistered");
    Ok(answer)
}

async fn alter_partitions(
    node: &Node,
    broker: RegisteredBroker,
    changes: Vec<InSyncChange>,
) -> Answer {
    let mut results = Vec::with_capacity(changes.len());
    for changes in changes.chunks(IN_SYNC_CHANGES_PER_COMMAND) {
        let changes = changes.to_vec();
        let command = MetaCommand::AlterPartitions { broker, changes };
        match node.change(command, false).await? {
            Response::PartitionsAltered(altered) => results.extend(altered),
            other => return Ok(other),
        }
    }
    Ok(Response::PartitionsAltered(results))
}

async fn partitions_failed(
    node: &Node,
    broker: RegisteredBroker,
    partitions: Vec<(TopicId, u32)>,
) -> Answer {
    let count = partitions.len();
    for partitions in partitions.chunks(IN_SYNC_CHANGES_PER_COMMAND) {
        let partitions = partitions.to_vec();
        let command = MetaCommand::PartitionsFailed { broker, partitions };
        node.change(command, false).await?;
    }
    warn!(
        broker = broker.id.0,
        partitions = count,
        "broker reported failed partition logs; leadership moves to other replicas where possible"
    );
    Ok(Response::Done(vec![Ok(())]))
}

/// Renews the session and proposes what the heartbeat asks for: to be unfenced, to shut down, to be gone.
async fn beat(node: &Node, beat: BrokerHeartbeat) -> Answer {
    let term = node.meta.require_leader()?;
    let wanted = node.meta.shared.read(|state| {
        let (mut sessions, now) = (node.sessions(), node.now());
        sessions.lead(term, state.image(), now);
        sessions.beat(&beat, state.image(), now)
    })?;
    if let Some(command) = wanted {
        let what = match command {
            MetaCommand::FenceBroker(_) => "broker completed controlled shutdown",
            MetaCommand::ShutDownBroker(_) => "broker is shutting down",
            _ => "broker unfenced",
        };
        node.change(command, false).await?;
        info!(broker = beat.id.0, epoch = beat.epoch.0, "{what}");
        if beat.goodbye {
            node.metrics.fences.with_label_values(&["left"]).inc();
        }
    }
    if beat.goodbye {
        node.sessions().end(beat.id);
    }
    node.meta.shared.read(|state| {
        let image = state.image();
        let record = image
            .brokers
            .get(&beat.id)
            .ok_or(ControlError::UnknownBroker)?;
        Ok(Response::Heartbeat {
            fenced: record.fenced,
            // What another broker can take over has moved by the time that this is committed.
            may_shut_down: record.shutting_down || record.fenced,
            metadata_index: image.index,
            lease_ms: u32::try_from(node.config.times.session.as_millis() / 2).unwrap_or(u32::MAX),
        })
    })
}

/// Commits are proposed a bounded number of bytes at a time; each group's name and claim is written once per proposal.
async fn commit_offsets(node: &Node, commits: Vec<OffsetCommit>) -> Answer {
    let mut results = Vec::with_capacity(commits.len());
    for commits in split(commits) {
        let count = commits.len() as u64;
        match propose_offsets(node, &commits_command(commits)).await? {
            Response::Done(done) => {
                node.metrics.count_refused_commits(&done);
                results.extend(done);
            }
            other => warn!(?other, "unexpected response to an offset commit"),
        }
        node.metrics.offset_commits.inc_by(count);
    }
    Ok(Response::Done(results))
}

fn split(commits: Vec<OffsetCommit>) -> Vec<Vec<OffsetCommit>> {
    // An archived commit takes about a hundred bytes beside its strings.
    const FIXED_BYTES: usize = 128;
    let mut parts: Vec<Vec<OffsetCommit>> = Vec::new();
    let mut room = 0;
    for commit in commits {
        let bytes = FIXED_BYTES + commit.group.len() + commit.metadata.len();
        match parts.last_mut().filter(|_| bytes <= room) {
            Some(part) => part.push(commit),
            None => {
                parts.push(vec![commit]);
                room = PLAIN_COMMAND_BYTES_MAX / 2;
            }
        }
        room = room.saturating_sub(bytes);
    }
    parts
}

fn commits_command(commits: Vec<OffsetCommit>) -> OffsetsCommand {
    let mut claims: BTreeMap<GroupClaim, u32> = BTreeMap::new();
    let mut groups = Vec::new();
    let commits = commits.into_iter().map(|commit| {
        let claim = GroupClaim {
            group: commit.group,
            coordinator_epoch: commit.coordinator_epoch,
            generation: commit.generation,
        };
        let next = u32::try_from(groups.len()).expect("bounded by the bytes of one command");
        let position = *claims.entry(claim.clone()).or_insert(next);
        if position == next {
            groups.push(claim);
        }
        Commit {
            claim: position,
            topic: commit.topic,
            partition: commit.partition,
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            metadata: commit.metadata,
            timestamp_ms: commit.timestamp_ms,
            retention_ms: commit.retention_ms,
        }
    });
    let commits = commits.collect();
    OffsetsCommand::Commit { groups, commits }
}

async fn fetch_offsets(node: &Node, group: &str, which: &OffsetSelection) -> Answer {
    node.offsets.read_barrier().await?;
    Ok(Response::Offsets(
        node.offsets.shared.read(|state| state.fetch(group, which)),
    ))
}

async fn delete_groups(node: &Node, groups: Vec<(String, i32)>) -> Answer {
    let deletions = groups
        .into_iter()
        .map(|(group, coordinator_epoch)| GroupDeletion {
            group,
            coordinator_epoch,
        });
    let command = OffsetsCommand::DeleteGroups(deletions.collect());
    propose_offsets(node, &command).await
}

async fn list_groups(node: &Node, after: Option<&str>) -> Answer {
    node.offsets.read_barrier().await?;
    let mut bytes = 0;
    let has_room = |group: &GroupSummary| {
        let had_room = bytes < PLAIN_COMMAND_BYTES_MAX;
        bytes += group.name.len() + group.protocol_type.as_ref().map_or(0, String::len);
        had_room
    };
    Ok(node.offsets.shared.read(|state| {
        let groups = state.groups_after(after).take(GROUPS_PER_ANSWER_MAX);
        Response::Groups(GroupSummaries(groups.take_while(has_room).collect()))
    }))
}

async fn load_groups(node: &Node, shards: &[u32], after: Option<&str>) -> Answer {
    node.offsets.read_barrier().await?;
    let mut bytes = 0;
    // At least one, so that the next question goes on behind it.
    let has_room = |group: &StoredGroup| {
        let had_room = bytes < PLAIN_COMMAND_BYTES_MAX;
        bytes += group.name.len() + group.members.bytes();
        had_room
    };
    Ok(node.offsets.shared.read(|state| {
        let groups = state
            .stored_groups(shards, after)
            .take(GROUPS_PER_ANSWER_MAX);
        let mut groups: Vec<StoredGroup> = groups.take_while(has_room).collect();
        if state.feature_level() >= Level::SECTIONS {
            groups.iter_mut().for_each(fit_into_frame);
        }
        Response::StoredGroups(groups)
    }))
}

/// Leaves out the subscriptions of a group that no response could hold. From feature level 9 on coordinators load pages, and only
/// `groups describe`, which shows no subscriptions, loads whole groups.
fn fit_into_frame(group: &mut StoredGroup) {
    if group.members.bytes() + 2 * PLAIN_COMMAND_BYTES_MAX < FRAME_BYTES_MAX {
        return;
    }
    match &mut group.members {
        StoredMembers::Classic(generation) => {
            let members = generation.members.iter_mut();
            members.for_each(|member| member.metadata = Default::default());
        }
        StoredMembers::Consumer(consumers) => {
            let members = consumers.members.iter_mut();
            members.for_each(|member| member.topics = Default::default());
        }
    }
}

async fn load_group_page(node: &Node, shards: &[u32], start: &PageStart) -> Answer {
    node.offsets.read_barrier().await?;
    let shared = &node.offsets.shared;
    let page = shared.read(|state| state.group_page(shards, start, GROUP_PAGE_BYTES));
    Ok(Response::GroupPage(page))
}

async fn change_groups(node: &Node, changes: Vec<GroupChange>) -> Answer {
    let (changes, refused) = node.offsets.shared.read(|state| {
        let admit = |change| admission::admit(state, change, node.config.memory_bytes);
        proposal::sort(changes.into_iter().map(admit))
    });
    let committed = changes.iter().map(|change| match &change.action {
        GroupAction::Commit(offsets) => offsets.len() as u64,
        GroupAction::Stage(staged) => staged.offsets.len() as u64,
        GroupAction::Complete(_)
        | GroupAction::ChangeConsumers(_)
        | GroupAction::AmendGeneration(_)
        | GroupAction::UpdateConsumers(_)
        | GroupAction::DeleteOffsets(_)
        | GroupAction::Delete => 0,
    });
    let committed = committed.sum();
    let mut answer = match propose_offsets(node, &OffsetsCommand::ChangeGroups(changes)).await {
        // Brokers go by the feature level of `meta`, which `offsets` reaches a moment later.
        Err(ControlError::UnsupportedVersion) => return Err(ControlError::Unavailable),
        answer => answer?,
    };
    if let Response::Done(done) = &mut answer {
        *done = proposal::weave(std::mem::take(done), refused);
        node.metrics.count_refused_commits(done);
    }
    node.metrics.offset_commits.inc_by(committed);
    Ok(answer)
}

async fn find_groups(node: &Node, groups: &[String]) -> Answer {
    node.offsets.read_barrier().await?;
    Ok(node.offsets.shared.read(|state| {
        let known = groups.iter().map(|group| match state.knows(group) {
            true => Ok(()),
            false => Err(ControlError::UnknownGroup),
        });
        Response::Done(known.collect())
    }))
}

async fn summarize_groups(node: &Node, groups: &[String]) -> Answer {
    node.offsets.read_barrier().await?;
    let mut bytes = 0;
    // Nobody has protocol types so long that they fill an answer, but to have it filled.
    let short = |group: GroupSummary| {
        bytes += group.protocol_type.as_ref().map_or(0, String::len);
        GroupSummary {
            protocol_type: group
                .protocol_type
                .filter(|_| bytes < PLAIN_COMMAND_BYTES_MAX),
            ..group
        }
    };
    Ok(node.offsets.shared.read(|state| {
        let known = groups.iter().filter_map(|group| state.summary(group));
        Response::Groups(GroupSummaries(known.map(short).collect()))
    }))
}

fn describe_quorum(node: &Node, group: u8, by_leader: bool) -> Answer {
    let (leads, quorum) = match group {
        META_GROUP => (node.meta.require_leader(), node.meta.quorum()),
        OFFSETS_GROUP => (node.offsets.require_leader(), node.offsets.quorum()),
        _ => return Err(no_group(group)),
    };
    if by_leader {
        leads?;
    }
    Ok(Response::Quorum(quorum))
}

fn no_group(group: u8) -> ControlError {
    ControlError::InvalidRequest(format!("unknown Raft group {group}"))
}

fn status(node: &Node) -> NodeStatus {
    NodeStatus {
        node: node.config.id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        groups: vec![node.meta.status(), node.offsets.status()],
        image: MetadataImage {
            security: SecurityImage::default(),
            ..node.meta.shared.read(|state| state.image().clone())
        },
        feature_level: node.meta.shared.read(|state| state.feature_level()),
        levels: Levels::supported(),
        last_beats_ms: match node.meta.led_term() {
            Some(_) => node.sessions().silences_ms(node.now()),
            None => Vec::new(),
        },
        offset_groups: node.offsets.shared.read(|state| state.group_count() as u64),
        committed_offsets: node
            .offsets
            .shared
            .read(|state| state.offset_count() as u64),
    }
}

fn log_topics(answer: &Answer, what: &str, validate_only: bool) {
    let Ok(Response::Topics(topics)) = answer else {
        return;
    };
    for topic in topics.iter().flatten().filter(|_| !validate_only) {
        info!(topic = topic.name, id = %topic.id, partitions = topic.partitions.len(), "{what}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(group: &str, offset: i64, metadata_bytes: usize) -> OffsetCommit {
        OffsetCommit {
            group: group.into(),
            topic: TopicId([1; 16]),
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata: "m".repeat(metadata_bytes),
            timestamp_ms: 0,
            coordinator_epoch: 1,
            generation: -1,
            retention_ms: -1,
        }
    }

    #[test]
    fn commits_are_split_in_order_into_commands_that_may_be_proposed() {
        let commits: Vec<_> = (0..2_000)
            .map(|offset| commit("g", offset, 1_000))
            .collect();
        let parts = split(commits.clone());
        assert!(parts.len() > 1);
        assert_eq!(parts.concat(), commits);
        for part in parts {
            let bytes = control_api::codec::encode(&commits_command(part));
            assert!(bytes.len() <= PLAIN_COMMAND_BYTES_MAX, "{}", bytes.len());
        }
    }

    #[test]
    fn a_command_names_each_group_once() {
        let commits = vec![commit("a", 1, 0), commit("b", 2, 0), commit("a", 3, 0)];
        let OffsetsCommand::Commit { groups, commits } = commits_command(commits) else {
            panic!("commits make a commit command")
        };
        assert_eq!(groups.len(), 2);
        assert_eq!(
            commits
                .iter()
                .map(|commit| commit.claim)
                .collect::<Vec<_>>(),
            [0, 1, 0]
        );
    }
}
