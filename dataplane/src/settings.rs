//! The process settings that shards read, as `shard.settings`. Each field is a flag, an environment variable and a key of the config file,
//! and its doc comment is the help text.

use crate::log::limits::SPARE_BYTES_MAX;
use clap::builder::BoolishValueParser;
use clap::{Args, Command, FromArgMatches};
use process_support::parse::{self, MIB, MILLISECONDS};

const SPARE_SEGMENT_MIB_MAX: u64 = SPARE_BYTES_MAX >> 20;

// A doc comment here would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub struct ShardSettings {
    /// Keep the partitions on as few shards as the load needs, but at least this many [default: all shards]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_ACTIVE_SHARDS_MIN",
        value_name = "N"
    )]
    #[arg(value_parser = parse::number(1..=usize::MAX))]
    pub active_shards_min: Option<usize>,
    /// Number of preallocated segment files to keep ready, over all shards
    #[arg(long, global = true, env = "MILLRACE_SPARE_SEGMENTS", value_name = "N")]
    #[arg(value_parser = parse::number(0..=usize::MAX), default_value = "0")]
    pub spare_segments: usize,
    /// Size of each preallocated segment, in MiB or with a unit. Topics with a smaller segment.bytes do not use them
    #[arg(
        long,
        global = true,
        env = "MILLRACE_SPARE_SEGMENT_MIB",
        value_name = "SIZE"
    )]
    #[arg(value_parser = parse::size(MIB, 1..=SPARE_SEGMENT_MIB_MAX), default_value = "1GiB")]
    pub spare_segment_mib: u64,
    /// Close a connection that is idle for this long, in milliseconds or with a unit. A negative number turns this off
    #[arg(
        long,
        global = true,
        env = "MILLRACE_CONNECTIONS_MAX_IDLE_MS",
        value_name = "DURATION"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, i64::MIN..=i64::MAX))]
    #[arg(allow_negative_numbers = true, default_value = "10m")]
    pub connections_max_idle_ms: i64,
    /// Set write.caching.default for this broker: acknowledge acks=all before the flush. The cluster stores the value [default: unchanged]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_WRITE_CACHING",
        value_name = "BOOL"
    )]
    #[arg(value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub write_caching: Option<bool>,
    /// Time that an object stays in the object store after nothing refers to it any more, in milliseconds or with a unit
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_DELETE_DELAY",
        value_name = "DURATION"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, 0..=u64::from(u32::MAX)), default_value = "10m")]
    pub tiered_delete_delay: u64,
    /// Time between the snapshots of the metadata and the committed offsets in the object store, in milliseconds or with a unit
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_SNAPSHOT_INTERVAL",
        value_name = "DURATION"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, 500..=3_600_000_u64), default_value = "1m")]
    pub tiered_snapshot_interval: u64,
    /// Time for which a deleted tiered topic can be restored, and keeps its objects, in milliseconds or with a unit
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_RESTORE_WINDOW",
        value_name = "DURATION"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, 0..=i64::MAX as u64), default_value = "1d")]
    pub tiered_restore_window: u64,
}

impl ShardSettings {
    pub fn spare_segment_bytes(&self) -> u64 {
        self.spare_segment_mib << 20
    }

    /// `None` if idle connections stay open.
    pub fn connections_idle_ms_max(&self) -> Option<u64> {
        u64::try_from(self.connections_max_idle_ms).ok()
    }
}

/// The declared defaults, whatever the environment says.
impl Default for ShardSettings {
    fn default() -> Self {
        let command = Self::augment_args(Command::new("defaults")).mut_args(|arg| arg.env(None));
        let settings = Self::from_arg_matches(&command.get_matches_from([""]));
        settings.expect("the defaults should be valid")
    }
}
