//! The log of one partition: a directory of segment files, the newest bytes in memory, and what recovery needs.
//!
//! A `Partition` owns one and lives on one shard. Nothing here speaks Kafka's protocol or knows who leads.
//! The owner ([`LogOwner`]) sets the high watermark; the log stores it and deletes nothing beyond it.
//!
//! ```text
//! Log (handle.rs)    opening, closing, offsets and epochs; it hands out these parts:
//!   Truncation, Cleaner, Corruption      rewrite segments, and use the other parts
//!   Appender, LogReader, Retention, Checkpoints, ProducerTable, AbortIndex, TieredProducers
//!                    borrow only what they need of the following
//!   remote/          the tier in the object store
//!   cleaner/         compaction, and the repair of compacted segments
//!   transactions/    open and aborted transactions, and the last stable offset
//!   Checkpointer     the checkpoint and the active segment's index
//!   read/            Reader: fetches, lookups by time, corrupt ranges
//!   write/           Writer: unwritten bytes, segment writes, flushes, journal write-back
//!   recovery/        replay after a crash, and loading a directory
//!   LogState         what these parts share: offsets, lifecycle, epochs and segments
//!   LogShared        what the logs of a shard share: journal/, memory/ and spare files
//!   budgets/         the rates and the memory that all shards draw from
//!   segments/        segment files and their allocator
//!   format/          the stored forms
//! ```
//! Invariants:
//! - What is reported as flushed is in a synced segment or in the journal. After a failed write or sync nothing more is reported.
//! - In a segment file, zeros follow the newest batch. No file has batches of another log, or any with offsets that are to come.
//! - No borrow is held across an await.

mod append;
mod arrivals;
pub mod budgets;
mod checkpointer;
mod checkpoints;
mod cleaner;
mod close;
pub mod decompress;
mod epochs;
mod file_check;
mod format;
mod handle;
pub mod index_memory;
mod io_watch;
pub mod journal;
pub mod limits;
mod memory;
pub mod missing_producers;
pub mod prefetch;
mod producer_budget;
pub mod producers;
mod progress;
mod read;
pub mod record_stream;
mod recovery;
pub mod remote;
mod retention;
mod retry_lookup;
mod rewind;
mod segments;
mod shared;
mod state;
mod transactions;
mod truncate;
mod types;
mod wipe;
mod write;

pub use self::append::Appender;
pub use self::checkpoints::Checkpoints;
pub use self::cleaner::api::Cleaner;
pub use self::cleaner::rebuild::Corruption;
pub use self::cleaner::types::{CleanError, CleanerLimits, CleaningNeed, MapNeed, PassStats};
pub use self::epochs::EpochStart;
pub use self::format::filler::trim_filler;
pub use self::format::filler::{filler_with_sequence, with_payload};
pub use self::handle::Log;
pub use self::memory::notes;
pub use self::missing_producers::TieredProducers;
pub use self::producers::ActiveProducer;
pub use self::progress::{LogOffsets, LogOwner, Supply};
pub use self::read::api::LogReader;
pub use self::read::batches::Read;
pub use self::read::corruption::repair::RepairError;
pub use self::read::corruption::scrub::ScrubCursor;
pub use self::read::lookup::FoundRecord;
pub use self::read::reader::BulkRead;
pub use self::recovery::loss::Loss;
pub use self::recovery::replay;
pub use self::recovery::shared_memory::Remains;
pub use self::recovery::synced::SyncedSegments;
pub use self::retention::Retention;
pub use self::segments::disk_space::is_out_of_space;
pub use self::segments::reserve;
pub use self::segments::segment::{ignore_missing, remove_segment_file};
pub use self::segments::spare::{self, SpareSegments};
pub use self::shared::{KeptMemory, LogShared, WriteCounts};
pub use self::transactions::abort_index::AbortIndex;
pub use self::transactions::api::ProducerTable;
pub use self::transactions::state::{AbortedTransaction, OpenTransaction, ProducerTransaction};
pub use self::truncate::Truncation;
pub use self::types::Acknowledgement;
pub use self::types::{
    AppendError, Appended, Bound, Level, LogConfig, LogError, Offset, ReadError, WaitError,
    is_shortage,
};
