//! `millrace cluster status`: the verdict, the brokers and the controllers, through a broker.

use crate::health::verdict::Health;
use crate::model::health::BrokersView;
use crate::output::{self, Format, Table};
use crate::status::optional::OptionalControllers;
use crate::target::Identity;
use anyhow::{Result, bail, ensure};
use kafka_client::Client;
use kafka_client::error::is_denied;
use kafka_client::metadata::Metadata;
use serde_json::json;

pub(super) async fn run(
    client: &mut Client,
    cluster: &Identity,
    controllers: &OptionalControllers,
    format: Format,
) -> Result<()> {
    let metadata = client.metadata(None).await?;
    let mut partitions = metadata.topics.values().flat_map(|it| it.values());
    // Without the list, replicas that are being added count as missing.
    let moves = match partitions.any(|it| it.is_under_replicated()) {
        true => client.reassignments().await.unwrap_or_default(),
        false => Vec::new(),
    };
    let view = BrokersView::read(client, &metadata, &moves).await?;
    if let Err(error) = &view.voters
        && is_denied(error)
    {
        bail!("cannot describe the controller quorum: {error:#}");
    }
    let own = view.health();
    let health = ask_controllers(controllers, cluster).unwrap_or_else(|| own.clone());
    // Scripts wait for this command between two restarts, so it also fails on the brokers' warnings.
    let mut problems = [own.problems, own.warnings].concat();
    let unknown = health.problems.iter().filter(|found| {
        let kind = found.split(':').next().unwrap_or(found);
        !problems.iter().any(|own| own.contains(kind))
    });
    problems.extend(Vec::from_iter(unknown.cloned()));

    let mut summary = Table::new(&[
        "cluster_id",
        "topics",
        "partitions",
        "offline",
        "under_min_isr",
        "under_replicated",
    ]);
    summary.row([
        json!(view.cluster_id),
        json!(metadata.topics.len()),
        json!(view.partitions.all),
        json!(view.partitions.offline),
        json!(view.partitions.under_min_isr),
        json!(view.partitions.under_replicated),
    ]);
    let mut voters = Table::new(&["controller", "address", "role"]);
    for it in view.voters.iter().flatten() {
        voters.row([json!(it.id), json!(it.address), json!(it.role)]);
    }
    let mut object = summary.json()[0].take();
    object["verdict"] = json!(health.verdict());
    object["warnings"] = json!(health.warnings);
    object["healthy"] = json!(problems.is_empty());
    object["problems"] = json!(problems);
    // The released JSON has another word for a live broker.
    object["brokers"] = brokers_table(&view, &metadata, "active").json();
    object["controllers"] = voters.json();
    let brokers = brokers_table(&view, &metadata, "live");
    let text = [health.text(), summary.text(), brokers.text(), voters.text()];
    let printed = format.print(&text.join("\n"), &object);
    let conclusion = match health.is_well() {
        true => "the cluster serves all partitions, but stop no broker now",
        false => "the cluster is not healthy",
    };
    ensure!(problems.is_empty(), "{conclusion}: {}", problems.join("; "));
    printed
}

/// `None` if the user has named no controllers, or cannot reach them.
fn ask_controllers(controllers: &OptionalControllers, cluster: &Identity) -> Option<Health> {
    let asked = controllers.load().and_then(|loaded| {
        let health = loaded.map(|it| it.of_cluster(cluster).wait_for_health());
        health.transpose()
    });
    asked.unwrap_or_else(|error| {
        output::note(&format!("warning: only the brokers were asked: {error:#}"));
        None
    })
}

fn brokers_table(view: &BrokersView, metadata: &Metadata, live: &str) -> Table {
    let partitions = || metadata.topics.values().flat_map(|topic| topic.values());
    let mut table = Table::new(&["broker", "address", "rack", "state", "leaders", "replicas"]);
    for broker in &view.brokers {
        let id = broker.id;
        table.row([
            json!(id),
            json!(broker.address),
            json!(broker.rack),
            json!(if broker.is_fenced { "fenced" } else { live }),
            json!(partitions().filter(|it| it.leader == Some(id)).count()),
            json!(partitions().filter(|it| it.replicas.contains(&id)).count()),
        ]);
    }
    table
}
