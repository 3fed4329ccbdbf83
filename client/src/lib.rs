//! The Kafka client of `millrace`, `millrace-bench`, `millrace-broker smoke` and the operator commands.
//!
//! | Layer | Modules | I/O |
//! |---|---|---|
//! | Protocol | `request`, `versions`, `handshake`, `sasl`, `error` | None, so any event loop can drive it |
//! | Settings | `settings`, `properties`, `overrides`, `tls` | Reads files |
//! | Transport | `transport`, `connection` | One socket: on monoio, or the caller's own |
//! | Cluster | `client`, and its requests in the other modules | One connection for each broker |

mod acls;
mod client;
pub mod client_id;
pub mod clock;
pub mod configs;
pub mod connection;
pub mod connections;
pub mod deleted_topics;
pub mod error;
pub mod groups;
pub mod handshake;
mod loggers;
pub mod metadata;
mod offset_deletion;
pub mod offsets;
pub mod overrides;
pub mod permissions;
mod private_resources;
mod properties;
pub mod purges;
mod quotas;
pub mod records;
pub mod request;
mod sasl;
pub mod schemas;
pub mod settings;
pub mod share_groups;
pub mod smoke;
mod tls;
pub mod transaction;
pub mod transport;
pub mod usage;
pub mod versions;

pub use client::{Client, Coordinator, REQUEST_TIMEOUT_MS, address_of, block_on, retry};
pub use wire::ErrorCode;
