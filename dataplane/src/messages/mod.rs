//! The requests that handlers send to the group and transaction coordinators, and their responses.

pub mod transaction;

pub use crate::released::messages::*;
