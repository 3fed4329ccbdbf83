//! The names of the files that the cleaner writes: `<base>-<next>-<generation>.log`.
//!
//! Such a file supersedes every segment file with a lower generation that starts in its range; a segment that was appended to has
//! generation 0. One rename therefore replaces any number of segments, and no name is used for two different contents.

use crate::log::types::Offset;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CleanedName {
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    pub(crate) generation: u64,
}

impl CleanedName {
    pub(crate) fn file_name(&self) -> String {
        let (base, next) = (self.base.0, self.next.0);
        format!("{base:020}-{next:020}-{}.log", self.generation)
    }

    pub(crate) fn parse(file_name: &str) -> Option<CleanedName> {
        let mut parts = file_name.strip_suffix(".log")?.split('-');
        let name = CleanedName {
            base: Offset(parts.next()?.parse().ok()?),
            next: Offset(parts.next()?.parse().ok()?),
            generation: parts.next()?.parse().ok()?,
        };
        let is_valid = name.base < name.next && name.generation > 0;
        (is_valid && name.file_name() == file_name).then_some(name)
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        (self.base..self.next).contains(&offset)
    }
}
