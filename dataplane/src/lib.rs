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
//! backup      copies of all logs and of the metadata in the object store, and loads from them
//! tiering     uploads to the object store, and deletes from it
//! replica     streams of batches between brokers
//! shard       what the tasks of a thread share, and what threads ask each other
//! messages    requests to the group and transaction coordinators
//! compat      the forms of those messages at older feature levels
//! settings    the flags that shards read
//! ```
//! Each module imports only those below it. All but the broker and the control link is written against the [`io::Io`] trait, so that
//! the simulator can run it.

mod backup;
pub mod broker;
pub mod control;
mod coordination;
pub mod groups;
pub mod handlers;
pub mod messages;
pub mod mirror;
pub mod replica;
pub mod request;
pub mod server;
pub mod settings;
pub mod shard;
mod share;
mod tiering;
pub mod transactions;

pub use dataplane_base::{io, limits, metrics, task};
pub use dataplane_log::log;
pub use dataplane_net::{connection, security};
pub use dataplane_partition::partition;
