//! The window and the acquisition rules, by example and against a model with one entry per offset.

use super::acquisition::{Acquisition, BatchKind, ReadBatch, offsets_to_read};
use super::messages::{Ack, AckKind, FetchLimit, Holder, ReleaseScope};
use super::window::Window;
use crate::io::Instant;
use crate::partition::placement::routes::ShardId;
use crate::partition::reading::fetch::ReadLimit;
use config_tables::share_config::ShareConfig;
use control_api::share::ShareAction;
use control_api::share_delta::{self, DeltaBase};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use wire::ErrorCode;

struct Queue {
    window: Window,
    log: Vec<ReadBatch>,
    config: ShareConfig,
    now: Instant,
}

fn holder(member: &str) -> Holder {
    Holder {
        member: member.into(),
        session: Instant(1),
        origin: (ShardId(0), Instant(1)),
    }
}

impl Queue {
    fn new(batches: &[(i64, BatchKind)], configs: &[(&str, &str)]) -> Queue {
        let mut end = 0;
        let log = batches.iter().map(|(count, kind)| {
            end += count;
            ReadBatch {
                offsets: end - count..end,
                bytes: 0..0,
                kind: *kind,
            }
        });
        let configs = BTreeMap::from_iter(
            configs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );
        Queue {
            window: Window::default(),
            log: log.collect(),
            config: ShareConfig::new(Some(&configs), &BTreeMap::new()),
            now: Instant(1),
        }
    }

    fn store(&mut self) {
        let version = self.window.unstored_version();
        self.window.mark_stored(version.unwrap_or(0));
    }

    fn fetch(&mut self, member: &str, records: i64, is_strict: bool) -> Vec<(Range<i64>, i16)> {
        let Some(wanted) = offsets_to_read(&self.window, records, &self.config) else {
            return Vec::new();
        };
        let read = ReadLimit {
            bytes_max: 1,
            at_least_one: true,
        };
        let limit = FetchLimit {
            records,
            is_strict,
            unit_records: records,
            read,
            bytes_min: 1,
            received: self.now,
        };
        let batches = self
            .log
            .iter()
            .filter(|it| it.offsets.end > wanted.start && it.offsets.start < wanted.end);
        let batches = Vec::from_iter(batches.cloned());
        let acquisition = Acquisition::new(
            &mut self.window,
            &batches,
            &limit,
            &self.config,
            &holder(member),
            self.now,
        );
        acquisition
            .run(wanted.start)
            .into_iter()
            .flatten()
            .map(|it| (it.offsets, it.deliveries))
            .collect()
    }

    fn ack(&mut self, member: &str, acks: &[(Range<i64>, AckKind)]) -> Result<(), ErrorCode> {
        let acks = Vec::from_iter(
            acks.iter()
                .cloned()
                .map(|(offsets, kind)| Ack { offsets, kind }),
        );
        self.window
            .acknowledge(member, &acks, self.now, &self.config)
    }
}

#[test]
fn a_poison_record_gets_its_last_delivery_alone() {
    let mut queue = Queue::new(&[(8, BatchKind::Records)], &[]);
    let mut deliveries = Vec::new();
    for _ in 0..6 {
        deliveries.extend(queue.fetch("a", 500, false));
        queue
            .window
            .release(&holder("a"), ReleaseScope::Session, &queue.config);
        queue.store();
    }
    assert_eq!(
        deliveries,
        [
            (0..8, 1),
            (0..8, 2),
            (0..8, 3),
            (0..4, 4),
            (0..1, 5),
            (1..2, 5)
        ]
    );
    assert_eq!(queue.window.offsets(), 2..8);
}

