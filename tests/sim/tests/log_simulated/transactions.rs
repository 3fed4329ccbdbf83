//! Open transactions, the last stable offset and the index of aborted transactions, compared with a model that keeps every batch.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use dataplane_log::log::limits::{ABORTS_PER_FILE, ABORTS_PER_READ};
use dataplane_log::log::{AbortedTransaction, LogOffsets, LogOwner};
use sim_io::sim::CrashKind;
use sim_io::sweep::for_each_seed;
use wire::BatchAttributes;
use wire::marker::{self, TransactionMarker};

use super::replicas::{follow, stored};
use super::*;

const PRODUCERS: u64 = 4;
const TIMESTAMP: i64 = 1_700_000_000_000;
const TRANSACTIONAL: BatchAttributes = BatchAttributes(0x10);

/// A batch of one record.
#[derive(Clone, Copy, Debug)]
enum Event {
    Plain,
    Data {
        producer: i64,
        epoch: i16,
        sequence: i32,
    },
    Marker {
        producer: i64,
        epoch: i16,
        number: i32,
        commit: bool,
    },
}

impl Event {
    fn encode(self, value_bytes: usize) -> Vec<u8> {
        match self {
            Event::Plain => one(&vec![1; value_bytes]),
            Event::Data {
                producer,
                epoch,
                sequence,
            } => BatchBuilder::new(TIMESTAMP)
                .record(TIMESTAMP, None, Some(&vec![2; value_bytes]), &[])
                .producer(producer, epoch, sequence)
                .attributes(TRANSACTIONAL)
                .build(),
            Event::Marker {
                producer,
                epoch,
                number,
                commit,
            } => {
                let content = TransactionMarker {
                    commit,
                    coordinator_epoch: number,
                };
                marker::encode(producer, epoch, content, TIMESTAMP)
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
struct ProducerModel {
    epoch: i16,
    next_sequence: i32,
    first_offset: Option<Offset>,
    last_marker: Option<(i32, Offset)>,
}

/// Every batch since offset 0, deleted ones too, and what follows from them.
#[derive(Default)]
struct Model {
    events: Vec<Event>,
    producers: BTreeMap<i64, ProducerModel>,
    aborts: Vec<AbortedTransaction>,
    /// The first offset and the marker's offset of each transaction that has ended.
    ended: Vec<(Offset, Offset)>,
}

impl Model {
    fn push(&mut self, event: Event) {
        let offset = Offset(self.events.len() as i64);
        self.events.push(event);
        match event {
            Event::Plain => {}
            Event::Data { producer, .. } => {
                let state = self.producers.entry(producer).or_default();
                state.first_offset.get_or_insert(offset);
                state.next_sequence += 1;
            }
            Event::Marker {
                producer,
                epoch,
                number,
                commit,
            } => {
                let state = self.producers.entry(producer).or_default();
                if epoch > state.epoch {
                    (state.epoch, state.next_sequence) = (epoch, 0);
                }
                state.last_marker = Some((number, offset));
                if let Some(first_offset) = state.first_offset.take() {
                    self.ended.push((first_offset, offset));
                    self.aborts.extend((!commit).then_some(AbortedTransaction {
                        producer_id: producer,
                        first_offset,
                        marker_offset: offset,
                    }));
                }
            }
        }
    }

    fn truncate(&mut self, end: Offset) {
        let events = std::mem::take(self).events;
        assert!(end.0 as usize <= events.len(), "removed batches came back");
        (events.into_iter().take(end.0 as usize)).for_each(|event| self.push(event));
    }

    fn producer(&self, producer: i64) -> ProducerModel {
        self.producers.get(&producer).copied().unwrap_or_default()
    }

    fn data(&self, producer: i64) -> Event {
        let state = self.producer(producer);
        Event::Data {
            producer,
            epoch: state.epoch,
            sequence: state.next_sequence,
        }
    }

    /// Producers with odd ids raise their epoch with each marker (KIP-890).
    fn marker(&self, producer: i64, commit: bool) -> Event {
        let state = self.producer(producer);
        Event::Marker {
            producer,
            epoch: state.epoch + (producer % 2) as i16,
            number: state.last_marker.map_or(0, |(number, _)| number + 1),
            commit,
        }
    }

    async fn append(&mut self, log: &Log<SimIo>, event: Event, value_bytes: usize) {
        let appended = append(log, &event.encode(value_bytes)).await;
        assert!(!appended.duplicate, "{event:?}");
        assert_eq!(appended.base_offset.0, self.events.len() as i64);
        self.push(event);
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let open = self.producers.values().filter_map(|it| it.first_offset);
        let ended = self.ended.iter().filter(|it| it.1 >= high_watermark);
        (open.chain(ended.map(|it| it.0))).fold(high_watermark, Offset::min)
    }

    fn compare_producers(&self, log: &Log<SimIo>) {
        let open = log.producer_table().open_transactions().into_iter();
        let open = BTreeMap::from_iter(open.map(|it| (it.producer_id, it.first_offset)));
        let wanted = (self.producers.iter()).filter_map(|(id, it)| Some((*id, it.first_offset?)));
        assert_eq!(open, wanted.collect(), "open transactions");
        assert_eq!(
            !log.producer_table().open_transactions().is_empty(),
            !open.is_empty()
        );
        for id in 0..PRODUCERS as i64 {
            let found = log.producer_table().transaction_of(id);
            let wanted = self.producers.get(&id);
            assert_eq!(
                found.map(|it| (it.epoch, it.first_offset, it.last_marker)),
                wanted.map(|it| (it.epoch, it.first_offset, it.last_marker)),
                "producer {id}"
            );
        }
    }

    /// Returns the number of searches that covered the range.
    async fn compare_aborts(&self, log: &Log<SimIo>, mut from: Offset, to: Offset) -> usize {
        let mut searches = 0;
        while from < to {
            let (found, end) = log
                .abort_index()
                .aborted_transactions(from, to)
                .await
                .unwrap();
            assert!(from < end && end <= to);
            assert!(found.len() <= 2 * ABORTS_PER_READ);
            assert!(found.is_empty() || log.abort_index().may_have_aborts(from));
            let wanted = self.aborts.iter().copied();
            let wanted = wanted.filter(|it| it.marker_offset >= from && it.first_offset < end);
            assert_eq!(found, wanted.collect::<Vec<_>>(), "{from} to {end}");
            (from, searches) = (end, searches + 1);
        }
        searches
    }

    async fn compare(&self, io: &SimIo, log: &Log<SimIo>) {
        let (start, end) = (log.log_start(), log.log_end());
        assert_eq!(end.0, self.events.len() as i64);
        self.compare_producers(log);
        for high_watermark in (log.high_watermark().0..=end.0).map(Offset) {
            assert_eq!(
                log.producer_table().last_stable_offset(high_watermark),
                self.last_stable_offset(high_watermark).max(start),
                "last stable offset at {high_watermark}"
            );
        }
        let from = between(io, start, end);
        self.compare_aborts(log, from, between(io, from, end)).await;
        self.compare_aborts(log, start, end).await;
    }
}

/// Both ends are included.
fn between(io: &SimIo, low: Offset, high: Offset) -> Offset {
    Offset(low.0 + (io.random_u64() % (high.0 - low.0 + 1) as u64) as i64)
}

/// Leaves the high watermark to the test.
#[derive(Default)]
struct Committed(Cell<Offset>);

impl LogOwner for Committed {
    fn advanced(&self, offsets: LogOffsets) -> Offset {
        (offsets.high_watermark).max(self.0.take())
    }

    fn hindered(&self) {}
}

struct Replica {
    log: Log<SimIo>,
    committed: Rc<Committed>,
}

impl Replica {
    async fn open(io: &SimIo, config: LogConfig) -> Replica {
        let kept = io.replay(Path::new(DATA)).await;
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
        shared.allow_interim_checkpoints(0);
        let committed = Rc::<Committed>::default();
        let owner = Rc::clone(&committed);
        let log = Log::open(io.clone(), shared, Path::new(DIRECTORY), config, owner);
        let log = log.await.unwrap();
        log.begin_epoch(LeaderEpoch(1));
        Replica { log, committed }
    }

    async fn commit(&self, offset: Offset) {
        self.log.flush().await.unwrap();
        self.committed.0.set(offset);
        self.log.tell_owner();
    }
}

/// A truncation below the high watermark cannot restore state that was derived from deleted batches, so no history has both.
#[derive(Clone, Copy, PartialEq)]
enum History {
    /// Retention and DeleteRecords.
    Deleting,
    /// Lost checkpoints, and truncations below the high watermark.
    Rebuilding,
}

fn tiny_segments() -> LogConfig {
    LogConfig {
        segment_bytes: 8_000,
        retention_ms: -1,
        retention_bytes: 10_000,
        ..LogConfig::default()
    }
}

async fn step(io: &SimIo, replica: &Replica, model: &mut Model, history: History) {
    let (log, random) = (&replica.log, |below| io.random_u64() % below);
    let (start, committed, end) = (log.log_start(), log.high_watermark(), log.log_end());
    let (producer, bytes) = (random(PRODUCERS) as i64, 50 + random(900) as usize);
    match (random(35), history) {
        (32.., _) => log.checkpoints().advance_recovery_point().await.unwrap(),
        (0..12, _) => model.append(log, model.data(producer), bytes).await,
        (12..20, _) => {
            let marker = model.marker(producer, random(2) == 0);
            model.append(log, marker, 0).await;
        }
        (20..23, _) => model.append(log, Event::Plain, bytes).await,
        (23..26, _) => replica.commit(between(io, committed, end)).await,
        (26..28, _) => log.checkpoints().checkpoint().await.unwrap(),
        (28, _) | (29, History::Rebuilding) => {
            let lowest = match history {
                History::Deleting => committed,
                History::Rebuilding => Offset((committed.0 - 5).max(0)),
            };
            model.truncate(
                log.truncation()
                    .truncate(between(io, lowest, end))
                    .await
                    .unwrap(),
            );
            log.begin_epoch(LeaderEpoch(1));
        }
        (29, History::Deleting) => {
            let to = between(io, start, committed);
            log.retention().delete_before(to).await.unwrap();
        }
        (_, History::Deleting) => drop(log.retention().enforce_retention(TIMESTAMP).await.unwrap()),
        (_, History::Rebuilding) => log.flush().await.unwrap(),
    }
}

fn run_history(seed: u64, history: History) {
    let (simulation, mut model) = (simulation(seed), Model::default());
    let config = LogConfig {
        write_caching: seed.is_multiple_of(3),
        ..tiny_segments()
    };
    // Not judged at the end, because a late truncation may remove every marker.
    let mut has_ended_any = false;
    for life in 0..6 {
        let io = simulation.boot(HOST);
        let replica = io.run(Replica::open(&io, config)).unwrap();
        model.truncate(replica.log.log_end());
        io.run(model.compare(&io, &replica.log)).unwrap();
        let kind = [CrashKind::ProcessKilled, CrashKind::PowerLost][(io.random_u64() % 2) as usize];
        simulation.crash_after(HOST, 20 + io.random_u64() % 400, kind);
        let living = async {
            for _ in 0..120 {
                step(&io, &replica, &mut model, history).await;
                model.compare(&io, &replica.log).await;
                has_ended_any |= !model.ended.is_empty();
            }
            replica.log.close().await.unwrap();
        };
        if io.run(living).is_ok() {
            simulation.crash(HOST, kind);
        }
        if history == History::Rebuilding && (seed + life).is_multiple_of(3) {
            simulation.flip_bit(HOST, CHECKPOINT, 10, 0);
        }
    }
    assert!(has_ended_any, "no transaction ended");
}

#[test]
fn transactions_match_the_model_through_crashes_truncations_and_deletions() {
    for_each_seed(40, |seed| run_history(seed, History::Deleting));
}

#[test]
fn transactions_match_the_model_after_lost_checkpoints_and_unclean_truncations() {
    for_each_seed(40, |seed| run_history(seed, History::Rebuilding));
}

#[test]
fn a_follower_that_starts_at_the_log_start_knows_what_its_leader_knows() {
    for_each_seed(20, |seed| {
        let (simulation, mut model) = (simulation(seed), Model::default());
        let (io, other) = (simulation.boot(HOST), simulation.boot("follower"));
        let leading = async {
            let leader = Replica::open(&io, tiny_segments()).await;
            for _ in 0..150 {
                step(&io, &leader, &mut model, History::Deleting).await;
            }
            let (log, start) = (&leader.log, leader.log.log_start());
            (
                start,
                log.producer_table().producer_snapshot(start),
                stored(log).await,
            )
        };
        let (start, snapshot, batches) = io.run(leading).unwrap();
        let following = async {
            let log = Replica::open(&other, tiny_segments()).await.log;
            log.truncation()
                .begin_with_producers(start, &snapshot)
                .await
                .unwrap();
            follow(&log, &batches).await.unwrap();
            log.flush().await.unwrap();
        };
        other.run(following).unwrap();
        simulation.crash("follower", CrashKind::PowerLost);
        let other = simulation.boot("follower");
        let taking_over = async {
            let log = Replica::open(&other, tiny_segments()).await.log;
            let (aborts, end) = (log
                .abort_index()
                .aborted_transactions(start, log.log_end())
                .await)
                .unwrap();
            for offset in (start.0..end.0).map(Offset) {
                if let Event::Data { producer, .. } = model.events[offset.0 as usize] {
                    let covers = |it: &AbortedTransaction| {
                        it.producer_id == producer
                            && (it.first_offset..it.marker_offset).contains(&offset)
                    };
                    assert_eq!(aborts.iter().any(covers), model.aborts.iter().any(covers));
                }
            }
            model.compare_producers(&log);
            for producer in 0..PRODUCERS as i64 {
                model.append(&log, model.data(producer), 10).await;
            }
        };
        other.run(taking_over).unwrap();
    });
}

#[test]
fn a_follower_that_starts_twice_keeps_a_producer_whose_marker_is_still_to_come() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let (io, other) = (simulation.boot(HOST), simulation.boot("follower"));
    let start = Offset(1);
    let leading = async {
        let leader = Replica::open(&io, durable()).await;
        let log = &leader.log;
        model.append(log, model.data(0), 10).await;
        model.append(log, model.marker(0, true), 0).await;
        leader.commit(Offset(2)).await;
        log.retention().delete_before(start).await.unwrap();
        // The leader forgets what a committed marker has ended once a later one arrives.
        model.append(log, model.marker(2, true), 0).await;
        let snapshot = log.producer_table().producer_snapshot(start);
        (snapshot, stored(log).await)
    };
    let (snapshot, batches) = io.run(leading).unwrap();
    let following = async {
        let log = Replica::open(&other, durable()).await.log;
        let begun = log.truncation().begin_with_producers(start, &snapshot);
        begun.await.unwrap();
        // A follower does this if the leader's log starts inside a batch.
        let snapshot = log.producer_table().snapshot_of_empty_log();
        let begun = log.truncation().begin_with_producers(start, &snapshot);
        begun.await.unwrap();
        follow(&log, &batches).await.unwrap();
        model.append(&log, model.data(0), 10).await;
    };
    other.run(following).unwrap();
}

fn abort_files(simulation: &Simulation) -> Vec<PathBuf> {
    let mut paths = simulation.paths(HOST);
    paths.retain(|path| path.extension().is_some_and(|it| it == "aborts"));
    paths
}

/// Three files of aborts and a few more. One transaction spans the first two files and ends in the third.
async fn abort_many(io: &SimIo, model: &mut Model) -> Replica {
    let replica = Replica::open(io, durable()).await;
    let log = &replica.log;
    model.append(log, model.data(2), 10).await;
    for number in 0..3 * ABORTS_PER_FILE + 50 {
        model.append(log, model.data(0), 10).await;
        model.append(log, model.data(1), 10).await;
        let first_commits = number.is_multiple_of(2);
        model.append(log, model.marker(0, first_commits), 0).await;
        model.append(log, model.marker(1, !first_commits), 0).await;
        if number == 2 * ABORTS_PER_FILE + 10 {
            model.append(log, model.marker(2, false), 0).await;
        }
    }
    replica.commit(log.log_end()).await;
    log.checkpoints().checkpoint().await.unwrap();
    replica
}

#[test]
fn many_aborts_are_stored_in_files_searched_in_parts_and_deleted_with_their_records() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    let aborting = async {
        let log = abort_many(&io, &mut model).await.log;
        assert_eq!(abort_files(&simulation).len(), 3);
        assert!(model.compare_aborts(&log, Offset(0), log.log_end()).await > 1);
        let in_second_file = model.aborts[ABORTS_PER_FILE + 5].marker_offset;
        log.retention().delete_before(in_second_file).await.unwrap();
        model.append(&log, Event::Plain, 10).await;
        log.checkpoints().checkpoint().await.unwrap();
        assert_eq!(abort_files(&simulation).len(), 2);
        model.compare(&io, &log).await;
    };
    io.run(aborting).unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    let io = simulation.boot(HOST);
    let log = io.run(Replica::open(&io, durable())).unwrap().log;
    io.run(model.compare(&io, &log)).unwrap();
}

#[test]
fn a_corrupt_or_missing_file_of_aborts_is_rebuilt_from_the_segments() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    io.run(abort_many(&io, &mut model)).unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    let files = abort_files(&simulation);
    let contents = || Vec::from_iter(files.iter().map(|it| simulation.file_bytes(HOST, it)));
    let intact = contents();
    assert!(simulation.remove_path(HOST, &files[1]));
    assert!(simulation.flip_bit(HOST, &files[2], 100, 0));
    let io = simulation.boot(HOST);
    let log = io.run(Replica::open(&io, durable())).unwrap().log;
    io.run(model.compare(&io, &log)).unwrap();
    assert!(contents() == intact);
}

#[test]
fn a_producer_continues_after_a_transaction_whose_batches_were_deleted_and_truncated() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    let producing = async {
        let replica = Replica::open(&io, durable()).await;
        let log = &replica.log;
        model.append(log, model.data(0), 10).await;
        model.append(log, model.data(0), 10).await;
        replica.commit(Offset(1)).await;
        log.retention().delete_before(Offset(1)).await.unwrap();
        model.truncate(log.truncation().truncate(Offset(1)).await.unwrap());
        log.begin_epoch(LeaderEpoch(1));
        model.append(log, model.marker(0, true), 0).await;
        model.append(log, model.data(0), 10).await;
        model.compare(&io, log).await;
    };
    io.run(producing).unwrap();
}

