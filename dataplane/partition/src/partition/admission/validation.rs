//! What must hold of a producer's batch before it is appended, in Kafka's order: exactly one, from offset 0, not too large, whole,
//! its records sound, keyed if the topic is compacted, and of this time.

use crate::io::ClockReading;
use crate::log::limits::BATCH_BYTES_MAX;
use crate::partition::admission::bad_records::allowed_timestamps;
use crate::partition::admission::compressed_records::Inspector;
use crate::partition::admission::tickets::Ticket;
use crate::partition::admission::verdict::Verdict;
use config_tables::topic_config::{TimestampType, TopicConfig};
use wire::{Batch, ErrorCode, NO_TIMESTAMP, RecordTimes, Records};

/// What the checks found, apart from the batch itself: enough for the shard that appends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validated {
    /// The largest timestamp of the records, whatever the header claims.
    pub max_timestamp: i64,
    /// A setting of the topic forbids the batch. One that was appended before, when it was allowed, is acknowledged again all the
    /// same: its producer never heard of that.
    pub refusal: Option<ErrorCode>,
    /// For a transactional batch. The Produce handler sets it, or a refusal in its place.
    pub ticket: Ticket,
    /// It may wait for `replica.linger.ms`. The Produce handler sets it.
    pub may_wait: bool,
}

/// The batch's records are too large to decompress without yielding.
pub(crate) struct TakesLong;

/// Checks the one batch in `records`, which `batch` is, and gives it the time of its records. `times` keeps what was found out about
/// those, so that a request which is begun again need not find it out again.
pub(crate) fn check(
    inspector: &Inspector,
    config: &TopicConfig,
    clock: ClockReading,
    records: &Records<'_>,
    batch: &mut Batch<'_>,
    times: &mut Option<Result<RecordTimes, ErrorCode>>,
) -> Result<Validated, Verdict<TakesLong>> {
    if batch.header.base_offset != 0 {
        return Err(ErrorCode::InvalidRecord.into());
    }
    let size_refusal = check_size(config, batch).err();
    let may_be_repeated = batch.header.producer_id >= 0 && batch.bytes.len() <= BATCH_BYTES_MAX;
    if let Some(code) = size_refusal
        && !may_be_repeated
    {
        return Err(code.into());
    }
    if batch.bytes.len() != records.len() {
        return Err(ErrorCode::InvalidRecord.into());
    }
    let known = match times {
        Some(known) => *known,
        None => look(inspector, batch)?,
    };
    *times = Some(known);
    let known = known?;
    batch.set_times(&known);
    let refusal = match size_refusal {
        None if is_record_too_large(config, batch, &known) => Some(ErrorCode::InvalidRecord),
        None if config.compaction.is_some() && known.has_null_key() => {
            Some(ErrorCode::InvalidRecord)
        }
        None => check_times(clock, config, batch, &known).err(),
        refusal => refusal,
    };
    match refusal {
        Some(code) if !may_be_repeated => Err(code.into()),
        refusal => Ok(Validated {
            max_timestamp: batch.max_timestamp,
            refusal,
            ticket: Ticket::None,
            may_wait: false,
        }),
    }
}

/// The largest batch that the topic accepts.
pub fn batch_bytes_max(config: &TopicConfig) -> usize {
    (config.max_message_bytes as usize).min(config.segment_bytes as usize)
}

/// How far a writer may fill a batch. Compression can enlarge it a little.
pub fn batch_fill_bytes(config: &TopicConfig) -> usize {
    let bytes_max = batch_bytes_max(config);
    bytes_max.saturating_sub(bytes_max / 64 + 64)
}

fn check_size(config: &TopicConfig, batch: &Batch<'_>) -> Result<(), ErrorCode> {
    if batch.bytes.len() > config.max_message_bytes as usize {
        return Err(ErrorCode::MessageTooLarge);
    }
    if batch.bytes.len() > config.segment_bytes as usize {
        return Err(ErrorCode::RecordListTooLarge);
    }
    Ok(())
}

/// `max.decompressed.message.bytes`, which applies to each record of a compressed batch.
fn is_record_too_large(config: &TopicConfig, batch: &Batch<'_>, records: &RecordTimes) -> bool {
    records.largest_body() > config.max_decompressed_message_bytes
        && !matches!(
            batch.header.attributes.compression(),
            Ok(wire::Compression::None)
        )
}

