//! Keeps what was deleted after a promotion from returning with the rollback.
//!
//! Compaction removes a key's tombstone after a while, and so the records after the cut do not show
//! the deletion. The keys of both clusters are therefore compared.

use super::{Appender, PartitionCopy};
use crate::mirror::records::{OwnedRecord, RecordReader};
use anyhow::{Result, ensure};
use kafka_client::Client;
use kafka_client::clock::wall_clock_ms;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

/// Marks the tombstones that a rollback has added, so that a second run recognizes them.
const HEADER: &[u8] = b"millrace.rollback";
/// More keys than fit take more passes.
const KEYS_BYTES_MAX: usize = 256 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys whose hash leaves this remainder.
#[derive(Clone, Copy)]
struct Slice {
    modulus: u64,
    remainder: u64,
}

pub(super) fn is_added_tombstone(record: &OwnedRecord) -> bool {
    record.value.is_none() && record.headers.iter().any(|(key, _)| key == HEADER)
}

/// Fails if the former source has records that were deleted here, unless its retention is about to
/// delete them too. Deleting them there is the operator's decision: they may be the last copy.
pub(super) async fn check_trimmed(
    copy: &PartitionCopy,
    former: &mut Client,
    former_retention_ms: Option<u64>,
) -> Result<()> {
    let deleted_end = copy.log.start.min(copy.cut);
    let mut kept_from = copy.former_log.start;
    if let Some(ms) = former_retention_ms.filter(|_| kept_from < deleted_end) {
        let partitions = std::slice::from_ref(&copy.partition);
        let expiry_ms = wall_clock_ms().saturating_sub_unsigned(ms).max(0);
        let found = former.offsets_at(partitions, expiry_ms).await?;
        kept_from = found.get(&copy.partition).copied().unwrap_or(deleted_end);
    }
    let (name, number) = &copy.partition;
    let range = format!("--partition {number} --before {deleted_end}");
    // A topic's name needs no quotes, but it may look like a flag.
    let arguments = if name.starts_with('-') {
        format!("{range} -- {name}")
    } else {
        format!("{name} {range}")
    };
    ensure!(
        deleted_end <= kept_from,
        "the records of {name}-{number} before offset {deleted_end} are deleted here, and would return; \
         run `millrace topic trim {arguments}` against the former source, or add --keep-deleted"
    );
    Ok(())
}

/// A key that is missing here may have been lost instead of deleted, and then the former source has
/// its last copy. So only the operator may allow its deletion.
pub(super) async fn count_missing_keys(
    copy: &PartitionCopy,
    here: &mut Client,
    former: &mut Client,
    may_delete: bool,
) -> Result<u64> {
    let count = visit_missing_keys(copy, here, former, async |_, _| Ok(())).await?;
    let (name, number) = &copy.partition;
    ensure!(
        count == 0 || may_delete,
        "{count} keys of {name}-{number} exist only in the former source; add --delete-keys if they \
         were deleted here, or --keep-deleted if they were lost"
    );
    Ok(count)
}

/// Appends a tombstone for each missing key, and returns their number.
pub(super) async fn delete_missing_keys(
    copy: &PartitionCopy,
    here: &mut Client,
    former: &mut Client,
    appender: &mut Appender<'_>,
) -> Result<u64> {
    let delete = async |former: &mut Client, key| {
        let tombstone = OwnedRecord {
            offset: -1,
            timestamp: wall_clock_ms(),
            key: Some(key),
            value: None,
            headers: vec![(HEADER.to_vec(), None)],
        };
        appender.push(former, tombstone).await.map(drop)
    };
    let count = visit_missing_keys(copy, here, former, delete).await?;
    appender.flush(former).await?;
    Ok(count)
}

/// Visits each key that has a value in the former source and no record here. Returns their number.
async fn visit_missing_keys(
    copy: &PartitionCopy,
    here: &mut Client,
    former: &mut Client,
    mut visit: impl AsyncFnMut(&mut Client, Vec<u8>) -> Result<()>,
) -> Result<u64> {
    let hasher = RandomState::new();
    let mut count = 0;
    let mut slices = vec![Slice {
        modulus: 1,
        remainder: 0,
    }];
    while let Some(Slice { modulus, remainder }) = slices.pop() {
        let is_wanted = |key: &[u8]| hasher.hash_one(key) % modulus == remainder;
        let Some(mut keys) = live_keys(copy, former, is_wanted).await? else {
            slices.extend([remainder, remainder + modulus].map(|remainder| Slice {
                modulus: 2 * modulus,
                remainder,
            }));
            continue;
        };
        let mut own = RecordReader::new(&copy.partition, copy.log.clone());
        while !keys.is_empty()
            && let Some(record) = own.next(here).await?
        {
            if let Some(key) = record.key {
                keys.remove(&key);
            }
        }
        for key in keys {
            visit(former, key).await?;
            count += 1;
        }
    }
    Ok(count)
}

/// The keys whose last record in the former source has a value. `None` if there are too many.
async fn live_keys(
    copy: &PartitionCopy,
    former: &mut Client,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Option<BTreeSet<Vec<u8>>>> {
    let mut offsets = copy.former_log.clone();
    if !copy.is_compacted_here {
        // An old record that has expired here was no deletion of its key.
        offsets.start = offsets.start.max(copy.log.start);
    }
    let mut reader = RecordReader::new(&copy.partition, offsets);
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    while let Some(record) = reader.next(former).await? {
        let Some(key) = record.key.filter(|it| is_wanted(it)) else {
            continue;
        };
        let key_bytes = key.len() + KEY_OVERHEAD_BYTES;
        if record.value.is_none() {
            bytes -= key_bytes * usize::from(keys.remove(&key));
        } else {
            bytes += key_bytes * usize::from(keys.insert(key));
        }
        if bytes > KEYS_BYTES_MAX && keys.len() > 1 {
            return Ok(None);
        }
    }
    Ok(Some(keys))
}
