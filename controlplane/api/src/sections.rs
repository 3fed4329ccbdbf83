//! State that is stored as independently versioned sections: the metadata image and both snapshots, from feature level 9 on.
//!
//! ```text
//! | kind | version | list of ( section number | section version | rkyv archive ) |
//! ```
//! New state gets a new section. A section that holds its default value is left out, and one that is absent reads as its default, so
//! neither the other sections nor older files change. A section whose own layout changes gets a new version, and its reader converts the
//! older ones. A section or version that this program does not know is refused, because ignoring it would lose state.

use crate::codec::{CodecError, Decode, Encode, Kind, read_archive, read_newest};
use crate::in_place::{UnreadBytes, WrittenBytes};
use rkyv::rancor::Error;
use rkyv::{Archive, Deserialize, Serialize};

/// Names one version of one section. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SectionId {
    pub number: u16,
    pub version: u8,
}

impl SectionId {
    pub const fn new(number: u16, version: u8) -> SectionId {
        SectionId { number, version }
    }
}

#[derive(Archive, Serialize, Deserialize, Debug, PartialEq, Eq)]
pub struct Section {
    number: u16,
    version: u8,
    archive: Vec<u8>,
}

#[derive(Archive, Serialize, Deserialize, Debug, Default, PartialEq, Eq)]
pub struct Sections(Vec<Section>);

/// Archived as a [`Section`] is.
#[derive(Archive, Serialize, Deserialize)]
struct SectionEntry<Bytes> {
    number: u16,
    version: u8,
    archive: Bytes,
}

/// As [`Sections`] for reading, without a copy of the archives.
pub struct BorrowedSections<'a> {
    input: &'a [u8],
    entries: Vec<SectionEntry<UnreadBytes>>,
}

/// What state is decoded from.
pub trait SectionSource {
    /// See [`Sections::take`].
    fn take<T: Decode + Default>(&mut self, id: SectionId) -> Result<T, CodecError>;
}

impl SectionSource for Sections {
    fn take<T: Decode + Default>(&mut self, id: SectionId) -> Result<T, CodecError> {
        Sections::take(self, id)
    }
}

impl SectionSource for BorrowedSections<'_> {
    fn take<T: Decode + Default>(&mut self, id: SectionId) -> Result<T, CodecError> {
        let is_wanted = |it: &SectionEntry<_>| SectionId::new(it.number, it.version) == id;
        let Some(place) = self.entries.iter().position(is_wanted) else {
            return Ok(T::default());
        };
        let range = self.entries.remove(place).archive.range_in(self.input);
        read_archive(&self.input[range])
    }
}

impl<'a> BorrowedSections<'a> {
    /// Takes the arguments of [`read_newest`]. Fails if `decode` leaves a section.
    pub fn decode<T>(
        kind: Kind,
        version: u8,
        input: &'a [u8],
        decode: impl FnOnce(&mut Self) -> Result<T, CodecError>,
    ) -> Result<T, CodecError> {
        let entries = read_newest(kind, version, input)?;
        let mut sections = BorrowedSections { input, entries };
        let value = decode(&mut sections)?;
        match sections.entries.first() {
            None => Ok(value),
            Some(left) => Err(CodecError::UnknownSection {
                number: left.number,
                version: left.version,
            }),
        }
    }
}

impl Sections {
    /// Appends the archive of all sections. The result reuses the buffer of the largest one.
    pub fn append_to(self, mut bytes: Vec<u8>) -> Vec<u8> {
        let mut entries = Vec::with_capacity(self.0.len());
        for mut section in self.0 {
            let start = bytes.len();
            if section.archive.len() > start {
                section.archive.splice(..0, bytes);
                bytes = section.archive;
            } else {
                bytes.append(&mut section.archive);
            }
            entries.push(SectionEntry {
                number: section.number,
                version: section.version,
                archive: WrittenBytes(start..bytes.len()),
            });
        }
        rkyv::api::high::to_bytes_in::<_, Error>(&entries, bytes)
            .expect("writing to a Vec cannot fail")
    }

