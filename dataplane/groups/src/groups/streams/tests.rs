//! Random histories of a Streams group whose members come, go and lose responses, and whose coordinator moves.

use super::StreamsGroup;
use crate::io::Instant;
use crate::messages::roster::{Heartbeat, HeartbeatBody, JOINING, NamedTasks, StreamsHeartbeat};
use config_tables::streams_config::StreamsConfig;
use control_api::groups::topology::{InternalTopic, Subtopology, Topology};
use control_api::ids::{LeaderEpoch, PartitionEpoch, TopicId};
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use std::collections::{BTreeMap, BTreeSet};

const PARTITIONS: usize = 7;
const THREADS_PER_PROCESS: usize = 2;

#[derive(Default)]
struct Thread {
    epoch: i32,
    /// Active and standby tasks.
    tasks: [NamedTasks; 2],
}

fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    for (number, name) in (1..).zip(["input", "changelog"]) {
        let partition = PartitionRecord {
            replicas: Vec::new(),
            in_sync: Vec::new(),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        };
        let (id, name) = (TopicId([number; 16]), name.to_owned());
        image.topic_ids.insert(name.clone(), id);
        image.topics.insert(
            id,
            TopicRecord {
                id,
                name,
                partitions: vec![partition; PARTITIONS],
                configs: BTreeMap::new(),
            },
        );
    }
    image
}

fn topology() -> Topology {
    let changelogs = vec![InternalTopic {
        name: "changelog".to_owned(),
        ..InternalTopic::default()
    }];
    let subtopology = Subtopology {
        id: "0".to_owned(),
        sources: vec!["input".to_owned()],
        changelogs,
        ..Subtopology::default()
    };
    Topology {
        epoch: 0,
        subtopologies: vec![subtopology],
    }
}

fn heartbeat(group: &mut StreamsGroup, number: usize, thread: &mut Thread, loses_response: bool) {
    let [active, standby] = thread.tasks.clone();
    let streams = StreamsHeartbeat {
        rebalance_ms: Some(60_000),
        topology: (thread.epoch == JOINING).then(topology),
        owned: Some([active, standby, Vec::new()]),
        process_id: Some((number / THREADS_PER_PROCESS).to_string()),
        ..StreamsHeartbeat::default()
    };
    let request = Heartbeat {
        member_id: number.to_string().into(),
        epoch: thread.epoch,
        rack: None,
        client_id: String::new(),
        client_host: String::new(),
        body: HeartbeatBody::Streams(Box::new(streams.clone())),
    };
    let config = StreamsConfig {
        members_max: 100,
        standby_replicas: 1,
        ..StreamsConfig::default()
    };
    match group.heartbeat(
        Instant(1),
        (&request, &streams),
        (true, false),
        config,
        &image(),
    ) {
        _ if loses_response => {}
        Ok(reply) => {
            thread.epoch = reply.epoch;
            thread.tasks = reply.streams.tasks.unwrap_or(thread.tasks.clone());
        }
        Err(_) => *thread = Thread::default(),
    }
}

fn partitions(tasks: &NamedTasks) -> impl Iterator<Item = i32> {
    tasks
        .iter()
        .flat_map(|(_, partitions)| partitions.iter().copied())
}

#[test]
fn a_topology_with_too_many_tasks_is_refused() {
    let (topology, existing) = (topology(), |count| {
        super::layout::Counts::from([("input", count), ("changelog", count)])
    });
    assert_eq!(
        super::layout::resolve(&topology, &existing(50_000)).map(|it| it.task_counts),
        Ok(vec![50_000])
    );
    assert!(super::layout::resolve(&topology, &existing(50_001)).is_err());
}

#[test]
fn a_task_has_one_active_owner_and_no_process_has_it_twice() {
    for seed in 1..100_u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut random = move |below: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as usize % below
        };
        let mut group = StreamsGroup::default();
        let mut threads: [Thread; 6] = Default::default();
        for step in 0..300 {
            let is_calm = step >= 240;
            let number = if is_calm { step } else { random(threads.len()) } % threads.len();
            match random(20) {
                0 if !is_calm => {
                    group.remove(&number.to_string().into());
                    threads[number] = Thread::default();
                }
                1 if !is_calm => {
                    let members = group.members.iter().map(|it| it.record.clone()).collect();
                    group = StreamsGroup::restore(
                        Instant(1),
                        group.epoch,
                        group.topology().cloned(),
                        members,
                    );
                }
                draw => heartbeat(
                    &mut group,
                    number,
                    &mut threads[number],
                    draw < 5 && !is_calm,
                ),
            }
            let mut active = BTreeSet::new();
            assert!(
                threads
                    .iter()
                    .flat_map(|it| partitions(&it.tasks[0]))
                    .all(|it| active.insert(it)),
                "seed {seed}: two owners"
            );
            for process in threads.chunks(THREADS_PER_PROCESS) {
                let mut held = BTreeSet::new();
                assert!(
                    process
                        .iter()
                        .flat_map(|it| &it.tasks)
                        .flat_map(partitions)
                        .all(|it| held.insert(it)),
                    "seed {seed}: twice in a process"
                );
            }
        }
        let counts = |role: usize| {
            threads
                .iter()
                .map(move |it| partitions(&it.tasks[role]).count())
        };
        assert_eq!(
            (group.state(), counts(0).sum(), counts(1).sum()),
            ("Stable", PARTITIONS, PARTITIONS),
            "seed {seed}"
        );
        assert!(counts(0).all(|count| count <= 2), "seed {seed}");
    }
}
