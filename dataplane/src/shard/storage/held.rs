//! What a shard knows of a partition whose files it has.

use crate::io::Io;
use crate::partition::Partition;
use std::rc::Rc;

/// A partition whose files are on this shard, whoever leads it.
pub(in crate::shard) enum Held<I: Io> {
    /// With what is to become of it then, if its topic went away meanwhile.
    Opening(Option<Fate>),
    Open(Rc<Partition<I>>),
    /// The log could not be opened; said once in the broker's log.
    Failed,
    /// Its topic is gone, or the replica was moved away, and its files are on their way. It may be wanted back meanwhile, since an image of
    /// this index.
    Leaving(Option<u64>),
}

/// What becomes of the files of a partition whose topic is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Fate {
    /// The deletion of the topic was committed.
    Delete,
    /// The same, but it can be undeleted, so the closed files stay where they are.
    Retain,
    /// Closed files were retained, and no longer are.
    Erase,
    /// The metadata places it on other brokers, but this one did not see it move.
    DeleteIfRedundant,
    /// The metadata does not have it, and nobody knows why.
    SetAside,
}

impl<I: Io> Held<I> {
    /// Whether its log has failed, or could not be opened.
    pub(in crate::shard) fn has_failed(&self) -> bool {
        match self {
            Held::Open(partition) => partition.is_poisoned(),
            Held::Failed => true,
            Held::Opening(_) | Held::Leaving(_) => false,
        }
    }
}
