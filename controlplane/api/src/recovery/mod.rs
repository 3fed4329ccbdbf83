//! The rule for who leads a partition after a loss, as pure functions. `docs/internals/recovery.md` states it.
//!
//! The controllers call them in `controlplane/src/meta/recovery`, and `controlplane/api/tests/recovery_model` checks them exhaustively.

mod chain;
mod leadership;
mod messages;

pub use self::chain::{EpochChain, EpochStart, LogEpochs};
pub use self::leadership::{Event, Leadership, LogReport, Refusal};
pub use self::messages::{EpochOutcome, NewEpoch, NewLogStart, PartitionRecovery, RecoveryState};
