//! The data plane: a thread-per-core broker that speaks the Kafka protocol.
//!
//! ```text
//! broker      the process
//! server      one thread: its loop and its clients
//! handlers    one file per API
//! transactions  the transactional ids that this broker coordinates
//! request     what a handler is given and gives back
//! control     the link to the control plane
//! groups      the consumer groups that this broker coordinates
//! share       delivery for share groups
//! mirror      copies of another cluster's topics
//! replica     streams of batches between brokers
//! shard       what the tasks of a thread share, and what threads ask each other
//! messages    requests to the group and transaction coordinators
//! partition   who leads, what is appended and read
//! connection  a socket's frames
//! security    listeners, TLS, logins, ACLs and quotas
//! settings    the flags that shards read
//! log         a partition's files
//! metrics, task, limits, io
//! ```
//! Each module imports only those below it. All but the broker and the control link is written against the [`io::Io`] trait, so that
//! the simulator can run it.

pub mod broker;
pub mod connection;
pub mod control;
mod coordination;
pub mod groups;
pub mod handlers;
pub mod io;
pub mod limits;
pub mod log;
pub mod messages;
pub mod metrics;
pub mod mirror;
pub mod partition;
pub mod replica;
pub mod request;
pub mod security;
pub mod server;
pub mod settings;
pub mod shard;
mod share;
pub mod task;
pub mod transactions;
