//! Takes the samples that `top` shows: topics, groups and moves from the brokers, and shards from the controllers.

use super::clients::{ClientSample, ClientSampler};
use crate::clients::owners;
use crate::health::verdict::Health;
use crate::model::age::{AgeReader, Backlog, largest_backlogs};
use crate::model::health::BrokersView;
use crate::model::lag::{Logs, Progress};
use crate::model::size::{self, LocalSizes};
use crate::status::optional::Controllers;
use crate::target::Brokers;
use anyhow::Result;
use control_api::balancing::BalancerStatus;
use control_api::calls::DescribeBalancer;
use control_api::inspection::StateOwner;
use crossterm::event::Event;
use kafka_client::Client;
use kafka_client::clock::now;
use kafka_client::metadata::{Metadata, Reassignment};
use kafka_client::offsets::TopicPartition;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

/// Each group costs two requests for each sample.
const GROUPS_MAX: usize = 200;
/// Ages are shown for the groups with the most lag, from their partitions with the most lag.
const AGED_GROUPS_MAX: usize = 10;
const AGED_PARTITIONS_MAX: usize = 2;
const CONTROLLER_TIME_MAX: Duration = Duration::from_secs(3);
/// Every controller sends its whole metadata for a verdict.
const VERDICT_PAUSE_MIN: Duration = Duration::from_secs(5);

pub(super) enum Update {
    Brokers(Box<Result<Sample>>),
    Controllers(Result<BalancerStatus>),
    Owners(Result<Vec<StateOwner>>),
    /// `None` if no controller responds.
    Health(Option<Health>),
    Input(io::Result<Event>),
}

pub(super) struct Sample {
    pub(super) completed_at: Instant,
    pub(super) metadata: Metadata,
    /// Records per second, for the partitions that had a leader in the last two samples.
    pub(super) rates: BTreeMap<TopicPartition, f64>,
    pub(super) view: BrokersView,
    pub(super) sizes: LocalSizes,
    /// By topic, for those that are tiered.
    pub(super) remote_sizes: BTreeMap<String, i64>,
    pub(super) groups: Vec<Group>,
    pub(super) moves: Vec<Reassignment>,
    /// Taken only while it is shown, because it lists every connection.
    pub(super) clients: Option<ClientSample>,
    /// What is missing from the sample.
    pub(super) gaps: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Group {
    sampled_at: Instant,
    pub(super) name: String,
    pub(super) state: String,
    /// `None` if one of its partitions has no leader.
    pub(super) lag: Option<i64>,
    pub(super) lag_seconds: Option<i64>,
    backlogs: Vec<Backlog>,
}

/// Runs until the receiver is dropped.
pub(super) fn watch_brokers(
    brokers: &Brokers,
    interval: Duration,
    shows_clients: &AtomicBool,
    updates: &SyncSender<Update>,
) {
    let send = |sample| updates.send(Update::Brokers(Box::new(sample))).is_ok();
    loop {
        let watched = kafka_client::block_on(async {
            let (mut client, mut previous) = (brokers.connect().await?, None);
            let mut groups = BTreeMap::new();
            let mut clients = ClientSampler::default();
            let mut ages = AgeReader::default();
            loop {
                let mut sample = take(&mut client, &mut previous, &mut groups).await;
                if let Ok(sample) = &mut sample {
                    add_ages(&mut client, &mut ages, &mut sample.groups).await;
                }
                if !shows_clients.load(Ordering::Relaxed) {
                    clients = ClientSampler::default();
                } else if let Ok(sample) = &mut sample {
                    let brokers = &sample.metadata.brokers;
                    let taking = clients.take(&mut client, brokers, &mut sample.gaps);
                    sample.clients = Some(taking.await);
                }
                if !send(sample) {
                    return Ok(());
                }
                monoio::time::sleep(interval).await;
            }
        });
        if watched.is_ok() || watched.is_err_and(|error| !send(Err(error))) {
            return;
        }
        std::thread::sleep(interval);
    }
}

/// Runs until the receiver is dropped.
pub(super) fn watch_controllers(
    controllers: &Controllers,
    interval: Duration,
    shows_owners: &AtomicBool,
    updates: &SyncSender<Update>,
) {
    let client = &controllers.client;
    let mut verdict_due = now();
    let send = |status| updates.send(Update::Controllers(status)).is_ok();
    match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Err(error) => drop(send(Err(error.into()))),
        Ok(runtime) => runtime.block_on(async {
            while send(
                client
                    .call(DescribeBalancer, CONTROLLER_TIME_MAX)
                    .await
                    .map_err(Into::into),
            ) {
                // Only while they are shown, because a controller visits its whole state for them.
                if shows_owners.load(Ordering::Relaxed) {
                    let owners = owners::largest(client, &controllers.addresses).await;
                    // The next sample notices that the receiver is gone.
                    let _ = updates.send(Update::Owners(owners));
                }
                if now() >= verdict_due {
                    let _ = updates.send(Update::Health(controllers.health().await.ok()));
                    verdict_due = now() + VERDICT_PAUSE_MIN;
                }
                tokio::time::sleep(interval).await;
            }
        }),
    }
}

