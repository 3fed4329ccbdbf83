//! Holds the nested arrays of a response while it is built and encoded.

use bumpalo::Bump;
use bumpalo::collections::Vec;
use wire::Array;

#[derive(Default)]
pub(super) struct Arena(Bump);

impl Arena {
    /// The items are never dropped, so they must own nothing.
    pub(super) fn array<'a, T: 'a>(&'a self, items: impl IntoIterator<Item = T>) -> Array<'a, T> {
        const { assert!(!std::mem::needs_drop::<T>()) };
        Array::from(Vec::from_iter_in(items, &self.0).into_bump_slice())
    }

    pub(super) fn names<'a>(
        &'a self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Array<'a, &'a str> {
        self.array(names.into_iter().map(String::as_str))
    }

    pub(super) fn text(&self, text: &str) -> &str {
        self.0.alloc_str(text)
    }
}