    pub fn put<T: Encode + Default + PartialEq>(&mut self, id: SectionId, value: &T) {
        if *value == T::default() {
            return;
        }
        let archive = rkyv::api::high::to_bytes_in::<_, Error>(value, Vec::new())
            .expect("writing to a Vec cannot fail and our types hold no shared pointers");
        self.0.push(Section {
            number: id.number,
            version: id.version,
            archive,
        });
    }

    /// The number and the archive of each section.
    pub(crate) fn archives(&self) -> impl Iterator<Item = (u16, &[u8])> {
        self.0.iter().map(|it| (it.number, &it.archive[..]))
    }

    /// Removes a section and decodes it. Call it once for each version that the section has had.
    pub fn take<T: Decode + Default>(&mut self, id: SectionId) -> Result<T, CodecError> {
        let is_wanted = |it: &Section| (it.number, it.version) == (id.number, id.version);
        match self.0.iter().position(is_wanted) {
            Some(place) => read_archive(&self.0.remove(place).archive),
            None => Ok(T::default()),
        }
    }
}

/// State that consists of sections. [`sectioned!`](crate::sectioned) makes it a [`Format`](crate::codec::Format).
pub trait Sectioned: Sized {
    fn put_sections(&self, sections: &mut Sections);
    fn take_sections(sections: &mut Sections) -> Result<Self, CodecError>;

    fn to_sections(&self) -> Sections {
        let mut sections = Sections::default();
        self.put_sections(&mut sections);
        sections
    }

    fn from_sections(mut sections: Sections) -> Result<Self, CodecError> {
        let value = Self::take_sections(&mut sections)?;
        match sections.0.first() {
            None => Ok(value),
            Some(left) => Err(CodecError::UnknownSection {
                number: left.number,
                version: left.version,
            }),
        }
    }
}

/// As [`formats!`](crate::formats) for a struct whose newest version is its sections.
#[macro_export]
macro_rules! sectioned {
    ($type:ty: $kind:literal was [$($old:literal below $below:literal: $was:ty),+]) => {
        impl $crate::codec::Format for $type {
            const KINDS: &'static [$crate::codec::Kind] = &[$crate::codec::Kind {
                kind: $kind,
                name: stringify!($type),
                newest: 1 $(+ $crate::codec::one($old))+,
            }];

            fn write(&self, level: $crate::level::Level, bytes: Vec<u8>) -> Vec<u8> {
                let tag = |version| $crate::codec::Tag { kind: $kind, version };
                $(if level.0 < $below {
                    return $crate::codec::write_archive(tag($old), level, bytes, &<$was>::from(self));
                })+
                let sections = $crate::sections::Sectioned::to_sections(self);
                sections.append_to($crate::codec::write_tag(tag(Self::KINDS[0].newest), level, bytes))
            }

            fn read(tag: $crate::codec::Tag, archive: &[u8]) -> Result<Self, $crate::codec::CodecError> {
                match (tag.kind, tag.version) {
                    $(($kind, $old) => Ok($crate::codec::read_archive::<$was>(archive)?.into()),)+
                    ($kind, version) => $crate::codec::read_newest(Self::KINDS[0], version, archive)
                        .and_then($crate::sections::Sectioned::from_sections),
                    (found, _) => Err($crate::codec::CodecError::Foreign { found, wanted: $kind }),
                }
            }
        }
    };
}

