//! What the two planes say to each other: the metadata, the calls to the controllers, and their transport.
//!
//! The data plane depends on this crate, never on the controller. Everything here is archived with rkyv and read with
//! checked access.

pub mod audit;
pub mod backup;
pub mod balancing;
pub mod calls;
pub mod client;
pub mod clock;
pub mod codec;
pub mod compat;
pub mod cordon;
mod digest;
pub mod failures;
pub mod frame;
pub mod groups;
pub mod handover;
pub mod handshake;
pub mod heartbeat;
pub mod ids;
pub mod image;
pub mod in_place;
pub mod inspection;
pub mod isolation;
pub mod latency;
pub mod level;
pub mod map;
pub mod message;
pub mod metadata_stream;
pub mod mirror;
pub mod offsets_export;
pub mod offsets_topic;
pub mod owners;
pub mod partitions;
pub mod quorum_backup;
pub mod recovery;
pub mod registration;
pub mod replica_health;
pub mod replica_state;
pub mod resolver;
pub mod restored;
pub mod retained;
pub mod secret;
pub mod sections;
pub mod secured;
pub mod security;
pub mod server_security;
pub mod share;
pub mod share_delta;
pub mod storage_health;
pub mod stored_image;
pub mod stored_status;
pub mod tiering;
pub mod tls;
pub mod topic_config;
pub mod transactions;
