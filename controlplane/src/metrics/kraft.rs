//! The `meta` Raft group and the traffic between controllers, under the names of Kafka's KRaft metrics.

use crate::group::Group;
use crate::meta::MetaState;
use crate::raft::member::node_of;
use crate::raft::network::{KIND_ANSWER, KIND_INTRODUCE, KIND_SNAPSHOT, KIND_TRANSFER};
use control_api::frame::traffic::{RECEIVED, SENT};
use openraft::ServerState;
use process_support::scrapers::Family;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The length of Kafka's sample window. A rate covers one to two of them.
const WINDOW: Duration = Duration::from_secs(30);

const STATE: Family = Family::gauge(
    "kafka_server_raftmetrics_current_state",
    "1, with this controller's role in the meta Raft group as a label: leader, follower, candidate, observer or unattached.",
);
const LEADER: Family = Family::gauge(
    "kafka_server_raftmetrics_current_leader",
    "Id of the leader of the meta Raft group; -1 if unknown.",
);
const VOTE: Family = Family::gauge(
    "kafka_server_raftmetrics_current_vote",
    "Id of the controller that this one voted for or follows in the current term; -1 before the first term.",
);
const EPOCH: Family = Family::gauge(
    "kafka_server_raftmetrics_current_epoch",
    "Current term of the meta Raft group.",
);
const HIGH_WATERMARK: Family = Family::gauge(
    "kafka_server_raftmetrics_high_watermark",
    "Index after the last committed entry that this controller has applied from the metadata log.",
);
const LOG_END: Family = Family::gauge(
    "kafka_server_raftmetrics_log_end_offset",
    "Index after the last entry of this controller's metadata log.",
);
const APPEND_RATE: Family = Family::gauge(
    "kafka_server_raftmetrics_append_records_rate",
    "Metadata log entries appended per second over the last 30 to 60 seconds; 0 on a follower.",
);
const FETCH_RATE: Family = Family::gauge(
    "kafka_server_raftmetrics_fetch_records_rate",
    "Metadata log entries received per second over the last 30 to 60 seconds; 0 on the leader.",
);
const COMMIT_LATENCY: Family = Family::gauge(
    "kafka_server_raftmetrics_commit_latency_avg",
    "Mean milliseconds to commit a metadata change over the last 30 to 60 seconds; 0 if this controller proposed none.",
);
const INCOMING_BYTES: Family = Family::counter(
    "kafka_server_raftchannelmetrics_incoming_byte_total",
    "Bytes of Raft messages received from other controllers, for both groups.",
);
const OUTGOING_BYTES: Family = Family::counter(
    "kafka_server_raftchannelmetrics_outgoing_byte_total",
    "Bytes of Raft messages sent to other controllers, for both groups.",
);
const REQUESTS: Family = Family::counter(
    "kafka_server_raftchannelmetrics_request_total",
    "Raft requests sent to other controllers, for both groups.",
);
const RESPONSES: Family = Family::counter(
    "kafka_server_raftchannelmetrics_response_total",
    "Raft responses received from other controllers, for both groups.",
);

/// The totals at one scrape.
#[derive(Clone, Copy)]
struct Sample {
    at: Duration,
    log_end: u64,
    commits: u64,
    commit_seconds: f64,
}

/// Holds the samples at which the previous and the current window began.
#[derive(Default)]
pub(super) struct KraftMetrics(Mutex<Option<(Sample, Sample)>>);

impl KraftMetrics {
    /// `now` is the time since the controller started.
    pub(super) fn render(&self, page: &mut String, meta: &Group<MetaState>, now: Duration) {
        let raft = meta.metrics();
        let state = match raft.state {
            ServerState::Leader => "leader",
            ServerState::Follower => "follower",
            ServerState::Candidate => "candidate",
            ServerState::Learner => "observer",
            ServerState::Shutdown => "unattached",
        };
        let id = |member: Option<u64>| member.map_or(-1, |member| node_of(member) as i64);
        let vote = (raft.current_term > 0).then_some(raft.vote.leader_id.voted_for);
        let applied_end = raft.last_applied.as_ref().map_or(0, |id| id.index + 1);
        let log_end = raft.last_log_index.map_or(0, |index| index + 1);
        STATE.write(page, [(format!("current_state=\"{state}\""), 1)]);
        LEADER.write_one(page, id(raft.current_leader));
        VOTE.write_one(page, id(vote));
        EPOCH.write_one(page, raft.current_term);
        HIGH_WATERMARK.write_one(page, applied_end);
        LOG_END.write_one(page, log_end);

        let (rate, latency_ms) = self.averages(Sample {
            at: now,
            log_end,
            commits: meta.times.proposal.get_sample_count(),
            commit_seconds: meta.times.proposal.get_sample_sum(),
        });
        let leads = raft.state == ServerState::Leader;
        APPEND_RATE.write_one(page, if leads { rate } else { 0.0 });
        FETCH_RATE.write_one(page, if leads { 0.0 } else { rate });
        COMMIT_LATENCY.write_one(page, latency_ms);

        // The parts of a snapshot belong to the request that announced it.
        let requests = SENT.frames(KIND_INTRODUCE..=KIND_SNAPSHOT)
            + SENT.frames(KIND_TRANSFER..=KIND_TRANSFER);
        INCOMING_BYTES.write_one(page, RECEIVED.bytes(KIND_INTRODUCE..=KIND_ANSWER));
        OUTGOING_BYTES.write_one(page, SENT.bytes(KIND_INTRODUCE..=KIND_ANSWER));
        REQUESTS.write_one(page, requests);
        RESPONSES.write_one(page, RECEIVED.frames(KIND_ANSWER..=KIND_ANSWER));
    }

    /// Entries per second and mean commit latency in milliseconds, since the previous window began.
    fn averages(&self, now: Sample) -> (f64, f64) {
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (previous, current) = windows.get_or_insert((now, now));
        if now.at.saturating_sub(current.at) >= WINDOW {
            *previous = std::mem::replace(current, now);
        }
        let ratio = |sum: f64, count: f64| if count > 0.0 { sum / count } else { 0.0 };
        let entries = now.log_end.saturating_sub(previous.log_end) as f64;
        let seconds = now.at.saturating_sub(previous.at).as_secs_f64();
        let commits = now.commits.saturating_sub(previous.commits) as f64;
        let commit_ms = (now.commit_seconds - previous.commit_seconds) * 1e3;
        (ratio(entries, seconds), ratio(commit_ms, commits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_cover_the_last_two_windows() {
        let metrics = KraftMetrics::default();
        let at = |seconds, entries| {
            metrics.averages(Sample {
                at: Duration::from_secs(seconds),
                log_end: entries,
                commits: entries,
                commit_seconds: entries as f64 / 4.0,
            })
        };
        assert_eq!(at(0, 100), (0.0, 0.0));
        assert_eq!(at(10, 160), (6.0, 250.0));
        assert_eq!(at(30, 160), (2.0, 250.0));
        assert_eq!(at(60, 160), (0.0, 0.0));
    }
}
