//! The configs that Kafka clients read and change: a table of keys each for topics, brokers and groups, and their typed values.

pub mod advice;
pub mod backup;
pub mod balancer;
pub mod config_key;
pub mod connection_limits;
pub mod deletion;
pub mod group_config;
pub mod kafka_settings;
pub mod schema_validation;
pub mod share_config;
pub mod streams_config;
pub mod throttled_replicas;
pub mod topic_config;

/// Values by their keys.
pub type Configs = std::collections::BTreeMap<String, String>;
