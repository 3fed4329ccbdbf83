//! `millrace topic delete --purge`.

use crate::output::counted;
use anyhow::{Context, Result, bail, ensure};
use control_api::ids::TopicId;
use kafka_client::clock::now;
use kafka_client::deleted_topics::DeletedTopic;
use kafka_client::{Client, retry};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(50);
const RESULT_WAIT: Duration = Duration::from_secs(60);

/// Deletes and erases the live topic of this name. Without one, it erases the deleted ones.
pub(super) async fn purge(client: &mut Client, name: &str) -> Result<()> {
    let metadata = client.metadata(Some(&[name])).await?;
    let deleted = find_deleted(client, name).await?;
    let ids: Vec<String> = if let Some(id) = metadata.topic_ids.get(name) {
        let summaries = deleted
            .values()
            .map(|it| format!("{} ({})", it.id, counted(it.partitions as u64, "partition")));
        ensure!(
            deleted.is_empty(),
            "it is live, and deleted topics have the same name: {}; purge them by id first, or delete the live one first to purge all",
            Vec::from_iter(summaries).join(", ")
        );
        client.delete_topic(name).await?;
        vec![TopicId(id.0).to_string()]
    } else {
        deleted.into_keys().collect()
    };
    if ids.is_empty() {
        bail!("it does not exist, and is not among the deleted topics");
    }
    for id in ids {
        erase(client, &id).await?;
    }
    Ok(())
}

/// By their ids. Brokers learn of a deletion at slightly different times, so it asks all.
async fn find_deleted(
    client: &mut Client,
    name_or_id: &str,
) -> Result<BTreeMap<String, DeletedTopic>> {
    let found = retry(async || {
        let mut found = BTreeMap::new();
        for (id, address) in client.metadata(Some(&[])).await?.brokers {
            let topics = client.deleted_topics(&address).await;
            let mut topics = topics.with_context(|| format!("broker {id}"))?;
            topics.retain(|it| it.name == name_or_id || it.id == name_or_id);
            found.extend(topics.into_iter().map(|it| (it.id.clone(), it)));
        }
        Ok(found)
    });
    found.await.context("cannot list the deleted topics")
}

async fn erase(client: &mut Client, id: &str) -> Result<()> {
    let deadline = now() + RESULT_WAIT;
    let mut is_purged = false;
    for (broker, address) in client.metadata(Some(&[])).await?.brokers {
        while !retry(async || client.has_erased(&address, id).await).await? {
            if !is_purged && (client.deleted_topics(&address).await?.iter()).any(|it| it.id == id) {
                client.purge_topic(&address, id).await?;
                is_purged = true;
            }
            ensure!(
                now() < deadline,
                "it is deleted, but broker {broker} has not erased its files yet"
            );
            monoio::time::sleep(POLL).await;
        }
    }
    Ok(())
}
