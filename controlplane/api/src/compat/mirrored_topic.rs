//! The cuts and rewinds of a mirrored topic are among its last epochs, under partition numbers with
//! a high bit set. A frozen topic has a first offset under such a number.

use crate::handover::Rewind;
use crate::ids::{LeaderEpoch, TopicId};
use crate::map::Map;
use crate::mirror::{LastEpoch, MirrorState, MirroredTopic, StopReason};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

const REWIND: u32 = 1 << 31;
const AWAITED_CUT: u32 = 1 << 30;
const CUT: u32 = 1 << 29;
const FROZEN_KEY: u32 = 1 << 31;

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
pub(crate) struct MirroredTopicV1 {
    mirror: String,
    source_id: TopicId,
    state: MirrorState,
    first_offsets: BTreeMap<u32, i64>,
    stopped: BTreeMap<u32, StopReason>,
    current_as_of_ms: i64,
    last_epochs: BTreeMap<u32, LastEpoch>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct TopicChangedV1 {
    topic: TopicId,
    record: Option<MirroredTopicV1>,
}

pub(crate) fn downgrade_all(topics: &Map<TopicId, MirroredTopic>) -> Map<TopicId, MirroredTopicV1> {
    topics.iter().map(|(id, it)| (*id, it.into())).collect()
}

pub(crate) fn upgrade_all(old: &Map<TopicId, MirroredTopicV1>) -> Map<TopicId, MirroredTopic> {
    old.iter()
        .map(|(id, it)| (*id, it.clone().into()))
        .collect()
}

impl From<(&TopicId, &Option<MirroredTopic>)> for TopicChangedV1 {
    fn from((topic, record): (&TopicId, &Option<MirroredTopic>)) -> Self {
        TopicChangedV1 {
            topic: *topic,
            record: record.as_ref().map(MirroredTopicV1::from),
        }
    }
}

impl From<TopicChangedV1> for (TopicId, Option<MirroredTopic>) {
    fn from(old: TopicChangedV1) -> Self {
        (old.topic, old.record.map(MirroredTopic::from))
    }
}

impl From<&MirroredTopic> for MirroredTopicV1 {
    fn from(topic: &MirroredTopic) -> Self {
        let mut first_offsets = topic.first_offsets.clone();
        if topic.is_frozen {
            first_offsets.insert(FROZEN_KEY, 0);
        }
        let entry = |end, epoch: LeaderEpoch| LastEpoch {
            end,
            source_epoch: epoch.0,
        };
        let mut last_epochs = topic.last_epochs.clone();
        for (number, cut) in &topic.cuts {
            last_epochs.insert(number | CUT, *cut);
        }
        for (number, epoch) in &topic.awaited_cuts {
            last_epochs.insert(number | AWAITED_CUT, entry(-1, *epoch));
        }
        for (number, rewind) in &topic.rewinds {
            last_epochs.insert(number | REWIND, entry(rewind.offset, rewind.epoch));
        }
        MirroredTopicV1 {
            mirror: topic.mirror.clone(),
            source_id: topic.source_id,
            state: topic.state,
            first_offsets,
            stopped: topic.stopped.clone(),
            current_as_of_ms: topic.current_as_of_ms,
            last_epochs,
        }
    }
}

impl From<MirroredTopicV1> for MirroredTopic {
    fn from(mut old: MirroredTopicV1) -> Self {
        let is_frozen = old.first_offsets.remove(&FROZEN_KEY).is_some();
        // From the highest bit down, because each call takes all keys from its flag on.
        let mut take = |flag: u32| {
            let entries = old.last_epochs.split_off(&flag).into_iter();
            entries.map(move |(key, entry)| (key & !flag, entry))
        };
        let rewinds = take(REWIND).map(|(number, entry)| {
            let rewind = Rewind {
                offset: entry.end,
                epoch: LeaderEpoch(entry.source_epoch),
            };
            (number, rewind)
        });
        let awaited = take(AWAITED_CUT).map(|(number, it)| (number, LeaderEpoch(it.source_epoch)));
        let cuts = take(CUT);
        MirroredTopic {
            mirror: old.mirror,
            source_id: old.source_id,
            state: old.state,
            first_offsets: old.first_offsets,
            stopped: old.stopped,
            current_as_of_ms: old.current_as_of_ms,
            last_epochs: old.last_epochs,
            awaited_cuts: awaited.collect(),
            cuts: cuts.collect(),
            rewinds: rewinds.collect(),
            is_frozen,
        }
    }
}
