//! A read of one transactional id at the controllers.

use super::slot::Slot;
use control_api::transactions::record::TransactionRecord;
use std::cell::Cell;
use std::rc::Rc;
use wire::ErrorCode;

/// The queue refers to it weakly, so it is skipped once its request has given up.
pub(super) struct Lookup {
    pub(super) slot: Rc<Slot>,
    pub(super) result: Cell<Option<Result<TransactionRecord, ErrorCode>>>,
}
