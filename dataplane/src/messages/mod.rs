//! The requests to the group and transaction coordinators and from the backup's, and their responses.

pub mod backup;
pub mod broker;
mod compat;
pub mod transaction;

pub use dataplane_groups::messages::{consumer_group, group, roster};
pub use dataplane_partition::share::messages as share;
