//! Decides which of the source's ACLs a mirror may apply here. It changes no permission of a topic
//! that is writable here.

use super::selection::Selection;
use config_tables::topic_config::is_reserved_topic;
use control_api::image::MetadataImage;
use control_api::security::acl::{Acl, PatternType, ResourcePattern, ResourceType};
use std::collections::BTreeSet;

pub(super) struct Ownership<'a> {
    selection: &'a Selection,
    /// The topics that only this mirror writes.
    copies: BTreeSet<&'a str>,
    /// All other topics here, and those that the mirror has promoted.
    others: BTreeSet<&'a str>,
    /// The copies that were the originals once.
    reversed: BTreeSet<&'a str>,
    /// Applications use this cluster, so the ACLs of other resources are its own.
    pub(super) is_in_service: bool,
}

impl<'a> Ownership<'a> {
    pub(super) fn new(image: &'a MetadataImage, mirror: &str, selection: &'a Selection) -> Self {
        let mut copies = BTreeSet::new();
        let mut others = BTreeSet::new();
        let mut reversed = BTreeSet::new();
        for topic in image
            .topics
            .values()
            .filter(|it| !is_reserved_topic(&it.name))
        {
            let record = image.mirrors.topics.get(&topic.id);
            match record.is_some_and(|it| it.mirror == mirror && !it.is_promoted()) {
                true => copies.insert(topic.name.as_str()),
                false => others.insert(topic.name.as_str()),
            };
            reversed.extend(
                record
                    .and_then(|it| it.rewind(0))
                    .map(|_| topic.name.as_str()),
            );
        }
        let promoted = image.mirrors.by_name.get(mirror).map(|it| &it.promoted);
        let promoted = promoted.into_iter().flatten().map(String::as_str);
        others.extend(promoted.filter(|it| !copies.contains(it)));
        Ownership {
            selection,
            copies,
            others,
            reversed,
            is_in_service: image.mirrors.topics.values().any(|it| it.is_promoted()),
        }
    }

    /// Whether no permission is left that the mirror could own.
    pub(super) fn is_finished(&self) -> bool {
        self.is_in_service && self.copies.is_empty()
    }

    /// Such an ACL was handed over with its topic, although the mirror has not created it.
    pub(super) fn is_of_reversed_topic(&self, pattern: &ResourcePattern) -> bool {
        pattern.resource_type == ResourceType::Topic
            && pattern.pattern_type == PatternType::Literal
            && self.reversed.contains(pattern.name.as_str())
    }

    /// Whether the mirror may create and delete ACLs with this pattern.
    pub(super) fn owns(&self, pattern: &ResourcePattern) -> bool {
        if pattern.resource_type != ResourceType::Topic {
            return !self.is_in_service;
        }
        let name = pattern.name.as_str();
        let is_of_one_topic = pattern.pattern_type == PatternType::Literal && name != "*";
        if is_of_one_topic && !self.selection.has_topic(name) && !self.copies.contains(name) {
            return false;
        }
        covered(&self.others, pattern).next().is_none()
    }

    /// Whether the pattern matters to the topics that are still to be promoted.
    pub(super) fn concerns_copies(&self, pattern: &ResourcePattern) -> bool {
        match pattern.resource_type {
            ResourceType::Topic => covered(&self.copies, pattern).next().is_some(),
            _ => !self.copies.is_empty(),
        }
    }

    /// The ACLs that stand for one whose pattern also covers other topics: one for each copy.
    pub(super) fn split(&self, acl: &Acl) -> Vec<Acl> {
        if acl.pattern.resource_type != ResourceType::Topic {
            return Vec::new();
        }
        let for_topic = |name: &str| Acl {
            pattern: ResourcePattern {
                resource_type: ResourceType::Topic,
                pattern_type: PatternType::Literal,
                name: name.to_owned(),
            },
            entry: acl.entry.clone(),
        };
        covered(&self.copies, &acl.pattern).map(for_topic).collect()
    }
}

fn covered<'a>(
    names: &'a BTreeSet<&'a str>,
    pattern: &'a ResourcePattern,
) -> impl Iterator<Item = &'a str> {
    let first = match pattern.name.as_str() {
        "*" if pattern.pattern_type == PatternType::Literal => "",
        name => name,
    };
    let from_first =
        names.range::<str, _>((std::ops::Bound::Included(first), std::ops::Bound::Unbounded));
    from_first.copied().take_while(|it| pattern.covers(it))
}
