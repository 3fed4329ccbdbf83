//! `millrace topic delete --purge`. It says `purged` only when every broker has confirmed that it has
//! no record of the topic, and the object store has none either.

use crate::output::{self, Format, Table, counted};
use crate::time::format_time;
use anyhow::{Context, Result, ensure};
use control_api::ids::TopicId;
use kafka_client::clock::{now, wall_clock_ms};
use kafka_client::error::is_retriable;
use kafka_client::purges::{PurgeState, Stage};
use kafka_client::{Client, retry};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(100);
/// For a stopped broker or the store, which may take hours.
const SLOW_POLL: Duration = Duration::from_secs(1);
/// For running brokers to erase their files.
const RESULT_WAIT: Duration = Duration::from_secs(60);

/// Where records of a purged topic may still be.
#[derive(Default, PartialEq)]
struct Remains {
    /// The brokers in service that have not confirmed it.
    erasing: BTreeSet<i32>,
    stopped: BTreeSet<i32>,
    store_until_ms: Option<i64>,
    /// The cluster's feature level is below 13.
    is_untracked: bool,
}

/// The topics that one name on the command line stands for.
struct Purge {
    name: String,
    ids: Vec<String>,
    /// Those for which the request was sent.
    requested: BTreeSet<String>,
    /// Those whose purge a broker has seen.
    accepted: BTreeSet<String>,
}

/// It begins all purges before it waits for any.
pub(super) async fn run(
    client: &mut Client,
    names: &[String],
    waits: bool,
    format: Format,
) -> Result<()> {
    let mut begun = Vec::new();
    for name in names {
        begun.push(Purge::begin(client, name).await);
    }
    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for (name, purge) in names.iter().zip(begun) {
        match async { purge?.finish(client, waits).await }.await {
            Ok(remains) => rows.push((name, remains)),
            Err(error) => failures.push(error.context(format!("cannot delete topic {name}"))),
        }
    }
    let is_done = rows.iter().all(|(_, remains)| remains.is_empty());
    let columns = ["topic", "status", "remains"];
    let mut table = Table::new(if is_done { &columns[..2] } else { &columns });
    for (name, remains) in rows {
        let status = if remains.is_empty() {
            "purged"
        } else {
            "erasing"
        };
        if is_done {
            table.row([json!(name), json!(status)]);
        } else {
            table.row([json!(name), json!(status), json!(remains.describe())]);
        }
    }
    format.outcomes(&table, &failures)
}

impl Purge {
    /// Deletes and purges the live topic of this name. Without one, it purges the deleted ones.
    async fn begin(client: &mut Client, name: &str) -> Result<Purge> {
        let mut purge = Purge {
            name: name.to_owned(),
            ids: delete(client, name).await?,
            requested: BTreeSet::new(),
            accepted: BTreeSet::new(),
        };
        let deadline = now() + RESULT_WAIT;
        loop {
            let remains = retry(async || purge.survey(client).await).await?;
            if purge.accepted.len() == purge.ids.len() || remains.erasing.is_empty() {
                return Ok(purge);
            }
            ensure!(
                now() < deadline,
                "no broker has seen its purge, and it may have been undeleted"
            );
            monoio::time::sleep(POLL).await;
        }
    }

    /// Always waits for the running brokers, and with `waits` for everything.
    async fn finish(mut self, client: &mut Client, waits: bool) -> Result<Remains> {
        let deadline = now() + RESULT_WAIT;
        let mut remains = retry(async || self.survey(client).await).await?;
        while !remains.erasing.is_empty() && now() < deadline {
            monoio::time::sleep(POLL).await;
            remains = retry(async || self.survey(client).await).await?;
        }
        if remains.is_empty() || remains.is_untracked && !waits {
            return Ok(remains);
        }
        ensure!(
            !remains.is_untracked,
            "it cannot wait, and records remain {}",
            remains.describe()
        );
        if !waits {
            let ids = self.ids.join(" ");
            output::note(&format!(
                "to wait, run: millrace topic delete --purge --wait --yes {ids}"
            ));
            return Ok(remains);
        }
        output::note(&format!(
            "records of {} remain {}",
            self.name,
            remains.describe()
        ));
        while !remains.is_empty() {
            monoio::time::sleep(SLOW_POLL).await;
            match self.survey(client).await {
                Err(error) if is_retriable(&error) => {}
                surveyed => remains = surveyed?,
            }
        }
        Ok(remains)
    }

    async fn survey(&mut self, client: &mut Client) -> Result<Remains> {
        let running = client.metadata(Some(&[])).await?.brokers;
        let mut remains = Remains::default();
        for id in self.ids.clone() {
            let mut is_known = false;
            let mut failures = Vec::new();
            for (broker, address) in &running {
                let states = match states_of(client, address, &id).await {
                    Ok(states) => states,
                    Err(error) => {
                        failures.push(error.context(format!("broker {broker}")));
                        remains.erasing.insert(*broker);
                        continue;
                    }
                };
                is_known |= !states.is_empty();
                if !self.advance(client, address, &id, &states).await? {
                    remains.erasing.insert(*broker);
                }
                for state in states {
                    remains.is_untracked |= state.stage == Stage::Untracked;
                    remains.store_until_ms = remains.store_until_ms.max(state.store_until_ms);
                    let brokers = state.brokers.into_iter();
                    remains
                        .stopped
                        .extend(brokers.filter(|it| !running.contains_key(it)));
                }
            }
            if failures.len() == running.len() {
                return Err(failures.pop().context("no broker is in service")?);
            }
            ensure!(
                is_known || !failures.is_empty() || !self.accepted.contains(&id),
                "the controllers no longer know of its purge, so its records may remain"
            );
        }
        Ok(remains)
    }

