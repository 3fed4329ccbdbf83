//! What members of type `consumer` say to each other, as far as a coordinator reads it: the topics that they subscribe to and what they still
//! read (`ConsumerProtocolSubscription` in Kafka's schemas), and what they are assigned (`ConsumerProtocolAssignment`).

use std::collections::BTreeSet;

use control_api::image::MetadataImage;
use wire::{DecodeError, Reader};

use crate::messages::consumer_group::Partitions;

/// The type of groups whose members say so.
pub const CONSUMER: &str = "consumer";

/// The first versions of a subscription that have more than topics.
const OWNED_VERSION: i16 = 1;
const RACK_VERSION: i16 = 3;

/// Of an assignment. All versions there are have the same fields.
const ASSIGNMENT_VERSION_MAX: i16 = 3;

/// How a length says that nothing follows.
const ABSENT: i32 = -1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub(crate) topics: BTreeSet<String>,
    /// What the member has not given up, by topic.
    pub(crate) owned: Vec<(String, Vec<i32>)>,
    pub(crate) rack: Option<String>,
}

/// The topics that a member subscribes to. `None` if it is something else that it says.
pub fn topics(metadata: &[u8]) -> Option<BTreeSet<String>> {
    read_topics(&mut Reader::new(metadata))
        .ok()
        .flatten()
        .map(|(_, topics)| topics)
}

/// All that a member says. Some clients call theirs of a later version than it is, so what is missing behind the topics is nothing.
pub fn subscription(metadata: &[u8]) -> Option<Subscription> {
    let mut reader = Reader::new(metadata);
    let (version, topics) = read_topics(&mut reader).ok().flatten()?;
    let mut said = Subscription {
        topics,
        ..Subscription::default()
    };
    let more = read_more(&mut reader, version, &mut said);
    if more.is_err() {
        said.rack = None;
    }
    Some(said)
}

fn read_topics(reader: &mut Reader<'_>) -> Result<Option<(i16, BTreeSet<String>)>, DecodeError> {
    let version = reader.read_i16()?;
    let mut topics = BTreeSet::new();
    // Nothing is kept for a count that claims more than there is: each name is read first.
    for _ in 0..reader.read_i32()? {
        match read_name(reader)? {
            Some(name) => topics.insert(name),
            None => return Ok(None),
        };
    }
    Ok(Some((version, topics)))
}

fn read_more(
    reader: &mut Reader<'_>,
    version: i16,
    said: &mut Subscription,
) -> Result<(), DecodeError> {
    // What the member's assignor says to others of its kind.
    let length = reader.read_i32()?;
    reader.skip(usize::try_from(length).unwrap_or(0))?;
    if version >= OWNED_VERSION {
        said.owned = read_partitions(reader)?;
    }
    if version >= RACK_VERSION {
        let _generation = reader.read_i32()?;
        said.rack = read_name(reader)?;
    }
    Ok(())
}

/// `None` where there is no name, or none that could be one.
fn read_name(reader: &mut Reader<'_>) -> Result<Option<String>, DecodeError> {
    let Ok(bytes) = usize::try_from(reader.read_i16()?) else {
        return Ok(None);
    };
    let name = std::str::from_utf8(reader.read_bytes(bytes)?);
    Ok(name.ok().map(str::to_owned))
}

fn read_partitions(reader: &mut Reader<'_>) -> Result<Vec<(String, Vec<i32>)>, DecodeError> {
    let mut topics = Vec::new();
    for _ in 0..reader.read_i32()? {
        let name = read_name(reader)?;
        let mut partitions = Vec::new();
        for _ in 0..reader.read_i32()? {
            partitions.push(reader.read_i32()?);
        }
        topics.extend(name.map(|name| (name, partitions)));
    }
    Ok(topics)
}

