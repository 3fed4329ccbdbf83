//! Which records of a partition a share group has acquired and acknowledged. This does no I/O.

pub mod acquisition;
pub mod batches;
pub mod messages;
#[cfg(test)]
mod tests;
pub mod window;