fn look(
    inspector: &Inspector,
    batch: &Batch<'_>,
) -> Result<Result<RecordTimes, ErrorCode>, Verdict<TakesLong>> {
    match batch.validate() {
        Ok(Some(times)) => Ok(Ok(times)),
        Ok(None) => inspector.at_once(batch).ok_or(Verdict::Wait(TakesLong)),
        Err(error) => Ok(Err(error.code())),
    }
}

/// `message.timestamp.type`, and `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms` (KIP-937) for every record
/// that has a time. The bit that says who set the times is the leader's: it is refused where the leader does set them; elsewhere
/// Kafka takes the header's max timestamp for every record's time, and what is stored has no such bit.
fn check_times(
    clock: ClockReading,
    config: &TopicConfig,
    batch: &Batch<'_>,
    times: &RecordTimes,
) -> Result<(), ErrorCode> {
    let claims_append_time =
        batch.header.attributes.timestamp_type() == wire::TimestampType::LogAppendTime;
    if config.message_timestamp_type == TimestampType::LogAppendTime {
        return match claims_append_time {
            true => Err(ErrorCode::InvalidTimestamp),
            false => Ok(()),
        };
    }
    let allowed = allowed_timestamps(config, clock);
    let claimed = batch.header.max_timestamp;
    let claim_holds = !claims_append_time || claimed != NO_TIMESTAMP && allowed.contains(&claimed);
    if !claim_holds || !times.lie_within(*allowed.start(), *allowed.end()) {
        return Err(ErrorCode::InvalidTimestamp);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{BatchAttributes, BatchBuilder};

    const NOW_MS: i64 = 1_700_000_000_000;
    const HOUR_MS: i64 = 3_600_000;
    const APPEND_TIME: BatchAttributes = BatchAttributes(8);

    fn validated(config: &TopicConfig, bytes: &[u8]) -> Result<Validated, ErrorCode> {
        let records = Records::from_slice(bytes);
        let mut batch = Batch::first(&records).map_err(|error| error.code())?;
        let inspector = Inspector::default();
        let clock = ClockReading::exact(NOW_MS);
        match check(&inspector, config, clock, &records, &mut batch, &mut None) {
            Ok(validated) => Ok(validated),
            Err(Verdict::Refuse(code)) => Err(code),
            Err(Verdict::Wait(TakesLong)) => panic!("nothing here is long"),
        }
    }

    /// A batch whose header says `claimed` and whose records have these times.
    fn batch(builder: &mut BatchBuilder, times: &[i64], claimed: i64) -> Vec<u8> {
        for time in times {
            builder.record(*time, None, Some(b"value"), &[]);
        }
        builder.claim_max_timestamp(claimed).build()
    }

    /// Changes a field and makes the CRC fit.
    fn sealed(mut bytes: Vec<u8>, position: usize, field: &[u8]) -> Vec<u8> {
        bytes[position..position + field.len()].copy_from_slice(field);
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    fn accepted(max_timestamp: i64) -> Result<Validated, ErrorCode> {
        Ok(Validated {
            max_timestamp,
            refusal: None,
            ticket: Ticket::None,
            may_wait: false,
        })
    }

    #[test]
    fn the_max_timestamp_is_that_of_the_records() {
        let config = TopicConfig::default();
        for claimed in [
            -1,
            0,
            NOW_MS - HOUR_MS,
            NOW_MS,
            NOW_MS + 100 * HOUR_MS,
            i64::MAX,
        ] {
            let bytes = batch(
                &mut BatchBuilder::new(NOW_MS),
                &[NOW_MS, NOW_MS + 5, -1, NOW_MS - 9],
                claimed,
            );
            assert_eq!(
                validated(&config, &bytes),
                accepted(NOW_MS + 5),
                "{claimed}"
            );
        }
        let bytes = batch(&mut BatchBuilder::new(-1), &[-1, -1], NOW_MS);
        assert_eq!(validated(&config, &bytes), accepted(-1));
    }

    #[test]
    fn every_record_is_held_against_the_bounds() {
        let mut config = TopicConfig::default();
        let of = |times: &[i64]| batch(&mut BatchBuilder::new(NOW_MS), times, NOW_MS);
        let refused = Err(ErrorCode::InvalidTimestamp);
        assert_eq!(validated(&config, &of(&[NOW_MS, 0])), accepted(NOW_MS));
        assert_eq!(
            validated(&config, &of(&[NOW_MS, NOW_MS + HOUR_MS])),
            accepted(NOW_MS + HOUR_MS)
        );
        assert_eq!(
            validated(&config, &of(&[NOW_MS, NOW_MS + HOUR_MS + 1])),
            refused
        );
        assert_eq!(
            validated(&config, &of(&[-1, NOW_MS + HOUR_MS + 1])),
            refused
        );
        config.message_timestamp_before_max_ms = HOUR_MS as u64;
        assert_eq!(
            validated(&config, &of(&[NOW_MS, -1, NOW_MS - HOUR_MS])),
            accepted(NOW_MS)
        );
        assert_eq!(
            validated(&config, &of(&[NOW_MS, NOW_MS - HOUR_MS - 1])),
            refused
        );
        // Where the leader sets the time, that of the records does not matter.
        config.message_timestamp_type = TimestampType::LogAppendTime;
        assert!(validated(&config, &of(&[0, NOW_MS + 100 * HOUR_MS])).is_ok());
    }

    #[test]
    fn the_bit_of_the_append_time_is_the_brokers() {
        let mut config = TopicConfig::default();
        let of = |claimed| {
            batch(
                BatchBuilder::new(NOW_MS).attributes(APPEND_TIME),
                &[NOW_MS - 5],
                claimed,
            )
        };
        let refused = Err(ErrorCode::InvalidTimestamp);
        assert_eq!(validated(&config, &of(NOW_MS)), accepted(NOW_MS - 5));
        assert_eq!(validated(&config, &of(-1)), refused);
        assert_eq!(validated(&config, &of(NOW_MS + HOUR_MS + 1)), refused);
        config.message_timestamp_type = TimestampType::LogAppendTime;
        assert_eq!(validated(&config, &of(NOW_MS)), refused);
    }

    #[test]
    fn only_a_batch_that_may_have_been_appended_gets_past_the_limits() {
        let config = TopicConfig {
            max_message_bytes: 100,
            ..TopicConfig::default()
        };
        let value = [1; 100];
        let mut builder = BatchBuilder::new(NOW_MS);
        builder.record(NOW_MS, None, Some(&value), &[]);
        assert_eq!(
            validated(&config, &builder.build()),
            Err(ErrorCode::MessageTooLarge)
        );
        builder.producer(1, 0, 0);
        let refused = validated(&config, &builder.build()).unwrap();
        assert_eq!(refused.refusal, Some(ErrorCode::MessageTooLarge));
        let mut damaged = builder.build();
        damaged[100] ^= 1;
        assert_eq!(validated(&config, &damaged), Err(ErrorCode::CorruptMessage));
        let small = TopicConfig {
            segment_bytes: 100,
            ..TopicConfig::default()
        };
        let refused = validated(&small, &builder.build()).unwrap();
        assert_eq!(refused.refusal, Some(ErrorCode::RecordListTooLarge));
    }

    /// The retry of a batch that was appended before the topic became compacted must still be acknowledged.
    #[test]
    fn a_compacted_topic_rejects_a_null_key_unless_the_batch_is_a_duplicate() {
        let policy = [("cleanup.policy".to_owned(), "compact".to_owned())];
        let config = TopicConfig::resolve(&policy.into(), &Default::default());
        let mut builder = BatchBuilder::new(NOW_MS);
        builder.record(NOW_MS, Some(b""), None, &[]);
        assert_eq!(validated(&config, &builder.build()), accepted(NOW_MS));
        builder.record(NOW_MS, None, Some(b"value"), &[]);
        let rejected = ErrorCode::InvalidRecord;
        assert_eq!(validated(&config, &builder.build()), Err(rejected));
        builder.producer(1, 0, 0);
        let unless_duplicate = validated(&config, &builder.build()).unwrap();
        assert_eq!(unless_duplicate.refusal, Some(rejected));
    }

    #[test]
    fn what_is_not_one_whole_batch_from_offset_0_is_refused() {
        let config = TopicConfig::default();
        let good = batch(&mut BatchBuilder::new(NOW_MS), &[NOW_MS], NOW_MS);
        let mut moved = good.clone();
        moved[7] = 1;
        for bytes in [
            moved,
            [&good[..], &good].concat(),
            [&good[..], b"rest"].concat(),
            Vec::new(),
        ] {
            assert_eq!(validated(&config, &bytes), Err(ErrorCode::InvalidRecord));
        }
        let transactional = sealed(good, 22, &[0x10]);
        assert_eq!(validated(&config, &transactional), accepted(NOW_MS));
        let control = sealed(transactional, 22, &[0x30]);
        assert_eq!(validated(&config, &control), Err(ErrorCode::InvalidRecord));
    }
}