/// What a member was assigned by another one. `None` if that is malformed or has user data, which only a custom assignor understands.
/// librdkafka's `cooperative-sticky` assignor sends user data that its members do not need.
pub(crate) fn assignment(bytes: &[u8], assignor: Option<&str>) -> Option<Vec<(String, Vec<i32>)>> {
    if bytes.is_empty() {
        return Some(Vec::new());
    }
    let mut reader = Reader::new(bytes);
    let version = reader.read_i16().ok()?;
    let partitions = read_partitions(&mut reader).ok()?;
    let user_data_bytes = reader.read_i32().ok()?;
    let is_custom = user_data_bytes > 0 && assignor != Some("cooperative-sticky");
    (version >= 0 && !is_custom).then_some(partitions)
}

/// For a member that expects another one to have made it.
pub(crate) fn encode_assignment(
    version: i16,
    partitions: &Partitions,
    image: &MetadataImage,
) -> Vec<u8> {
    let mut topics: Vec<(&str, Vec<u32>)> = Vec::new();
    let mut last = None;
    // In the order of topics, of which one that was deleted a moment ago has no name any more.
    for (topic, partition) in partitions {
        let Some(record) = image.topics.get(topic) else {
            continue;
        };
        if last.replace(topic) != Some(topic) {
            topics.push((&record.name, Vec::new()));
        }
        topics
            .last_mut()
            .into_iter()
            .for_each(|(_, numbers)| numbers.push(*partition));
    }
    let mut bytes = version
        .clamp(0, ASSIGNMENT_VERSION_MAX)
        .to_be_bytes()
        .to_vec();
    let count = |length: usize| u32::try_from(length).unwrap_or_default().to_be_bytes();
    bytes.extend(count(topics.len()));
    for (name, numbers) in topics {
        let length = u16::try_from(name.len()).unwrap_or_default();
        bytes.extend(length.to_be_bytes());
        bytes.extend(name.as_bytes());
        bytes.extend(count(numbers.len()));
        bytes.extend(numbers.into_iter().flat_map(u32::to_be_bytes));
    }
    bytes.extend(ABSENT.to_be_bytes());
    bytes
}

/// The partitions that are meant, of topics that there are.
pub(crate) fn known(named: &[(String, Vec<i32>)], image: &MetadataImage) -> Partitions {
    let topics = named
        .iter()
        .filter_map(|(name, numbers)| Some((image.topic(name)?, numbers)));
    let partitions = topics.flat_map(|(topic, numbers)| {
        let numbers = numbers
            .iter()
            .filter_map(|number| u32::try_from(*number).ok());
        numbers
            .filter(|number| (*number as usize) < topic.partitions.len())
            .map(|number| (topic.id, number))
    });
    partitions.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_read_whatever_follows_them_and_garbage_is_none() {
        let said = b"\x00\x03\x00\x00\x00\x02\x00\x01b\x00\x02aa\xff\xff\xff\xff more";
        let found = topics(said).map(|found| found.into_iter().collect::<Vec<_>>());
        assert_eq!(found, Some(vec!["aa".to_owned(), "b".to_owned()]));
        for end in 0..13 {
            assert_eq!(topics(&said[..end]), None, "{end}");
        }
        assert_eq!(topics(b"\x00\x00\x7f\xff\xff\xff\xff\xff"), None);
        assert_eq!(topics(b"\x00\x00\x00\x00\x00\x00"), Some(BTreeSet::new()));
    }

    #[test]
    fn what_a_member_still_reads_is_read_from_the_version_on_that_has_it() {
        let topics = b"\x00\x00\x00\x01\x00\x01a";
        let owned = b"\x00\x00\x00\x02..\x00\x00\x00\x01\x00\x01a\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x05";
        let rack = b"\x00\x00\x00\x07\x00\x02r1";
        let of = |version: u8| {
            let said = [&[0, version], &topics[..], &owned[..], &rack[..]].concat();
            subscription(&said).unwrap_or_default()
        };
        assert_eq!(of(0).owned, []);
        assert_eq!(of(1).owned, [("a".to_owned(), vec![0, 5])]);
        assert_eq!((of(1).rack, of(3).rack), (None, Some("r1".to_owned())));
        // sarama has said so: version 1, and nothing behind the topics.
        let short = subscription(&[&[0, 1], &topics[..]].concat()).unwrap_or_default();
        assert_eq!((short.topics.len(), short.owned.len()), (1, 0));
    }
}
