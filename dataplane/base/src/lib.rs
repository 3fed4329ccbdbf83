//! What every part of the broker builds on: the [`io::Io`] trait, task primitives, limits and
//! metrics.
//!
//! This crate is internal. Only what `millrace-dataplane` re-exports is stable.

pub mod io;
pub mod limits;
pub mod metrics;
mod moved;
pub mod task;
