//! Moves replicas to other brokers, some partitions at a time, and says how far that has come.

use super::cordon::set_cordoned;
use super::decommission;
use crate::control::args::MoveArgs;
use crate::control::problems::some;
use crate::control::waiting::{ASK_TIME_MAX, LOOK_PAUSE, how_far, metadata};
use anyhow::{Context, bail, ensure};
use control_api::calls::{ListReassignments, ReassignPartitions};
use control_api::client::ControlClient;
use control_api::cordon::is_cordoned;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{BrokerRecord, MetadataImage, PartitionRecord};
use control_api::partitions::{OngoingReassignment, Reassignment, ReassignmentRefusal};
use controlplane::balance::{Access, Broker, Plan, balance_fully, is_reordering};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Partitions that are on their way at a time: what they copy competes with clients for disks and network.
const PARTITIONS_AT_ONCE: usize = 64;

/// What an operator wants moved.
pub(crate) enum Move {
    /// Everything that a broker has.
    Drain(BrokerId),
    /// A topic, to these brokers; `replicas` of each partition, or as many as there are.
    Topic {
        name: String,
        brokers: Vec<BrokerId>,
        replicas: Option<usize>,
    },
}

/// By partition, the replicas that are to come and to go.
pub(crate) type UnderWay = BTreeMap<(TopicId, u32), OngoingReassignment>;

/// Carries it out to its end, and returns how many partitions had to be moved. What was begun goes on if the time is over before.
pub(crate) async fn move_replicas(
    client: &ControlClient,
    wanted: &Move,
    time: Duration,
    progress: impl Fn(&str),
) -> anyhow::Result<usize> {
    let begun = Instant::now();
    let (mut total, mut told) = (0, usize::MAX);
    update_cordons(client, wanted, &progress).await?;
    if let Move::Drain(broker) = wanted {
        return decommission::run(client, *broker, time, progress).await;
    }
    loop {
        // In this order: what has ended in between is not begun again.
        let under_way = under_way(client).await?;
        let image = metadata(client).await?;
        let next = wanted.next(&image, &under_way, &BTreeSet::new())?;
        let moving = under_way
            .values()
            .filter(|one| wanted.concerns(&image, one));
        let moving: BTreeSet<_> = moving.map(|it| (it.topic, it.partition)).collect();
        // A partition that is moving to another target counts once.
        let is_idle = |it: &&Reassignment| !moving.contains(&(it.topic, it.partition));
        let left = next.iter().filter(is_idle).count() + moving.len();
        total = total.max(left);
        if left == 0 {
            if let Move::Topic { name, .. } = wanted {
                let time_left = time.saturating_sub(begun.elapsed());
                wait_for_isr(client, name, time_left, &progress).await?;
            }
            return Ok(total);
        }
        if left != told {
            told = left;
            progress(&how_far(total - left, total, begun.elapsed()));
        }
        if begun.elapsed() >= time {
            bail!(
                "timed out: {left} of {total} partitions are not moved yet; reassignments in progress continue; run the command again to move the rest"
            );
        }
        let room = PARTITIONS_AT_ONCE.saturating_sub(moving.len());
        begin(client, next.into_iter().take(room).collect()).await?;
        sleep(LOOK_PAUSE).await;
    }
}

/// Cordons a broker that is to be drained, and uncordons a drained one that is named as a target. Changes nothing if the move is impossible.
async fn update_cordons(
    client: &ControlClient,
    wanted: &Move,
    progress: &impl Fn(&str),
) -> anyhow::Result<()> {
    let under_way = under_way(client).await?;
    let image = metadata(client).await?;
    let mut drained = BTreeSet::from_iter(image.brokers.keys().copied());
    for (_, record) in partitions(&image) {
        drained.retain(|id| !record.replicas.contains(id));
    }
    let next = wanted.next(&image, &under_way, &drained)?;
    match wanted {
        Move::Drain(broker) => {
            set_cordoned(client, *broker, true).await?;
            progress(&format!(
                "broker {broker} is cordoned; `brokers uncordon {broker}` undoes that"
            ));
        }
        Move::Topic { brokers, .. } => {
            let targets = next.iter().flat_map(|it| it.replicas.iter().flatten());
            let cordoned: BTreeSet<_> = targets.filter(|id| is_cordoned(&image, **id)).collect();
            if let Some(id) = cordoned.iter().find(|id| !drained.contains(id)) {
                bail!("broker {id} is cordoned: leave it out, or run `brokers uncordon {id}`");
            }
            let stays_cordoned =
                |id: &&BrokerId| is_cordoned(&image, **id) && !drained.contains(id);
            for id in brokers.iter().filter(stays_cordoned) {
                progress(&format!(
                    "warning: broker {id} is cordoned, so its partitions are not evened out"
                ));
            }
            for id in cordoned {
                set_cordoned(client, *id, false).await?;
                progress(&format!("uncordoned drained broker {id}"));
            }
        }
    }
    Ok(())
}

