//! Copies of a partition on other brokers: what leaders push, and what followers make of it.
//!
//! ```text
//! leader's shard                                                     follower's shard
//!   leader.rs: what is next for a follower        protocol.rs          fencing.rs: whose frames count
//!   divergence.rs: where the logs depart    ---- frames over TCP --->    its log, as the leader's is
//!   partition/leader/watermark.rs: what all have  <---- what is stored -----
//! ```
//! These are pure: they know neither sockets nor logs nor time but what they are told. `streams.rs` keeps a stream to each shard that has
//! followers, `sender.rs` and `receiver.rs` are its two ends, and `handshake.rs` is how it begins. `throttle.rs` holds up who catches up.
//! `dial.rs` connects, `inbound.rs` accepts, `link.rs` detects silence, and `failures.rs` reports connections that fail.
//!
//! Call streams carry transaction requests between any two brokers. They share `connect.rs`, the handshake and the link with replication;
//! `caller.rs` and `callee.rs` are their two ends. They also carry `probe.rs`'s requests.

mod call_frame;
mod callee;
pub mod caller;
pub mod cause;
mod connect;
pub mod dial;
pub mod divergence;
pub mod failures;
pub mod fencing;
mod followed;
pub mod handshake;
pub mod inbound;
mod invariants;
pub mod leader;
pub mod link;
mod outbound;
pub(crate) mod probe;
pub mod protocol;
pub mod receiver;
mod repair;
pub mod sender;
mod slow;
pub mod streams;
pub mod throttle;

#[cfg(test)]
mod model;
