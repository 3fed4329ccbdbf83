//! Boxes a large future without copying it.

use std::pin::Pin;

/// `Box::pin(future)` builds the future on the stack, and then copies all of it, although a new future has set only its arguments. The
/// caller's stack frame also keeps that size in every poll. Allocating first lets the compiler build the future in place.
#[inline]
pub fn boxed<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    let memory = Box::new_uninit();
    Box::into_pin(Box::write(memory, create()))
}
