//! Finds the records for which a topic has refused a batch, so that its producer can send the
//! others again (KIP-467).

use crate::io::ClockReading;
use crate::log::record_stream::{RecordInfo, RecordStream, SchemaHeaders};
use crate::task::pace::Pace;
use config_tables::topic_config::{TimestampType, TopicConfig};
use std::ops::RangeInclusive;
use std::rc::Rc;
use wire::schema_id::{self, SchemaId};
use wire::{BatchHeader, ErrorCode, NO_TIMESTAMP};

/// The most records that one response names. It is librdkafka's `batch.num.messages`.
pub const NAMED_RECORDS_MAX: usize = 10_000;

/// What a topic requires of each record.
#[derive(Clone)]
pub(crate) struct RecordRules {
    needs_key: bool,
    /// `None` if the leader sets the timestamps.
    timestamps: Option<RangeInclusive<i64>>,
    pub(crate) schema_ids: AllowedIds,
}

/// Sorted schema ids. Each is `None` if that part of a record is not checked.
#[derive(Clone, Default)]
pub struct AllowedIds {
    pub key: Option<Rc<[SchemaId]>>,
    pub value: Option<Rc<[SchemaId]>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    NoKey,
    Timestamp {
        found: i64,
        min: i64,
        max: i64,
    },
    /// Only the leader may mark a batch as LogAppendTime.
    TimestampType,
    /// `id` is `None` if the key or the value has none.
    SchemaId {
        is_key: bool,
        id: Option<SchemaId>,
    },
}

pub struct BadRecord {
    pub index: i32,
    pub fault: Fault,
}

#[derive(Default)]
pub struct BadRecords {
    /// All or none of them, because clients take a record that is not named for valid.
    pub named: Vec<BadRecord>,
    count: usize,
    has_bad_timestamp: bool,
    pub has_bad_schema_id: bool,
}

/// `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms` (KIP-937).
#[inline]
pub(crate) fn allowed_timestamps(config: &TopicConfig, clock: ClockReading) -> RangeInclusive<i64> {
    let min = clock
        .earliest_ms
        .saturating_sub_unsigned(config.message_timestamp_before_max_ms);
    min..=clock
        .latest_ms
        .saturating_add_unsigned(config.message_timestamp_after_max_ms)
}

impl RecordRules {
    pub(crate) fn of(config: &TopicConfig, clock: ClockReading) -> Self {
        RecordRules {
            needs_key: config.compaction.is_some(),
            timestamps: (config.message_timestamp_type == TimestampType::CreateTime)
                .then(|| allowed_timestamps(config, clock)),
            schema_ids: AllowedIds::default(),
        }
    }

    /// The batch must be well-formed.
    pub(crate) async fn find(&self, header: &BatchHeader, payload: &[u8]) -> BadRecords {
        let mut found = BadRecords::default();
        let mut pace = Pace::default();
        let Ok(mut records) = RecordStream::new(header, payload) else {
            return found;
        };
        for index in 0..header.records_count {
            pace.step().await;
            let mut key_prefix = [0; 5];
            let mut key_bytes = 0;
            let on_key = |piece: &[u8]| {
                let free = key_prefix.iter_mut().skip(key_bytes);
                free.zip(piece).for_each(|(to, from)| *to = *from);
                key_bytes += piece.len();
            };
            let mut headers = SchemaHeaders::default();
            let wanted = Some(&mut headers).filter(|_| self.schema_ids.is_checked());
            let Ok(Some(record)) = records.next_with_headers(on_key, wanted).await else {
                return BadRecords::default();
            };
            let key_prefix = (key_bytes >= key_prefix.len()).then_some(key_prefix);
            let fault = self.fault_of(header, &record);
            let of_schema = || self.schema_ids.fault_of(&record, key_prefix, headers);
            if let Some(fault) = fault.or_else(of_schema) {
                found.add(BadRecord { index, fault });
            }
        }
        found
    }

    fn fault_of(&self, header: &BatchHeader, record: &RecordInfo) -> Option<Fault> {
        if self.needs_key && !record.has_key {
            return Some(Fault::NoKey);
        }
        match &self.timestamps {
            Some(allowed) if record.timestamp != NO_TIMESTAMP => {
                (!allowed.contains(&record.timestamp)).then(|| Fault::Timestamp {
                    found: record.timestamp,
                    min: *allowed.start(),
                    max: *allowed.end(),
                })
            }
            Some(_) | None => {
                let claimed = header.attributes.timestamp_type();
                (claimed == wire::TimestampType::LogAppendTime).then_some(Fault::TimestampType)
            }
        }
    }
}

impl AllowedIds {
    fn is_checked(&self) -> bool {
        self.key.is_some() || self.value.is_some()
    }

    /// A null key or value has no schema, and is allowed. A header comes before a prefix, as in
    /// the deserializers.
    fn fault_of(
        &self,
        record: &RecordInfo,
        key_prefix: Option<[u8; 5]>,
        headers: SchemaHeaders,
    ) -> Option<Fault> {
        let fault = |allowed: &Option<Rc<[SchemaId]>>, prefix: Option<[u8; 5]>, is_key: bool| {
            let allowed = allowed.as_ref()?;
            let of_prefix = || schema_id::read(&prefix?).map(SchemaId::Id);
            let id = headers[usize::from(!is_key)].unwrap_or_else(of_prefix);
            let is_allowed = id.is_some_and(|it| allowed.binary_search(&it).is_ok());
            (!is_allowed).then_some(Fault::SchemaId { is_key, id })
        };
        let of_key = fault(&self.key, key_prefix, true).filter(|_| record.has_key);
        of_key.or(fault(&self.value, record.value_prefix, false).filter(|_| !record.is_tombstone))
    }
}

impl BadRecords {
    /// As in Kafka, one bad timestamp decides the error of the batch.
    pub fn error(&self) -> Option<ErrorCode> {
        (self.count > 0).then_some(match self.has_bad_timestamp {
            true => ErrorCode::InvalidTimestamp,
            false => ErrorCode::InvalidRecord,
        })
    }

    fn add(&mut self, record: BadRecord) {
        self.count += 1;
        self.has_bad_timestamp |=
            matches!(record.fault, Fault::Timestamp { .. } | Fault::TimestampType);
        self.has_bad_schema_id |= matches!(record.fault, Fault::SchemaId { .. });
        match self.count <= NAMED_RECORDS_MAX {
            true => self.named.push(record),
            false => self.named = Vec::new(),
        }
    }
}
