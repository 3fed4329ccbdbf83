//! A translated piece of a pattern, and what it will cost to compile and to match.

use super::class::Class;

/// The longest topic name.
const NAME_BYTES_MAX: usize = 249;

#[derive(Clone, Debug, Default)]
pub(super) struct Fragment {
    /// In the syntax of the `regex` crate.
    pub(super) text: String,
    /// Characters and operators after counted repetitions are expanded.
    pub(super) size: usize,
    /// Those of them at which matching has a choice.
    pub(super) branches: usize,
    pub(super) depth: usize,
    /// The shortest text that it can match.
    bytes_min: usize,
}

impl Fragment {
    pub(super) fn class(class: Class) -> Fragment {
        class
            .text()
            .map_or_else(Fragment::unmatchable, |text| Fragment {
                text,
                size: 1,
                bytes_min: 1,
                ..Fragment::default()
            })
    }

    pub(super) fn assertion(text: &str) -> Fragment {
        Fragment {
            text: text.to_owned(),
            size: 1,
            ..Fragment::default()
        }
    }

    pub(super) fn sequence(items: Vec<Fragment>) -> Fragment {
        let mut whole = Fragment::default();
        for item in items {
            whole.bytes_min += item.bytes_min;
            whole.append(&item);
        }
        whole.pruned()
    }

    pub(super) fn group(alternatives: Vec<Fragment>) -> Fragment {
        let shortest = alternatives.iter().map(|one| one.bytes_min).min();
        let choices = alternatives.len().saturating_sub(1);
        let mut whole = Fragment {
            text: "(?:".to_owned(),
            size: choices,
            branches: choices,
            depth: 0,
            bytes_min: shortest.unwrap_or_default(),
        };
        for (place, alternative) in alternatives.iter().enumerate() {
            if place > 0 {
                whole.text.push('|');
            }
            whole.append(alternative);
        }
        whole.text.push(')');
        whole.depth += 1;
        whole
    }

    /// An upper bound that no topic name can exceed is dropped, which turns many copies into one loop.
    pub(super) fn repeated(self, min: usize, max: Option<usize>) -> Fragment {
        // At most one repetition for each byte of a name can be non-empty, and an empty one can be duplicated or left out.
        let min = min.min(NAME_BYTES_MAX + 1);
        let max = max.filter(|max| match self.bytes_min {
            0 => *max <= NAME_BYTES_MAX,
            bytes => (max + 1) * bytes <= NAME_BYTES_MAX,
        });
        let copies = max.unwrap_or(min).max(1);
        let choices = max.map_or(1, |max| max - min);
        let upper = max.map(|max| max.to_string()).unwrap_or_default();
        let repeated = Fragment {
            text: format!("(?:{}){{{min},{upper}}}", self.text),
            size: copies
                .saturating_mul(self.size.max(1))
                .saturating_add(choices),
            branches: copies.saturating_mul(self.branches).saturating_add(choices),
            depth: self.depth + 1,
            bytes_min: min * self.bytes_min,
        };
        repeated.pruned()
    }

    fn append(&mut self, other: &Fragment) {
        self.text.push_str(&other.text);
        self.size = self.size.saturating_add(other.size);
        self.branches = self.branches.saturating_add(other.branches);
        self.depth = self.depth.max(other.depth);
    }

    fn pruned(self) -> Fragment {
        match self.bytes_min > NAME_BYTES_MAX {
            true => Fragment::unmatchable(),
            false => self,
        }
    }

    fn unmatchable() -> Fragment {
        Fragment {
            text: "[a&&b]".to_owned(),
            size: 1,
            bytes_min: NAME_BYTES_MAX + 1,
            ..Fragment::default()
        }
    }
}
