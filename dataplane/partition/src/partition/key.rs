//! The key by which a broker knows a partition.

use control_api::ids::TopicId;

/// A partition by topic id and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionKey {
    pub topic: TopicId,
    pub partition: i32,
}
