//! How a shard reaches other shards, other brokers and the control link, and serves their requests.

pub(crate) mod batches;
pub(crate) mod broker_calls;
pub(crate) mod internal_client;
pub mod mesh;
pub mod message;
pub mod peers;
pub mod question;
pub mod serve;
pub(crate) mod transaction_router;
