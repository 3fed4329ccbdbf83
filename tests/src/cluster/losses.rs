//! What brokers may lose without a promise being broken.
//!
//! A record that was acknowledged is on every replica that controllers take for complete: those in sync, and those that are eligible. Until
//! a broker whose disk is gone is in service again, they take it for complete too. With `min.insync.replicas=2` there is always another
//! one beside it, as long as it is the only such broker; with 1, who has everything may hand over to it, and be forgotten. With
//! `write.caching` the same is true of a loss of power, as the record may be flushed nowhere.

use std::collections::BTreeMap;

use control_api::ids::{BrokerId, Incarnation, TopicId};
use control_api::image::TopicRecord;

use super::control::ControlPlane;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// What was not flushed.
    Power,
    Disk,
}

#[derive(Default)]
pub struct Losses {
    /// What controllers may not know of yet: by broker, with the process that was registered then.
    unknown: BTreeMap<BrokerId, Option<Incarnation>>,
    deletions: BTreeMap<TopicId, Deletion>,
}

/// Of a topic that is deleted for a while, until all its replicas are in sync again.
#[derive(Default)]
struct Deletion {
    /// The broker whose full disk may have erased its replicas. The controllers are not told.
    evicting: Option<BrokerId>,
}

impl Losses {
    /// Whether controllers know of everything that was lost.
    pub fn are_known(&mut self, control: &ControlPlane) -> bool {
        let image = control.image();
        self.unknown.retain(|id, then| {
            let now = image.brokers.get(id);
            !now.is_some_and(|now| !now.fenced && Some(now.incarnation) != *then)
        });
        self.deletions.retain(|id, _| {
            let mut partitions = image
                .topics
                .get(id)
                .into_iter()
                .flat_map(|it| &it.partitions);
            image.deleted_topics.is_retained(*id)
                || partitions.any(|it| it.leader.is_none() || it.in_sync.len() < it.replicas.len())
        });
        self.unknown.is_empty() && self.deletions.values().all(|it| it.evicting.is_none())
    }

    /// For a topic that has just been deleted, and will be undeleted.
    pub fn note_deletion(&mut self, topic: TopicId) {
        self.deletions.entry(topic).or_default();
    }

    /// Notes the loss, unless a promise would be broken by it.
    pub fn allow(&mut self, broker: BrokerId, loss: Loss, control: &ControlPlane) -> bool {
        let are_known = self.are_known(control);
        let live = control.image().topics.values();
        let mut concerned = Vec::from_iter(live.chain(self.deleted(control)));
        concerned.retain(|topic| loss == Loss::Disk || caches(topic));
        if loss == Loss::Power && concerned.is_empty() {
            return true;
        }
        if !are_known || concerned.iter().any(|it| is_last(broker, it, control)) {
            return false;
        }
        let registered = control.image().brokers.get(&broker);
        self.unknown
            .insert(broker, registered.map(|record| record.incarnation));
        true
    }

    /// The same for a full disk, which erases the replicas of the topics that its broker knows as
    /// deleted. `may_lose` is false while any replica is damaged.
    pub fn allow_full_disk(
        &mut self,
        broker: BrokerId,
        may_lose: bool,
        control: &ControlPlane,
    ) -> bool {
        let are_known = self.are_known(control);
        let image = control.image();
        let undeleted = self.deletions.keys().filter_map(|id| image.topics.get(id));
        let mut concerned = undeleted.chain(self.deleted(control));
        if concerned.any(|it| !may_lose || !are_known || is_last(broker, it, control)) {
            return false;
        }
        drop(concerned);
        for deletion in self.deletions.values_mut() {
            deletion.evicting = Some(broker);
        }
        true
    }

    fn deleted<'a>(&self, control: &'a ControlPlane) -> impl Iterator<Item = &'a TopicRecord> {
        let deleted = &control.image().deleted_topics;
        (self.deletions.keys()).filter_map(|id| Some(&deleted.retained(*id)?.record))
    }
}

/// A replica that is not complete may be taken for it a moment later, by a leader that has not
/// noticed the loss.
fn is_last(broker: BrokerId, topic: &TopicRecord, control: &ControlPlane) -> bool {
    let is_on_two = topic.configs.contains_key("min.insync.replicas");
    let is_live = control.image().topics.contains_key(&topic.id);
    (0..).zip(&topic.partitions).any(|(number, record)| {
        let complete = if is_live {
            control.complete(topic.id, number)
        } else {
            record.in_sync.clone()
        };
        record.replicas.contains(&broker) && (!is_on_two || complete == [broker])
    })
}

fn caches(topic: &TopicRecord) -> bool {
    topic.configs.contains_key("write.caching")
}
