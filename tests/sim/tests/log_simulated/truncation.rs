//! What a truncation costs, and what may go on beside it.

use sim_io::sweep::for_each_seed;

use super::replicas::{follow, numbered, small_segments, stored};
use super::*;

pub(super) async fn append_numbered(log: &Log<SimIo>, numbers: std::ops::Range<usize>) {
    for number in numbers {
        append(log, &numbered(number, 1)).await;
    }
    log.flush().await.unwrap();
}

#[test]
fn a_truncation_reads_little_of_what_stays() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let truncating = async {
        let log = open(&io, LogConfig::default()).await;
        append_numbered(&log, 0..3_000).await;
        log.checkpoints().checkpoint().await.unwrap();
        let before = simulation.disk_counters(HOST).read_bytes;
        assert_eq!(
            log.truncation().truncate(Offset(2_950)).await.unwrap(),
            Offset(2_950)
        );
        let read = simulation.disk_counters(HOST).read_bytes - before;
        assert!(read < log.bytes() / 5, "{read} of {} bytes", log.bytes());
        let newest = log.reader().max_timestamp().await.unwrap().unwrap();
        assert_eq!(newest.offset, Offset(2_949));
        // The producer lost all of its remembered batches, and still goes on where it is.
        assert!(try_append(&log, &numbered(2_951, 2)).is_err());
        assert!(try_append(&log, &numbered(2_949, 1)).unwrap().duplicate);
        assert!(!append(&log, &numbered(2_950, 2)).await.duplicate);
    };
    io.run(truncating).unwrap();
}

#[test]
fn retention_beside_a_truncation_does_not_fail_the_log() {
    for_each_seed(60, |seed| {
        let simulation = simulation(seed);
        let io = simulation.boot(HOST);
        let truncating = async {
            let log = open(&io, small_segments()).await;
            append_numbered(&log, 0..60).await;
            log.set_config(LogConfig {
                retention_bytes: (seed % 3 * 50_000) as i64,
                ..small_segments()
            });
            let (timer, expiring) = (io.clone(), log.clone());
            io.spawn(async move {
                let begin = timer.now().after_nanos(seed * 50_000);
                timer.sleep_until(begin).await;
                let now_ms = timer.wall_clock_ms();
                expiring
                    .retention()
                    .enforce_retention(now_ms)
                    .await
                    .unwrap();
            });
            let end = log.truncation().truncate(Offset(30)).await.unwrap();
            io.sleep_until(io.now().after_ms(2_000)).await;
            assert!(!log.is_poisoned());
            assert_eq!(append(&log, &one(b"next")).await.base_offset, end);
            log.close().await.unwrap();
            let reopened = open(&io, small_segments()).await;
            assert_eq!(reopened.log_end(), Offset(end.0 + 1));
            assert_eq!(reopened.loss(), None);
        };
        io.run(truncating).unwrap();
    });
}

#[test]
fn a_truncation_keeps_a_log_start_that_lies_inside_a_segment() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let truncating = async {
        let log = open(&io, small_segments()).await;
        append_numbered(&log, 0..40).await;
        log.retention().delete_before(Offset(3)).await.unwrap();
        log.truncation().truncate(Offset(20)).await.unwrap();
        assert_eq!((log.log_start(), log.log_end()), (Offset(3), Offset(20)));
    };
    io.run(truncating).unwrap();
}

#[test]
fn a_log_can_start_again_before_its_start() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let restarting = async {
        let log = open(&io, small_segments()).await;
        append_numbered(&log, 0..40).await;
        let all = stored(&log).await;
        log.retention().delete_before(Offset(30)).await.unwrap();
        assert_eq!(
            log.truncation().begin_at(Offset(0)).await.unwrap(),
            Offset(0)
        );
        follow(&log, &all).await.unwrap();
        log.close().await.unwrap();
        assert!(stored(&open(&io, small_segments()).await).await == all);
    };
    io.run(restarting).unwrap();
}
