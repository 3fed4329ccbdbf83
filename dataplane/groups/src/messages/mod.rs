//! The requests that a group receives, and its responses.

pub mod consumer_group;
pub mod group;
pub mod roster;
