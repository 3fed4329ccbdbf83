//! Chooses the records that a fetch acquires, by Kafka's rules. Only offsets that were read are acquired (KAFKA-19808).
//!
//! Records that have failed often come in ever smaller sets, and the last delivery comes alone, so that one poison record does not use
//! up the deliveries of its neighbours.

use super::messages::{Acquired, Delivery, FetchLimit, Holder};
use super::window::{AVAILABLE, Run, State, Window};
use crate::io::Instant;
use config_tables::share_config::ShareConfig;
use std::ops::Range;

/// A batch is acquired whole only if it exceeds the limit by no more than this.
const OVERSHOOT_MAX: i64 = 16_384;

/// A batch that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatch {
    pub offsets: Range<i64>,
    /// Its place in the bytes of the read.
    pub bytes: Range<usize>,
    pub kind: BatchKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Transaction markers too. Clients acknowledge them as gaps.
    Records,
    Aborted,
    Empty,
}

pub struct Acquisition<'a> {
    window: &'a mut Window,
    batches: &'a [ReadBatch],
    limit: &'a FetchLimit,
    config: &'a ShareConfig,
    lock: State,
    left: i64,
    acquired: Vec<Acquired>,
}

/// The offsets to read for a fetch of so many records. `None` if the window is full and has none available.
pub fn offsets_to_read(window: &Window, records: i64, config: &ShareConfig) -> Option<Range<i64>> {
    let (mut left, may_extend) = allowance(window, records, config);
    let mut offsets: Option<Range<i64>> = None;
    for run in window.available() {
        let end = run.unit.end.max(run.offsets.start + run.len().min(left));
        offsets = Some(offsets.map_or(run.offsets.start, |it| it.start)..end);
        left -= run.len();
        if left <= 0 {
            return offsets;
        }
    }
    let end = window.offsets().end;
    match may_extend {
        true => Some(offsets.map_or(end, |it| it.start)..end.saturating_add(left)),
        false => offsets,
    }
}

/// With a limit of 2, every redelivery is the last, and one crash would make them all come alone.
fn comes_alone(delivery: i16, config: &ShareConfig) -> bool {
    config.deliveries_max > 2 && delivery >= config.deliveries_max
}

/// Takes one partition's delivery off the limit for the others.
pub fn deduct(limit: &mut FetchLimit, delivery: &Delivery, config: &ShareConfig) {
    limit.deduct(delivery);
    if matches!(&delivery.acquired[..], [only] if comes_alone(only.deliveries, config)) {
        limit.records = 0;
    }
}

/// How many records a fetch may take, and whether new ones may be among them.
fn allowance(window: &Window, records: i64, config: &ShareConfig) -> (i64, bool) {
    match config.locks_max - window.span() {
        room if room > 0 => (records.min(room), true),
        _ => (records, false),
    }
}

impl<'a> Acquisition<'a> {
    pub fn new(
        window: &'a mut Window,
        batches: &'a [ReadBatch],
        limit: &'a FetchLimit,
        config: &'a ShareConfig,
        holder: &Holder,
        now: Instant,
    ) -> Self {
        let lock = State::Acquired {
            holder: holder.clone(),
            deadline: now.after_ms(config.lock_ms),
        };
        Acquisition {
            window,
            batches,
            limit,
            config,
            lock,
            left: 0,
            acquired: Vec::new(),
        }
    }

    /// The batches were read from the offset `from` on. `None` if nothing was acquired, not even aborted records.
    pub fn run(mut self, from: i64) -> Option<Vec<Acquired>> {
        let read = from..self.batches.last()?.offsets.end;
        let may_extend;
        (self.left, may_extend) = allowance(self.window, self.limit.records, self.config);
        self.skip_holes(from..read.end.min(self.window.offsets().end));
        self.redeliver(&read);
        if may_extend {
            self.deliver_new(read.end);
        }
        let has_acquired = !self.acquired.is_empty();
        self.drop_aborted();
        self.window.settle();
        has_acquired.then_some(self.acquired)
    }

    fn with_records(&self) -> impl Iterator<Item = &'a ReadBatch> + use<'a> {
        self.batches
            .iter()
            .filter(|batch| batch.kind != BatchKind::Empty)
    }

    /// Compaction may have removed records since their last delivery.
    fn skip_holes(&mut self, within: Range<i64>) {
        let mut at = within.start;
        let filled = self.with_records().map(|batch| batch.offsets.clone());
        for next in filled.chain(std::iter::once(within.end..within.end)) {
            if at < next.start.min(within.end) {
                self.window.skip(at..next.start.min(within.end));
            }
            at = at.max(next.end);
        }
    }

