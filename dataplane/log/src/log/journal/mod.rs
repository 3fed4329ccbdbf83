//! The write-ahead journal of one shard. One sequential, durable write covers batches of any number of logs.
//!
//! ```text
//! append --> journal buffer --+--> journal file: one DSYNC write --> flushed
//!                             +--> the log's tail --> segment: later, in one larger write; then the journal space is reused
//! ```
//! The journal's buffers are also the memory of these batches, so memory follows bytes instead of partitions. `write/journaling.rs` is a
//! log's side of this, and `recovery/journals.rs` reads a journal after a crash.

mod checksum;
mod correction;
mod device;
pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod handle;
pub(crate) mod pins;
pub(crate) mod policy;
mod ring;
mod saturation;
mod tasks;

pub use self::device::JournalDevice;
pub use self::files::{JournalConfig, remove_unused};
pub use self::tasks::{start, stop};
