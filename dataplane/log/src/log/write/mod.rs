//! The write path. [`writer::Writer`] holds its state, and the other files add one step each.
//!
//! ```text
//!           +--> journaling.rs --> the shard's journal --> flushed
//! buffer.rs |         | write-back
//!           +--> the log's tail --> submit.rs --> segment file --> flush.rs --> flushed
//!                                   space.rs allocates ahead      seal.rs closes full segments
//! ```

mod buffer;
mod failure;
mod flush;
mod gathering;
mod journaling;
pub(crate) mod load;
pub(crate) mod roll_schedule;
mod seal;
mod space;
pub(crate) mod starvation;
mod submit;
pub(crate) mod writer;
