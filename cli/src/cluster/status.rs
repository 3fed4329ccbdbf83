//! `millrace cluster status`: the health of a cluster, as far as a broker can tell a Kafka client.

use crate::output::Format;
use crate::voters::{self, UNREACHABLE, Voter};
use anyhow::{Context, Result, ensure};
use controlplane::operator::Table;
use kafka_client::error::{check, is_denied};
use kafka_client::{Client, address_of};
use serde_json::json;
use wire::messages::describe_cluster::DescribeClusterRequest;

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
    match voters::describe(client).await {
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
