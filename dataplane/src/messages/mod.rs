//! The requests to the group and transaction coordinators and from the backup's, and their responses.

pub(crate) mod backup;
pub(crate) mod catalog;
pub mod transaction;

pub use crate::released::messages::*;