/// Waits until every partition of the topic has a leader and all its replicas in the ISR.
async fn wait_for_isr(
    client: &ControlClient,
    name: &str,
    time: Duration,
    progress: &impl Fn(&str),
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut reported = 0;
    loop {
        let image = metadata(client).await?;
        let topic = image.topic(name);
        let topic = topic.with_context(|| format!("topic {name} does not exist"))?;
        let mut behind = Vec::new();
        for (number, record) in topic.partitions.iter().enumerate() {
            let is_behind =
                |id: &&BrokerId| record.leader.is_none() || !record.in_sync.contains(id);
            behind.extend(record.replicas.iter().filter(is_behind).map(|id| {
                let is_live = image.brokers.get(id).is_some_and(|it| !it.fenced);
                let state = if is_live { "" } else { ", offline" };
                format!("{name}-{number} (broker {id}{state})")
            }));
        }
        if behind.is_empty() {
            return Ok(());
        }
        let (count, names) = (behind.len(), some(&behind));
        ensure!(
            begun.elapsed() < time,
            "nothing is left to move, but {count} replicas are not in sync yet: {names}"
        );
        if std::mem::replace(&mut reported, count) != count {
            progress(&format!(
                "waiting for {count} replicas to catch up: {names}"
            ));
        }
        sleep(LOOK_PAUSE).await;
    }
}

impl Move {
    /// The partitions that are not on their way yet. The cordons of the `reopened` brokers do not count for a topic.
    fn next(
        &self,
        image: &MetadataImage,
        under_way: &UnderWay,
        reopened: &BTreeSet<BrokerId>,
    ) -> anyhow::Result<Vec<Reassignment>> {
        let target = |id: (TopicId, u32), record: &PartitionRecord| -> Vec<BrokerId> {
            let going = under_way.get(&id).map_or(&[][..], |one| &one.removing);
            let replicas = record.replicas.iter().copied();
            replicas.filter(|id| !going.contains(id)).collect()
        };
        let mut next = Vec::new();
        let mut add = |(topic, partition), replicas| {
            next.push(Reassignment {
                topic,
                partition,
                replicas: Some(replicas),
            });
        };
        match self {
            Move::Drain(broker) => {
                ensure!(
                    image.brokers.contains_key(broker),
                    "broker {broker} is not registered"
                );
                // The controllers reject a target that includes any cordoned broker.
                let others = (image.brokers.values())
                    .filter(|one| one.id != *broker && !is_cordoned(image, one.id))
                    .map(|one| candidate(one, Access::Closed, 0));
                let (ids, now): (Vec<_>, Vec<_>) = partitions(image)
                    .map(|(id, record)| (id, target(id, record)))
                    .unzip();
                let mut plan = Plan::new(others.collect(), &now);
                for (index, (id, now)) in ids.into_iter().zip(&now).enumerate() {
                    if now.contains(broker) {
                        ensure!(
                            plan.place(index, now.len()).is_ok(),
                            "topic {} has {} replicas, and there are too few other brokers: add or uncordon one, or lower the replication factor",
                            image.topics.get(&id.0).map_or("", |topic| &topic.name),
                            now.len()
                        );
                        add(id, plan.target(index));
                    }
                }
            }
            Move::Topic {
                name,
                brokers,
                replicas,
            } => {
                let topic = image.topic(name);
                let topic = topic.with_context(|| format!("topic {name} does not exist"))?;
                if let Some(other) = brokers.iter().find(|id| !image.brokers.contains_key(id)) {
                    bail!("broker {other} is not registered");
                }
                let numbered = (0..).zip(&topic.partitions);
                let now: Vec<_> = numbered
                    .map(|(number, record)| target((topic.id, number), record))
                    .collect();
                let candidates = topic_candidates(image, topic.id, brokers, reopened);
                let mut plan = Plan::new(candidates, &now);
                for (index, now) in now.iter().enumerate() {
                    let count = replicas.unwrap_or(now.len());
                    ensure!(
                        plan.place(index, count).is_ok(),
                        "replication factor {count} needs at least {count} brokers, but the list has {}",
                        BTreeSet::from_iter(brokers).len()
                    );
                }
                balance_fully(&mut plan);
                let mut changes: Vec<_> = (0..)
                    .zip(&now)
                    .map(|(number, now)| (number, now, plan.target(number as usize)))
                    .filter(|(_, now, placed)| *now != placed)
                    .collect();
                changes.sort_by_key(|(_, now, placed)| is_reordering(now, placed));
                for (number, _, placed) in changes {
                    add((topic.id, number), placed);
                }
            }
        }
        Ok(next)
    }

