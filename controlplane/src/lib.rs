//! Millrace's control plane: two Raft groups that keep the cluster's metadata and the consumers' offsets.
//!
//! [`meta::MetaState`] and [`offsets::OffsetsState`] are pure state machines. The simulator runs them and the [`handlers`] without tokio or
//! Raft. Everything else puts them behind openraft, a listener and an operator's command line.

mod admission;
mod audit;
mod backend;
pub mod backup;
pub mod backup_file;
mod balance;
mod clock;
mod clock_tracker;
pub mod command;
mod compat;
pub mod config;
#[cfg(test)]
mod crash_tests;
mod data;
mod data_watch;
mod deaths;
mod descriptors;
#[cfg(test)]
mod golden_tests;
mod group;
pub mod handlers;
mod health;
pub mod history;
mod http;
mod identity;
mod inspection;
mod lags;
mod levels;
pub mod limits;
pub mod member;
pub mod meta;
mod metrics;
pub mod node;
pub mod offsets;
pub mod operator;
mod peer;
pub mod proposal;
pub mod quorum;
pub mod raft;
mod raft_timers;
mod relay;
pub mod restore;
mod restore_upload;
pub mod rules;
pub mod running;
mod server;
pub mod sessions;
mod settings;
mod supervise;
#[cfg(test)]
mod testing;
mod votes;
mod watch;

pub use lags::lag_of;
