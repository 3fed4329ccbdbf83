//! What clients ask of a partition's offsets: where it begins and ends, where a time is, where a leader epoch ends.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;

use crate::io::Io;
use crate::limits::SHOWN_MS_MAX;
use crate::log::{FoundRecord, Log, Offset, ReadError, Supply};
use crate::partition::leader::verification::Verification;
use crate::partition::leadership::Leadership;
use crate::task::event::Event;
use crate::task::select;

/// How far a consumer reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// To the high watermark.
    ReadUncommitted,
    /// To the last stable offset.
    ReadCommitted,
}

impl Isolation {
    /// From a request's `isolation_level`.
    pub fn of_level(level: i8) -> Isolation {
        match level {
            1 => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        }
    }
}

/// What ListOffsets asks of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetQuery {
    /// A time in milliseconds, or one of the negative markers of ListOffsetsRequest.
    pub timestamp: i64,
    pub current_leader_epoch: i32,
    pub isolation: Isolation,
}

impl OffsetQuery {
    /// Whether this timestamp makes the broker search the records.
    pub fn is_search(timestamp: i64) -> bool {
        matches!(timestamp, 0.. | OffsetQuery::MAX_TIMESTAMP)
    }

    /// The questions that a timestamp below zero stands for (KIP-79, KIP-734, KIP-405, KIP-1005).
    pub const LATEST: i64 = -1;
    pub const EARLIEST: i64 = -2;
    pub const MAX_TIMESTAMP: i64 = -3;
    pub const EARLIEST_LOCAL: i64 = -4;
    pub const LATEST_TIERED: i64 = -5;
    pub const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

/// The answer to an [`OffsetQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    pub offset: i64,
    pub timestamp: i64,
    pub leader_epoch: i32,
}

impl ListedOffset {
    /// No record matches.
    pub const NONE: ListedOffset = ListedOffset {
        offset: -1,
        timestamp: -1,
        leader_epoch: -1,
    };
}

/// What OffsetForLeaderEpoch asks of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochQuery {
    pub current_leader_epoch: i32,
    pub epoch: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    pub leader_epoch: i32,
    pub end_offset: i64,
}

pub struct OffsetQueries<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) verification: Verification<'a, I>,
}