    /// Whether it has to be waited for.
    fn concerns(&self, image: &MetadataImage, one: &OngoingReassignment) -> bool {
        match self {
            Move::Drain(broker) => one.removing.contains(broker),
            Move::Topic { name, .. } => {
                image.topic(name).is_some_and(|topic| topic.id == one.topic)
            }
        }
    }
}

fn topic_candidates<'a>(
    image: &'a MetadataImage,
    topic: TopicId,
    listed: &[BrokerId],
    reopened: &BTreeSet<BrokerId>,
) -> Vec<Broker<'a>> {
    let mut other_replicas = BTreeMap::new();
    for (_, record) in partitions(image).filter(|((id, _), _)| *id != topic) {
        for broker in &record.replicas {
            *other_replicas.entry(*broker).or_insert(0) += 1;
        }
    }
    let records = image.brokers.values().filter(|it| listed.contains(&it.id));
    let candidates = records.map(|record| {
        let others = other_replicas.get(&record.id).copied().unwrap_or(0);
        let mut broker = candidate(record, Access::LastResort, others);
        if is_cordoned(image, record.id) && !reopened.contains(&record.id) {
            broker.access = Access::LastResort;
        }
        broker
    });
    candidates.collect()
}

fn candidate(record: &BrokerRecord, if_down: Access, other_replicas: usize) -> Broker<'_> {
    let is_down = record.fenced || record.shutting_down;
    let access = if is_down { if_down } else { Access::Open };
    let mut broker = Broker::new(record.id, record.rack.as_deref(), access);
    broker.other_replicas = other_replicas;
    broker
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = ((TopicId, u32), &PartitionRecord)> {
    image.topics.values().flat_map(|topic| {
        let numbered = (0..).zip(&topic.partitions);
        numbered.map(|(number, record)| ((topic.id, number), record))
    })
}

/// The partitions whose replicas are being moved.
pub(crate) async fn under_way(client: &ControlClient) -> anyhow::Result<UnderWay> {
    let all = client.call(ListReassignments, ASK_TIME_MAX).await;
    let all = all
        .context("cannot list the reassignments in progress")?
        .into_iter();
    Ok(all.map(|one| ((one.topic, one.partition), one)).collect())
}

async fn begin(client: &ControlClient, partitions: Vec<Reassignment>) -> anyhow::Result<()> {
    if partitions.is_empty() {
        return Ok(());
    }
    let results = client
        .call(ReassignPartitions { partitions }, ASK_TIME_MAX)
        .await;
    let results = results.context("cannot start the reassignment")?;
    let mut refused = results.into_iter().filter_map(Result::err);
    // A topic may have been deleted meanwhile.
    let refused = refused.find(|why| *why != ReassignmentRefusal::UnknownPartition);
    refused.map_or(Ok(()), |why| Err(why.into()))
}

/// With its progress on stderr.
pub(crate) async fn move_and_wait(
    client: &ControlClient,
    wanted: &Move,
    wait: &MoveArgs,
) -> anyhow::Result<usize> {
    let time = Duration::from_secs(wait.wait_seconds);
    move_replicas(client, wanted, time, |text| eprintln!("{text}")).await
}
