//! A follower that takes no records, and still counts as in sync.

use dataplane::io::Io;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::port;
use millrace_tests::sweep::for_each_seed;
use wire::BatchBuilder;

use super::{begin, record, set_apart};

#[test]
fn a_follower_that_takes_nothing_keeps_nothing_from_the_other() {
    const BATCHES: i64 = 200;
    for_each_seed(2, |seed| {
        let (cluster, _customer, place) = begin(seed);
        let leader = record(&cluster).leader.unwrap();
        let others: Vec<_> = cluster.brokers().filter(|id| *id != leader).collect();
        cluster.tolerate_slow_replicas();
        set_apart(&cluster, leader, others[0], true);
        for _ in 0..BATCHES {
            let (mut patient, place) = (
                Client::of(cluster.clients.clone(), port(leader)),
                place.clone(),
            );
            cluster.clients.spawn(async move {
                let mut batch = BatchBuilder::new(0);
                batch.record(0, None, Some(&[0; 50_000]), &[]);
                patient.produce_to(&place, &batch.build()).await;
            });
            cluster.pass(20);
        }
        cluster.pass(1_000);
        let end = |id| {
            let shards = cluster.processes.borrow()[&id].shards.clone();
            let shards = shards.borrow();
            let mut partitions = shards.iter().flat_map(|it| it.shard.open_partitions());
            partitions.next().unwrap().log_end().0
        };
        assert_eq!(record(&cluster).in_sync.len(), 3);
        assert_eq!([others[0], others[1]].map(end), [1, 1 + BATCHES]);
    });
}