    /// Requests the purge of the first broker that has seen the deletion. Returns whether this one
    /// has erased everything.
    async fn advance(
        &mut self,
        client: &mut Client,
        address: &str,
        id: &str,
        states: &[PurgeState],
    ) -> Result<bool> {
        let Some(own) = states.iter().find(|it| it.id == id) else {
            return Ok(false);
        };
        let is_deleted = match own.stage {
            Stage::Untracked => {
                (client.deleted_topics(address).await?.iter()).any(|it| it.id == id)
            }
            Stage::Deleted => true,
            Stage::Live | Stage::Erasing | Stage::Erased => false,
        };
        if is_deleted && !self.requested.contains(id) {
            client.purge_topic(address, id).await?;
            self.requested.insert(id.to_owned());
        }
        match own.stage {
            Stage::Untracked => {
                self.accepted.extend(self.requested.get(id).cloned());
                client.has_erased(address, id).await
            }
            Stage::Live | Stage::Deleted => Ok(false),
            Stage::Erasing | Stage::Erased => {
                self.accepted.insert(id.to_owned());
                Ok(states.iter().all(|it| it.stage == Stage::Erased))
            }
        }
    }
}

/// Returns the ids of the topics that are to be purged.
async fn delete(client: &mut Client, name: &str) -> Result<Vec<String>> {
    let metadata = client.metadata(Some(&[name])).await?;
    let mut restorable = BTreeMap::new();
    let mut erased = BTreeSet::new();
    let mut failures = Vec::new();
    // Brokers learn of a deletion at slightly different times, and one may just have stopped.
    for (broker, address) in &metadata.brokers {
        let listing = async {
            let topics = client.deleted_topics(address).await?;
            anyhow::Ok((topics, states_of(client, address, name).await?))
        };
        match listing.await {
            Ok((topics, states)) => {
                let named = topics
                    .into_iter()
                    .filter(|it| it.name == name || it.id == name);
                restorable.extend(named.map(|it| (it.id, it.partitions)));
                let states = states.into_iter();
                let states =
                    states.filter(|it| !matches!(it.stage, Stage::Untracked | Stage::Live));
                erased.extend(states.map(|it| it.id));
            }
            Err(error) => failures.push(error.context(format!("broker {broker}"))),
        }
    }
    if failures.len() == metadata.brokers.len() {
        let error = failures.pop().context("no broker is in service")?;
        return Err(error.context("cannot list the deleted topics"));
    }
    if let Some(id) = metadata.topic_ids.get(name) {
        let describe = |(id, partitions): (&String, &usize)| {
            format!("{id} ({})", counted(*partitions as u64, "partition"))
        };
        ensure!(
            restorable.is_empty(),
            "it is live, and deleted topics have the same name: {}; purge them by id first, or delete the live one first to purge all",
            Vec::from_iter(restorable.iter().map(describe)).join(", ")
        );
        client.delete_topic(name).await?;
        erased.insert(TopicId(id.0).to_string());
    }
    erased.extend(restorable.into_keys());
    ensure!(
        !erased.is_empty(),
        "it does not exist, and is not among the deleted topics"
    );
    Ok(erased.into_iter().collect())
}

/// A broker of an earlier release refuses this request, and responds to others.
async fn states_of(
    client: &mut Client,
    address: &str,
    name_or_id: &str,
) -> Result<Vec<PurgeState>> {
    match client.purge_states(address, name_or_id).await {
        Err(error) if !is_retriable(&error) && client.deleted_topics(address).await.is_ok() => {
            Ok(vec![PurgeState {
                id: name_or_id.to_owned(),
                ..PurgeState::default()
            }])
        }
        states => states,
    }
}

impl Remains {
    fn is_empty(&self) -> bool {
        *self == Remains::default()
    }

    fn describe(&self) -> String {
        let erasing = (self.erasing.iter()).map(|id| {
            format!("on broker {id}, until it has erased its files and overwritten its journal")
        });
        let stopped =
            (self.stopped.iter()).map(|id| format!("on broker {id}, until it runs again"));
        let store = self.store_until_ms.map(|ms| {
            if ms < wall_clock_ms() {
                return "in the object store, until it is erased there, which is late; see `millrace status`".to_owned();
            }
            let time = format_time(ms - ms % 1_000);
            format!("in the object store, until about {time} if the store is available")
        });
        let untracked = self.is_untracked.then(|| {
            "on stopped brokers, in journals and in the backup, until they are overwritten; only feature level 13 erases those".to_owned()
        });
        Vec::from_iter(erasing.chain(stopped).chain(store).chain(untracked)).join("; ")
    }
}
