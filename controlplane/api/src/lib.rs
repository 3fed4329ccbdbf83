//! What the two planes say to each other: ids, the metadata image and its events, requests and answers; and what the processes of both
//! show of themselves.
//!
//! The data plane depends on this crate alone, never on the controller. Everything here is archived with rkyv and read with
//! checked access.

pub mod calls;
pub mod client;
pub mod codec;
pub mod config_key;
pub mod connection_limits;
pub mod cordon;
mod digest;
pub mod frame;
pub mod group_config;
pub mod groups;
pub mod handshake;
pub mod host_memory;
pub mod ids;
pub mod image;
pub mod kafka_settings;
pub mod legacy;
pub mod level;
pub mod logging;
pub mod map;
pub mod message;
pub mod metadata_stream;
pub mod parse;
pub mod partitions;
pub mod printable;
pub mod process;
pub mod recovery;
pub mod registration;
pub mod replica_health;
pub mod replica_state;
pub mod resolver;
pub mod scrapers;
pub mod secret;
pub mod sections;
pub mod secured;
pub mod security;
pub mod storage_health;
pub mod stored_image;
pub mod stored_status;
pub mod throttled_replicas;
pub mod tls;
pub mod topic_config;
pub mod transactions;
