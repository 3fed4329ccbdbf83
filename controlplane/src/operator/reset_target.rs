//! The flags of `groups reset-offsets` that choose the new offsets.

use super::groups::Target;
use clap::Args;

#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct TargetArgs {
    /// Reset to the log start offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset, skipping all existing records
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset, clamped to each partition's range
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this Unix time in milliseconds (`date +%s%3N`)
    #[arg(long, value_name = "MS")]
    to_time: Option<i64>,
    /// Move the committed offset by this many records; a negative number moves it back
    #[arg(long, value_name = "RECORDS", allow_hyphen_values = true)]
    shift_by: Option<i64>,
}

impl TargetArgs {
    pub fn target(&self) -> Target {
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
