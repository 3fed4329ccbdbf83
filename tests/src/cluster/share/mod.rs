//! A share group that consumes the topics of the other clients, so every fault applies to it.
//!
//! ```text
//!   workload.rs   its members in a random history, and the final check
//!     └── session.rs   one share session
//! ```
//! They report what they are told to `checks/share.rs`.

pub mod session;
pub mod workload;
