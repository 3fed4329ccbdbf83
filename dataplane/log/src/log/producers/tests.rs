//! The sequence rules of idempotent producers.

use super::*;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::filler::filler;

const ID: i64 = 7;

fn batch(epoch: i16, first_sequence: i32, records: i32) -> Sequenced {
    Sequenced {
        fingerprint: Default::default(),
        producer_id: ID,
        epoch,
        first_sequence,
        last_offset_delta: records - 1,
    }
}

fn append(producers: &mut Producers, batch: Sequenced, base_offset: i64) {
    assert_eq!(producers.check(&batch), Ok(None));
    producers.append(&batch, Offset(base_offset), -1, 0);
}

#[test]
fn each_of_the_last_five_batches_is_recognised_and_an_older_one_by_what_came_after_it() {
    let mut producers = Producers::default();
    for number in 0..6 {
        append(
            &mut producers,
            batch(0, number * 10, 10),
            100 + i64::from(number) * 10,
        );
    }
    for number in 1..6 {
        let Ok(Some(Repeated::This(known))) = producers.check(&batch(0, number * 10, 10)) else {
            panic!("{number} is not known")
        };
        assert_eq!(known.base_offset, Offset(100 + i64::from(number) * 10));
        assert_eq!(known.last_offset, Offset(109 + i64::from(number) * 10));
    }
    let Ok(Some(Repeated::Before(later))) = producers.check(&batch(0, 0, 10)) else {
        panic!("it was appended")
    };
    assert_eq!(later.base_offset, Offset(110));
    let half = producers.check(&batch(0, 5, 10));
    assert!(half.is_err(), "nobody sent such a batch: {half:?}");
}

/// It failed while the producer was not known yet, and a later one was taken.
#[test]
fn what_is_older_than_a_producers_first_batch_was_never_appended() {
    let mut producers = Producers::default();
    for number in 1..20 {
        append(&mut producers, batch(0, number, 1), i64::from(number));
    }
    assert!(matches!(
        producers.check(&batch(0, 1, 1)),
        Ok(Some(Repeated::Before(_)))
    ));
    assert!(producers.check(&batch(0, 0, 1)).is_err());
    // A leader that had evicted the producer accepted a new first sequence.
    producers.append(&batch(0, 100, 1), Offset(20), -1, 0);
    for number in 101..110 {
        append(&mut producers, batch(0, number, 1), i64::from(number));
    }
    assert!(producers.check(&batch(0, 19, 1)).is_err());
    assert!(producers.check(&batch(0, 99, 1)).is_err());
    assert!(producers.check(&batch(0, 100, 1)).is_ok());
}

#[test]
fn older_batches_are_recognised_across_the_last_sequence() {
    let mut producers = Producers::default();
    for number in -10..10i32 {
        let sequence = if number < 0 {
            i32::MAX + (number + 1)
        } else {
            number
        };
        append(
            &mut producers,
            batch(0, sequence, 1),
            i64::from(number + 10),
        );
    }
    for sequence in [i32::MAX - 9, i32::MAX, 0, 4] {
        let known = producers.check(&batch(0, sequence, 1));
        assert!(matches!(known, Ok(Some(Repeated::Before(_)))), "{sequence}");
    }
    for sequence in [i32::MAX - 10, 11, 1 << 30] {
        assert!(producers.check(&batch(0, sequence, 1)).is_err());
    }
}

#[test]
fn a_gap_or_a_batch_of_another_length_is_out_of_order() {
    let mut producers = Producers::default();
    append(&mut producers, batch(0, 0, 10), 0);
    for wrong in [
        batch(0, 11, 1),
        batch(0, 9, 1),
        batch(0, 0, 9),
        batch(0, 0, 11),
    ] {
        assert!(matches!(
            producers.check(&wrong),
            Err(AppendError::OutOfOrderSequence { expected: 10, .. })
        ));
    }
}

#[test]
fn an_unknown_producer_may_begin_anywhere() {
    let mut producers = Producers::default();
    append(&mut producers, batch(3, 1234, 1), 0);
    append(&mut producers, batch(3, 1235, 1), 1);
}

#[test]
fn without_an_epoch_sequences_have_no_order_and_any_may_begin_the_first() {
    let mut producers = Producers::default();
    append(&mut producers, batch(-1, 5, 1), 0);
    append(&mut producers, batch(-1, 9, 1), 1);
    append(&mut producers, batch(0, 2, 1), 2);
    assert!(producers.check(&batch(0, 4, 1)).is_err());
}

#[test]
fn a_new_epoch_begins_at_zero_and_ends_the_old_one() {
    let mut producers = Producers::default();
    append(&mut producers, batch(0, 0, 10), 0);
    assert_eq!(
        producers.check(&batch(1, 10, 1)),
        Err(AppendError::OutOfOrderSequence {
            expected: 0,
            found: 10
        })
    );
    append(&mut producers, batch(1, 0, 10), 10);
    assert_eq!(
        producers.check(&batch(0, 10, 1)),
        Err(AppendError::InvalidProducerEpoch {
            current: 1,
            found: 0
        })
    );
}

#[test]
fn sequences_wrap_after_the_largest() {
    let mut producers = Producers::default();
    append(&mut producers, batch(0, i32::MAX - 1, 1), 0);
    append(&mut producers, batch(0, i32::MAX, 3), 1);
    assert!(producers.check(&batch(0, i32::MAX, 3)).unwrap().is_some());
    append(&mut producers, batch(0, 2, 1), 4);
    append(&mut producers, batch(0, 3, 1), 5);
}

