//! The earlier cuts that a backup can restore (`docs/internals/backup.md`). It has no I/O.
//!
//! The store keeps the snapshot of every cut since the first point. A catalog lists fewer of them
//! the older they are, and each listed snapshot's own catalog lists those just before it.

use control_api::tiering::ObjectId;
use rkyv::{Archive, Deserialize, Serialize};

use crate::log::remote::snapshot::SnapshotId;

/// Two listed points are at most this fraction of their age apart.
const SPACING_DIVISOR: u64 = 8;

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

/// The last cut that ended by `at_ms`. `read` returns the points in a snapshot's catalog, or `None`
/// if that snapshot is lost.
pub(crate) async fn find<E, F>(
    points: &[Point],
    at_ms: i64,
    read: impl Fn(Point) -> F,
) -> Result<Option<Point>, E>
where
    F: Future<Output = Result<Option<Vec<Point>>, E>>,
{
    let mut points = points.to_vec();
    let mut found = None;
    while let Some(index) = points.iter().rposition(|it| it.end_ms <= at_ms) {
        let before = points[index];
        found = Some(before);
        let Some(after) = points.get(index + 1).copied() else {
            break;
        };
        let between = before.snapshot.sequence + 1..after.snapshot.sequence;
        if between.is_empty() {
            break;
        }
        points = read(after).await?.unwrap_or_default();
        points.retain(|it| between.contains(&it.snapshot.sequence));
        points.insert(0, before);
    }
    Ok(found)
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
                ready(Ok::<_, Infallible>(
                    catalogs.get(&it.snapshot.sequence).cloned(),
                ))
            };
            let found = futures::executor::block_on(find(&points, at_ms, read)).unwrap();
            let mut all = cuts.iter().map(|it| point(*it));
            let expected = all.rfind(|it| it.end_ms <= at_ms);
            assert_eq!(found, expected.filter(|_| at_ms >= points[0].end_ms));
            assert!(reads.get() <= 5, "{at_ms}: {reads:?}");
        }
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
