//! Simulations and models. They share one executable, so that the broker's generic code is
//! compiled for them once.

mod broker_calls;
mod cluster_simulated;
mod control_model;
mod controller_rollback;
mod frames;
mod groups_model;
mod groups_simulated;
mod level_model;
mod mirror_simulated;
mod partition_model;
mod quorum_model;
mod replication_connections;
mod shard_simulated;
mod shares_simulated;
mod tls_streams;
mod transactions_simulated;
mod zero_copy_charges;
