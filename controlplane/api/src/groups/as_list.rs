//! Archives an `Arc<[T]>` exactly as a `Vec<T>`, so that subscriptions and assignments are shared in memory instead of copied.

use rkyv::rancor::Fallible;
use rkyv::ser::{Allocator, Writer};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize};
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

impl<T, D> DeserializeWith<ArchivedVec<T::Archived>, Arc<[T]>, D> for AsList
where
    T: Archive,
    ArchivedVec<T::Archived>: Deserialize<Vec<T>, D>,
    D: Fallible + ?Sized,
{
    fn deserialize_with(
        field: &ArchivedVec<T::Archived>,
        deserializer: &mut D,
    ) -> Result<Arc<[T]>, D::Error> {
        let list: Vec<T> = field.deserialize(deserializer)?;
        Ok(list.into())
    }
}
