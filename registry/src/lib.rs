//! The schema registry. It is a client of the cluster, and keeps nothing on its own disk.
//!
//! | Module | Job |
//! |---|---|
//! | `server` | Starts the threads and the listener |
//! | `api` | Confluent's REST API |
//! | `access` | Has the brokers check passwords and ACLs |
//! | `store` | Reads and writes the topic `_schemas` |
//! | `changes` | Turns a request into records. It has no I/O |
//! | `state` | What the records add up to |
//! | `record` | Confluent's record format |
//! | `schema` | Parses and compares schemas, and converts their data to and from JSON |

mod access;
mod api;
mod changes;
mod error;
mod record;
pub mod schema;
pub mod server;
mod state;
mod store;

pub use api::{CHALLENGE, CONTENT_TYPE};
pub use record::unsupported_setting;