    fn redeliver(&mut self, read: &Range<i64>) {
        let clip = |run: &Run| Run {
            offsets: overlap(&run.offsets, read),
            ..run.clone()
        };
        let available = Vec::from_iter(
            self.window
                .available()
                .map(clip)
                .filter(|run| run.len() > 0),
        );
        let threshold = ((self.config.deliveries_max + 1) / 2).max(2);
        for unit in available.chunk_by(|a, b| a.unit == b.unit && !a.unit.is_empty()) {
            let is_throttled = unit.iter().any(|run| run.deliveries >= threshold);
            if self.left > 0 && (!is_throttled || self.acquired.is_empty()) {
                self.left -= self.redeliver_unit(unit, threshold);
            }
            if is_throttled {
                self.left = 0;
            }
        }
    }

    /// Returns the number of acquired offsets.
    fn redeliver_unit(&mut self, unit: &[Run], threshold: i16) -> i64 {
        let (mut count, mut count_max) = (
            0,
            if self.limit.is_strict {
                self.left
            } else {
                i64::MAX
            },
        );
        for run in unit {
            if comes_alone(run.deliveries.saturating_add(1), self.config) {
                // It waits for a response that has no records of other partitions yet.
                count_max = self.limit.read.at_least_one.into();
            } else if run.deliveries >= threshold {
                let halvings = (run.deliveries - threshold + 1).min(62);
                count_max = count_max.min(((run.unit.end - run.unit.start) >> halvings).max(1));
            }
            let first = run.offsets.start;
            let mut end = first + run.len().min(count_max - count);
            if run.unit.is_empty() {
                end = end.min(self.batch_end(first.saturating_add(self.left)));
            }
            if end <= first {
                break;
            }
            let (offsets, deliveries) = (first..end, run.deliveries.saturating_add(1));
            for taken in self.window.split(&offsets) {
                (taken.state, taken.deliveries) = (self.lock.clone(), deliveries);
                if taken.unit.is_empty() {
                    taken.unit = offsets.clone();
                }
            }
            match self.acquired.last_mut() {
                Some(last)
                    if count > 0 && (last.offsets.end, last.deliveries) == (first, deliveries) =>
                {
                    last.offsets.end = end
                }
                _ => self.acquired.push(Acquired {
                    offsets,
                    deliveries,
                }),
            }
            count += end - first;
        }
        count
    }

    /// Rounds an exclusive end up to the end of its batch.
    fn batch_end(&self, end: i64) -> i64 {
        let batch = self
            .batches
            .get(self.batches.partition_point(|it| it.offsets.end < end));
        batch.map_or(end, |it| {
            it.offsets.end.min(end.saturating_add(OVERSHOOT_MAX))
        })
    }

    fn deliver_new(&mut self, read_end: i64) {
        let first = self.window.offsets().end;
        let mut unit = first..first;
        for batch in self
            .with_records()
            .filter(|batch| batch.offsets.end > first)
        {
            let is_full =
                !self.limit.is_strict && unit.end - unit.start >= self.limit.unit_records.max(1);
            if is_full || batch.offsets.start > unit.end || unit.end - unit.start >= self.left {
                self.deliver_unit(unit.clone());
                if self.left <= 0 {
                    return;
                }
                unit = unit.end.max(batch.offsets.start)..0;
                self.window.skip(self.window.offsets().end..unit.start);
            }
            unit.end = batch
                .offsets
                .end
                .min(unit.start.saturating_add(self.left + OVERSHOOT_MAX));
        }
        self.deliver_unit(unit);
        if self.left > 0 {
            self.window.skip(self.window.offsets().end..read_end);
        }
    }

    fn deliver_unit(&mut self, unit: Range<i64>) {
        if unit.is_empty() {
            return;
        }
        let end = match self.limit.is_strict {
            true => unit.end.min(unit.start.saturating_add(self.left)),
            false => unit.end,
        };
        self.window.extend(end, unit.clone(), self.lock.clone(), 1);
        self.window.extend(unit.end, unit.clone(), AVAILABLE, 0);
        self.acquired.push(Acquired {
            offsets: unit.start..end,
            deliveries: 1,
        });
        self.left -= end - unit.start;
    }

    fn drop_aborted(&mut self) {
        let aborted = Vec::from_iter(
            self.batches
                .iter()
                .filter(|it| it.kind == BatchKind::Aborted),
        );
        if aborted.is_empty() {
            return;
        }
        for Acquired {
            mut offsets,
            deliveries,
        } in std::mem::take(&mut self.acquired)
        {
            let first = aborted.partition_point(|it| it.offsets.end <= offsets.start);
            for batch in &aborted[first..] {
                let dropped = overlap(&batch.offsets, &offsets);
                if dropped.is_empty() {
                    break;
                }
                self.window.finish(&dropped);
                self.acquired.push(Acquired {
                    offsets: offsets.start..dropped.start,
                    deliveries,
                });
                offsets.start = dropped.end;
            }
            self.acquired.push(Acquired {
                offsets,
                deliveries,
            });
        }
        self.acquired.retain(|it| !it.offsets.is_empty());
    }
}

fn overlap(a: &Range<i64>, b: &Range<i64>) -> Range<i64> {
    a.start.max(b.start)..a.end.min(b.end)
}
