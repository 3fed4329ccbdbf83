//! What passes make of aborted, open and committed transactions, and of their markers.

use wire::marker::TransactionMarker;

use super::*;

const TRANSACTIONAL: wire::BatchAttributes = wire::BatchAttributes(0x10);

/// A transactional producer of one log.
struct Writer<'a> {
    io: &'a SimIo,
    log: &'a Log<SimIo>,
    id: i64,
    sequence: i32,
    number: i32,
}

impl<'a> Writer<'a> {
    fn new(io: &'a SimIo, log: &'a Log<SimIo>, id: i64) -> Self {
        Writer {
            io,
            log,
            id,
            sequence: 0,
            number: 0,
        }
    }

    async fn put(&mut self, key: u64, value: &[u8]) {
        let mut batch = keyed(self.io.wall_clock_ms(), [key], Some(value));
        batch.producer(self.id, 0, self.sequence);
        batch.attributes(TRANSACTIONAL);
        append(self.log, &batch.build()).await;
        self.sequence += 1;
    }

    async fn end(&mut self, commit: bool) -> i64 {
        self.number += 1;
        let marker = TransactionMarker {
            commit,
            coordinator_epoch: self.number,
        };
        let batch = wire::marker::encode(self.id, 0, marker, self.io.wall_clock_ms());
        append(self.log, &batch).await.base_offset.0
    }
}

/// Closes the segments so far, with records of another key.
async fn roll(io: &SimIo, log: &Log<SimIo>) {
    for _ in 0..2 {
        let batch = keyed(io.wall_clock_ms(), [u64::MAX], Some(&[0; 2_500]));
        append(log, &batch.build()).await;
    }
    settle(io, log).await;
}

async fn values_of(log: &Log<SimIo>, key: u64) -> Vec<Vec<u8>> {
    let records = records(log).await.into_iter();
    let own = records.filter(|it| it.key.as_deref() == Some(&key.to_be_bytes()[..]));
    own.filter_map(|it| it.value).collect()
}

async fn marker_offsets(log: &Log<SimIo>) -> Vec<i64> {
    let bytes = stored(log).await;
    let headers = Records::from_slice(&bytes)
        .batches()
        .map(|it| it.unwrap().header);
    let markers = headers.filter(|it| it.attributes.is_control());
    markers.map(|it| it.base_offset).collect()
}

#[test]
fn only_a_committed_record_supersedes_another() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        let (mut one, mut other) = (Writer::new(&io, &log, 1), Writer::new(&io, &log, 2));
        one.put(7, b"first").await;
        one.end(true).await;
        one.put(7, b"aborted").await;
        other.put(8, b"interleaved").await;
        one.end(false).await;
        other.end(true).await;
        roll(&io, &log).await;
        one.put(7, b"second").await;
        roll(&io, &log).await;

        clean(&log).await;
        assert_eq!(values_of(&log, 7).await, [&b"first"[..], b"second"]);
        assert_eq!(values_of(&log, 8).await, [b"interleaved"]);

        one.end(true).await;
        settle(&io, &log).await;
        clean(&log).await;
        assert_eq!(values_of(&log, 7).await, [b"second"]);
    })
    .unwrap();
}

#[test]
fn a_commit_marker_goes_after_its_batches_unless_it_is_the_last_of_its_producer() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        let (mut one, mut other) = (Writer::new(&io, &log, 1), Writer::new(&io, &log, 2));
        let mut markers = Vec::new();
        for (key, commit) in [(7, true), (8, true), (7, false), (7, true)] {
            one.put(key, b"value").await;
            markers.push(one.end(commit).await);
        }
        other.put(7, b"newest").await;
        markers.push(other.end(true).await);
        roll(&io, &log).await;

        clean(&log).await;
        clean(&log).await;
        assert_eq!(marker_offsets(&log).await, markers);

        expire_tombstones(&world, &log);
        clean(&log).await;
        assert_eq!(marker_offsets(&log).await, markers[1..]);
        assert_eq!(
            log.producer_table().last_stable_offset(log.log_end()),
            log.log_end()
        );
    })
    .unwrap();
}

#[test]
fn a_follower_ends_a_transaction_whose_marker_was_compacted_during_the_copy() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
        let log = open_beside(&io, &shared, DIRECTORY, compacted()).await;
        let follower = open_beside(&io, &shared, FOLLOWER, compacted()).await;
        let mut tombstone = keyed(io.wall_clock_ms(), [7], None);
        tombstone.producer(1, 0, 0).attributes(TRANSACTIONAL);
        append(&log, &tombstone.build()).await;
        append(
            &log,
            &keyed(io.wall_clock_ms(), [8], Some(b"stays")).build(),
        )
        .await;
        let first_part = stored(&log).await;
        Writer::new(&io, &log, 1).end(true).await;
        roll(&io, &log).await;
        clean(&log).await;
        let floor = expire_tombstones(&world, &log);
        follower
            .cleaner()
            .follow_cleaning(floor, floor)
            .await
            .unwrap();
        follow(&follower, &first_part).await.unwrap();

        world.move_wall_clock(compacted().producer_expiration_ms);
        log.retention()
            .enforce_retention(io.wall_clock_ms())
            .await
            .unwrap();
        clean(&log).await;
        clean(&log).await;
        assert!(marker_offsets(&log).await.is_empty());
        let stable = log.log_end();
        Writer::new(&io, &log, 2).put(9, b"open").await;
        let end = log.log_end();
        assert_eq!(follower.producer_table().end_compacted_transactions(end), 0);

        let bytes = stored(&log).await;
        for batch in Records::from_slice(&bytes).batches().skip(2) {
            follow(&follower, &batch.unwrap().bytes.to_vec())
                .await
                .unwrap();
        }
        assert_eq!(follower.producer_table().last_stable_offset(end), Offset(0));
        assert_eq!(follower.producer_table().end_compacted_transactions(end), 1);
        assert_eq!(follower.producer_table().last_stable_offset(end), stable);
    })
    .unwrap();
}

#[test]
fn copying_history_renews_an_expired_producer_only_briefly() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
        let log = open_beside(&io, &shared, DIRECTORY, compacted()).await;
        let follower = open_beside(&io, &shared, FOLLOWER, compacted()).await;
        for id in [1, 2] {
            append(&log, &keyed(1, [7], None).producer(id, 0, 0).build()).await;
        }
        // The second batch is not committed yet, so it is recent whatever its timestamp says.
        follower.appender().expect_history_until(Offset(1));
        follow(&follower, &stored(&log).await).await.unwrap();
        for (minutes, known) in [(10, [true, true]), (20, [false, true])] {
            let later_ms = io.wall_clock_ms() + minutes * 60_000;
            follower
                .retention()
                .enforce_retention(later_ms)
                .await
                .unwrap();
            assert_eq!(
                [1, 2].map(|id| follower.producer_table().knows_producer(id)),
                known
            );
        }
    })
    .unwrap();
}