/// A part that fails, such as one that the user may not see, leaves the others intact.
async fn take(
    client: &mut Client,
    previous: &mut Option<(Instant, Logs)>,
    groups: &mut BTreeMap<String, Group>,
) -> Result<Sample> {
    let (metadata, mut gaps) = (client.metadata(None).await?, Vec::new());
    let keys = metadata.topics.iter();
    let keys = keys.flat_map(|(name, it)| it.keys().map(|index| (name.clone(), *index)));
    let logs = client.log_ranges(&keys.collect::<Vec<_>>()).await;
    let (time, logs) = (now(), or_gap(logs, "offsets", &mut gaps));
    let rates = previous.iter().flat_map(|(then, before)| {
        let seconds = (time - *then).as_secs_f64();
        logs.iter().filter_map(move |(key, log)| {
            let records = log.end.saturating_sub(before.get(key)?.end).max(0);
            Some((key.clone(), records as f64 / seconds))
        })
    });
    let rates = rates.collect();
    let sizes = LocalSizes::read(client, &metadata, &mut gaps).await;
    let remote_sizes = size::remote_by_topic(client, &metadata).await;
    let moves = or_gap(client.reassignments().await, "moves", &mut gaps);
    let view = BrokersView::read(client, &metadata, &moves).await?;
    let refreshed = refresh_groups(client, &logs, groups, &mut gaps).await;
    or_gap(refreshed, "groups", &mut gaps);
    let sample = Sample {
        metadata,
        rates,
        view,
        sizes,
        remote_sizes: or_gap(remote_sizes, "remote sizes", &mut gaps),
        groups: groups.values().cloned().collect(),
        moves,
        clients: None,
        gaps,
        completed_at: now(),
    };
    *previous = Some((time, logs));
    Ok(sample)
}

/// Samples the groups that have waited longest.
async fn refresh_groups(
    client: &mut Client,
    logs: &Logs,
    groups: &mut BTreeMap<String, Group>,
    gaps: &mut Vec<String>,
) -> Result<()> {
    let listed = client.list_groups().await?;
    groups.retain(|name, _| listed.contains_key(name));
    let mut listed = Vec::from_iter(listed);
    if listed.len() > GROUPS_MAX {
        gaps.push(format!(
            "the {} groups are sampled in turn, {GROUPS_MAX} at a time",
            listed.len()
        ));
        listed.sort_by_key(|(name, it)| {
            (
                groups.get(name).map(|it| it.sampled_at),
                it.state == "Empty",
            )
        });
        listed.truncate(GROUPS_MAX);
    }
    for (name, it) in listed {
        let progress = Progress::read(client, &name, &it.kind).await?;
        let lag = progress.total_lag(logs);
        let group = Group {
            sampled_at: now(),
            name: name.clone(),
            state: it.state,
            lag,
            lag_seconds: lag.filter(|it| *it == 0),
            backlogs: largest_backlogs(&progress, logs, AGED_PARTITIONS_MAX),
        };
        groups.insert(name, group);
    }
    Ok(())
}

async fn add_ages(client: &mut Client, reader: &mut AgeReader, groups: &mut [Group]) {
    let mut lagging = Vec::from_iter(groups.iter_mut().filter(|it| it.lag > Some(0)));
    lagging.sort_by_key(|it| std::cmp::Reverse(it.lag));
    for group in lagging.into_iter().take(AGED_GROUPS_MAX) {
        group.lag_seconds = reader
            .read(client, &group.backlogs)
            .await
            .into_values()
            .max();
    }
}

fn or_gap<T: Default>(result: Result<T>, part: &str, gaps: &mut Vec<String>) -> T {
    result.unwrap_or_else(|error| {
        gaps.push(format!("no {part}: {error:#}"));
        T::default()
    })
}
