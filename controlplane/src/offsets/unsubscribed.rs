//! Expires the offsets of topics to which no member of a live group subscribes (KIP-496). Needs feature level 9.
//!
//! The leader reads the stored subscriptions, because that takes topic names from `meta` and a pattern matcher, which `apply` must not
//! depend on. `apply` checks only that neither the members nor the offsets have changed since.

use super::{Committed, ConsumerGroup, OffsetsState};
use crate::command::{Expiry, UnsubscribedOffsets};
use control_api::groups::{StoredConsumers, StoredGeneration, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use topic_pattern::TopicPattern;

const PARTITIONS_PER_COMMAND_MAX: usize = 5_000;

/// Members that changed more recently may be the first part of a change whose other parts have not arrived.
const MEMBERS_UNCHANGED_MS_MIN: i64 = 10_000;

/// Topics with old offsets, by name.
type Candidates<'a> = BTreeMap<&'a str, TopicId>;

impl OffsetsState {
    /// What has expired in groups with members. Each item fits one command.
    pub fn unsubscribed(&self, expiry: Expiry, image: &MetadataImage) -> Vec<UnsubscribedOffsets> {
        let mut found = Vec::new();
        for (name, group) in self.groups.iter() {
            let Some(completed) = &group.completed else {
                continue;
            };
            let partitions = expired_partitions(group, &completed.members, expiry, image);
            let portions = partitions.chunks(PARTITIONS_PER_COMMAND_MAX);
            found.extend(portions.map(|partitions| UnsubscribedOffsets {
                expiry,
                group: name.to_string(),
                members_by: completed.by,
                partitions: partitions.to_vec(),
            }));
        }
        found
    }

    pub(super) fn expire_unsubscribed(&mut self, offsets: &UnsubscribedOffsets) {
        let Some(group) = self.groups.get(offsets.group.as_str()) else {
            return;
        };
        if group.completed.as_ref().map(|last| last.by) != Some(offsets.members_by) {
            return;
        }
        let mut keys = offsets.partitions.clone();
        keys.retain(|key| {
            let committed = group.offsets.get(key);
            committed.is_some_and(|committed| is_old(committed, offsets.expiry))
                && !self.staged.has_partition(&offsets.group, key)
        });
        self.remove_offsets(&offsets.group, &keys);
    }
}

fn is_old(committed: &Committed, expiry: Expiry) -> bool {
    let by_retention = committed.timestamp_ms.saturating_add(expiry.retention_ms);
    expiry.now_ms >= committed.expires_ms.unwrap_or(by_retention)
}

fn expired_partitions(
    group: &ConsumerGroup,
    members: &StoredMembers,
    expiry: Expiry,
    image: &MetadataImage,
) -> Vec<(TopicId, u32)> {
    let unchanged_ms = expiry.now_ms.saturating_sub(members.timestamp_ms());
    if members.is_empty() || unchanged_ms < MEMBERS_UNCHANGED_MS_MIN.min(expiry.retention_ms) {
        return Vec::new();
    }
    let old = group.offsets.iter().filter(|(_, one)| is_old(one, expiry));
    let mut old: Vec<(TopicId, u32)> = old.map(|(key, _)| *key).collect();
    let topics = old.iter().filter_map(|(topic, _)| image.topics.get(topic));
    let mut candidates: Candidates<'_> = topics.map(|one| (one.name.as_str(), one.id)).collect();
    let is_known = match members {
        StoredMembers::Classic(generation) => remove_of_classic(&mut candidates, generation),
        StoredMembers::Consumer(consumers) => remove_of_consumers(&mut candidates, consumers),
        StoredMembers::Roster(roster) => roster.topology.as_ref().map(|topology| {
            for name in topology.topics() {
                candidates.remove(name.as_str());
            }
        }),
    };
    let unsubscribed: BTreeSet<TopicId> = candidates.into_values().collect();
    old.retain(|(topic, _)| is_known.is_some() && unsubscribed.contains(topic));
    old
}

/// Removes the subscribed topics. `None` if they cannot be known.
fn remove_of_classic(candidates: &mut Candidates<'_>, generation: &StoredGeneration) -> Option<()> {
    if generation.protocol_type.as_deref() != Some("consumer") || generation.is_partial() {
        return None;
    }
    for member in &generation.members {
        if candidates.is_empty() {
            break;
        }
        // Every version of `ConsumerProtocolSubscription` starts with the version and an array of topic names.
        let (count, mut rest) = member.metadata.get(2..)?.split_first_chunk()?;
        for _ in 0..u32::from_be_bytes(*count) {
            let (length, tail) = rest.split_first_chunk()?;
            let (name, tail) = tail.split_at_checked(u16::from_be_bytes(*length).into())?;
            candidates.remove(std::str::from_utf8(name).ok()?);
            rest = tail;
        }
    }
    Some(())
}

/// Removes the subscribed topics. `None` if they cannot be known.
fn remove_of_consumers(candidates: &mut Candidates<'_>, consumers: &StoredConsumers) -> Option<()> {
    let mut patterns = BTreeSet::new();
    for member in &consumers.members {
        if candidates.is_empty() {
            break;
        }
        for name in member.topics.iter() {
            candidates.remove(name.as_str());
        }
        if let Some(text) = member.regex.as_ref().filter(|text| patterns.insert(*text)) {
            let pattern = TopicPattern::new(text).ok()?;
            candidates.retain(|name, _| !pattern.matches(name));
        }
    }
    Some(())
}