#[test]
fn a_truncation_into_a_file_of_aborts_reopens_the_transactions_there() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    let truncating = async {
        let log = abort_many(&io, &mut model).await.log;
        let in_second_file = model.aborts[ABORTS_PER_FILE + 5].marker_offset;
        model.truncate(log.truncation().truncate(in_second_file).await.unwrap());
        model.compare(&io, &log).await;
        for producer in 0..3 {
            model.append(&log, model.marker(producer, true), 0).await;
        }
        log.checkpoints().checkpoint().await.unwrap();
        assert_eq!(abort_files(&simulation).len(), 1);
        model.compare(&io, &log).await;
    };
    io.run(truncating).unwrap();
}

#[test]
fn a_truncation_of_committed_markers_keeps_the_state_from_deleted_segments() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    let truncating = async {
        let replica = Replica::open(&io, tiny_segments()).await;
        let log = &replica.log;
        model.append(log, model.data(0), 10).await;
        for _ in 0..30 {
            model.append(log, Event::Plain, 900).await;
        }
        model.append(log, model.data(1), 10).await;
        model.append(log, model.marker(1, true), 0).await;
        replica.commit(log.log_end()).await;
        // From here on the marker cannot be rewound.
        model.append(log, model.data(1), 10).await;
        log.retention().delete_before(Offset(25)).await.unwrap();
        log.checkpoints().checkpoint().await.unwrap();
        model.truncate(log.truncation().truncate(Offset(32)).await.unwrap());
        model.compare(&io, log).await;
    };
    io.run(truncating).unwrap();
}

