//! The rule for who leads a partition after a loss, as pure functions. `docs/internals/recovery.md` states it.
//!
//! `controlplane/api/tests/recovery_model` checks these functions exhaustively. Controllers and brokers do not call them yet.

mod chain;
mod leadership;
mod replica;

pub use self::chain::{EpochChain, EpochStart, LogEpochs};
pub use self::leadership::{Event, Leadership, LogReport, Refusal};
pub use self::replica::{Duty, duty};
