//! The name of a partition.

use std::fmt;

/// Which partition it is, as clients and logs name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionIdentity {
    pub topic: String,
    pub partition: i32,
}

impl fmt::Display for PartitionIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}
