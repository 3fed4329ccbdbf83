//! Offset commits that a client sends without waiting for responses.

use dataplane::io::Io;
use millrace_tests::sweep::for_each_seed;
use wire::messages::AnyRequest;
use wire::messages::offset_commit::*;
use wire::messages::offset_fetch::*;
use wire::{ApiKey, Array, ErrorCode};

use super::client::{Client, answer_reader};
use super::{TOPIC, World};

const VERSION: i16 = 7;
const CALL_MS: u64 = 1_000;

async fn send_commit(client: &mut Client, group_id: &str, offset: i64, generation: i32) {
    let partitions = [OffsetCommitRequestPartition {
        committed_offset: offset,
        ..Default::default()
    }];
    let topics = [OffsetCommitRequestTopic {
        name: TOPIC,
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = AnyRequest::OffsetCommit(OffsetCommitRequest {
        group_id,
        generation_id_or_member_epoch: generation,
        topics: Array::from(&topics),
        ..Default::default()
    });
    client.send_only(request, VERSION).await.unwrap();
}

async fn is_stored(client: &mut Client, later_requests: i64) -> bool {
    let bytes = client
        .earlier_answer(later_requests as i32, 0)
        .await
        .unwrap();
    let mut reader = answer_reader(&bytes, ApiKey::OffsetCommit, VERSION);
    let response = OffsetCommitResponse::decode(&mut reader, VERSION).unwrap();
    let mut partitions = response.topics.iter().flat_map(|it| it.partitions);
    partitions.next().unwrap().error_code == ErrorCode::None as i16
}

/// Each client commits falling offsets down to 1 and then fetches the offset, all without waiting.
/// Returns how many calls to the controllers fit in the time that this took.
fn commit_and_fetch(seed: u64, clients: usize, commits: i64, loses_one_in: u64) -> u64 {
    let world = World::new(seed, 1 + seed as usize % 2);
    let io = world.simulation.boot("clients");
    let _broker = world.boot();
    world.pass(&io, 5_000);
    world.control.borrow_mut().answers_after_ms = if loses_one_in > 0 { 10 } else { CALL_MS };
    world.control.borrow_mut().loses_one_in = loses_one_in;
    let is_valid = |offset| offset != 7;
    let began = io.now();
    let run_client = async |number| {
        let group = format!("group-{number}");
        let mut client = Client::new(io.clone());
        for offset in (1..=commits).rev() {
            let generation = if is_valid(offset) { -1 } else { 99 };
            send_commit(&mut client, &group, offset, generation).await;
        }
        let request = AnyRequest::OffsetFetch(OffsetFetchRequest {
            group_id: &group,
            topics: None,
            ..Default::default()
        });
        client.send_only(request, VERSION).await.unwrap();
        for offset in (1..=commits).rev() {
            assert_eq!(
                is_stored(&mut client, offset).await,
                is_valid(offset),
                "{offset}"
            );
        }
        let bytes = client.answer(0).await.unwrap();
        let mut reader = answer_reader(&bytes, ApiKey::OffsetFetch, VERSION);
        let response = OffsetFetchResponse::decode(&mut reader, VERSION).unwrap();
        let mut partitions = response.topics.iter().flat_map(|it| it.partitions);
        assert_eq!(partitions.next().map(|it| it.committed_offset), Some(1));
    };
    world.run(&io, futures::future::join_all((0..clients).map(run_client)));
    io.now().nanos_since(began) / 1_000_000 / CALL_MS
}

#[test]
fn queued_commits_share_calls_and_a_later_fetch_sees_the_last() {
    for_each_seed(2, |seed| {
        let calls = commit_and_fetch(seed, 1, 500, 0);
        assert!(calls <= 20, "{calls}");
    });
}

#[test]
fn commits_keep_their_order_when_calls_are_lost_or_late() {
    for seed in 0..6 {
        commit_and_fetch(seed, 2, 300, 8);
    }
}

#[test]
fn queued_commits_leave_calls_for_the_controllers() {
    commit_and_fetch(0, 40, 120, 0);
}
