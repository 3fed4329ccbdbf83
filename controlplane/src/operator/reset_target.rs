//! The flags of `groups reset-offsets` that choose the new offsets.

use super::groups::Target;
use clap::Args;

#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct TargetArgs {
    #[arg(long)]
    to_earliest: bool,
    #[arg(long)]
    to_latest: bool,
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// The first record that is not older, in milliseconds since 1970, as `date +%s%3N` prints them.
    #[arg(long, value_name = "MS")]
    to_time: Option<i64>,
    /// So many records further, or back if it is below 0.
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
