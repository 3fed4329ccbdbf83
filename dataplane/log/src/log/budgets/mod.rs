//! The rates and the memory that all shards of a broker draw from.
//!
//! A partition lives on one shard, so a fixed share for each shard would make it slower with every
//! core. These budgets are atomic counters: no shard takes a lock or is woken by another.

pub mod key_maps;
pub mod remote_memory;

use self::key_maps::KeyMapMemory;
use self::remote_memory::RemoteMemory;
use crate::limits::Budgets;
use crate::task::rate::Rate;

/// Clones are handles to the same budgets.
#[derive(Clone)]
pub struct BrokerBudgets {
    pub cleaner_rate: Rate,
    pub key_maps: KeyMapMemory,
    pub upload_rate: Rate,
    pub read_rate: Rate,
    pub load_rate: Rate,
    pub remote_memory: RemoteMemory,
}

impl BrokerBudgets {
    /// `budgets` are those of each shard.
    pub fn new(budgets: &Budgets, shards: usize) -> BrokerBudgets {
        BrokerBudgets {
            cleaner_rate: Rate::default(),
            key_maps: KeyMapMemory::new(budgets.cleaner_map.saturating_mul(shards), shards),
            upload_rate: Rate::default(),
            read_rate: Rate::default(),
            load_rate: Rate::default(),
            remote_memory: RemoteMemory::new(budgets.remote_reads, shards),
        }
    }
}

impl Default for BrokerBudgets {
    /// For one shard with unlimited memory.
    fn default() -> BrokerBudgets {
        BrokerBudgets::new(&Budgets::default(), 1)
    }
}
