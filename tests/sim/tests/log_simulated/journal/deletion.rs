//! The deletion of many logs whose batches are only in the journal.

use super::*;

#[test]
fn a_write_does_not_queue_behind_all_deletions() {
    let simulation = Simulation::new(SimOptions {
        buffers: 12,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(16)
    });
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..6);
    let (survivor, deleted) = shard.logs.split_first().unwrap();
    let is_staged = |log: &&Log<SimIo>| log.synced() < log.log_end();
    assert!(deleted.iter().filter(is_staged).count() > LOGS * 3 / 4);
    for log in deleted {
        let log = log.clone();
        shard.io.spawn(async move { log.delete().await.unwrap() });
    }
    let writing = async {
        shard.io.sleep_until(shard.io.now().after_nanos(1)).await;
        append(survivor, &one(&value(6, 60_000))).await;
        survivor.wait(survivor.log_end(), Level::Flushed).await
    };
    shard.io.run(writing).unwrap().unwrap();
    let waiting = deleted.iter().filter(is_staged).count();
    assert!(waiting > LOGS / 3, "only {waiting} came after the write");
    shard.pass(10_000);
    let left = simulation.paths(HOST).into_iter();
    let mut left = left.filter(|path| path.starts_with("/data/topics/t"));
    assert!(left.all(|path| path.starts_with(directory(0)) || path.ends_with("t")));
}
