//! A request that waits until the controllers have confirmed its coordinator's claim.

use crate::task::event::Event;
use control_api::groups::CoordinatorClaim;
use std::cell::Cell;
use std::rc::Weak;
use wire::ErrorCode;

/// The reference is weak because the request may give up.
pub(super) struct Confirmation(pub(super) CoordinatorClaim, pub(super) Weak<Confirmed>);

#[derive(Default)]
pub(super) struct Confirmed {
    pub(super) result: Cell<Option<Result<(), ErrorCode>>>,
    pub(super) done: Event,
}
