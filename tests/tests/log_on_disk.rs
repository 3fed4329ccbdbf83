//! The partition log on the real ring and a real file system: direct writes, fallocate, the page cache, a reopening.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::io::Read;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use dataplane::io::ring::RingIo;
use dataplane::log::limits::FREED_BYTES_AT_ONCE;
use dataplane::log::{
    Acknowledgement, AppendError, Appended, Bound, Level, Log, LogConfig, LogShared, Offset,
    SpareSegments,
};
use dataplane::partition::Leadership;
use ring::{Ring, RingConfig};
use wire::{Batch, BatchBuilder, Records};

/// Removed with all in it when the test ends.
struct Directory(PathBuf);

impl Directory {
    fn new(name: &str) -> Directory {
        let path =
            Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Directory(path)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // A leftover is harmless.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn ring() -> Ring {
    Ring::new(RingConfig {
        pool_buffers: 32,
        ..RingConfig::default()
    })
    .unwrap()
}

fn batch(number: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(number as i64);
    let value: Vec<u8> = (0..number * 997 % 60_000)
        .map(|at| (at * 31 + number) as u8)
        .collect();
    builder.record(
        number as i64,
        Some(&number.to_be_bytes()),
        Some(&value),
        &[],
    );
    builder.build()
}

async fn open(io: &RingIo, path: &Path, config: LogConfig) -> Log<RingIo> {
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
    let owner = Rc::new(Leadership::default());
    let log = Log::open(io.clone(), shared, path, config, owner);
    let log = log.await.unwrap();
    log.begin_epoch(LeaderEpoch(
        log.latest_epoch().map_or(1, |epoch| epoch.0 + 1),
    ));
    log
}

async fn append(log: &Log<RingIo>, bytes: &[u8]) -> Appended {
    loop {
        match log.appender().append_as_leader(
            &Batch::first(&Records::from_slice(bytes)).unwrap(),
            log.latest_epoch().unwrap(),
            Acknowledgement::FromMemory,
        ) {
            Ok(appended) => return appended,
            Err(AppendError::Busy) => log.appender().room(bytes.len()).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Checks that the log holds exactly the batches `0..count`.
async fn check(log: &Log<RingIo>, count: usize) {
    assert_eq!(log.high_watermark(), Offset(count as i64));
    let mut next = log.log_start();
    while next < log.high_watermark() {
        let read = log
            .reader()
            .read(next, 500_000, true, Bound::HighWatermark)
            .await
            .unwrap();
        let bytes: Vec<u8> = read
            .slices
            .iter()
            .flat_map(|slice| slice.iter().copied())
            .collect();
        for found in Records::from_slice(&bytes).batches() {
            let found = found.unwrap();
            let mut expected = batch(next.0 as usize);
            wire::stamp_offset_and_epoch(
                &mut expected,
                next.0,
                found.header.partition_leader_epoch,
            );
            assert!(found.bytes.to_vec() == expected, "batch {next}");
            next.0 += 1;
        }
        assert_eq!(next, read.next_offset);
    }
}

fn round_trip(name: &str, config: LogConfig) {
    let directory = Directory::new(name);
    let path = directory.0.join("topic").join("0");
    let ring = ring();
    let io = RingIo::new(ring.clone());
    ring.block_on(async move {
        let open = async || open(&io, &path, config).await;
        let log = open().await;
        for number in 0..200 {
            let appended = append(&log, &batch(number)).await;
            if number % 50 == 0 {
                log.wait(appended.next_offset, Level::Flushed)
                    .await
                    .unwrap();
            }
        }
        log.flush().await.unwrap();
        assert!(log.segments() > 3);
        check(&log, 200).await;
        // As after a kill: the old handle goes on living, but nothing of it is used.
        log.checkpoints().checkpoint().await.unwrap();
        drop(log);
        let log = open().await;
        assert!(!log.opened_clean());
        check(&log, 200).await;
        for number in 200..250 {
            append(&log, &batch(number)).await;
        }
        log.flush().await.unwrap();
        check(&log, 250).await;
        log.close().await.unwrap();
        let log = open().await;
        assert!(log.opened_clean());
        check(&log, 250).await;
        log.delete().await.unwrap();
        assert!(!path.exists());
    });
}

#[test]
fn durable_writes_come_back_after_a_reopening() {
    round_trip(
        "durable",
        LogConfig {
            segment_bytes: 1 << 20,
            ..LogConfig::default()
        },
    );
}

#[test]
fn cached_writes_come_back_after_a_reopening() {
    round_trip(
        "cached",
        LogConfig {
            segment_bytes: 1 << 20,
            write_caching: true,
            ..LogConfig::default()
        },
    );
}

#[test]
fn a_long_segment_is_cut_to_nothing_when_it_goes_unless_a_backup_has_a_link_to_it() {
    let directory = Directory::new("linked");
    let (path, ring) = (directory.0.join("0"), ring());
    let segment = path.join("00000000000000000000.log");
    let io = RingIo::new(ring.clone());
    for is_linked in [false, true] {
        let file = ring.block_on(async {
            let (log, batch) = (open(&io, &path, LogConfig::default()).await, batch(60));
            while log.bytes() <= FREED_BYTES_AT_ONCE {
                append(&log, &batch).await;
            }
            log.flush().await.unwrap();
            if is_linked {
                std::fs::hard_link(&segment, directory.0.join("backup")).unwrap();
            }
            let file = std::fs::File::open(&segment).unwrap();
            log.delete().await.unwrap();
            file
        });
        assert_eq!(file.metadata().unwrap().len() > 0, is_linked);
    }
}

#[test]
fn a_freed_segment_is_written_again_unless_a_backup_has_a_link_to_it() {
    for is_linked in [false, true] {
        let (directory, ring) = (Directory::new("recycled"), ring());
        let path = directory.0.join("0");
        let segment = path.join("00000000000000000000.log");
        let io = RingIo::new(ring.clone());
        // More is retained than the tail has.
        let config = LogConfig {
            segment_bytes: 1 << 20,
            retention_bytes: 12 << 20,
            write_caching: true,
            ..LogConfig::default()
        };
        let (held, mut file) = ring.block_on(async {
            let (log, batch) = (open(&io, &path, config).await, batch(60));
            let fill = async |bytes| {
                while log.bytes() <= bytes {
                    append(&log, &batch).await;
                }
                log.flush().await.unwrap();
            };
            fill(14 << 20).await;
            if is_linked {
                std::fs::hard_link(&segment, directory.0.join("backup")).unwrap();
            }
            let (held, file) = (std::fs::read(&segment), std::fs::File::open(&segment));
            log.retention().enforce_retention(0).await.unwrap();
            fill(20 << 20).await;
            log.close().await.unwrap();
            (held.unwrap(), file.unwrap())
        });
        let mut holds = Vec::new();
        file.read_to_end(&mut holds).unwrap();
        assert_eq!(holds == held, is_linked);
    }
}
