//! What `status` says about partitions: problems, which fail it, and warnings, which do not.

use super::recovery;
use super::verdict::{PartitionState, Replication};
use crate::brokers::moves::{self, UnderWay};
use crate::control::problems::some;
use config_tables::topic_config::broker_configs;
use control_api::calls::DescribeReplicaHealth;
use control_api::client::ControlClient;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use control_api::partitions::min_isr_cap;
use control_api::partitions::topic_config;
use control_api::replica_health::PartitionHealth;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

const DESCRIBE_TIME_MAX: Duration = Duration::from_secs(1);

/// One line for each kind of finding.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// In the order in which they are printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    AbsentDisk,
    LeaderFailed,
    Stalled,
    UnderMinIsr,
    Corrupt,
    Diverged,
    UnderReplicated,
    UnhealthyFollower,
    Uncleanable,
}

impl Finding {
    /// The word that starts the line, and what follows the number of partitions.
    fn text(self) -> (&'static str, &'static str) {
        match self {
            Finding::AbsentDisk => (
                "disk missing",
                "wait for the disk that held their last complete replica, or for an unclean election",
            ),
            Finding::LeaderFailed => ("offline", "whose leader's log has failed"),
            Finding::Stalled => ("stalled", "whose leader's disk is full or does not respond"),
            Finding::UnderMinIsr => ("under min ISR", "reject acks=all"),
            Finding::Corrupt => ("corrupt", "whose leader has corrupt batches"),
            Finding::Diverged => (
                "diverged",
                "whose leader lacks committed records that a follower holds",
            ),
            Finding::UnderReplicated => ("under-replicated", "with replicas outside the ISR"),
            Finding::UnhealthyFollower => (
                "unhealthy follower",
                "with a failed, stalled or corrupt follower",
            ),
            Finding::Uncleanable => ("uncleanable", "with a replica whose compaction fails"),
        }
    }

    fn is_warning(self) -> bool {
        matches!(
            self,
            Finding::UnderReplicated | Finding::UnhealthyFollower | Finding::Uncleanable
        )
    }
}

pub(crate) async fn find(client: &ControlClient, image: &MetadataImage) -> Findings {
    let mut records = image.topics.values().flat_map(|topic| &topic.partitions);
    let mut ongoing = UnderWay::new();
    // Without a response, replicas that are being added count as missing.
    if records.any(|record| record.in_sync.len() < record.replicas.len())
        && let Ok(Ok(listed)) = timeout(DESCRIBE_TIME_MAX, moves::under_way(client)).await
    {
        ongoing = listed;
    }
    let findings = |image, reported: &[PartitionHealth]| findings(image, &ongoing, reported);
    let request = DescribeReplicaHealth(None);
    match client.call(request, DESCRIBE_TIME_MAX).await {
        Ok(reported) => {
            let mut findings = findings(image, &reported);
            (findings.warnings).extend(slow_brokers(image, &ongoing, &reported));
            let mut records = image.topics.values().flat_map(|topic| &topic.partitions);
            if records.any(|record| record.leader.is_none())
                && let Some(mut recoveries) = recovery::describe(client).await
            {
                // These have a line of their own.
                for it in reported.iter().filter(|it| !it.absent_disks.is_empty()) {
                    let key = (it.topic, it.partition);
                    if recoveries
                        .get(&key)
                        .is_some_and(|it| it.awaited.as_deref() == Some(&[]))
                    {
                        recoveries.remove(&key);
                    }
                }
                (findings.problems).extend(recovery::waiting(image, &recoveries));
            }
            findings
        }
        Err(_) => {
            let mut findings = findings(image, &[]);
            let text = "unknown: the active controller did not report which replicas are stalled or corrupt";
            findings.warnings.push(text.to_owned());
            findings
        }
    }
}