/// Declares a struct that is archived as one section for each numbered field, so that a field can be added without a new version.
macro_rules! extensible {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $name:ident { $($(#[$field_doc:meta])* $number:literal $field:ident: $type:ty,)+ }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        $visibility struct $name { $($(#[$field_doc])* $visibility $field: $type,)+ }

        const _: () = {
            use $crate::sections::{ArchivedSections, SectionId, Sectioned, Sections, SectionsResolver};
            use rkyv::rancor::{Fallible, Source};

            impl Sectioned for $name {
                fn put_sections(&self, sections: &mut Sections) {
                    $(sections.put(SectionId::new($number, 1), &self.$field);)+
                }

                fn take_sections(sections: &mut Sections) -> Result<Self, $crate::codec::CodecError> {
                    Ok($name { $($field: sections.take(SectionId::new($number, 1))?,)+ })
                }
            }

            impl rkyv::Archive for $name {
                type Archived = ArchivedSections;
                type Resolver = (Sections, SectionsResolver);

                fn resolve(&self, (sections, resolver): Self::Resolver, out: rkyv::Place<ArchivedSections>) {
                    sections.resolve(resolver, out);
                }
            }

            impl<S: Fallible + rkyv::ser::Allocator + rkyv::ser::Writer + ?Sized> rkyv::Serialize<S> for $name {
                fn serialize(&self, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
                    let sections = self.to_sections();
                    let resolver = sections.serialize(serializer)?;
                    Ok((sections, resolver))
                }
            }

            impl<D: Fallible<Error: Source> + ?Sized> rkyv::Deserialize<$name, D> for ArchivedSections {
                fn deserialize(&self, deserializer: &mut D) -> Result<$name, D::Error> {
                    let sections = rkyv::Deserialize::<Sections, D>::deserialize(self, deserializer)?;
                    $name::from_sections(sections).map_err(D::Error::new)
                }
            }
        };
    };
}

pub(crate) use extensible;

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: SectionId = SectionId::new(1, 1);
    const USERS: SectionId = SectionId::new(2, 1);

    #[derive(Debug, PartialEq)]
    struct Old(Vec<String>);

    #[derive(Debug, PartialEq)]
    struct New(Vec<String>, Vec<u32>);

    impl Sectioned for Old {
        fn put_sections(&self, sections: &mut Sections) {
            sections.put(NAMES, &self.0);
        }

        fn take_sections(sections: &mut Sections) -> Result<Self, CodecError> {
            sections.take(NAMES).map(Old)
        }
    }

    impl Sectioned for New {
        fn put_sections(&self, sections: &mut Sections) {
            sections.put(NAMES, &self.0);
            sections.put(USERS, &self.1);
        }

        fn take_sections(sections: &mut Sections) -> Result<Self, CodecError> {
            Ok(New(sections.take(NAMES)?, sections.take(USERS)?))
        }
    }

    fn names() -> Vec<String> {
        vec!["orders".to_owned()]
    }

    #[test]
    fn a_new_section_changes_nothing_until_it_holds_something() {
        let read = New::from_sections(Old(names()).to_sections());
        assert_eq!(read, Ok(New(names(), Vec::new())));
        let read = Old::from_sections(New(names(), Vec::new()).to_sections());
        assert_eq!(read, Ok(Old(names())));
    }

    #[test]
    fn sections_are_written_and_read_in_place_as_their_plain_archive() {
        let sections = || New(names(), vec![7; 1_000]).to_sections();
        let plain = rkyv::api::high::to_bytes_in::<_, Error>(&sections(), vec![1, 2]).unwrap();
        assert_eq!(sections().append_to(vec![1, 2]), plain);
        let kind = Kind {
            kind: 1,
            name: "test",
            newest: 2,
        };
        let read = BorrowedSections::decode(kind, 2, &plain[2..], |it| {
            Ok(New(it.take(NAMES)?, it.take(USERS)?))
        });
        assert_eq!(read, Ok(New(names(), vec![7; 1_000])));
        let read = BorrowedSections::decode(kind, 2, &plain[2..], |it| it.take(NAMES).map(Old));
        let unknown = CodecError::UnknownSection {
            number: 2,
            version: 1,
        };
        assert_eq!(read, Err(unknown));
    }

    #[test]
    fn an_unknown_section_or_version_is_refused() {
        let unknown = |number, version| Err(CodecError::UnknownSection { number, version });
        let read = Old::from_sections(New(names(), vec![7]).to_sections());
        assert_eq!(read, unknown(2, 1));
        let mut later = Sections::default();
        later.put(SectionId::new(1, 2), &names());
        assert_eq!(Old::from_sections(later), unknown(1, 2));
    }
}
