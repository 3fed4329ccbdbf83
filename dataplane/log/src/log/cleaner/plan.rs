//! What of a log can be cleaned now, and whether that is worth a pass.

use config_tables::topic_config::CompactionConfig;

use crate::io::Io;
use crate::log::cleaner::types::CleaningNeed;
use crate::log::handle::Log;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

pub(super) struct Plan {
    pub(super) dirty: std::ops::Range<Offset>,
    /// The pass reads the segments that end by this offset, which is not below the dirty offsets.
    pub(super) segments_end: Offset,
    /// Tombstones below this offset are removed.
    pub(super) tombstones_end: Offset,
    /// Commit markers below this offset are removed, if earlier passes have removed all batches of their transactions.
    pub(super) markers_end: Offset,
    pub(super) delete_retention_ms: u64,
    pub(super) need: CleaningNeed,
}

impl Plan {
    pub(super) fn of<I: Io>(log: &Log<I>, config: CompactionConfig) -> Plan {
        let (cleaner, now_ms) = (&log.0.cleaner, log.0.state.io.clock().earliest_ms);
        let stored = cleaner.state.borrow();
        // A record of an open transaction must not supersede another.
        let (start, committed) = (
            log.cleaner().cleaned(),
            log.producer_table()
                .last_stable_offset(log.high_watermark()),
        );
        let is_old_enough = |segment: &Segment<I>| {
            let deadline = now_ms.saturating_sub_unsigned(config.min_lag_ms);
            config.min_lag_ms == 0
                || segment.base < stored.cleaned
                || segment.newest_ms().is_some_and(|newest| newest <= deadline)
        };
        let (mut end, mut clean_bytes, mut dirty_bytes, mut is_overdue) = (start, 0, 0, false);
        log.0.state.segments.with_live(|live| {
            for segment in live {
                let (next, bytes) = (segment.next.get(), segment.bytes.get());
                if !segment.sealed.get() || next > committed {
                    break;
                }
                if next <= start {
                    clean_bytes += bytes;
                    continue;
                }
                if !is_old_enough(segment) {
                    break;
                }
                (end, dirty_bytes) = (next, dirty_bytes + bytes);
                is_overdue |= is_past_max_lag(segment, config, now_ms);
            }
        });

        let dirty_ratio = dirty_bytes as f64 / (clean_bytes + dirty_bytes).max(1) as f64;
        let leader_cleaned = cleaner.leader_cleaned.get();
        let must_clean = dirty_ratio * 1e6 > f64::from(config.min_dirty_ppm)
            || is_overdue
            || start < stored.planned_end
            || start < leader_cleaned && leader_cleaned <= committed;
        let expired_end = stored.expired_end(now_ms, config.delete_retention_ms);
        let expired_end = cleaner.removable_end(expired_end, log.0.state.io.now());
        let tombstones_end = expired_end.min(stored.floor);
        let has_tombstone_below = |end| stored.first_tombstone.is_some_and(|first| first < end);
        // A replica that has cleaned less may still have those batches, and may not have copied their marker yet.
        let all_cleaned = cleaner.replicas_cleaned.get().unwrap_or(stored.floor);
        let markers_end = match all_cleaned >= start && !log.cleaner().is_copying() {
            true => tombstones_end,
            false => Offset(0),
        };
        let keeps_marker = (cleaner.first_obsolete_marker.get())
            .is_some_and(|first| (markers_end.max(log.log_start())..expired_end).contains(&first));
        Plan {
            dirty: start..end,
            segments_end: end,
            tombstones_end,
            markers_end,
            delete_retention_ms: config.delete_retention_ms,
            need: CleaningNeed {
                dirty_bytes,
                dirty_ratio,
                is_due: dirty_bytes > 0 && must_clean || has_tombstone_below(tombstones_end),
                waits_for_replicas: keeps_marker
                    || has_tombstone_below(expired_end) && !has_tombstone_below(tombstones_end),
            },
        }
    }

    /// For the records below `end`, which must be committed and in sealed segments.
    pub(super) fn until<I: Io>(log: &Log<I>, end: Offset) -> Plan {
        let start = log.cleaner().cleaned();
        let end = end.max(start);
        let last_next = log.0.state.segments.with_live(|live| {
            let last = live.iter().rfind(|it| it.base < end);
            last.map(|it| it.next.get())
        });
        let config = log.config().compaction;
        Plan {
            dirty: start..end,
            segments_end: last_next.map_or(end, |it| it.max(end)),
            tombstones_end: Offset(0),
            markers_end: Offset(0),
            delete_retention_ms: config.map_or(0, |it| it.delete_retention_ms),
            need: CleaningNeed::default(),
        }
    }
}

/// Whether the segment's first batch is older than `max.compaction.lag.ms`. One of unknown age is, if the topic sets a limit.
pub(super) fn is_past_max_lag<I: Io>(
    segment: &Segment<I>,
    config: CompactionConfig,
    now_ms: i64,
) -> bool {
    let lag_ms = i64::try_from(config.max_lag_ms).unwrap_or(i64::MAX);
    // A wrong clock must not put the limit off. A time of 0 is unknown.
    let first_ms = segment.first_timestamp.get();
    let has_no_age = now_ms > 0 && first_ms.is_some_and(|first| !(0..=now_ms).contains(&first));
    segment.is_past_segment_ms(lag_ms, now_ms, now_ms)
        || has_no_age && segment.active_ms(now_ms) > config.max_lag_ms
}