fn findings(image: &MetadataImage, ongoing: &UnderWay, reported: &[PartitionHealth]) -> Findings {
    let reported: BTreeMap<(TopicId, u32), _> =
        (reported.iter().map(|it| ((it.topic, it.partition), it))).collect();
    let mut names: BTreeMap<Finding, Vec<String>> = BTreeMap::new();
    for topic in image.topics.values() {
        let mut wanted = BTreeMap::new();
        for (number, record) in (0..).zip(&topic.partitions) {
            let wanted = wanted.entry(record.leader);
            let wanted = *wanted.or_insert_with(|| min_isr(image, topic, record.leader));
            let health = reported.get(&(topic.id, number)).copied();
            let adding = ongoing.get(&(topic.id, number));
            let adding = adding.map_or(&[][..], |it| &it.adding);
            let wanted = wanted.min(min_isr_cap(record, adding));
            for (finding, broker) in of_partition(record, adding.len(), wanted, health) {
                let on = broker.map_or_else(String::new, |id| format!(" (broker {id})"));
                let name = format!("{}-{number}{on}", topic.name);
                names.entry(finding).or_default().push(name);
            }
        }
    }
    let mut findings = Findings::default();
    findings.problems.extend(full_disks(reported.into_values()));
    for (finding, names) in names {
        let (word, text) = finding.text();
        let line = format!(
            "{word}: {} partitions {text}: {}",
            names.len(),
            some(&names)
        );
        match finding.is_warning() {
            true => findings.warnings.push(line),
            false => findings.problems.push(line),
        }
    }
    findings
}

/// One line for each running broker that is outside ISRs although it reports no problem there.
fn slow_brokers(
    image: &MetadataImage,
    ongoing: &UnderWay,
    reported: &[PartitionHealth],
) -> Vec<String> {
    let unhealthy = BTreeSet::from_iter(reported.iter().map(|it| (it.topic, it.partition)));
    let running = image.live_brokers().filter(|it| !it.shutting_down);
    let mut counts = BTreeMap::from_iter(running.map(|it| (it.id, 0)));
    for topic in image.topics.values() {
        for (number, record) in (0..).zip(&topic.partitions) {
            let key = (topic.id, number);
            if record.leader.is_none() || unhealthy.contains(&key) || ongoing.contains_key(&key) {
                continue;
            }
            for id in record
                .replicas
                .iter()
                .filter(|id| !record.in_sync.contains(id))
            {
                counts.entry(*id).and_modify(|count| *count += 1);
            }
        }
    }
    counts.retain(|_, count| *count > 0);
    let line = |(id, count)| format!("slow or catching up: broker {id} is outside {count} ISRs");
    counts.into_iter().map(line).collect()
}

/// One line for each broker whose disk is full.
fn full_disks<'a>(reported: impl Iterator<Item = &'a PartitionHealth>) -> Vec<String> {
    let mut replicas: BTreeMap<BrokerId, usize> = BTreeMap::new();
    let conditions = reported.flat_map(|it| &it.conditions);
    for (broker, _) in conditions.filter(|(_, condition)| condition.disk_full) {
        *replicas.entry(*broker).or_default() += 1;
    }
    let line = |(broker, count)| {
        format!(
            "disk full: broker {broker} refuses appends to {count} replicas; lower retention, delete records or topics, or add space"
        )
    };
    replicas.into_iter().map(line).collect()
}

fn min_isr(image: &MetadataImage, topic: &TopicRecord, leader: Option<BrokerId>) -> usize {
    let of = |broker| image.broker_configs.get(&broker);
    let configs = broker_configs(of(leader), of(None));
    topic_config(image, topic, &configs).min_insync_replicas as usize
}

