//! Archives an `Arc<[T]>` exactly as a `Vec<T>`, so that subscriptions and assignments are shared in memory instead of copied.

use rkyv::rancor::Fallible;
use rkyv::ser::{Allocator, Writer};
use rkyv::string::ArchivedString;
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Place, Serialize};
use std::sync::Arc;

pub struct AsList;

impl<T: Archive> ArchiveWith<Arc<[T]>> for AsList {
    type Archived = ArchivedVec<T::Archived>;
    type Resolver = VecResolver;

    fn resolve_with(field: &Arc<[T]>, resolver: VecResolver, out: Place<Self::Archived>) {
        ArchivedVec::resolve_from_len(field.len(), resolver, out);
    }
}

impl<T, S> SerializeWith<Arc<[T]>, S> for AsList
where
    T: Serialize<S>,
    S: Fallible + Allocator + Writer + ?Sized,
{
    fn serialize_with(field: &Arc<[T]>, serializer: &mut S) -> Result<VecResolver, S::Error> {
        ArchivedVec::<T::Archived>::serialize_from_slice(&field[..], serializer)
    }
}

/// One copy of the whole slice. rkyv's own implementation copies byte by byte into a `Vec` first.
impl<D: Fallible + ?Sized> DeserializeWith<ArchivedVec<u8>, Arc<[u8]>, D> for AsList {
    fn deserialize_with(field: &ArchivedVec<u8>, _: &mut D) -> Result<Arc<[u8]>, D::Error> {
        Ok(field.as_slice().into())
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<ArchivedVec<ArchivedString>, Arc<[String]>, D>
    for AsList
{
    fn deserialize_with(
        field: &ArchivedVec<ArchivedString>,
        _: &mut D,
    ) -> Result<Arc<[String]>, D::Error> {
        Ok(field.iter().map(|text| text.as_str().to_owned()).collect())
    }
}
