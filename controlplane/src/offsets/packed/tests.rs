//! Packed ids against a plain map, their size, and which ones are removed.

use super::*;
use control_api::transactions::Producer;
use control_api::transactions::record::Ending;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const START_MS: i64 = 1_800_000_000_000;
const NEVER_EXPIRES: i64 = i64::MIN;

/// What a Flink sink leaves behind. There is a checkpoint each minute.
fn committed(job: &str, subtask: i64, checkpoint: i64) -> TransactionRecord {
    let id = 5_000_000 + checkpoint * 100 + subtask * 7_919 % 3_000;
    TransactionRecord {
        id: format!("{job}-{subtask}-{checkpoint}"),
        by: Authority::default(),
        producer: Producer { id, epoch: 1 },
        previous: Some(Producer { id, epoch: 0 }),
        timeout_ms: 3_600_000,
        number: 1,
        updated_ms: START_MS + checkpoint * 60_000 + subtask,
        open: None,
        last: Some(Ending::Committed),
        unfinished: Vec::new(),
    }
}

fn run_job(ids: &mut PackedIds, job: &str, owner: &str, checkpoints: std::ops::Range<i64>) {
    for checkpoint in checkpoints {
        for subtask in 0..10 {
            ids.insert(&committed(job, subtask, checkpoint), owner);
        }
    }
}

fn prune(ids: &mut PackedIds, expired_before_ms: i64, bytes_max: usize) -> usize {
    let plan = ids.plan(expired_before_ms, bytes_max);
    let removed = plan.iter().map(|pruning| ids.prune(pruning)).sum();
    assert_eq!(PackedIds::from_blocks(ids.to_blocks()), *ids);
    removed
}

#[test]
fn any_record_comes_back_as_it_was_packed() {
    let mut random = StdRng::seed_from_u64(1);
    let mut ids = PackedIds::default();
    let mut model = BTreeMap::new();
    for _ in 0..4_000 {
        let number = random.random_range(0..600);
        let id =
            ["é", "è", "job-", &"long".repeat(400)][number % 4].to_owned() + &number.to_string();
        if let Some(expected) = model.remove(&id) {
            let Unpacked { record, owner } = ids.take(&id, Authority::default()).unwrap();
            assert_eq!((record, &*owner), expected);
            continue;
        }
        assert!(ids.take(&id, Authority::default()).is_none());
        let mut producer = || Producer {
            id: random.random(),
            epoch: random.random(),
        };
        let record = TransactionRecord {
            id: id.clone(),
            producer: producer(),
            previous: Some(producer()).filter(|it| it.id % 2 == 0),
            timeout_ms: random.random_range(0..2) * i32::MAX,
            number: random.random(),
            updated_ms: random.random(),
            last: [None, Some(Ending::Aborted), Some(Ending::Fenced)][number % 3],
            ..committed("", 0, 0)
        };
        let owner = ["User:a", "User:b"][random.random_range(0..2)];
        ids.insert(&record, owner);
        model.insert(id, (record, owner));
    }
    assert_eq!(ids.usage().packed_ids, model.len());
    assert_eq!(PackedIds::from_blocks(ids.to_blocks()), ids);
    for id in model.keys() {
        ids.take(id, Authority::default()).unwrap();
    }
    assert_eq!(ids, PackedIds::default());
}

#[test]
fn an_id_of_a_flink_job_takes_under_thirty_bytes() {
    let mut ids = PackedIds::default();
    run_job(
        &mut ids,
        "payments-enrichment-kafka-sink",
        "User:flink",
        9_000..9_500,
    );
    let usage = ids.usage();
    assert!(usage.packed_bytes < 30 * usage.packed_ids, "{usage:?}");
}

#[test]
fn only_expired_ids_go_while_there_is_room() {
    let mut ids = PackedIds::default();
    run_job(&mut ids, "job", ANONYMOUS, 0..200);
    assert!(ids.plan(START_MS, usize::MAX).is_empty());
    assert_eq!(prune(&mut ids, START_MS + 150 * 60_000, usize::MAX), 1_500);
    assert!(!ids.contains("job-9-149") && ids.contains("job-0-150"));
}

#[test]
fn an_id_that_was_used_after_the_plan_stays() {
    let mut ids = PackedIds::default();
    run_job(&mut ids, "job", ANONYMOUS, 0..1);
    let plan = ids.plan(START_MS + 1_000, usize::MAX);
    let mut used = ids.take("job-0-0", Authority::default()).unwrap().record;
    used.updated_ms += 5_000;
    ids.insert(&used, ANONYMOUS);
    assert_eq!(ids.prune(&plan[0]), 9);
    assert!(ids.contains("job-0-0"));
}

#[test]
fn the_largest_owners_lose_their_oldest_ids_and_a_stopped_job_keeps_all() {
    let mut ids = PackedIds::default();
    run_job(&mut ids, "job1", "User:stopped", 0..20);
    run_job(&mut ids, "job2", "User:busy", 20..320);
    run_job(&mut ids, "job3", "User:busier", 20..420);
    let bytes_max = ids.usage().packed_bytes / 2;
    // A block that is only thinned out keeps its overhead, so the first round frees too little.
    for _ in 0..3 {
        prune(&mut ids, NEVER_EXPIRES, bytes_max);
    }
    let bytes = ids.usage().packed_bytes;
    assert!(
        (bytes_max * 3 / 4..=bytes_max).contains(&bytes),
        "{bytes} of {bytes_max}"
    );
    assert_eq!(ids.usage_of("User:stopped").packed_ids, 200);
    assert!(!ids.contains("job2-0-20") && ids.contains("job2-0-319"));
    assert!(!ids.contains("job3-0-20") && ids.contains("job3-0-419"));
}

#[test]
fn an_id_with_several_transactions_outlasts_newer_ones_of_its_owner() {
    let mut ids = PackedIds::default();
    let established = TransactionRecord {
        number: 2,
        ..committed("billing", 0, 0)
    };
    ids.insert(&established, ANONYMOUS);
    run_job(&mut ids, "job", ANONYMOUS, 1..100);
    assert!(prune(&mut ids, NEVER_EXPIRES, 4_000) > 500);
    assert!(ids.contains(&established.id));
}

#[test]
fn long_ids_go_before_older_short_ones_of_their_owner() {
    let mut ids = PackedIds::default();
    run_job(&mut ids, "job", ANONYMOUS, 0..5);
    for number in 5..50 {
        let name = number.to_string().repeat(1_000);
        ids.insert(&committed(&name, 0, number), ANONYMOUS);
    }
    assert!(prune(&mut ids, NEVER_EXPIRES, 40_000) > 20);
    assert!(ids.contains("job-0-0"));
}
