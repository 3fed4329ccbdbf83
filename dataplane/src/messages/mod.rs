//! The requests that handlers send to the group and transaction coordinators, and their responses.

pub mod consumer_group;
pub mod group;
pub mod roster;
pub mod share;
pub mod transaction;
