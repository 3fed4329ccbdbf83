//! How the `meta` state is stored in a snapshot: as sections from feature level 9 on, and as one archive below that.
//!
//! The types here, and the entry types that their maps hold, never change. New state goes into a new section.

use super::MetaState;
use super::integrity::{Integrity, PartitionIntegrity};
use super::reassignment::Moves;
use super::stale_names::StaleNames;
use super::unpublished::{Reserve, Unpublished};
use control_api::codec::CodecError;
use control_api::ids::{BrokerId, DiskId, TopicId};
use control_api::image::MetadataImage;
use control_api::map::Map;
use control_api::replica_health::DiskGeneration;
use control_api::sections::{SectionId, Sectioned, Sections};
use control_api::stored_image::{ImageV1, ImageV2};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

// Lower numbers are the image's.
const MOVES: SectionId = SectionId::new(100, 1);
const RESERVES: SectionId = SectionId::new(101, 1);
const DISKS: SectionId = SectionId::new(102, 1);
const DELETED_TOPICS: SectionId = SectionId::new(103, 1);
const DISK_GENERATIONS: SectionId = SectionId::new(104, 1);
const REPORT_SEQUENCES: SectionId = SectionId::new(105, 1);
const PARTITION_INTEGRITY: SectionId = SectionId::new(106, 1);
const LOSSES: SectionId = SectionId::new(107, 1);
const STRAYS: SectionId = SectionId::new(108, 1);
const RECOVERIES: SectionId = SectionId::new(109, 1);
const AUTOMATIC_MOVES: SectionId = SectionId::new(110, 1);
const MANUAL_TOPICS: SectionId = SectionId::new(111, 1);
const FINAL_LOGS: SectionId = SectionId::new(112, 1);
const FAILED_DISKS: SectionId = SectionId::new(113, 1);
const AVOIDED_BROKERS: SectionId = SectionId::new(114, 1);
const LOST_RACKS: SectionId = SectionId::new(115, 1);
const REMOVED_BROKERS: SectionId = SectionId::new(116, 1);
const INTACT_SINCE: SectionId = SectionId::new(117, 1);
const DELETED_NAMES: SectionId = SectionId::new(122, 1);
const FENCED_PEERS: SectionId = SectionId::new(123, 1);
const SAVED_TOPICS: SectionId = SectionId::new(124, 1);

control_api::sectioned! {
    MetaState: 225 was [1 below 3: StateV1, 2 below 4: StateV2, 3 below 6: StateV3, 4 below 8: StateV4, 5 below 9: StateV5]
}

impl Sectioned for MetaState {
    fn put_sections(&self, sections: &mut Sections) {
        self.image.put_sections(sections);
        sections.put(MOVES, &self.unpublished.moves);
        sections.put(RESERVES, &self.unpublished.reserves);
        sections.put(DISKS, &self.unpublished.disks);
        sections.put(DELETED_TOPICS, &self.unpublished.deleted);
        sections.put(DISK_GENERATIONS, &self.integrity.generations);
        sections.put(REPORT_SEQUENCES, &self.integrity.sequences);
        sections.put(PARTITION_INTEGRITY, &self.integrity.partitions);
        sections.put(LOSSES, &self.integrity.losses);
        sections.put(STRAYS, &self.integrity.strays);
        sections.put(RECOVERIES, &self.integrity.recoveries);
        sections.put(AUTOMATIC_MOVES, &self.unpublished.automatic_moves);
        sections.put(MANUAL_TOPICS, &self.unpublished.manual_topics);
        sections.put(FINAL_LOGS, &self.integrity.final_logs);
        sections.put(FAILED_DISKS, &self.integrity.failed_disks);
        sections.put(AVOIDED_BROKERS, &self.unpublished.avoided);
        sections.put(LOST_RACKS, &self.unpublished.lost_racks);
        sections.put(REMOVED_BROKERS, &self.unpublished.removed_brokers);
        sections.put(INTACT_SINCE, &self.unpublished.intact_since);
        sections.put(DELETED_NAMES, &self.unpublished.stale_names.deletions);
        sections.put(FENCED_PEERS, &self.unpublished.stale_names.peers);
        sections.put(SAVED_TOPICS, &self.unpublished.retained);
    }

