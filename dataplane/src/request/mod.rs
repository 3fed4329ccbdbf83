//! What every handler needs of a request beside its message.

pub mod access;
pub mod context;
pub mod errors;
pub mod later;
pub mod memory;
pub mod respond;
