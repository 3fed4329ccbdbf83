//! The read path. [`reader::Reader`] holds its state, and the other files add one operation each.

pub(crate) mod api;
pub(crate) mod batches;
pub(crate) mod corruption;
pub(crate) mod lookup;
pub(crate) mod reader;
pub(crate) mod records;
mod walk;
mod window;
