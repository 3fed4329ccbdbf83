//! The flags of `group reset-offsets` that choose the new offsets.

use crate::time::parse_past_time;
use clap::Args;
use std::ops::Range;

/// Where a group is to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Earliest,
    Latest,
    Offset(i64),
    /// So many records further, or back.
    Shift(i64),
    /// With the first record that is not older, in milliseconds since 1970.
    Time(i64),
}

impl Target {
    /// The new offset, clamped to the log. `at_time` is what ListOffsets found for [`Target::Time`].
    pub(super) fn offset(
        self,
        log: Range<i64>,
        committed: Option<i64>,
        at_time: Option<i64>,
    ) -> i64 {
        let wanted = match self {
            Target::Earliest => log.start,
            Target::Latest => log.end,
            Target::Offset(offset) => offset,
            Target::Shift(by) => committed.unwrap_or(log.start).saturating_add(by),
            Target::Time(_) => at_time.filter(|offset| *offset >= 0).unwrap_or(log.end),
        };
        wanted.max(log.start).min(log.end)
    }
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub(super) struct TargetArgs {
    /// Reset to the log start offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset, skipping all existing records
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset, clamped to each partition's range
    #[arg(long, value_name = "OFFSET", allow_negative_numbers = true, value_parser = parse_offset)]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this past time: a date in UTC, 2026-01-31T12:00:00Z, an age such as 15m, or Unix milliseconds
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_past_time)]
    to_time: Option<i64>,
    /// Move the committed offset by this many records; a negative number moves it back
    #[arg(long, value_name = "RECORDS", allow_hyphen_values = true)]
    shift_by: Option<i64>,
}

impl TargetArgs {
    pub(super) fn target(&self) -> Target {
        let of_number = [
            self.to_offset.map(Target::Offset),
            self.to_time.map(Target::Time),
            self.shift_by.map(Target::Shift),
        ];
        let plain = match self.to_earliest {
            true => Target::Earliest,
            // One of them is given.
            false => Target::Latest,
        };
        of_number.into_iter().flatten().next().unwrap_or(plain)
    }
}

/// Kafka's protocol writes the latest offset as -1, which clamping would turn into the earliest.
fn parse_offset(text: &str) -> Result<i64, &'static str> {
    match text.parse() {
        Ok(offset @ 0..) => Ok(offset),
        Ok(_) => Err("an offset cannot be negative; use --to-latest, --to-earliest or --shift-by"),
        Err(_) => Err("expected a whole number"),
    }
}