impl<I: Io> OffsetQueries<'_, I> {
    /// Answers one partition of ListOffsets.
    pub async fn list_offset(&self, query: OffsetQuery) -> Result<ListedOffset, ReadError> {
        if self.log.truncation().is_being_cut() {
            return Err(ReadError::NotKnownYet);
        }
        let end = |offset: Offset| ListedOffset {
            offset: offset.0,
            timestamp: -1,
            leader_epoch: self.leadership.epoch().0,
        };
        let found = match query.timestamp {
            // `remote_offsets.rs` answers these for a tiered partition.
            OffsetQuery::EARLIEST | OffsetQuery::EARLIEST_LOCAL => return Ok(self.earliest()),
            OffsetQuery::LATEST => {
                self.show_what_was_answered().await;
                self.check_high_watermark()?;
                return Ok(end(self.readable_end(query.isolation)));
            }
            OffsetQuery::LATEST_TIERED | OffsetQuery::EARLIEST_PENDING_UPLOAD => {
                return Ok(ListedOffset::NONE);
            }
            OffsetQuery::MAX_TIMESTAMP => self.visible_max_timestamp().await?,
            timestamp => self.first_visible_since(timestamp).await?,
        };
        let found = found.filter(|it| it.offset < self.readable_end(query.isolation));
        if found.is_none() {
            self.check_high_watermark()?;
        }
        Ok(found.map_or(ListedOffset::NONE, listed))
    }

    /// Consumers of this isolation level read below this offset.
    fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.log.high_watermark(),
            Isolation::ReadCommitted => self
                .log
                .producer_table()
                .last_stable_offset(self.log.high_watermark()),
        }
    }

    /// Fails while an earlier leader, or an earlier process of this broker, may have shown consumers more than this one does (KIP-207).
    fn check_high_watermark(&self) -> Result<(), ReadError> {
        let epoch_start = self.leadership.led_since().map(|(start, _)| start);
        let is_behind = epoch_start.is_some_and(|start| self.log.high_watermark() < start);
        match is_behind || !self.verification.knows_its_end() {
            true => Err(ReadError::NotKnownYet),
            false => Ok(()),
        }
    }

    async fn first_visible_since(&self, timestamp: i64) -> Result<Option<FoundRecord>, ReadError> {
        let may_be_hidden =
            self.leadership.is_alone() && self.log.high_watermark() < self.log.kept();
        let found = self.log.reader().offset_for_timestamp(timestamp).await?;
        if found.is_some() || !may_be_hidden {
            return Ok(found);
        }
        self.show_what_was_answered().await;
        self.log.reader().offset_for_timestamp(timestamp).await
    }

    /// The record with the largest timestamp is usually the newest one, so this waits briefly for the high watermark to pass it.
    async fn visible_max_timestamp(&self) -> Result<Option<FoundRecord>, ReadError> {
        let epoch = self.leadership.epoch();
        let Some(found) = self.log.reader().max_timestamp_to_log_end().await? else {
            return Ok(None);
        };
        if found.offset >= self.log.high_watermark() && self.leadership.has_enough_in_sync() {
            self.check_high_watermark()?;
            self.wait_until_visible(Offset(found.offset.0 + 1)).await;
        }
        // Another leader may have replaced the record meanwhile.
        if self.leadership.epoch() != epoch {
            return Err(ReadError::NotKnownYet);
        }
        Ok((found.offset < self.log.high_watermark()).then_some(found))
    }

    /// Gives up after [`SHOWN_MS_MAX`], and when the log has stalled or this broker no longer leads.
    async fn wait_until_visible(&self, end: Offset) {
        let deadline = self.io.now().after_ms(SHOWN_MS_MAX);
        let changed = Rc::new(Event::default());
        let _waiter = self.leadership.register_fetch(Offset(end.0 - 1), &changed);
        while self.log.high_watermark() < end
            && self.leadership.is_serving()
            && self.log.may_be_reached(Supply::Stalled).is_ok()
        {
            let next = changed.changed_since(changed.generation());
            if select::until(self.io, deadline, next).await.is_none() {
                return;
            }
        }
    }

    /// Where no other broker has the partition, who was answered finds the record at the end of the log, as with Kafka. Consumers see it once
    /// the disk has it, which is soon, unless that is in trouble.
    async fn show_what_was_answered(&self) {
        let kept = self.log.kept();
        if self.leadership.is_alone() && self.log.high_watermark() < kept {
            self.wait_until_visible(kept).await;
        }
    }

    fn earliest(&self) -> ListedOffset {
        ListedOffset {
            offset: self.log.log_start().0,
            timestamp: -1,
            leader_epoch: self
                .log
                .epoch_at(self.log.log_start())
                .map_or(-1, |epoch| epoch.0),
        }
    }

    /// Where the largest epoch up to `epoch` ends (KIP-101); -1 in both fields when none is known.
    pub fn epoch_end(&self, epoch: i32) -> EpochEnd {
        let epoch = LeaderEpoch(epoch);
        let found = match epoch {
            LeaderEpoch(-1) => None,
            // Nothing was appended in it yet, perhaps.
            epoch if epoch == self.leadership.epoch() => Some((epoch, self.log.log_end())),
            epoch => self.log.offset_for_leader_epoch(epoch),
        };
        found.map_or(
            EpochEnd {
                leader_epoch: -1,
                end_offset: -1,
            },
            |(epoch, end)| EpochEnd {
                leader_epoch: epoch.0,
                end_offset: end.0,
            },
        )
    }
}

fn listed(found: FoundRecord) -> ListedOffset {
    ListedOffset {
        offset: found.offset.0,
        timestamp: found.timestamp,
        leader_epoch: found.leader_epoch.0,
    }
}
