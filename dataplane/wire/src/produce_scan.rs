//! Finds the batches of a Produce request while the rest of it is still on its way.

use crate::field::{Field, Form, read_count};
use crate::schema::read_tags;
use crate::{ApiKey, Reader, RequestHeader, Uuid};

/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 13;

/// A topic as the request names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScannedTopic {
    Name(String),
    Id(Uuid),
}

/// Stands at the first byte of a partition's records. It validates nothing.
#[derive(Debug)]
pub struct ProduceScan {
    pub topic: ScannedTopic,
    pub partition: i32,
    pub records_bytes: usize,
    form: Form,
    partitions_left: usize,
    topics_left: usize,
}

impl ProduceScan {
    /// Reads a request from its header to its first records. `None` if it is anything else, or if
    /// the reader ends before.
    pub fn first(reader: &mut Reader<'_>) -> Option<ProduceScan> {
        let header = RequestHeader::decode(reader).ok()?;
        let api = ApiKey::from_i16(header.api_key).filter(|it| *it == ApiKey::Produce)?;
        let form = api.form(header.api_version)?;
        let _transactional_id: Option<&str> = Field::read(reader, form).ok()?;
        let _acks = reader.read_i16().ok()?;
        let _timeout_ms = reader.read_i32().ok()?;
        let topics = read_count(reader, form).ok()??;
        Self::read_topic(reader, form, topics)
    }

    /// Reads from the end of these records to the next ones.
    pub fn next(self, reader: &mut Reader<'_>) -> Option<ProduceScan> {
        skip_tags(reader, self.form)?;
        if self.partitions_left > 0 {
            return self.read_partition(reader);
        }
        skip_tags(reader, self.form)?;
        Self::read_topic(reader, self.form, self.topics_left)
    }

    fn read_topic(reader: &mut Reader<'_>, form: Form, topics_left: usize) -> Option<ProduceScan> {
        let topic = if form.version >= TOPIC_ID_VERSION {
            ScannedTopic::Id(Field::read(reader, form).ok()?)
        } else {
            let name: &str = Field::read(reader, form).ok()?;
            ScannedTopic::Name(name.to_owned())
        };
        let before_partitions = ProduceScan {
            topic,
            partition: 0,
            records_bytes: 0,
            form,
            partitions_left: read_count(reader, form).ok()??,
            topics_left: topics_left.checked_sub(1)?,
        };
        before_partitions.read_partition(reader)
    }

    fn read_partition(self, reader: &mut Reader<'_>) -> Option<ProduceScan> {
        Some(ProduceScan {
            partition: reader.read_i32().ok()?,
            records_bytes: read_count(reader, self.form).ok()??,
            partitions_left: self.partitions_left.checked_sub(1)?,
            ..self
        })
    }
}

fn skip_tags(reader: &mut Reader<'_>, form: Form) -> Option<()> {
    if form.flexible {
        read_tags(reader, |_, _| Ok(false)).ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
    use crate::{Array, Records, Writer};

    fn request(version: i16) -> Vec<u8> {
        let partition = |index: i32| PartitionProduceData {
            index,
            records: Some(Records::from_slice(&[7; 400][..100 * index as usize])),
        };
        let first = [partition(1), partition(2)];
        let second = [partition(3)];
        let topics = [("a", 1, &first[..]), ("b", 2, &second[..])];
        let topics = topics.map(|(name, id, partitions)| TopicProduceData {
            name,
            topic_id: Uuid([id; 16]),
            partition_data: Array::from(partitions),
        });
        let header = RequestHeader {
            api_key: ApiKey::Produce as i16,
            api_version: version,
            correlation_id: 1,
            client_id: Some("client"),
        };
        let request = ProduceRequest {
            transactional_id: Some("id"),
            topic_data: Array::from(&topics),
            ..Default::default()
        };
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        header.encode(&mut writer).unwrap();
        request.encode(&mut writer, version).unwrap();
        bytes
    }

    fn scan_all(bytes: &[u8]) -> Vec<(ScannedTopic, i32)> {
        let mut reader = Reader::new(bytes);
        let mut found = Vec::new();
        let mut next = ProduceScan::first(&mut reader);
        while let Some(scan) = next
            && let Ok(records) = reader.read_bytes(scan.records_bytes)
        {
            assert_eq!(records, vec![7; 100 * scan.partition as usize]);
            found.push((scan.topic.clone(), scan.partition));
            next = scan.next(&mut reader);
        }
        found
    }

    #[test]
    fn it_finds_the_batches_that_have_arrived_in_every_version() {
        for version in 3..=TOPIC_ID_VERSION {
            let topic = |name: &str, id| {
                if version == TOPIC_ID_VERSION {
                    ScannedTopic::Id(Uuid([id; 16]))
                } else {
                    ScannedTopic::Name(name.into())
                }
            };
            let all = [(topic("a", 1), 1), (topic("a", 1), 2), (topic("b", 2), 3)];
            let bytes = request(version);
            assert_eq!(scan_all(&bytes), all);
            for end in 0..bytes.len() {
                assert!(all.starts_with(&scan_all(&bytes[..end])));
            }
        }
    }
}
