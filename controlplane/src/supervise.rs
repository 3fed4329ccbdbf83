//! The tasks that a node runs beside answering: fencing silent brokers, taking snapshots, clearing up, reporting.

use crate::admission;
use crate::clock::wall_clock_ms;
use crate::command::{Expiry, MetaCommand, OffsetsCommand, RegisteredBroker};
use crate::group::Group;
use crate::handlers::Handlers;
use crate::limits::{
    CLOCK_GRACE, ELECTIONS_PER_COMMAND, LOG_ENTRIES_MAX, MEMORY_BYTES_PER_LOG_ENTRY,
};
use crate::meta::led_by_another;
use crate::node::Node;
use crate::offsets::OffsetsState;
use crate::quorum::change;
use crate::quorum::levels;
use crate::raft::log::FILE_BYTES as LOG_FILE_BYTES;
use crate::raft::machine::Machine;
use crate::raft::member::node_of;
use crate::raft::{LogId, Raft, group_name};
use control_api::calls::{MetadataIndex, ReportClock};
use control_api::clock::SKEW_MS_MAX;
use control_api::image::MetadataImage;
use control_api::level::Level;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use process_support::printable::Printable;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// How often an elected leader checks whether it has applied the log and has a majority.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const BALANCE_PAUSE_MIN: Duration = Duration::from_millis(250);
const BALANCE_PAUSE_MAX: Duration = Duration::from_secs(10);
const SNAPSHOT_LOOK: Duration = Duration::from_millis(200);
const PRUNING_LOOK: Duration = Duration::from_millis(500);
const CLOCK_REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RESERVE_LOOK: Duration = Duration::from_secs(1);
const RESERVED_LOG_BYTES_MAX: u64 = 256 << 20;
const CLEAR_UP_LOOK: Duration = Duration::from_secs(2);
/// Offsets go at most so much later than they expire: a tenth of what they are kept for, but not more often looked for than is cheap.
const EXPIRY_LOOKS_PER_RETENTION: u32 = 10;
const EXPIRY_LOOK_MIN: Duration = Duration::from_millis(200);
const EXPIRY_LOOK_MAX: Duration = Duration::from_secs(60);
/// After a failed proposal; the next look would only fail again.
const FAILURE_PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn expiry_interval(retention: Duration) -> Duration {
    (retention / EXPIRY_LOOKS_PER_RETENTION).clamp(EXPIRY_LOOK_MIN, EXPIRY_LOOK_MAX)
}