#[test]
fn acknowledgements_apply_together_or_not_at_all() {
    let mut queue = Queue::new(&[(4, BatchKind::Records); 2], &[]);
    assert_eq!(
        [queue.fetch("a", 3, false), queue.fetch("b", 3, true)],
        [[(0..4, 1)], [(4..7, 1)]]
    );
    assert_eq!(
        queue.ack("a", &[(0..4, AckKind::Accept), (4..5, AckKind::Accept)]),
        Err(ErrorCode::InvalidRecordState)
    );
    assert_eq!(
        queue.ack("b", &[(4..9, AckKind::Accept)]),
        Err(ErrorCode::InvalidRequest)
    );
    assert_eq!(queue.window.offsets(), 0..8);
    assert_eq!(
        queue.ack("a", &[(0..2, AckKind::Accept), (2..4, AckKind::Release)]),
        Ok(())
    );
    assert_eq!(
        queue.fetch("b", 9, false),
        [(7..8, 1)],
        "a release is not stored yet"
    );
    queue.store();
    assert_eq!(queue.fetch("b", 9, false), [(2..4, 2)]);
}

#[test]
fn a_lost_session_that_was_opened_late_keeps_the_locks_of_the_live_one() {
    let mut queue = Queue::new(&[(3, BatchKind::Records)], &[]);
    assert_eq!(queue.fetch("a", 3, false), [(0..3, 1)]);
    let late = Holder {
        session: Instant(2),
        origin: (ShardId(1), Instant(2)),
        ..holder("a")
    };
    queue
        .window
        .release(&late, ReleaseScope::Session, &queue.config);
    queue.store();
    assert_eq!(queue.fetch("b", 3, false), []);
    queue
        .window
        .release(&late, ReleaseScope::Member, &queue.config);
    queue.store();
    assert_eq!(queue.fetch("b", 3, false), [(0..3, 2)]);
}

#[test]
fn a_deleted_record_is_skipped_as_soon_as_its_lock_ends() {
    let lock_ends: [fn(&mut Queue); 3] = [
        |queue| queue.ack("a", &[(0..3, AckKind::Release)]).unwrap(),
        |queue| {
            queue
                .window
                .release(&holder("a"), ReleaseScope::Session, &queue.config)
        },
        |queue| _ = queue.window.expire(Instant(u64::MAX), &queue.config),
    ];
    for end_lock in lock_ends {
        let mut queue = Queue::new(&[(3, BatchKind::Records); 2], &[]);
        assert_eq!(queue.fetch("a", 3, false), [(0..3, 1)]);
        queue.window.skip_deleted(2);
        assert_eq!(queue.window.offsets(), 0..3);
        end_lock(&mut queue);
        assert_eq!(queue.window.to_stored(Vec::new()).start, 2);
        queue.store();
        assert_eq!(queue.fetch("a", 1, true), [(2..3, 2)]);
    }
}

#[test]
fn a_deleted_record_that_is_still_locked_does_not_hold_back_the_window() {
    let configs = [("share.partition.max.record.locks", "100")];
    let mut queue = Queue::new(&[(100, BatchKind::Records); 6], &configs);
    assert_eq!(queue.fetch("slow", 1, true), [(0..1, 1)]);
    queue.window.skip_deleted(300);
    for offsets in [300..400, 400..500] {
        assert_eq!(queue.fetch("b", 500, false), [(offsets.clone(), 1)]);
        assert_eq!(queue.fetch("b", 500, false), []);
        queue.ack("b", &[(offsets, AckKind::Accept)]).unwrap();
    }
}

#[test]
fn an_acknowledgement_in_any_order_is_stored_as_one_range() {
    let mut queue = Queue::new(&[(500, BatchKind::Records)], &[]);
    queue.fetch("a", 500, false);
    let mut stored = queue.window.to_stored(Vec::new());
    for step in 1..=500 {
        let offset = (step * 211 + 77) % 500;
        let kind = if offset % 7 == 6 {
            AckKind::Release
        } else {
            AckKind::Accept
        };
        queue.ack("a", &[(offset..offset + 1, kind)]).unwrap();
        let next = queue.window.to_stored(Vec::new());
        stored = match DeltaBase::new(9, &stored).next_write(1, 10, next.clone()) {
            ShareAction::Delta {
                base_sequence: 9,
                state,
                ..
            } if state.ranges.len() <= 1 => share_delta::apply(&stored, &state),
            ShareAction::Write { state, .. } if state.ranges.len() <= 2 => state,
            other => panic!("more than the changed range is written: {other:?}"),
        };
        assert_eq!(stored, next);
    }
}

