//! Retention on all replicas of a partition that fills segment after segment.

use dataplane::log::Offset;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::logged_effects;
use millrace_tests::cluster::run::run;
use millrace_tests::sweep::for_each_seed;
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry;
use wire::BatchBuilder;

use super::{LENGTH, begin_with, produce_batch};

/// A full disk takes a replica out of the ISR, and retention empties it before the leader's log. About one history in 60 does that, and
/// any change to the broker changes which, so the test searches from the last known seed.
#[test]
fn an_eligible_replica_that_retention_has_emptied_reuses_no_offset() {
    let _counting = registry().with(logged_effects::layer()).set_default();
    let kinds = Kinds::of(&[Kind::Retention, Kind::FullDisk]);
    assert!((163..440).any(|seed| {
        println!("trying seed {seed}");
        let counts = run(seed, LENGTH, 3, kinds).coverage.counts();
        counts.contains_key(&Effect::EligibleReplicaEmptied)
    }));
}

/// Six segments of it are more than a tail has, which would keep them from being recycled.
#[test]
fn replicas_of_a_busy_partition_free_segments_within_seconds_and_write_them_again() {
    static VALUE: [u8; 250_000] = [7; _];
    for_each_seed(1, |seed| {
        let configs = [
            ("segment.bytes", "2097152"),
            ("retention.bytes", "12000000"),
        ];
        let (cluster, mut customer, place) = begin_with(seed, &configs);
        let mut batch = BatchBuilder::new(0);
        batch.record(0, None, Some(&VALUE), &[]);
        let batch = batch.build();
        let mut produce = |batches| {
            (0..batches).for_each(|_| cluster.run(produce_batch(&mut customer, &place, &batch)));
            cluster.pass(2_500);
        };
        let shards = || {
            let processes = cluster.processes.borrow();
            let shards = processes
                .values()
                .map(|one| one.shards.borrow()[0].shard.clone());
            shards.collect::<Vec<_>>()
        };
        produce(56);
        let mut before = Offset(0);
        for _ in 0..3 {
            produce(8);
            let starts = shards()
                .into_iter()
                .map(|shard| shard.open_partitions()[0].log_start());
            let start = starts.min().unwrap();
            assert!(std::mem::replace(&mut before, start) < start);
        }
        for shard in shards() {
            let recycled = &shard.metrics.families.segments_recycled;
            assert!(recycled.with_label_values(&["0"]).get() > 0);
        }
    });
}