/// Once the cluster has an id, no other cluster's processes are spoken to.
pub(crate) async fn learn_cluster_id(node: Arc<Node>) {
    let mut applied = node.meta.shared.applied();
    loop {
        let id = node
            .meta
            .shared
            .read(|state| state.image().cluster_id.clone());
        if !id.is_empty() {
            // Nobody else sets it.
            let _ = node.identity.cluster_id.set(id);
            return;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Reports this host's clock to the active controller, and takes the cluster's from the response.
pub(crate) async fn follow_clock(node: Arc<Node>) {
    let timeout = Duration::from_millis(SKEW_MS_MAX.unsigned_abs());
    loop {
        let level = node.meta.shared.read(|state| state.feature_level());
        if level >= Level::SAFE_DEFAULTS {
            let sent_ms = node.now_ms();
            let report = ReportClock {
                controller: node.config.id,
                clock_ms: wall_clock_ms().cast_signed(),
            };
            // Other tasks report a quorum without a leader.
            if let Ok(Some(bounds)) = node.client.call(report, timeout).await {
                node.cluster_clock.update(bounds, sent_ms, node.now_ms());
            }
        } else if level >= Level::FIRST && node.offsets.led_term().is_some() {
            // Only the leader of `offsets` expires anything. A controller that is still replaying
            // its log is no leader, and so does not fall back on its own clock.
            node.cluster_clock.follow_host();
        }
        sleep(CLOCK_REPORT_INTERVAL).await;
    }
}

/// Ends when the cluster is at a level at which brokers serve.
pub(crate) async fn raise_outdated_level(node: Arc<Node>) {
    let handlers = Handlers(Arc::clone(&node));
    while node.meta.shared.read(|state| state.feature_level()) < Level::SERVING_MIN {
        sleep(FAILURE_PAUSE).await;
        // A controller that does not lead gets an error. `status` names the processes that block it.
        let _ = handlers.raise_outdated_level().await;
    }
}

/// While this node leads `meta`: gives the cluster its id and fences brokers whose session ended.
pub(crate) async fn lead_brokers(node: Arc<Node>) {
    let mut server = node.meta.raft.server_metrics();
    loop {
        let Some(term) = node.meta.led_term() else {
            let elected = server.borrow_watched().state == ServerState::Leader;
            if elected {
                sleep(LEADER_POLL_INTERVAL).await;
            } else if server.changed().await.is_err() {
                return;
            }
            continue;
        };
        let now = node.now();
        let (named, dead, next_check) = node.meta.shared.read(|state| {
            let mut sessions = node.sessions();
            sessions.lead(term, state.image(), now);
            (
                !state.image().cluster_id.is_empty(),
                sessions.dead(state.image(), now),
                sessions.next_check(now),
            )
        });
        if !named {
            bootstrap(&node).await;
        }
        let level = node.meta.shared.read(|state| state.feature_level());
        let at_once = if level >= Level::PARTIAL_FAILURES {
            usize::MAX
        } else {
            1
        };
        for brokers in dead.chunks(at_once) {
            fence(&node, brokers).await;
        }
        tokio::select! {
            () = sleep(next_check.saturating_sub(node.now())) => {}
            () = node.broker_exited.notified() => {}
        }
    }
}

/// While this node leads `meta`: has brokers lead again what they led before they were away.
pub(crate) async fn balance_leaders(node: Arc<Node>) {
    let Some(pause) = node.config.leader_balance else {
        return;
    };
    loop {
        sleep(pause).await;
        if node.meta.led_term().is_none() {
            continue;
        }
        let away = node.meta.shared.read(|state| led_by_another(state.image()));
        // Leaders change a few at a time, so that no client finds all of them gone at once.
        for partitions in away.chunks(ELECTIONS_PER_COMMAND) {
            let command = MetaCommand::ElectLeaders {
                partitions: Some(partitions.to_vec()),
                unclean: false,
            };
            if node.meta.propose(&command).await.is_err() {
                break;
            }
            info!(
                partitions = partitions.len(),
                "moved leadership back to preferred replicas"
            );
            sleep(FAILURE_PAUSE).await;
        }
    }
}

/// While this node leads `meta`: moves replicas. Planning takes at most a tenth of a core, however large the cluster is.
pub(crate) async fn balance_replicas(node: Arc<Node>) {
    let handlers = Handlers(Arc::clone(&node));
    loop {
        let begun = node.now();
        // It fails only if this node does not lead or has no majority, which other tasks report.
        let _ = handlers.balance().await;
        let pause = node.now().saturating_sub(begun) * 9;
        sleep(pause.clamp(BALANCE_PAUSE_MIN, BALANCE_PAUSE_MAX)).await;
    }
}

/// While this node leads `meta`: saves the decisions that no partition has yet, within a tenth of a core.
pub(crate) async fn publish_stalled_markers(node: Arc<Node>) {
    let handlers = Handlers(Arc::clone(&node));
    loop {
        let begun = node.now();
        // What fails now is found again at the next look.
        let _ = handlers.publish_stalled_markers().await;
        let pause = node.now().saturating_sub(begun) * 9;
        sleep(pause.clamp(BALANCE_PAUSE_MIN, BALANCE_PAUSE_MAX)).await;
    }
}

async fn bootstrap(node: &Node) {
    let cluster_id = random_cluster_id();
    let command = MetaCommand::Bootstrap {
        cluster_id,
        feature_level: levels::first(node).await,
    };
    match node.meta.propose(&command).await {
        Ok(_) => {
            let id = node
                .meta
                .shared
                .read(|state| state.image().cluster_id.clone());
            info!(cluster = id, "cluster formed");
        }
        Err(_) => sleep(FAILURE_PAUSE).await,
    }
}

async fn fence(node: &Node, brokers: &[RegisteredBroker]) {
    let command = match brokers {
        [broker] => MetaCommand::FenceBroker(*broker),
        _ => MetaCommand::FenceBrokers(brokers.to_vec()),
    };
    if node.meta.propose(&command).await.is_err() {
        return sleep(FAILURE_PAUSE).await;
    }
    for broker in brokers {
        node.metrics.fences.with_label_values(&["silent"]).inc();
        warn!(
            broker = broker.id.0,
            epoch = broker.epoch.0,
            "broker fenced: no heartbeat within the session timeout, or its process exited"
        );
    }
}

/// While this node leads `meta`: ends the retention of deleted topics.
pub(crate) async fn expire_deleted_topics(node: Arc<Node>) {
    let handlers = Handlers(node);
    loop {
        sleep(CLEAR_UP_LOOK).await;
        // What fails now is found again at the next look.
        let _ = handlers.expire_deleted_topics().await;
    }
}

/// While this node leads `offsets`: removes what was committed for topics that are gone.
pub(crate) async fn forget_deleted_topics(node: Arc<Node>) {
    loop {
        sleep(CLEAR_UP_LOOK).await;
        if node.offsets.led_term().is_none() {
            continue;
        }
        let with_offsets = node.offsets.shared.read(|state| state.topics());
        let unknown_here = node.meta.shared.read(|state| {
            (with_offsets.iter()).any(|topic| !state.image().is_live_or_retained(*topic))
        });
        if !unknown_here {
            continue;
        }
        // This node's metadata may be behind: only what is missing at an index that the `meta` leader vouches for now was
        // deleted, because offsets are committed only for topics that exist.
        let Ok(index) = node.client.call(MetadataIndex, CLEAR_UP_LOOK).await else {
            continue;
        };
        let mut applied = node.meta.shared.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        if timeout(CLEAR_UP_LOOK, reached).await.is_err() {
            continue;
        }
        let deleted: Vec<_> = node.meta.shared.read(|state| {
            with_offsets
                .iter()
                .filter(|topic| !state.image().is_live_or_retained(**topic))
                .copied()
                .collect()
        });
        if deleted.is_empty() {
            continue;
        }
        let count = deleted.len();
        // What fails now is found again at the next look.
        if node
            .offsets
            .propose(&OffsetsCommand::ForgetTopics(deleted))
            .await
            .is_ok()
        {
            info!(
                topics = count,
                "removed the committed offsets of deleted topics"
            );
        }
    }
}

/// While this node leads `offsets`: removes what was committed long ago, and groups that have nothing left.
pub(crate) async fn expire_offsets(node: Arc<Node>) {
    let retention = node.config.offsets_retention;
    let pause = expiry_interval(retention);
    loop {
        sleep(pause).await;
        if node.offsets.led_term().is_none() {
            continue;
        }
        let expiry = Expiry {
            now_ms: node.clock().earliest_ms,
            retention_ms: i64::try_from(retention.as_millis()).unwrap_or(i64::MAX),
        };
        // A clone is cheap, and looking through it holds nothing up.
        let state = node.offsets.shared.read(OffsetsState::clone);
        let image = node.meta.shared.read(|state| state.image().clone());
        let find = move || expiry_commands(&state, expiry, &image);
        let mut removed = 0;
        for (command, offsets) in tokio::task::spawn_blocking(find).await.unwrap_or_default() {
            // What fails now is found again at the next look.
            if node.offsets.propose(&command).await.is_err() {
                break;
            }
            removed += offsets as u64;
            log_expiry(&command);
        }
        if removed > 0 {
            node.metrics.offsets_expired.inc_by(removed);
            info!(offsets = removed, "removed expired committed offsets");
        }
    }
}

fn log_expiry(command: &OffsetsCommand) {
    let log = |group: &str, offsets: usize| {
        info!(group = %Printable(group), offsets, "committed offsets have expired");
    };
    if let OffsetsCommand::ExpireOffsets { groups, .. } = command {
        let with_offsets = groups.iter().filter(|it| !it.partitions.is_empty());
        with_offsets.for_each(|it| log(&it.group, it.partitions.len()));
    } else if let OffsetsCommand::ExpireUnsubscribed(it) = command {
        log(&it.group, it.partitions.len());
    }
}

/// While this node leads `offsets`: removes packed transactional ids that have expired or do not fit.
pub(crate) async fn prune_ids(node: Arc<Node>) {
    let handlers = Handlers(Arc::clone(&node));
    let mut last_scan = node.now();
    loop {
        sleep(PRUNING_LOOK).await;
        let usage = node.offsets.shared.read(|state| state.packed_ids().usage());
        if usage.packed_ids == 0 || node.offsets.led_term().is_none() {
            continue;
        }
        let expiration_ms = handlers.id_expiration_ms();
        let expiration = Duration::from_millis(expiration_ms.unsigned_abs());
        let interval = expiry_interval(expiration);
        if handlers.has_too_many_ids() || node.now() >= last_scan + interval {
            let now_ms = node.clock().earliest_ms;
            let expired_before_ms = match node.now() >= expiration.min(CLOCK_GRACE) {
                true => now_ms - expiration_ms,
                false => i64::MIN,
            };
            // What fails now is found again by the next scan.
            let _ = handlers.prune_ids(expired_before_ms).await;
            last_scan = node.now();
        }
    }
}

/// Keeps enough disk space for both logs to grow until their next snapshot, and for those snapshots.
pub(crate) async fn keep_reserve(node: Arc<Node>) {
    let mut has_failed = false;
    loop {
        let wanted = |snapshot_bytes: u64| {
            let due_bytes = node.config.snapshot_log_bytes.min(RESERVED_LOG_BYTES_MAX);
            // Rounded, so that the file does not change with every snapshot.
            let snapshot_bytes = snapshot_bytes.next_multiple_of(1 << 20);
            LOG_FILE_BYTES as u64 + due_bytes.max(snapshot_bytes) + snapshot_bytes
        };
        let wanted_bytes = wanted(node.meta.shared.snapshot_bytes())
            + wanted(node.offsets.shared.snapshot_bytes());
        let reserve = Arc::clone(&node.reserve);
        let restored = tokio::task::spawn_blocking(move || reserve.restore(wanted_bytes)).await;
        let restored = restored.unwrap_or_else(|error| Err(error.into()));
        if let (Err(error), false) = (&restored, has_failed) {
            warn!(%error, "cannot keep the disk reserve");
        }
        has_failed = restored.is_err();
        sleep(RESERVE_LOOK).await;
    }
}

/// The commands that remove what has expired, each with the number of its offsets.
fn expiry_commands(
    state: &OffsetsState,
    expiry: Expiry,
    image: &MetadataImage,
) -> Vec<(OffsetsCommand, usize)> {
    let mut commands = Vec::new();
    for groups in state.expired(expiry) {
        let count = groups.iter().map(|group| group.partitions.len()).sum();
        commands.push((OffsetsCommand::ExpireOffsets { expiry, groups }, count));
    }
    if state.feature_level() >= Level::SECTIONS {
        for offsets in state.unsubscribed(expiry, image) {
            let count = offsets.partitions.len();
            commands.push((OffsetsCommand::ExpireUnsubscribed(offsets), count));
        }
    }
    commands
}

/// Takes a snapshot of a group once its log has grown enough.
pub(crate) async fn take_snapshots(node: Arc<Node>) {
    let (memory_bytes, mut was_over, mut had_room) = (node.config.memory_bytes, false, true);
    loop {
        let _ = timeout(SNAPSHOT_LOOK, node.reserve.released.notified()).await;
        let (needed_bytes, has_room) = (node.offsets.shared).read(|state| {
            (
                admission::memory_bytes(state),
                admission::has_room_for_groups(state, memory_bytes),
            )
        });
        if needed_bytes > memory_bytes && !was_over {
            warn!(
                needed_bytes,
                memory_bytes,
                "too many committed offsets and transactional ids for the memory; a snapshot may get this controller OOM-killed. Give it more, delete unused groups, or lower transactional.id.idle.max.bytes"
            );
        }
        if had_room && !has_room {
            warn!(
                "new consumer groups are refused; delete unused groups, or give the controllers more memory"
            );
        }
        (was_over, had_room) = (needed_bytes > memory_bytes, has_room);
        take_snapshot(&node, &node.meta).await;
        take_snapshot(&node, &node.offsets).await;
    }
}

async fn take_snapshot<M: Machine>(node: &Node, group: &Group<M>) {
    // A snapshot writes the whole state. Taken once the log behind the last one is as long as that, all of them together write
    // at most as much as the log does, however large the state is.
    let due_bytes = node
        .config
        .snapshot_log_bytes
        .max(group.shared.snapshot_bytes());
    // Small entries cost more memory than their bytes say.
    let metrics = group.metrics();
    let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
    let entries = index(&metrics.last_applied).saturating_sub(index(&metrics.snapshot));
    let due_entries =
        LOG_ENTRIES_MAX.min((node.config.memory_bytes / MEMORY_BYTES_PER_LOG_ENTRY) as u64);
    if group.shared.unsaved_bytes() < due_bytes && entries < due_entries {
        return;
    }
    // A failure is fatal to the group and reported there.
    let _ = group.raft.trigger().snapshot().await;
}

/// Says so whenever another node becomes the leader of a group.
pub(crate) async fn report_leaders(node: Arc<Node>) {
    tokio::join!(report_leader(&node.meta), report_leader(&node.offsets));
}

async fn report_leader<M: Machine>(group: &Group<M>) {
    let mut server = group.raft.server_metrics();
    let mut known = None;
    loop {
        let leader = server.borrow_watched().current_leader.map(node_of);
        if leader != known {
            known = leader;
            let term = group.metrics().current_term;
            match leader {
                Some(leader) => info!(
                    group = group_name(group.id),
                    leader, term, "Raft leader changed"
                ),
                None => warn!(
                    group = group_name(group.id),
                    term, "Raft group has no leader"
                ),
            }
        }
        if server.changed().await.is_err() {
            return;
        }
    }
}

/// Returns once the group has failed for good.
pub(crate) async fn fatal<M: Machine>(raft: &Raft<M>) -> anyhow::Error {
    // Its task has them until it ends. Other metrics change a hundred times a second.
    let mut server = raft.server_metrics();
    while server.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Err(error) => anyhow::anyhow!("{error}"),
        Ok(()) => anyhow::anyhow!("the Raft task exited"),
    }
}

/// Before a stop: lets the follower that has most of the log lead, so that nobody has to wait for an election.
pub(crate) async fn hand_over<M: Machine>(group: &Group<M>) {
    if group.led_term().is_none() {
        return;
    }
    let known = group.metrics();
    let lag = crate::group::follower_lag(&known);
    let closest = lag.into_iter().min_by_key(|(_, lag)| *lag);
    let mut voters = known.membership_config.voter_ids();
    let Some(successor) = closest.and_then(|(node, _)| voters.find(|one| node_of(*one) == node))
    else {
        return;
    };
    if !change::hand_over(group, successor).await {
        warn!(
            group = group_name(group.id),
            successor = node_of(successor),
            "Raft leadership transfer timed out"
        );
    }
}

/// A version 4 UUID in base64url without padding, as Kafka prints cluster ids. As in Kafka, none that a command line would
/// take for a flag.
fn random_cluster_id() -> String {
    loop {
        let id = base64url(uuid(rand::random()));
        if !id.starts_with('-') {
            return id;
        }
    }
}

fn uuid(random: u128) -> u128 {
    let version_4 = random & !(0xf << 76) | 0x4 << 76;
    version_4 & !(0x3 << 62) | 0x2 << 62
}

fn base64url(id: u128) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    // 128 bits are 21 digits of six and a last one of two, padded with zero bits.
    let digit = |position: u32| {
        let shifted = if position == 21 {
            id << 4
        } else {
            id >> (122 - 6 * position)
        };
        char::from(ALPHABET[(shifted & 63) as usize])
    };
    (0..22).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_looks_like_kafkas_and_differs_each_time() {
        let ids: Vec<String> = (0..100).map(|_| random_cluster_id()).collect();
        for id in &ids {
            assert_eq!(id.len(), 22);
            assert!(!id.starts_with('-'));
            assert!(
                id.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
            );
            // The last digit holds two bits.
            assert!("AQgw".contains(&id[21..]), "{id}");
        }
        let distinct: std::collections::BTreeSet<_> = ids.iter().collect();
        assert_eq!(distinct.len(), ids.len());
    }
}
