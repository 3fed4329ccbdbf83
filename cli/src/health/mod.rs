//! Judges the health of partitions and of a cluster. All commands use these rules.

pub(crate) mod partition_health;
pub(crate) mod recovery;
pub(crate) mod storage_health;
pub(crate) mod verdict;