#[test]
fn a_filler_takes_one_run_and_aborted_records_are_not_delivered() {
    let span = 1 << 31;
    let log = [
        (span, BatchKind::Empty),
        (2, BatchKind::Records),
        (3, BatchKind::Aborted),
        (1, BatchKind::Records),
    ];
    let mut queue = Queue::new(&log, &[]);
    assert_eq!(queue.fetch("a", 10, false), []);
    assert_eq!(
        queue.fetch("a", 10, false),
        [(span..span + 2, 1), (span + 5..span + 6, 1)]
    );
    assert_eq!(
        (queue.window.offsets().start, queue.window.run_count()),
        (span, 3)
    );
}

#[test]
fn random_histories_finish_every_record_once_in_a_bounded_window() {
    for seed in 1..300_u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut random = move |below: i64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as i64 % below
        };
        let kinds = [BatchKind::Empty, BatchKind::Aborted, BatchKind::Records];
        let batches =
            Vec::from_iter((0..30).map(|_| (1 + random(20), kinds[random(8).min(2) as usize])));
        let configs = [
            ("share.partition.max.record.locks", "100"),
            ("errors.deadletterqueue.topic.name", "dlq.x"),
        ];
        let mut queue = Queue::new(&batches, &configs);
        let records = queue.log.iter().filter(|it| it.kind == BatchKind::Records);
        let mut open = BTreeSet::from_iter(records.flat_map(|it| it.offsets.clone()));
        let mut held: BTreeMap<i64, &str> = BTreeMap::new();
        for _ in 0..20_000 {
            let member = ["a", "b", "c"][random(3) as usize];
            match random(40) {
                0 => {
                    queue.window = Window::load(&queue.window.to_stored(Vec::new()));
                    held.clear();
                }
                1 => {
                    queue
                        .window
                        .release(&holder(member), ReleaseScope::Session, &queue.config);
                    held.retain(|_, it| *it != member);
                }
                2..10 => {
                    for offset in queue
                        .fetch(member, 1 + random(40), random(2) == 0)
                        .into_iter()
                        .flat_map(|it| it.0)
                    {
                        assert!(
                            open.contains(&offset),
                            "seed {seed}: {offset} was finished or has no record"
                        );
                        assert_eq!(
                            held.insert(offset, member),
                            None,
                            "seed {seed}: {offset} has two holders"
                        );
                    }
                }
                _ => {
                    let Some((offset, member)) = held
                        .iter()
                        .nth(random(held.len() as i64 + 1) as usize)
                        .map(|(a, b)| (*a, *b))
                    else {
                        continue;
                    };
                    let kind = AckKind::ALL[1 + random(3) as usize];
                    assert_eq!(queue.ack(member, &[(offset..offset + 1, kind)]), Ok(()));
                    held.remove(&offset);
                    open.retain(|it| *it != offset || kind != AckKind::Accept);
                }
            }
            queue.store();
            for letters in queue.window.dead_letters(7) {
                assert!(
                    letters.offsets.clone().all(|offset| open.remove(&offset)),
                    "seed {seed}: {letters:?}"
                );
                queue.window.finish(&letters.offsets);
                queue.window.settle();
            }
            assert!(queue.window.run_count() <= 120, "seed {seed}");
            assert!(
                open.first()
                    .is_none_or(|first| queue.window.offsets().start <= *first),
                "seed {seed}: the start passed a record"
            );
            if open.is_empty() {
                break;
            }
        }
        assert_eq!(open.first(), None, "seed {seed}");
    }
}
