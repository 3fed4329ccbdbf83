//! Which topics and groups of the source a mirror copies.

use anyhow::{Context, Result};
use config_tables::topic_config::is_reserved_topic;
use control_api::mirror::MirrorFilter;
use regex::{Regex, RegexSet};

const INTERNAL_TOPICS: [&str; 5] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__remote_log_metadata",
    "__share_group_state",
    "__transaction_state",
];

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

    pub fn has_topic(&self, name: &str) -> bool {
        self.reason_to_omit(name).is_none()
    }

    /// Why a topic is left out, or `None` if it is copied.
    pub fn reason_to_omit(&self, name: &str) -> Option<&'static str> {
        let is_named = || {
            let matching = self.topics.matches(name).into_iter();
            matching
                .map(|it| &self.topics.patterns()[it])
                .any(|it| it.starts_with("^(?:__"))
        };
        if INTERNAL_TOPICS.contains(&name) || is_reserved_topic(name) {
            Some("it is internal to the source")
        } else if self.excluded_topics.is_match(name) {
            Some("--exclude-topic matches it")
        } else if name.starts_with("__") && !is_named() {
            Some("a name with two leading underscores needs a --topic that starts with them")
        } else {
            (!includes(&self.topics, name)).then_some("no --topic matches it")
        }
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
            topics: vec!["orders|_.*".to_owned(), "__con.*".to_owned()],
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
            "__connect",
            "__other",
        ];
        assert_eq!(
            names.map(|it| selection.has_topic(it)),
            [true, false, true, false, false, true, false]
        );
        assert!(selection.has_group("any\ngroup"));
        for invalid in ["*", "a)|(b"] {
            assert!(compile(&[invalid.to_owned()]).is_err(), "{invalid}");
        }
    }
}
