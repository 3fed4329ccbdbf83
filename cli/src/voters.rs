//! The voters of the controller quorum, as a broker describes them.

use anyhow::{Context, Result, ensure};
use kafka_client::error::check;
use kafka_client::{Client, address_of};
use wire::Array;
use wire::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, TopicData,
};

/// A voter that the leader has not heard from for this long is down. Raft heartbeats are far more frequent.
const SILENCE_MS_MAX: i64 = 5_000;

pub(crate) const UNREACHABLE: &str = "unreachable";

pub(crate) struct Voter {
    pub(crate) id: i32,
    pub(crate) address: Option<String>,
    pub(crate) role: &'static str,
}

pub(crate) async fn describe(client: &mut Client) -> Result<Vec<Voter>> {
    let partitions = [PartitionData { partition_index: 0 }];
    let topics = [TopicData {
        topic_name: "__cluster_metadata",
        partitions: Array::from(&partitions),
    }];
    let request = DescribeQuorumRequest {
        topics: Array::from(&topics),
    };
    let response = client.call_any(&request, decode_voters);
    response.await
}

fn decode_voters(response: DescribeQuorumResponse<'_>) -> Result<Vec<Voter>> {
    check(response.error_code, response.error_message)?;
    let topics = response.topics.iter();
    let quorum = topics.flat_map(|topic| topic.partitions.iter()).next();
    let quorum = quorum.context("the response has no quorum")?;
    check(quorum.error_code, quorum.error_message)?;
    ensure!(quorum.leader_id >= 0, "it has no leader");
    // The leader's own timestamp is the present, on the same clock as the others.
    let heard = quorum.current_voters.iter();
    let now_ms = heard.map(|voter| voter.last_fetch_timestamp).max();
    let oldest_ms = now_ms.unwrap_or(0).saturating_sub(SILENCE_MS_MAX).max(0);
    let voters = quorum.current_voters.iter().map(|voter| {
        let id = voter.replica_id;
        let node = response.nodes.iter().find(|node| node.node_id == id);
        let listener = node.and_then(|node| node.listeners.iter().next());
        let role = match id == quorum.leader_id {
            true => "leader",
            false if voter.last_fetch_timestamp >= oldest_ms => "follower",
            false => UNREACHABLE,
        };
        let address = listener.map(|it| address_of(it.host, it.port.into()));
        Voter { id, address, role }
    });
    Ok(voters.collect())
}
