//! The workload of compacted topics: their settings, and records with keys.
//!
//! The checks know a record by its value, which starts with a label: `producer:number:k7:` sets key 7, and `producer:number:t7:` deletes
//! it. A tombstone has no value, so every keyed record also carries its label in a header, along with its timestamp and length.

use control_api::message::ConfigResource;
use wire::{BatchBuilder, Compression};

use super::Cluster;
use super::by_id::Place;
use super::checks::table::Table;
use super::customer::Customer;
use super::workload::Work;
use crate::batches::{self, CODECS, Record};

const HEADER: &str = "original";
/// More than the key, the header and a codec's framing add to a record.
pub(super) const OVERHEAD_BYTES: usize = 120;
/// Producers use a window of this many keys, which moves on by one key every few records. Keys that it has left keep their last record.
const WINDOW_KEYS: u64 = 6;
const RECORDS_PER_KEY: u64 = 4;
/// Larger batches take the codecs too long in a build without optimization.
const COMPRESSED_BYTES_MAX: usize = 8_000;
const POLICIES: [&str; 3] = ["compact", "compact,delete", "delete"];

#[derive(Clone, Copy, Debug)]
pub struct Label {
    pub producer: i64,
    pub number: u64,
    pub key: u64,
    pub is_tombstone: bool,
}

impl Label {
    /// `None` for the value of a record without a key.
    pub fn parse(value: &[u8]) -> Option<Label> {
        let mut parts = value.split(|byte| *byte == b':');
        let mut part = || std::str::from_utf8(parts.next()?).ok();
        let (producer, number) = (part()?.parse().ok()?, part()?.parse().ok()?);
        let (kind, key) = part()?.split_at_checked(1)?;
        Some(Label {
            producer,
            number,
            key: key.parse().ok()?,
            is_tombstone: kind == "t",
        })
    }

    pub fn text(&self) -> String {
        let kind = if self.is_tombstone { 't' } else { 'k' };
        format!("{}:{}:{kind}{}:", self.producer, self.number, self.key)
    }

    fn header(&self, timestamp: i64, value_bytes: usize) -> Vec<u8> {
        format!("{}{timestamp}:{value_bytes}", self.text()).into_bytes()
    }
}

/// A key for a partition that has about `end` records, and whether to delete it.
pub(super) fn draw_key(customer: &Customer, end: i64) -> (u64, bool) {
    let first = end as u64 / RECORDS_PER_KEY;
    let key = match customer.draw(8) {
        0 => customer.draw(first + 1),
        _ => first + customer.draw(WINDOW_KEYS),
    };
    (key, customer.draw(3) == 0)
}

/// Adds the records that these values stand for, and finishes the batch. One small keyed batch in six is compressed.
pub fn build_batch(mut batch: BatchBuilder, now_ms: i64, values: &[Vec<u8>]) -> Vec<u8> {
    let mut codec = Compression::None;
    for (timestamp, value) in (now_ms..).zip(values) {
        let Some(label) = Label::parse(value) else {
            batch.record(now_ms, None, Some(value), &[]);
            continue;
        };
        let (key, header) = (label.key.to_string(), label.header(timestamp, value.len()));
        let value = Some(&value[..]).filter(|_| !label.is_tombstone);
        let headers = [(HEADER, Some(&header[..]))];
        batch.record(timestamp, Some(key.as_bytes()), value, &headers);
        let drawn = CODECS.get(1 + label.number as usize % 24);
        codec = drawn.copied().unwrap_or(Compression::None);
    }
    if batch.records().len() > COMPRESSED_BYTES_MAX {
        codec = Compression::None;
    }
    batches::build(&batch, codec)
}

/// The value by which the checks know a record. Panics if a keyed record is not what its header says.
pub fn value_of(record: &Record) -> Vec<u8> {
    let header = record.headers.iter().find(|(name, _)| name == HEADER);
    let Some((_, Some(header))) = header else {
        return record.value.clone().unwrap_or_default();
    };
    let label = Label::parse(header).unwrap();
    let text = label.text().into_bytes();
    let value = record.value.clone().unwrap_or_else(|| text.clone());
    let is_original = record.key == Some(label.key.to_string().into_bytes())
        && record.value.is_none() == label.is_tombstone
        && value.starts_with(&text)
        && *header == label.header(record.timestamp, value.len());
    assert!(is_original, "a record has changed: {record:?}");
    value
}

/// Settings under which a history of a few seconds has many passes, and removes tombstones.
pub(super) fn draw_topic_configs(customer: &Customer) -> Vec<(&'static str, &'static str)> {
    let one_of = |values: &[&'static str]| values[customer.draw(values.len() as u64) as usize];
    let mut configs = vec![
        ("cleanup.policy", POLICIES[customer.draw(5) as usize / 2]),
        ("delete.retention.ms", one_of(&["0", "100", "1000"])),
        ("min.cleanable.dirty.ratio", one_of(&["0", "0.1", "0.5"])),
    ];
    if customer.draw(4) == 0 {
        configs.push(("min.compaction.lag.ms", "300"));
    }
    if customer.draw(3) == 0 {
        configs.push(("max.compaction.lag.ms", "1000"));
    }
    configs
}

/// The cleaners look for work often. Some have a key map of a few slots, and some are so slow that faults hit them during a pass.
pub fn configure_cleaners(cluster: &Cluster) {
    let backoff_ms = ["20", "100", "500"][cluster.draw(3) as usize];
    let mut configs = vec![("log.cleaner.backoff.ms", backoff_ms)];
    let map_bytes = ["400", "1600", "100000", "100000"][cluster.draw(4) as usize];
    configs.push(("log.cleaner.dedupe.buffer.size", map_bytes));
    if cluster.draw(3) == 0 {
        configs.push(("log.cleaner.io.max.bytes.per.second", "1000000"));
    }
    cluster.set_configs(ConfigResource::Broker(None), &configs);
}

pub(super) fn change_policy(cluster: &Cluster, work: &Work, place: &Place) {
    let policy = POLICIES[cluster.draw(3) as usize];
    set_policy(cluster, work, place, policy);
}

/// For the whole topic. Does nothing if its records have no keys.
pub(super) fn set_policy(cluster: &Cluster, work: &Work, place: &Place, policy: &str) {
    if !work.records.is_keyed(place) {
        return;
    }
    let places = work.records.places();
    for other in places.iter().filter(|other| other.id == place.id) {
        let note = |table: &mut Table| table.note_policy(policy);
        work.records.table(other, note);
    }
    let topic = ConfigResource::Topic(place.id);
    cluster.set_configs(topic, &[("cleanup.policy", policy)]);
}
