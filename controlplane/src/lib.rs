//! Millrace's control plane: two Raft groups that keep the cluster's metadata and the consumers' offsets.
//!
//! [`meta::MetaState`] and [`offsets::OffsetsState`] are pure state machines. The simulator runs them and the [`handlers`] without tokio or
//! Raft. Everything else puts them behind openraft and a listener.

mod admission;
pub mod backup;
pub mod balance;
pub mod brokers;
pub mod clock;
pub mod command;
mod compat;
pub mod config;
#[cfg(test)]
mod crash_tests;
mod data;
#[cfg(test)]
mod golden_tests;
mod group;
pub mod handlers;
pub mod limits;
pub mod meta;
mod metrics;
pub mod node;
pub mod offsets;
pub mod process;
pub mod proposal;
pub mod quorum;
pub mod raft;
pub mod rules;
mod server;
mod supervise;
#[cfg(test)]
mod testing;

pub use self::brokers::lags::lag_of;
