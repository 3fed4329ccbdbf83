//! Starts and stops a controller, and watches what the host gives it.

pub(crate) mod data_watch;
pub(crate) mod descriptors;
pub mod running;