#[test]
fn retention_that_cannot_store_a_checkpoint_loses_no_marker() {
    for is_checkpointed in [false, true] {
        let (simulation, mut model) = (simulation(1), Model::default());
        let io = simulation.boot(HOST);
        let expiring = async {
            let replica = Replica::open(&io, tiny_segments()).await;
            let log = &replica.log;
            model.append(log, model.data(0), 10).await;
            model.append(log, model.marker(0, true), 0).await;
            for _ in 0..40 {
                model.append(log, Event::Plain, 900).await;
            }
            replica.commit(log.log_end()).await;
            if is_checkpointed {
                log.checkpoints().checkpoint().await.unwrap();
            }
            simulation.set_disk_bytes(HOST, 0);
            assert_eq!(
                log.retention().enforce_retention(0).await.is_ok(),
                is_checkpointed
            );
        };
        io.run(expiring).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
        simulation.set_disk_bytes(HOST, u64::MAX);
        let io = simulation.boot(HOST);
        let reopening = async {
            let log = Replica::open(&io, tiny_segments()).await.log;
            let marker = log
                .producer_table()
                .transaction_of(0)
                .and_then(|it| it.last_marker);
            assert_eq!(marker, model.producer(0).last_marker);
            assert_eq!(log.log_start() > Offset(0), is_checkpointed);
        };
        io.run(reopening).unwrap();
    }
}

