//! The earlier cuts that a backup can restore (`docs/internals/backup.md`). It has no I/O.
//!
//! The store keeps the snapshot of every cut since the first point. A catalog lists fewer of them
//! the older they are, and each listed snapshot's own catalog lists those just before it.

use config_tables::backup::BackupConfig;
use control_api::backup::HistoryGap;
use control_api::image::MetadataImage;
use control_api::tiering::ObjectId;
use rkyv::{Archive, Deserialize, Serialize};

use crate::log::remote::snapshot::SnapshotId;

/// Two listed points are at most this fraction of their age apart.
const SPACING_DIVISOR: u64 = 8;
/// A cut stands for the times up to two intervals and this much after it. A round that is taken
/// again is a second late.
const LATENESS_MS_MAX: u64 = 2_000;

/// A stored snapshot with a cut of its own.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) snapshot: ObjectId,
    pub(crate) offset_pages: u32,
    pub(crate) taken_ms: i64,
    /// The cut has nothing that happened after this time.
    pub(crate) end_ms: i64,
}

impl Point {
    pub(crate) fn snapshot_id(&self) -> SnapshotId {
        SnapshotId {
            id: self.snapshot,
            offset_pages: self.offset_pages,
            taken_ms: self.taken_ms,
        }
    }
}

/// Keeps the first point of each span of sequence numbers. Spans double as they age, so a point
/// that one catalog has dropped is in no later one.
pub(crate) fn thin(points: &mut Vec<Point>) {
    let newest = points.last().map_or(0, |it| it.snapshot.sequence);
    let mut previous: Option<u64> = None;
    points.retain(|point| {
        let sequence = point.snapshot.sequence;
        let spacing = newest.saturating_sub(sequence) / SPACING_DIVISOR;
        let shift = spacing.max(1).ilog2();
        let earlier = previous.replace(sequence);
        earlier.is_none_or(|it| it >> shift != sequence >> shift)
    });
}

/// Drops the points that no time from `start_ms` on needs. Without further cuts, the last one goes
/// too once it is older.
pub(crate) fn expire(points: &mut Vec<Point>, start_ms: i64, is_paused: bool) {
    let expired = points.iter().take_while(|it| it.end_ms <= start_ms).count();
    if is_paused && expired == points.len() {
        points.clear();
    } else {
        points.drain(..expired.saturating_sub(1));
    }
}

/// What [`find`] needs of a point's snapshot.
pub(crate) struct Surroundings {
    /// Those of its catalog.
    pub(crate) points: Vec<Point>,
    pub(crate) interval_ms: u64,
}

