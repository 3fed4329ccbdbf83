//! Log compaction: removes the records that a later record with the same key supersedes. docs/internals/compaction.md has the design.
//!
//! ```text
//! api.rs, rebuild.rs    the parts Cleaner and Corruption
//!   plan.rs             what is cleanable, and whether a pass is due
//!   pass.rs             maps the dirty keys, then rewrites and merges segments
//!     filter.rs         decides about the records of one batch, by key_map.rs
//!     transactions.rs   finds aborted batches and removable markers
//!     input.rs          reads a segment; output.rs writes one, and swap.rs puts it in place
//!   job.rs              exclusive use of the closed segments, cancellation and the throttle
//!   status.rs           the state that a log keeps between passes
//! ```

pub(crate) mod api;
mod copies;
mod filter;
mod input;
mod job;
mod key_map;
mod output;
mod pass;
mod plan;
pub(crate) mod rebuild;
pub(crate) mod status;
mod swap;
mod transactions;
pub(crate) mod types;
