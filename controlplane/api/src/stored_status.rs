//! How a controller's status is sent. It carries the metadata image, in the form of the feature level.

use crate::ids::BrokerId;
use crate::image::MetadataImage;
use crate::level::{Level, Levels};
use crate::message::{NodeStatus, RaftGroupStatus};
use crate::sections::{ArchivedSections, Sectioned, Sections, SectionsResolver};
use rkyv::rancor::{Fallible, Source};
use rkyv::ser::{Allocator, Writer};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize};

/// Below feature level 9, with the image as one archive.
#[derive(Archive, Serialize, Deserialize)]
pub struct OldStatus<Image> {
    node: u64,
    version: String,
    groups: Vec<RaftGroupStatus>,
    image: Image,
    feature_level: Level,
    levels: Levels,
    last_beats_ms: Vec<(BrokerId, u64)>,
    offset_groups: u64,
    committed_offsets: u64,
}

impl<Image: for<'a> From<&'a MetadataImage>> From<&Box<NodeStatus>> for Box<OldStatus<Image>> {
    fn from(new: &Box<NodeStatus>) -> Self {
        Box::new(OldStatus {
            node: new.node,
            version: new.version.clone(),
            groups: new.groups.clone(),
            image: Image::from(&new.image),
            feature_level: new.feature_level,
            levels: new.levels,
            last_beats_ms: new.last_beats_ms.clone(),
            offset_groups: new.offset_groups,
            committed_offsets: new.committed_offsets,
        })
    }
}

impl<Image: Into<MetadataImage>> From<Box<OldStatus<Image>>> for Box<NodeStatus> {
    fn from(old: Box<OldStatus<Image>>) -> Self {
        let old = *old;
        Box::new(NodeStatus {
            node: old.node,
            version: old.version,
            groups: old.groups,
            image: old.image.into(),
            feature_level: old.feature_level,
            levels: old.levels,
            last_beats_ms: old.last_beats_ms,
            offset_groups: old.offset_groups,
            committed_offsets: old.committed_offsets,
        })
    }
}

/// Archives an image that is a field of another archive as its sections.
pub struct AsSections;

impl ArchiveWith<MetadataImage> for AsSections {
    type Archived = ArchivedSections;
    type Resolver = (Sections, SectionsResolver);

    fn resolve_with(
        _: &MetadataImage,
        (sections, resolver): Self::Resolver,
        out: Place<Self::Archived>,
    ) {
        sections.resolve(resolver, out);
    }
}

impl<S: Fallible + ?Sized> SerializeWith<MetadataImage, S> for AsSections
where
    S: Allocator + Writer,
{
    fn serialize_with(
        image: &MetadataImage,
        serializer: &mut S,
    ) -> Result<Self::Resolver, S::Error> {
        let sections = image.to_sections();
        let resolver = sections.serialize(serializer)?;
        Ok((sections, resolver))
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<ArchivedSections, MetadataImage, D> for AsSections
where
    ArchivedSections: Deserialize<Sections, D>,
    D::Error: Source,
{
    fn deserialize_with(
        archived: &ArchivedSections,
        deserializer: &mut D,
    ) -> Result<MetadataImage, D::Error> {
        MetadataImage::from_sections(archived.deserialize(deserializer)?).map_err(D::Error::new)
    }
}
