//! Which topics and groups of the source a mirror copies.

use anyhow::{Context, Result};
use control_api::mirror::MirrorFilter;
use regex::{Regex, RegexSet};

pub struct Selection {
    topics: RegexSet,
    excluded_topics: RegexSet,
    groups: RegexSet,
}

impl Selection {
    pub fn new(filter: &MirrorFilter) -> Result<Selection> {
        Ok(Selection {
            topics: compile(&filter.topics)?,
            excluded_topics: compile(&filter.excluded_topics)?,
            groups: compile(&filter.groups)?,
        })
    }

    /// The names of a cluster's internal topics start with two underscores.
    pub fn has_topic(&self, name: &str) -> bool {
        !name.starts_with("__")
            && includes(&self.topics, name)
            && !self.excluded_topics.is_match(name)
    }

    pub fn has_group(&self, name: &str) -> bool {
        includes(&self.groups, name)
    }
}

fn includes(patterns: &RegexSet, name: &str) -> bool {
    patterns.is_empty() || patterns.is_match(name)
}

fn compile(patterns: &[String]) -> Result<RegexSet> {
    for pattern in patterns {
        let checked = Regex::new(pattern).ok();
        checked.with_context(|| {
            format!("`{pattern}` is not a regular expression; `.*` matches any text")
        })?;
    }
    Ok(RegexSet::new(
        patterns.iter().map(|it| format!("^(?:{it})$")),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names_and_never_an_internal_topic() {
        let filter = MirrorFilter {
            topics: vec!["orders|_.*".to_owned()],
            excluded_topics: vec![".*-tmp".to_owned()],
            groups: Vec::new(),
        };
        let selection = Selection::new(&filter).unwrap();
        let names = [
            "orders",
            "orders2",
            "_schemas",
            "_schemas-tmp",
            "__consumer_offsets",
        ];
        assert_eq!(
            names.map(|it| selection.has_topic(it)),
            [true, false, true, false, false]
        );
        assert!(selection.has_group("any\ngroup"));
        for invalid in ["*", "a)|(b"] {
            assert!(compile(&[invalid.to_owned()]).is_err(), "{invalid}");
        }
    }
}
