//! The stored state of one transactional id, and the changes to it.
//!
//! The coordinator validates requests and proposes changes. It and the controllers apply each committed change with the same
//! [`TransactionRecord::apply`], which validates nothing.
//!
//! A record with both `open` and `last` holds a *reservation*: the coordinator may open the next transaction on any of those partitions
//! without a change. The record then does not say whether that transaction exists.

use super::{Marker, PartitionId, Producer, is_after, next_number};
use crate::groups::Authority;
use crate::level::Level;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;

/// Estimated memory of a record, of a transaction in it, and of one partition of a transaction.
const RECORD_BYTES: usize = 256;
const TRANSACTION_BYTES: usize = 64;
pub const PARTITION_BYTES: usize = 32;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct TransactionRecord {
    pub id: String,
    /// The authority of the last change.
    pub by: Authority,
    pub producer: Producer,
    /// The id and epoch with which a client may retry the request that raised the epoch (KIP-360, KIP-890).
    pub previous: Option<Producer>,
    pub timeout_ms: i32,
    /// The number of the ongoing transaction, or else of the last one.
    pub number: i32,
    pub updated_ms: i64,
    /// The ongoing transaction or the reservation.
    pub open: Option<OpenTransaction>,
    /// How the last transaction ended. `None` while one is ongoing, and after InitProducerId.
    pub last: Option<Ending>,
    /// Decided transactions whose markers are not known to be flushed, oldest first.
    pub unfinished: Vec<Decided>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct OpenTransaction {
    pub started_ms: i64,
    pub partitions: BTreeSet<PartitionId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Decided {
    pub marker: Marker,
    pub started_ms: i64,
    pub partitions: BTreeSet<PartitionId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    Committed,
    /// By the producer.
    Aborted,
    TimedOut,
    /// By InitProducerId.
    Fenced,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct TransactionChange {
    pub id: String,
    pub by: Authority,
    /// The coordinator's wall clock.
    pub now_ms: i64,
    /// The markers of all transactions up to this number are flushed.
    pub finished_through: Option<i32>,
    pub action: TransactionAction,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum TransactionAction {
    /// Never proposed while a transaction is open.
    Init {
        producer: Producer,
        previous: Option<Producer>,
        timeout_ms: i32,
    },
    /// Opens a transaction if none is open.
    Add(Vec<PartitionId>),
    /// Ends the open transaction, if any. Its markers carry the record's producer id from before this change.
    Decide {
        ending: Ending,
        marker_epoch: i16,
        producer: Producer,
        previous: Option<Producer>,
    },
    /// Carries only `finished_through`. It is the only change that keeps a reservation.
    Finish,
    Expire,
    /// A `Decide` that uses or makes a reservation. Boxed, because a larger variant would change the format of the others.
    Conclude(Box<Conclusion>),
    /// Drops an unused reservation.
    Release,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Conclusion {
    /// The partitions of the transaction, if it was opened on a reservation.
    pub opened: Vec<PartitionId>,
    pub ending: Ending,
    pub marker_epoch: i16,
    pub producer: Producer,
    pub previous: Option<Producer>,
    /// Reserves the transaction's partitions for the next one.
    pub reserves: bool,
}

impl TransactionAction {
    /// The feature level from which on every program reads it.
    pub fn level(&self) -> Level {
        match self {
            Self::Conclude(_) | Self::Release => Level::RESERVATIONS,
            Self::Init { .. }
            | Self::Add(_)
            | Self::Decide { .. }
            | Self::Finish
            | Self::Expire => Level::TRANSACTIONS,
        }
    }

    pub fn ending(&self) -> Option<Ending> {
        match self {
            Self::Decide { ending, .. } => Some(*ending),
            Self::Conclude(conclusion) => Some(conclusion.ending),
            Self::Init { .. } | Self::Add(_) | Self::Finish | Self::Expire | Self::Release => None,
        }
    }
}

impl TransactionRecord {
    /// The record that `change` creates for an unknown id; `None` unless it is an `Init`.
    pub fn create(change: &TransactionChange) -> Option<Self> {
        let TransactionAction::Init {
            producer,
            previous,
            timeout_ms,
        } = change.action
        else {
            return None;
        };
        Some(TransactionRecord {
            id: change.id.clone(),
            by: change.by,
            producer,
            previous,
            timeout_ms,
            number: 0,
            updated_ms: change.now_ms,
            open: None,
            last: None,
            unfinished: Vec::new(),
        })
    }

    /// Never panics. The caller skips repeated changes, and removes the record for `Expire`.
    pub fn apply(&mut self, change: &TransactionChange) {
        self.by = change.by;
        self.updated_ms = change.now_ms;
        if let Some(through) = change.finished_through {
            self.unfinished
                .retain(|decided| is_after(decided.marker.number, through));
        }
        if change.action != TransactionAction::Finish {
            self.take_reservation();
        }
        match &change.action {
            TransactionAction::Init {
                producer,
                previous,
                timeout_ms,
            } => {
                self.close(false, self.producer.epoch);
                (self.producer, self.previous) = (*producer, *previous);
                self.timeout_ms = *timeout_ms;
                self.last = None;
            }
            TransactionAction::Add(partitions) => self.add(partitions, change.now_ms),
            TransactionAction::Decide {
                ending,
                marker_epoch,
                producer,
                previous,
            } => {
                self.close(*ending == Ending::Committed, *marker_epoch);
                (self.producer, self.previous) = (*producer, *previous);
                self.last = Some(*ending);
            }
            TransactionAction::Conclude(it) => {
                self.add(&it.opened, change.now_ms);
                let reserved = self.open.as_ref().filter(|_| it.reserves).cloned();
                self.close(it.ending == Ending::Committed, it.marker_epoch);
                (self.producer, self.previous) = (it.producer, it.previous);
                (self.open, self.last) = (reserved, Some(it.ending));
            }
            TransactionAction::Finish | TransactionAction::Release => {
                self.unfinished.shrink_to_fit();
            }
            TransactionAction::Expire => {}
        }
    }

    /// Opens a transaction if none is open. The record must hold no reservation.
    pub fn add(&mut self, partitions: &[PartitionId], now_ms: i64) {
        let open = self.open.get_or_insert_with(|| {
            self.number = next_number(self.number);
            OpenTransaction {
                started_ms: now_ms,
                partitions: BTreeSet::new(),
            }
        });
        open.partitions.extend(partitions);
        self.last = None;
    }

    /// The transaction that is known to be open.
    pub fn ongoing(&self) -> Option<&OpenTransaction> {
        self.open.as_ref().filter(|_| self.last.is_none())
    }

    pub fn reservation(&self) -> Option<&BTreeSet<PartitionId>> {
        self.last?;
        Some(&self.open.as_ref()?.partitions)
    }

    pub fn take_reservation(&mut self) -> Option<BTreeSet<PartitionId>> {
        self.last?;
        Some(self.open.take()?.partitions)
    }

    /// No transaction is ongoing or waits for its markers.
    pub fn is_idle(&self) -> bool {
        self.ongoing().is_none() && self.unfinished.is_empty()
    }

    /// Estimated memory.
    pub fn bytes(&self) -> usize {
        let open = self.open.iter().map(|open| open.partitions.len());
        let decided = self.unfinished.iter().map(|one| one.partitions.len());
        let transactions = open
            .chain(decided)
            .map(|partitions| TRANSACTION_BYTES + partitions * PARTITION_BYTES);
        RECORD_BYTES + self.id.len() + transactions.sum::<usize>()
    }

    /// A transaction without partitions needs no markers, so it is finished at once.
    fn close(&mut self, commit: bool, epoch: i16) {
        let Some(open) = self.open.take().filter(|open| !open.partitions.is_empty()) else {
            return;
        };
        let id = self.producer.id;
        self.unfinished.push(Decided {
            marker: Marker {
                producer: Producer { id, epoch },
                number: self.number,
                commit,
            },
            started_ms: open.started_ms,
            partitions: open.partitions,
        });
    }
}
