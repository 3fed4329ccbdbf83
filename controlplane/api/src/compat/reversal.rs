//! A step of a reversal is a new mirrored topic with the id of the existing one. Its first offsets
//! have the step, partly under keys that no partition has.

use crate::handover::{Reversal, ReversalStep, RewindPoint};
use crate::message::{NewTopic, Request};
use crate::mirror::NewMirroredTopic;
use std::collections::BTreeMap;

const MARKER_KEY: u32 = u32::MAX;
/// With a partition's number, it is the key of the source epoch and of `drops_records`.
const FLAGS_KEY: u32 = 1 << 29;

pub fn downgrade(reversal: &Reversal) -> NewMirroredTopic {
    let mut first_offsets = BTreeMap::from([(MARKER_KEY, 0)]);
    if let ReversalStep::Rewind(points) = &reversal.step {
        for (number, point) in (0..).zip(points) {
            first_offsets.insert(number, point.offset);
            let flags = i64::from(point.source_epoch) << 1 | i64::from(point.drops_records);
            first_offsets.insert(number | FLAGS_KEY, flags);
        }
    }
    NewMirroredTopic {
        topic: NewTopic {
            name: reversal.topic_name.clone(),
            id: reversal.topic,
            partitions: reversal.partitions.cast_signed(),
            replication_factor: -1,
            assignment: Vec::new(),
            configs: BTreeMap::new(),
        },
        source_id: reversal.source_id,
        first_offsets,
        created_ms: reversal.current_as_of_ms,
    }
}

/// `None` for an ordinary new topic. At level 10 the keys have no such meaning.
pub fn upgrade(new: &NewMirroredTopic) -> Option<Reversal> {
    let offsets = &new.first_offsets;
    offsets.get(&MARKER_KEY)?;
    let points = offsets.range(..FLAGS_KEY).map(|(number, offset)| {
        let flags = offsets.get(&(number | FLAGS_KEY)).copied().unwrap_or(-1);
        RewindPoint {
            offset: *offset,
            source_epoch: (flags >> 1) as i32,
            drops_records: flags & 1 == 1,
        }
    });
    let points = Vec::from_iter(points);
    let step = if points.is_empty() {
        ReversalStep::Freeze
    } else {
        ReversalStep::Rewind(points)
    };
    Some(Reversal {
        topic: new.topic.id,
        topic_name: new.topic.name.clone(),
        partitions: new.topic.partitions.cast_unsigned(),
        source_id: new.source_id,
        current_as_of_ms: new.created_ms,
        step,
    })
}

pub(super) fn downgrade_request(name: &str, reversal: &Reversal) -> Request {
    Request::AddMirroredTopics {
        name: name.to_owned(),
        topics: vec![downgrade(reversal)],
    }
}

/// A step is always alone in its call.
pub(super) fn upgrade_request(name: &str, topics: &[NewMirroredTopic]) -> Option<Request> {
    let [new] = topics else {
        return None;
    };
    Some(Request::ReverseTopic {
        reversal: upgrade(new)?,
        name: name.to_owned(),
    })
}