    fn take_sections(sections: &mut Sections) -> Result<Self, CodecError> {
        let mut state = MetaState::of(MetadataImage::take_sections(sections)?);
        state.unpublished = Unpublished {
            moves: sections.take(MOVES)?,
            automatic_moves: sections.take(AUTOMATIC_MOVES)?,
            manual_topics: sections.take(MANUAL_TOPICS)?,
            reserves: sections.take(RESERVES)?,
            disks: sections.take(DISKS)?,
            deleted: sections.take(DELETED_TOPICS)?,
            avoided: sections.take(AVOIDED_BROKERS)?,
            lost_racks: sections.take(LOST_RACKS)?,
            removed_brokers: sections.take(REMOVED_BROKERS)?,
            intact_since: sections.take(INTACT_SINCE)?,
            retained: sections.take(SAVED_TOPICS)?,
            stale_names: StaleNames {
                deletions: sections.take(DELETED_NAMES)?,
                peers: sections.take(FENCED_PEERS)?,
            },
        };
        state.integrity = Integrity {
            generations: sections.take(DISK_GENERATIONS)?,
            sequences: sections.take(REPORT_SEQUENCES)?,
            partitions: sections.take(PARTITION_INTEGRITY)?,
            losses: sections.take(LOSSES)?,
            strays: sections.take(STRAYS)?,
            recoveries: sections.take(RECOVERIES)?,
            final_logs: sections.take(FINAL_LOGS)?,
            failed_disks: sections.take(FAILED_DISKS)?,
        };
        Ok(state)
    }
}

#[derive(Archive, Serialize, Deserialize)]
struct StateV1 {
    image: ImageV1,
}

#[derive(Archive, Serialize, Deserialize)]
struct StateV2 {
    image: ImageV1,
    moves: Moves,
}

type StateV3 = WithReserves<ImageV1>;
type StateV4 = WithReserves<ImageV2>;

#[derive(Archive, Serialize, Deserialize)]
struct WithReserves<Image> {
    image: Image,
    moves: Moves,
    reserves: Map<(TopicId, u32), Reserve>,
    disks: BTreeMap<BrokerId, DiskId>,
    deleted: VecDeque<TopicId>,
}

#[derive(Archive, Serialize, Deserialize)]
struct StateV5 {
    base: StateV4,
    generations: BTreeMap<BrokerId, Vec<(DiskId, DiskGeneration)>>,
    sequences: BTreeMap<(BrokerId, u32), u64>,
    partitions: Map<(TopicId, u32), PartitionIntegrity>,
}

impl From<&MetaState> for StateV1 {
    fn from(state: &MetaState) -> Self {
        let image = ImageV1::from(&state.image);
        StateV1 { image }
    }
}

impl From<StateV1> for MetaState {
    fn from(stored: StateV1) -> Self {
        MetaState::of(stored.image.into())
    }
}

impl From<&MetaState> for StateV2 {
    fn from(state: &MetaState) -> Self {
        StateV2 {
            image: ImageV1::from(&state.image),
            moves: state.unpublished.moves.clone(),
        }
    }
}

impl From<StateV2> for MetaState {
    fn from(stored: StateV2) -> Self {
        let mut state = MetaState::of(stored.image.into());
        state.unpublished.moves = stored.moves;
        state
    }
}

impl<Image: for<'a> From<&'a MetadataImage>> From<&MetaState> for WithReserves<Image> {
    fn from(state: &MetaState) -> Self {
        let unpublished = state.unpublished.clone();
        WithReserves {
            image: Image::from(&state.image),
            moves: unpublished.moves,
            reserves: unpublished.reserves,
            disks: unpublished.disks,
            deleted: unpublished.deleted,
        }
    }
}

impl<Image: Into<MetadataImage>> From<WithReserves<Image>> for MetaState {
    fn from(stored: WithReserves<Image>) -> Self {
        let mut state = MetaState::of(stored.image.into());
        state.unpublished.moves = stored.moves;
        state.unpublished.reserves = stored.reserves;
        state.unpublished.disks = stored.disks;
        state.unpublished.deleted = stored.deleted;
        state
    }
}

impl From<&MetaState> for StateV5 {
    fn from(state: &MetaState) -> Self {
        let integrity = state.integrity.clone();
        StateV5 {
            base: state.into(),
            generations: integrity.generations,
            sequences: integrity.sequences,
            partitions: integrity.partitions,
        }
    }
}

impl From<StateV5> for MetaState {
    fn from(stored: StateV5) -> Self {
        let mut state = MetaState::from(stored.base);
        state.integrity.generations = stored.generations;
        state.integrity.sequences = stored.sequences;
        state.integrity.partitions = stored.partitions;
        state
    }
}

#[cfg(test)]
impl MetaState {
    /// A sample for the golden file.
    pub(crate) fn with_level_11_sections() -> Self {
        let key = (TopicId([7; 16]), 2);
        let end = control_api::replica_health::LogPosition {
            epoch: control_api::ids::LeaderEpoch(3),
            offset: 90,
        };
        let mut state = MetaState::default();
        state
            .integrity
            .final_logs
            .insert(key, super::integrity::FinalLog { start: 10, end });
        state.integrity.failed_disks.insert(BrokerId(4));
        state.unpublished.avoided.unfit.push(BrokerId(5));
        state.unpublished.avoided.loaded.push(BrokerId(6));
        state.unpublished.lost_racks.insert(key, 3);
        state
    }

    pub(crate) fn with_removed_broker(mut self, broker: BrokerId) -> Self {
        self.unpublished.removed_brokers.push_back(broker);
        self.unpublished.intact_since.insert(broker, 7);
        self
    }
}
