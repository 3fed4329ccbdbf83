//! The broker configs of a transaction coordinator.

use crate::ids::BrokerId;
use crate::image::MetadataImage;
use config_tables::topic_config::{broker_configs, broker_value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    pub timeout_ms_max: i32,
    pub id_expiration_ms: i64,
    /// For the idle ids of the whole cluster.
    pub idle_bytes_max: usize,
}

impl TransactionConfig {
    /// The values in force on a broker, or with `None` the cluster's defaults.
    pub fn of(image: &MetadataImage, broker: Option<BrokerId>) -> Self {
        let stored = &image.broker_configs;
        let configs = broker_configs(stored.get(&broker), stored.get(&None));
        let number = |name| -> i32 {
            let value = broker_value(&configs, name).parse();
            value.expect("a validated config value should be a number")
        };
        TransactionConfig {
            timeout_ms_max: number("transaction.max.timeout.ms"),
            id_expiration_ms: number("transactional.id.expiration.ms").into(),
            idle_bytes_max: number("transactional.id.idle.max.bytes") as usize,
        }
    }
}
