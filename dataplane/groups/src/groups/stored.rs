//! A group's generation as the control plane keeps it, and back.

use crate::messages::group::{Generation, GenerationMember, Name};
use control_api::groups::parts::{GenerationAmendment, PART_BYTES_MAX};
use control_api::groups::{GroupAction, StoredGeneration, StoredMember};
use std::collections::VecDeque;

pub fn to_store(generation: Generation, timestamp_ms: i64) -> StoredGeneration {
    let text = |name: Option<Name>| name.map(|name| name.to_string());
    let members = generation.members.into_iter();
    let members = members.map(|member| StoredMember {
        id: member.member_id.to_string(),
        instance_id: text(member.instance_id),
        client_id: member.client_id,
        client_host: member.client_host,
        session_ms: member.session_ms,
        rebalance_ms: member.rebalance_ms,
        metadata: member.metadata,
        assignment: member.assignment,
    });
    StoredGeneration {
        number: generation.number,
        protocol_type: text(generation.protocol_type),
        protocol: text(generation.protocol),
        leader: text(generation.leader),
        members: members.collect(),
        timestamp_ms,
    }
}

/// The actions that store a generation. `only` is the one member that differs from the stored generation, if the
/// others are the same.
pub fn parts(mut generation: StoredGeneration, only: Option<&str>) -> VecDeque<GroupAction> {
    if generation.bytes() <= PART_BYTES_MAX {
        return VecDeque::from([GroupAction::Complete(generation)]);
    }
    let (number, leader) = (generation.number, generation.leader.take());
    let mut portions = portions(std::mem::take(&mut generation.members), only);
    let last = portions.pop_back().unwrap_or_default();
    let mut parts = VecDeque::new();
    if only.is_none() {
        generation.members = portions.pop_front().unwrap_or_default();
        parts.push_back(GroupAction::Complete(generation));
    }
    let amendments = portions.into_iter().map(|members| (members, None));
    for (members, leader) in amendments.chain([(last, leader)]) {
        let amendment = GenerationAmendment {
            number,
            leader,
            members,
        };
        parts.push_back(GroupAction::AmendGeneration(Box::new(amendment)));
    }
    parts
}

fn portions(members: Vec<StoredMember>, only: Option<&str>) -> VecDeque<Vec<StoredMember>> {
    let mut portions: VecDeque<Vec<StoredMember>> = VecDeque::new();
    let mut room = 0;
    for member in members
        .into_iter()
        .filter(|member| only.is_none_or(|id| member.id == id))
    {
        let bytes = member.bytes();
        match portions.back_mut().filter(|_| bytes <= room) {
            Some(portion) => portion.push(member),
            None => {
                portions.push_back(vec![member]);
                room = PART_BYTES_MAX;
            }
        }
        room = room.saturating_sub(bytes);
    }
    portions
}

pub fn from_store(stored: StoredGeneration) -> Generation {
    let name = |text: Option<String>| text.map(Name::from);
    let members = stored.members.into_iter();
    let members = members.map(|member| GenerationMember {
        member_id: Name::from(member.id),
        instance_id: name(member.instance_id),
        client_id: member.client_id,
        client_host: member.client_host,
        session_ms: member.session_ms,
        rebalance_ms: member.rebalance_ms,
        metadata: member.metadata,
        assignment: member.assignment,
    });
    Generation {
        number: stored.number,
        protocol_type: name(stored.protocol_type),
        protocol: name(stored.protocol),
        leader: name(stored.leader),
        members: members.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::group::Opaque;

    #[test]
    fn a_generation_comes_back_as_it_was() {
        let member = GenerationMember {
            member_id: Name::from("m"),
            instance_id: Some(Name::from("i")),
            client_id: "client".into(),
            client_host: "/host".into(),
            session_ms: 1,
            rebalance_ms: 2,
            metadata: Opaque::from(&b"topics"[..]),
            assignment: Opaque::from(&b"partitions"[..]),
        };
        let generation = Generation {
            number: 7,
            protocol_type: Some(Name::from("consumer")),
            protocol: Some(Name::from("range")),
            leader: Some(Name::from("m")),
            members: vec![member],
        };
        assert_eq!(from_store(to_store(generation.clone(), 5)), generation);
    }
}