#[test]
fn a_lost_checkpoint_does_not_lose_the_markers_of_deleted_segments() {
    let (simulation, mut model) = (simulation(1), Model::default());
    let io = simulation.boot(HOST);
    let reopening = async {
        let replica = Replica::open(&io, tiny_segments()).await;
        let log = &replica.log;
        for producer in 0..2 {
            model.append(log, model.data(producer), 10).await;
            model.append(log, model.marker(producer, true), 0).await;
            for _ in 0..40 {
                model.append(log, Event::Plain, 900).await;
            }
            replica.commit(log.log_end()).await;
            assert!(log.retention().enforce_retention(0).await.unwrap() > 0);
        }
        model.append(log, model.data(0), 10).await;
        log.close().await.unwrap();
        assert!(simulation.remove_path(HOST, format!("{DIRECTORY}/checkpoint")));
        model.compare_producers(&Replica::open(&io, tiny_segments()).await.log);
    };
    io.run(reopening).unwrap();
}

/// Recovery keeps a corrupt batch for repair only if the earlier batches confirm its header.
#[test]
fn a_corrupt_header_neither_hides_nor_invents_a_transaction() {
    let (transactional_bit, control_bit) = ((22, 4), (22, 5));
    let (producer_id, epoch, payload) = ((50, 6), (52, 2), (100, 0));
    for flipped in [transactional_bit, control_bit, producer_id, epoch, payload] {
        for producer in 0..2 {
            let (simulation, mut model) = (simulation(1), Model::default());
            let io = simulation.boot(HOST);
            let writing = async {
                let log = Replica::open(&io, durable()).await.log;
                model.append(&log, model.data(producer), 100).await;
                model.append(&log, model.marker(producer, true), 0).await;
                let position = stored(&log).await.len() as u64;
                model.append(&log, model.data(producer), 100).await;
                model.append(&log, model.marker(producer, false), 0).await;
                log.flush().await.unwrap();
                position
            };
            let position = io.run(writing).unwrap();
            simulation.crash(HOST, CrashKind::PowerLost);
            let segment = format!("{DIRECTORY}/{:020}.log", 0);
            assert!(simulation.flip_bit(HOST, segment, position + flipped.0, flipped.1));
            let io = simulation.boot(HOST);
            let config = LogConfig {
                flushed_before: Offset(4),
                ..durable()
            };
            let log = io.run(Replica::open(&io, config)).unwrap().log;
            model.truncate(log.log_end());
            io.run(model.compare(&io, &log)).unwrap();
            assert_eq!(log.loss().is_none(), flipped == payload);
        }
    }
}