const LIMIT: i64 = PRODUCERS_MAX as i64;
const TRANSACTIONAL: wire::BatchAttributes = wire::BatchAttributes(0x10);

fn header(producer_id: i64, base_sequence: i32) -> wire::BatchHeader {
    wire::BatchHeader {
        producer_id,
        producer_epoch: 0,
        base_sequence,
        records_count: 1,
        ..filler(0..1, 0)
    }
}

/// The offset is also the time.
fn at(offset: i64) -> Noted {
    Noted {
        offset: Offset(offset),
        marker: None,
        log_append_time_ms: -1,
        active_ms: offset,
        is_compacted: false,
    }
}

pub(crate) fn write(producers: &mut Producers, id: i64, sequence: i32, offset: i64) {
    producers.note(&header(id, sequence), at(offset));
}

fn commit(producers: &mut Producers, id: i64, offset: i64) {
    let (mut header, mut noted) = (header(id, -1), at(offset));
    header.attributes = TRANSACTIONAL;
    noted.marker = Some(TransactionMarker {
        commit: true,
        coordinator_epoch: 0,
    });
    producers.note(&header, noted);
}

#[test]
fn silent_producers_expire_and_the_longest_silent_one_makes_room() {
    let mut producers = Producers::default();
    (0..=LIMIT).for_each(|offset| write(&mut producers, LIMIT - offset, 0, offset));
    assert_eq!(producers.len(), PRODUCERS_MAX);
    assert!(!producers.knows(LIMIT));
    producers.expire(LIMIT, 100);
    assert!(producers.iter().map(|(id, _)| id).eq(0..100));
    assert_eq!(producers.evictable(), [100, 0]);
}

#[test]
fn a_flood_spares_established_producers_and_open_transactions() {
    let (mut producers, mut opening) = (Producers::default(), header(1, 0));
    opening.attributes = TRANSACTIONAL;
    producers.note(&opening, at(0));
    write(&mut producers, 2, 0, 1);
    write(&mut producers, 2, 1, 2);
    (3..2 * LIMIT).for_each(|id| write(&mut producers, id, 0, id));
    assert!(producers.knows(1) && producers.knows(2));

    commit(&mut producers, 1, 2 * LIMIT);
    (2 * LIMIT + 1..4 * LIMIT).for_each(|id| commit(&mut producers, id, id));
    assert!(!producers.knows(1) && producers.knows(2));
    assert_eq!(producers.active().len(), PRODUCERS_MAX);
}

#[test]
fn a_table_full_of_established_producers_keeps_the_active_and_the_new_ones() {
    let mut producers = Producers::default();
    for id in 1..3 * LIMIT {
        assert_eq!(producers.knows(0), id > 1);
        write(&mut producers, 0, id as i32, 2 * id);
        write(&mut producers, id, 1, 2 * id + 1);
    }
    let mut new = 6 * LIMIT..6 * LIMIT + 1_000;
    new.clone().for_each(|id| write(&mut producers, id, 0, id));
    assert!(new.all(|id| producers.knows(id)));
}

#[test]
fn an_evicted_producer_continues_after_a_marker_without_batches() {
    let mut producers = Producers::default();
    write(&mut producers, ID, 0, 0);
    producers.try_evict(Class::New);
    commit(&mut producers, ID, 1);
    assert_eq!(producers.check(&batch(0, 1, 1)), Ok(None));
}

#[test]
fn a_producer_may_skip_once_the_sequences_that_compaction_may_have_removed() {
    let mut checkpoint = Checkpoint::of_start(Offset(0), Offset(0));
    write(&mut checkpoint.producers, ID, 5, 0);
    checkpoint.producers.note(&filler(1..11, 0), at(1));
    assert!(checkpoint.producers.check(&batch(0, 17, 1)).is_err());
    let stored = Checkpoint::decode(&checkpoint.encode()).unwrap();
    for mut producers in [checkpoint.producers, stored.producers] {
        assert!(producers.check(&batch(0, 4, 1)).is_err());
        assert!(producers.check(&batch(0, 5, 1)).unwrap().is_some());
        assert!(!producers.is_unchecked(&batch(0, 6, 1)));
        assert!(producers.is_unchecked(&batch(0, 16, 1)));
        append(&mut producers, batch(0, 16, 1), 11);
        assert!(producers.check(&batch(0, 18, 1)).is_err());
    }
}

/// A replica that starts behind deleted records may become the leader while these are in flight.
#[test]
fn a_snapshot_keeps_every_batch_that_a_transactional_producer_may_retry() {
    let mut producers = Producers::default();
    let mut sent = Vec::new();
    for sequence in 0..5 {
        let mut builder = wire::BatchBuilder::new(0);
        builder
            .producer(7, 0, sequence)
            .attributes(wire::BatchAttributes(0x10));
        let bytes = builder.record(0, None, None, &[]).build();
        let header = wire::BatchHeader::parse(bytes.first_chunk().unwrap());
        let noted = Noted {
            offset: Offset(sequence.into()),
            marker: None,
            log_append_time_ms: -1,
            active_ms: 0,
            is_compacted: false,
        };
        producers.note(&header, noted);
        sent.push(Sequenced::of(&header).unwrap());
    }
    let snapshot = producers.before(Offset(5), false);
    for batch in sent {
        let found = snapshot.check(&batch);
        assert!(matches!(found, Ok(Some(Repeated::This(_)))), "{found:?}");
    }
}