/// Each finding, with the broker that it is about. `control/problems.rs` names the partitions that have no leader.
fn of_partition(
    record: &PartitionRecord,
    adding: usize,
    min_isr: usize,
    health: Option<&PartitionHealth>,
) -> BTreeMap<Finding, Option<BrokerId>> {
    let mut found = BTreeMap::new();
    let (in_sync, replicas) = (record.in_sync.len(), record.replicas.len());
    let Some(leader) = record.leader else {
        // Otherwise `recovery.rs` names the brokers that the partition waits for.
        if let Some(broker) = health.and_then(|it| it.absent_disks.first()) {
            found.insert(Finding::AbsentDisk, Some(*broker));
        }
        return found;
    };
    let replication = Replication {
        has_leader: true,
        replicas,
        in_sync,
        adding,
        min_isr,
    };
    match replication.state() {
        PartitionState::UnderMinIsr => found.insert(Finding::UnderMinIsr, None),
        PartitionState::UnderReplicated => found.insert(Finding::UnderReplicated, None),
        PartitionState::InSync | PartitionState::Offline => None,
    };
    let mut note = |broker: BrokerId, of_leader: Finding| {
        let is_any_replica = matches!(of_leader, Finding::Diverged | Finding::Uncleanable);
        let finding = match broker == leader || is_any_replica {
            true => of_leader,
            false => Finding::UnhealthyFollower,
        };
        found.insert(finding, Some(broker));
    };
    for broker in health.iter().flat_map(|it| &it.failed) {
        note(*broker, Finding::LeaderFailed);
    }
    for (broker, condition) in health.iter().flat_map(|it| &it.conditions) {
        let kinds = [
            (condition.stalled, Finding::Stalled),
            (condition.corrupt, Finding::Corrupt),
            (condition.diverged, Finding::Diverged),
            (condition.uncleanable, Finding::Uncleanable),
        ];
        for (_, finding) in kinds.into_iter().filter(|(holds, _)| *holds) {
            note(*broker, finding);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch};
    use control_api::replica_health::ReplicaCondition;

    const TOPIC: TopicId = TopicId([1; 16]);

    /// A topic with `min.insync.replicas=2` on brokers 1 to 3, and a partition for each ISR. Its first member leads.
    fn image(isrs: &[&[i32]]) -> MetadataImage {
        let partition = |isr: &&[i32]| PartitionRecord {
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            in_sync: isr.iter().copied().map(BrokerId).collect(),
            leader: isr.first().copied().map(BrokerId),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(1),
        };
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".into(),
            partitions: isrs.iter().map(partition).collect(),
            configs: [("min.insync.replicas".into(), "2".into())].into(),
        };
        image.topics.insert(TOPIC, topic);
        image
    }

    #[test]
    fn too_small_an_isr_is_a_problem_and_an_incomplete_one_a_warning() {
        assert_eq!(
            findings(&image(&[&[1, 2, 3]]), &UnderWay::new(), &[]),
            Findings::default()
        );
        let found = findings(&image(&[&[1, 2], &[1]]), &UnderWay::new(), &[]);
        assert_eq!(
            found.problems,
            ["under min ISR: 1 partitions reject acks=all: t-1"]
        );
        assert_eq!(
            found.warnings,
            ["under-replicated: 1 partitions with replicas outside the ISR: t-0"]
        );
    }

    #[test]
    fn a_stalled_leader_is_a_problem_and_a_stalled_follower_a_warning() {
        let stalled = ReplicaCondition {
            stalled: true,
            ..ReplicaCondition::default()
        };
        let on_broker_1 = |partition| PartitionHealth {
            topic: TOPIC,
            partition,
            unclean_epoch: None,
            failed: Vec::new(),
            conditions: vec![(BrokerId(1), stalled)],
            absent_disks: Vec::new(),
        };
        let found = findings(
            &image(&[&[1, 2, 3], &[2, 1, 3]]),
            &UnderWay::new(),
            &[0, 1].map(on_broker_1),
        );
        let ([problem], [warning]) = (&found.problems[..], &found.warnings[..]) else {
            panic!("{found:?}");
        };
        assert!(problem.starts_with("stalled:") && problem.ends_with("t-0 (broker 1)"));
        assert!(warning.starts_with("unhealthy follower:") && warning.ends_with("t-1 (broker 1)"));
    }
}
