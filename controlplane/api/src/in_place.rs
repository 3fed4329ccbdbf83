//! Stand-ins for a `Vec<u8>` in an archive, which avoid copying a large one.

use rkyv::rancor::Fallible;
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::{Archive, Deserialize, Place, Serialize};
use std::ops::Range;

/// Bytes that are already in the output, at these positions.
pub(crate) struct WrittenBytes(pub(crate) Range<usize>);

/// Bytes that stay in the input.
#[derive(Clone, Copy)]
pub struct UnreadBytes {
    address: usize,
    len: usize,
}

impl Archive for WrittenBytes {
    type Archived = ArchivedVec<u8>;
    type Resolver = ();

    fn resolve(&self, (): (), out: Place<ArchivedVec<u8>>) {
        ArchivedVec::resolve_from_len(self.0.len(), VecResolver::from_pos(self.0.start), out);
    }
}

impl<S: Fallible + ?Sized> Serialize<S> for WrittenBytes {
    fn serialize(&self, _: &mut S) -> Result<(), S::Error> {
        Ok(())
    }
}

impl UnreadBytes {
    /// `input` must contain the archive that this was read from.
    pub fn range_in(self, input: &[u8]) -> Range<usize> {
        if self.len == 0 {
            return 0..0;
        }
        let start = self.address - input.as_ptr().addr();
        assert!(start + self.len <= input.len(), "not the archive's input");
        start..start + self.len
    }
}

impl Archive for UnreadBytes {
    type Archived = ArchivedVec<u8>;
    type Resolver = std::convert::Infallible;

    fn resolve(&self, never: Self::Resolver, _: Place<ArchivedVec<u8>>) {
        match never {}
    }
}

impl<D: Fallible + ?Sized> Deserialize<UnreadBytes, D> for ArchivedVec<u8> {
    fn deserialize(&self, _: &mut D) -> Result<UnreadBytes, D::Error> {
        Ok(UnreadBytes {
            address: self.as_ptr().addr(),
            len: self.len(),
        })
    }
}
