//! `millrace cluster status`: the health of a cluster, as far as a broker can tell a Kafka client.

use crate::output::Format;
use anyhow::{Context, Result, ensure};
use controlplane::operator::Table;
use kafka_client::error::{check, is_denied};
use kafka_client::{Client, address_of};
use serde_json::json;
use wire::Array;
use wire::messages::describe_cluster::DescribeClusterRequest;
use wire::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, TopicData,
};

/// A voter that the leader has not heard from for this long is down. Raft heartbeats are far more frequent.
const SILENCE_MS_MAX: i64 = 5_000;

pub(super) async fn run(client: &mut Client, format: Format) -> Result<()> {
    let mut problems = Vec::new();
    let metadata = client.metadata(None).await?;
    let partitions = || metadata.topics.values().flat_map(|topic| topic.values());

    let mut brokers = Table::new(&["broker", "address", "rack", "state", "leaders", "replicas"]);
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..Default::default()
    };
    let cluster_id = client.call_any(&request, |response| {
        check(response.error_code, response.error_message)?;
        for broker in response.brokers.iter() {
            let id = broker.broker_id;
            if broker.is_fenced {
                problems.push(format!("broker {id} is fenced"));
            }
            brokers.row([
                json!(id),
                json!(address_of(broker.host, broker.port)),
                json!(broker.rack),
                json!(if broker.is_fenced { "fenced" } else { "active" }),
                json!(partitions().filter(|it| it.leader == Some(id)).count()),
                json!(partitions().filter(|it| it.replicas.contains(&id)).count()),
            ]);
        }
        Ok(response.cluster_id.to_owned())
    });
    let cluster_id = cluster_id.await.context("cannot describe the cluster")?;

    let mut controllers = Table::new(&["controller", "address", "role"]);
    match voters(client).await {
        Err(error) if is_denied(&error) => {
            return Err(error.context("cannot describe the controller quorum"));
        }
        Err(error) => problems.push(format!("the controller quorum is unavailable ({error:#})")),
        Ok(voters) => {
            for Voter { id, address, role } in voters {
                if role == UNREACHABLE {
                    problems.push(format!("controller {id} is unreachable"));
                }
                controllers.row([json!(id), json!(address), json!(role)]);
            }
        }
    }

    let offline = partitions().filter(|it| it.leader.is_none()).count();
    let under_replicated = partitions().filter(|it| it.is_under_replicated()).count();
    for (count, state) in [(offline, "offline"), (under_replicated, "under-replicated")] {
        if count > 0 {
            problems.push(format!("{state} partitions: {count}"));
        }
    }
    let mut summary = Table::new(&[
        "cluster_id",
        "healthy",
        "topics",
        "partitions",
        "offline",
        "under_replicated",
    ]);
    summary.row([
        json!(cluster_id),
        json!(problems.is_empty()),
        json!(metadata.topics.len()),
        json!(partitions().count()),
        json!(offline),
        json!(under_replicated),
    ]);
    let mut object = summary.json()[0].take();
    object["brokers"] = brokers.json();
    object["controllers"] = controllers.json();
    object["problems"] = json!(problems);
    let text = [summary, brokers, controllers].map(|table| table.text());
    let printed = format.print(&text.join("\n"), &object);
    ensure!(
        problems.is_empty(),
        "the cluster is not healthy: {}",
        problems.join("; ")
    );
    printed
}

const UNREACHABLE: &str = "unreachable";

struct Voter {
    id: i32,
    address: Option<String>,
    role: &'static str,
}

async fn voters(client: &mut Client) -> Result<Vec<Voter>> {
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
