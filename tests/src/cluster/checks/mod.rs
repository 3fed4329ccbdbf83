//! What must hold in a simulated cluster, whatever happens: each in a file of its own.

pub(crate) mod availability;
pub mod backup_objects;
pub mod compaction;
pub mod deleted;
pub mod elections;
pub mod log_start;
pub mod records;
pub mod replicas;
pub mod restored;
pub mod service;
pub mod share;
pub mod stable;
pub mod table;
pub mod tiers;
pub mod transactions;
