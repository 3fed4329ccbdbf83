//! The distinct subscriptions of a group's members, and the existing topics that each of them covers.
//!
//! Members with equal subscriptions share one entry, so its names are held, and looked up in the metadata, once.
//!
//! With an authorizer, a pattern matches only topics that its member may describe (KAFKA-19147), so members of different principals do not
//! share an entry.

use super::assignors::Topics;
use crate::security::authorizer::TopicViewer;
use control_api::backup::is_hidden;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::BTreeMap;
use std::sync::Arc;
use topic_pattern::{PatternError, TopicPattern};

/// Pattern matching in one request stops after this many steps and continues in the next. Ordinary patterns never reach it.
const MATCH_STEPS_MAX: usize = 200_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subscription {
    /// Sorted and distinct.
    pub(crate) names: Arc<[String]>,
    pub(crate) regex: Option<String>,
    /// Whose permissions limit `regex`. It is not stored: after a change of coordinator, the member's next heartbeat brings it.
    pub(crate) principal: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::groups) struct SubscriptionId(u64);

#[derive(Clone, Debug, Default)]
pub(in crate::groups) struct Subscriptions {
    ids: BTreeMap<Subscription, SubscriptionId>,
    entries: BTreeMap<SubscriptionId, Entry>,
    next_id: u64,
    /// Of the group's latest heartbeat. It stands in for restored members, which are told nothing before their own heartbeat.
    latest_viewer: Option<TopicViewer>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Entry {
    subscription: Subscription,
    stored_bytes: usize,
    members: usize,
    pattern: Option<TopicPattern>,
    /// Of the latest heartbeat among its members. They have one principal, but may have different addresses.
    viewer: Option<TopicViewer>,
    /// Whether the pattern matches each topic that it was tried on. A topic keeps its name, so it is tried once.
    matches: BTreeMap<TopicId, bool>,
    topics: Arc<Topics>,
    /// The metadata index for which `topics` is complete.
    resolved_at: Option<u64>,
}

impl Subscription {
    /// About what it takes in the control plane, for each member that has it.
    pub(super) fn stored_bytes(&self) -> usize {
        const NAME_BYTES: usize = 32;
        let names = self.names.iter().map(|name| NAME_BYTES + name.len());
        names.sum::<usize>() + self.regex.as_ref().map_or(0, String::len)
    }
}

impl Subscriptions {
    /// About what they take of memory.
    pub(in crate::groups) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, id: SubscriptionId) -> &Subscription {
        &self.entries[&id].subscription
    }

    /// As of the last time that the subscription was resolved.
    pub(in crate::groups) fn topics(&self, id: SubscriptionId) -> &Arc<Topics> {
        &self.entries[&id].topics
    }

    /// Counts one more member with this subscription. The id is valid until it is released.
    pub(in crate::groups) fn acquire(&mut self, subscription: Subscription) -> SubscriptionId {
        self.next_id += 1;
        let unused = SubscriptionId(self.next_id);
        let id = *self.ids.entry(subscription.clone()).or_insert(unused);
        let entry = self.entries.entry(id).or_insert_with(|| {
            let entry = Entry::new(subscription);
            self.bytes += entry.bytes();
            entry
        });
        entry.members += 1;
        id
    }

    pub(in crate::groups) fn release(&mut self, id: SubscriptionId) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };
        entry.members -= 1;
        if entry.members == 0 {
            self.bytes -= entry.bytes();
            self.ids.remove(&entry.subscription);
            self.entries.remove(&id);
        }
    }

    /// Notes whose permissions apply the next time that the subscription is resolved.
    pub(super) fn set_viewer(&mut self, id: SubscriptionId, viewer: TopicViewer) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.viewer = Some(viewer.clone());
        }
        self.latest_viewer = Some(viewer);
    }

    /// Brings the topics of one subscription up to date, and returns whether they have changed.
    pub(in crate::groups) fn resolve(&mut self, id: SubscriptionId, image: &MetadataImage) -> bool {
        let entry = self.entries.get_mut(&id);
        let viewer = self.latest_viewer.as_ref();
        resolve_each(entry.into_iter(), &mut self.bytes, image, viewer)
    }

    pub(in crate::groups) fn resolve_all(&mut self, image: &MetadataImage) {
        let viewer = self.latest_viewer.as_ref();
        resolve_each(self.entries.values_mut(), &mut self.bytes, image, viewer);
    }
}

fn resolve_each<'a>(
    entries: impl Iterator<Item = &'a mut Entry>,
    bytes: &mut usize,
    image: &MetadataImage,
    default_viewer: Option<&TopicViewer>,
) -> bool {
    let mut steps_left = MATCH_STEPS_MAX;
    let mut has_changed = false;
    for entry in entries.filter(|entry| entry.resolved_at != Some(image.index)) {
        *bytes -= entry.bytes();
        has_changed |= entry.resolve(image, default_viewer, &mut steps_left);
        *bytes += entry.bytes();
    }
    has_changed
}

impl Entry {
    fn new(subscription: Subscription) -> Entry {
        let pattern = subscription.regex.as_deref().and_then(|text| {
            // Requests are checked, so only a pattern that an earlier release stored fails here.
            let warn = |error: &PatternError| tracing::warn!(pattern = ?text, %error, "a stored subscription pattern is invalid and matches no topic");
            TopicPattern::new(text).inspect_err(warn).ok()
        });
        Entry {
            stored_bytes: subscription.stored_bytes(),
            subscription,
            members: 0,
            pattern,
            viewer: None,
            matches: BTreeMap::new(),
            topics: Arc::default(),
            resolved_at: None,
        }
    }

    fn resolve(
        &mut self,
        image: &MetadataImage,
        default_viewer: Option<&TopicViewer>,
        steps_left: &mut usize,
    ) -> bool {
        let names = self.subscription.names.iter().filter(|it| !is_hidden(it));
        let mut records: Vec<_> = names.filter_map(|name| image.topic(name)).collect();
        self.resolved_at = Some(image.index);
        if let Some(pattern) = &self.pattern {
            let (viewer, acls) = (
                self.viewer.as_ref().or(default_viewer),
                &image.security.acls,
            );
            let is_visible = |name: &str| viewer.is_none_or(|it| it.may_describe(acls, name));
            let known = std::mem::take(&mut self.matches);
            for topic in image.topics.values().filter(|it| !is_hidden(&it.name)) {
                let matches = match known.get(&topic.id) {
                    Some(matches) => *matches,
                    None if *steps_left == 0 => {
                        self.resolved_at = None;
                        continue;
                    }
                    None => {
                        *steps_left = steps_left.saturating_sub(pattern.steps(&topic.name));
                        pattern.matches(&topic.name)
                    }
                };
                self.matches.insert(topic.id, matches);
                records.extend((matches && is_visible(&topic.name)).then_some(topic));
            }
        }
        let topics = records
            .iter()
            .map(|one| (one.id, one.partitions.len() as u32));
        let topics = Arc::new(topics.collect::<Topics>());
        std::mem::replace(&mut self.topics, topics) != self.topics
    }

    fn bytes(&self) -> usize {
        const TOPIC_BYTES: usize = 40;
        self.stored_bytes
            + self.pattern.as_ref().map_or(0, TopicPattern::bytes)
            + (self.topics.len() + self.matches.len()) * TOPIC_BYTES
    }
}
