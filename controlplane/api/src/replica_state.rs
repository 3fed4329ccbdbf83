//! The part of a partition's metadata that is empty while the partition is healthy, is not being reassigned, and is neither tiered nor trimmed.
//!
//! The image holds it only for the partitions where it is not empty, from [`crate::level::Level::REPLICA_STATE`] on.

use crate::ids::BrokerId;
use crate::sections::extensible;
use crate::tiering::RemoteLog;
use crate::transactions::Marker;

extensible! {
    /// A new field takes one line here. It must keep its default until the feature level that introduces it.
    pub struct ReplicaState {
        /// The replicas that a reassignment is adding (KIP-455). From feature level 11 on, those
        /// of a replaced or cancelled target stay here until they are removed.
        1 adding: Vec<BrokerId>,
        /// The replicas that it removes once the others are in the ISR.
        2 removing: Vec<BrokerId>,
        /// The replicas outside the ISR that have every committed record unless they are damaged (KIP-966).
        3 eligible: Vec<BrokerId>,
        /// The replicas whose log has failed in the broker's current process.
        4 failed: Vec<BrokerId>,
        /// Whether the balancer started the reassignment. Leaders then throttle the adding replicas.
        5 is_automatic: bool,
        /// The part of the log that is in the object store.
        6 remote: Option<RemoteLog>,
        /// From feature level 12 on, with a backup: the index of the last command that gave a
        /// damaged log the lead.
        20 damage_index: u64,
        /// From feature level 12 on: the markers of the transactions that ended while the topic was
        /// deleted. Its leader writes them before it serves.
        21 missed_markers: Vec<Marker>,
        /// From feature level 13 on: DeleteRecords has deleted the records below this offset. It is
        /// here so that a restore of the controllers keeps it.
        28 log_start: i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{self, CodecError};
    use crate::ids::{Position, TopicId};
    use crate::image::{MetadataEvent, MetadataImage};
    use crate::level::Level;
    use crate::sections::Sectioned;

    extensible! {
        struct NextRelease {
            3 eligible: Vec<BrokerId>,
            99 remote_start: Option<i64>,
        }
    }

    fn eligible(id: i32) -> ReplicaState {
        ReplicaState {
            eligible: vec![BrokerId(id)],
            ..ReplicaState::default()
        }
    }

    fn changed(topic: u8, state: ReplicaState) -> MetadataEvent {
        MetadataEvent::ReplicaStateChanged {
            topic: TopicId([topic; 16]),
            partition: u32::MAX,
            state,
        }
    }

    #[test]
    fn a_new_field_changes_no_byte_until_it_is_set() {
        let mut next = NextRelease::from_sections(eligible(2).to_sections()).unwrap();
        assert_eq!(next.to_sections(), eligible(2).to_sections());
        next.remote_start = Some(7);
        let (number, version) = (99, 1);
        let refused = ReplicaState::from_sections(next.to_sections());
        assert_eq!(refused, Err(CodecError::UnknownSection { number, version }));
    }

    #[test]
    fn the_digest_and_the_stored_image_follow_every_change() {
        let mut image = MetadataImage {
            feature_level: Level::REPLICA_STATE,
            ..MetadataImage::default()
        };
        let mut digests = vec![image.digest()];
        for (event, states) in [
            (changed(1, eligible(2)), 1),
            (changed(1, eligible(3)), 1),
            (changed(2, eligible(3)), 2),
            (MetadataEvent::TopicDeleted(TopicId([1; 16])), 1),
        ] {
            let growth = image.apply(Position::default(), &[event]);
            let digest = digests[digests.len() - 1].wrapping_add(growth);
            assert_eq!(
                (digest, image.replica_states.len()),
                (image.digest(), states)
            );
            assert!(!digests.contains(&digest));
            digests.push(digest);
            let stored = codec::encode_at(Level::REPLICA_STATE, &image);
            assert_eq!(codec::decode(&stored).as_ref(), Ok(&image));
        }
        image.apply(Position::default(), &[changed(2, ReplicaState::default())]);
        assert_eq!(
            (image.digest(), image.replica_states.len()),
            (digests[0], 0)
        );
    }
}