impl Surroundings {
    pub(crate) fn new(image: &MetadataImage, points: Vec<Point>) -> Self {
        let config = BackupConfig::resolve(image.broker_configs.get(&None));
        Surroundings {
            points,
            interval_ms: config.interval_ms.unwrap_or(0),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Point(Point),
    Gap(HistoryGap),
    BeforeHistory,
}

/// The last cut that ended by `at_ms`, unless that is too old to stand for the time. `read` returns
/// `None` if a snapshot is lost.
pub(crate) async fn find<E, F>(
    points: &[Point],
    at_ms: i64,
    read: impl Fn(Point) -> F,
) -> Result<Found, E>
where
    F: Future<Output = Result<Option<Surroundings>, E>>,
{
    let Some((before, after)) = find_neighbours(points, at_ms, &read).await? else {
        return Ok(Found::BeforeHistory);
    };
    let lateness_ms = at_ms.abs_diff(before.end_ms);
    if lateness_ms <= LATENESS_MS_MAX {
        return Ok(Found::Point(before));
    }
    // Nothing says when the interval was changed between two cuts, so the shorter one counts.
    for point in [before].into_iter().chain(after) {
        let interval_ms = read(point).await?.map(|it| it.interval_ms);
        if interval_ms.is_some_and(|it| lateness_ms - LATENESS_MS_MAX > it.saturating_mul(2)) {
            return Ok(Found::Gap(HistoryGap {
                before_ms: before.end_ms,
                after_ms: after.map(|it| it.end_ms),
            }));
        }
    }
    Ok(Found::Point(before))
}

/// The last cut that ended by `at_ms`, and the next one.
async fn find_neighbours<E, F>(
    points: &[Point],
    at_ms: i64,
    read: impl Fn(Point) -> F,
) -> Result<Option<(Point, Option<Point>)>, E>
where
    F: Future<Output = Result<Option<Surroundings>, E>>,
{
    let mut points = points.to_vec();
    let mut next = None;
    while let Some(index) = points.iter().rposition(|it| it.end_ms <= at_ms) {
        let before = points[index];
        let Some(after) = points.get(index + 1).copied() else {
            return Ok(Some((before, next)));
        };
        next = Some(after);
        let between = before.snapshot.sequence + 1..after.snapshot.sequence;
        if between.is_empty() {
            return Ok(Some((before, next)));
        }
        points = read(after).await?.map_or_else(Vec::new, |it| it.points);
        points.retain(|it| between.contains(&it.snapshot.sequence));
        points.insert(0, before);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::convert::Infallible;
    use std::future::ready;

    const INTERVAL_MS: i64 = 20_000;
    const DAY_MS: i64 = 86_400_000;

    fn point(sequence: u64) -> Point {
        let end_ms = sequence.cast_signed() * INTERVAL_MS;
        Point {
            snapshot: ObjectId {
                sequence,
                random: 0,
            },
            offset_pages: 0,
            taken_ms: end_ms - 5,
            end_ms,
        }
    }

    #[test]
    fn a_few_reads_find_every_cut_of_a_day() {
        let cuts = Vec::from_iter((1..10_000).filter(|it| !(7_000..7_300).contains(it)));
        let mut catalogs = BTreeMap::new();
        let mut points = Vec::new();
        for sequence in &cuts {
            expire(&mut points, point(*sequence).end_ms - DAY_MS, false);
            catalogs.insert(*sequence, points.clone());
            points.push(point(*sequence));
            thin(&mut points);
            assert!(points.len() < 100, "{sequence}");
        }
        let start_ms = point(9_999).end_ms - DAY_MS;
        assert!((start_ms - DAY_MS / 7..=start_ms).contains(&points[0].end_ms));
        for at_ms in (points[0].end_ms - 1..point(10_001).end_ms).step_by(17_001) {
            let reads = Cell::new(0);
            let read = |it: Point| {
                reads.update(|count| count + 1);
                ready(Ok::<_, Infallible>(Some(Surroundings {
                    points: catalogs[&it.snapshot.sequence].clone(),
                    interval_ms: INTERVAL_MS.unsigned_abs(),
                })))
            };
            let found = futures::executor::block_on(find(&points, at_ms, read)).unwrap();
            let mut all = cuts.iter().map(|it| point(*it));
            let expected = match all.rfind(|it| it.end_ms <= at_ms) {
                _ if at_ms < points[0].end_ms => Found::BeforeHistory,
                Some(last) if at_ms - last.end_ms <= 42_000 => Found::Point(last),
                _ => Found::Gap(HistoryGap {
                    before_ms: point(6_999).end_ms,
                    after_ms: Some(point(7_300).end_ms),
                }),
            };
            assert_eq!(found, expected);
            assert!(reads.get() <= 7, "{at_ms}: {reads:?}");
        }
    }

    #[test]
    fn the_shorter_of_two_intervals_decides_what_is_a_gap() {
        let points = [point(1), point(2)];
        let is_gap = |intervals_ms: [u64; 2], at_ms| {
            let read = |it: Point| {
                ready(Ok::<_, Infallible>(Some(Surroundings {
                    points: Vec::new(),
                    interval_ms: intervals_ms[usize::from(it == points[1])],
                })))
            };
            let found = futures::executor::block_on(find(&points, at_ms, read)).unwrap();
            matches!(found, Found::Gap(_))
        };
        let between_ms = points[0].end_ms + 10_000;
        assert!(!is_gap([20_000, 20_000], between_ms));
        assert!(is_gap([1_000, 20_000], between_ms));
        assert!(is_gap([20_000, 1_000], between_ms));
        assert!(!is_gap([1_000, 1_000], points[1].end_ms));
        assert!(is_gap([20_000, 20_000], points[1].end_ms + 60_000));
    }

    #[test]
    fn the_last_point_expires_only_while_the_backup_is_paused() {
        let mut points = vec![point(1), point(2)];
        expire(&mut points, point(2).end_ms - 1, true);
        assert_eq!(points.len(), 2);
        expire(&mut points, DAY_MS, false);
        assert_eq!(points, [point(2)]);
        expire(&mut points, DAY_MS, true);
        assert_eq!(points, []);
    }
}
