//! What every part of the broker builds on: the [`io::Io`] trait, task primitives, limits and
//! metrics.

pub mod io;
pub mod limits;
pub mod metrics;
pub mod task;
