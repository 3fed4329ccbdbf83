//! Every limit of the log, and how they relate.

use crate::io::BLOCK_BYTES;

/// The largest batch that a log takes, whatever `max.message.bytes` says; also the largest that recovery believes.
pub const BATCH_BYTES_MAX: usize = config_tables::topic_config::BATCH_BYTES_MAX;

/// The smallest batch: the 61 bytes of a header.
pub const BATCH_BYTES_MIN: usize = 61;

/// Bytes of zeros that follow the newest batch in its file: where a next batch's offset and length would stand.
pub const TERMINATOR_BYTES: usize = 12;

/// Tail buffers of one partition that may wait for their write; more is answered with `Busy`.
pub const UNWRITTEN_BUFFERS_MAX: usize = 128;

/// Writes of one partition, or of the journals, that are in flight at once: four doubled DSYNC throughput of 64 KiB frames over one.
pub const WRITES_IN_FLIGHT_MAX: usize = 4;

/// With so many writes of a shard's logs in flight the disk is busy, and a log begins no second one beside its own.
pub const SHARD_WRITES_IN_FLIGHT: usize = 8;

/// Writes of a shard's logs that are in flight at once. More would only wait in the device, where no batch can join them: 256 logs with
/// four batches each stored 2.8 GB/s with 32 and 2.2 with any number, 1.9 and 1.9 with one batch each.
pub const SHARD_WRITES_IN_FLIGHT_MAX: usize = 32;

/// Bytes of them. What is more waits in memory, where it is written in the order in which it came; in the device everything would end late.
pub const SHARD_WRITE_BYTES_IN_FLIGHT: usize = 4 * 1024 * 1024;

/// Buffers that one write takes at most. A device takes only so many writes a second, and a durable one costs a flush and on some file
/// systems a write of the inode too, so what waits is better written at once, although several buffers have to be mapped anew.
pub const WRITE_BUFFERS_MAX: usize = 4;

/// A second write is begun beside one in flight only for this many bytes of whole blocks: smaller ones are better coalesced.
pub const PIPELINED_WRITE_BYTES_MIN: usize = 64 * 1024;

/// Where nobody waits for the disk, less than this waits so long for more, or one part in so many of `flush.ms`: larger writes cost less.
pub const GATHERED_BYTES: usize = 256 * 1024;
pub const GATHERING_MS_MAX: u64 = 100;
pub const GATHERING_PARTS_OF_FLUSH: u64 = 10;

/// Larger batches bypass the journal: a write of their own is efficient, and a second copy is not.
pub const JOURNAL_ENTRY_BYTES_MAX: usize = 128 * 1024;

/// A log is fast if it appends this many bytes within one interval.
pub const FAST_LOG_BYTES: usize = 512 * 1024;
pub const JOURNAL_INTERVAL_MS: u64 = 100;

/// Overlapping journal writes start about this far apart. Closer ones would save little time for their CPU.
pub const JOURNAL_WRITES_APART_NANOS: u64 = 250_000;

/// A shard with this many logs prepares its journal before it is needed.
pub const JOURNAL_PREPARED_LOGS_MIN: usize = 64;

/// The most buffers in the journal of one shard, which bounds the time of a replay, and in one journal write.
pub const JOURNAL_SLOTS_MAX: usize = 1024;
pub const JOURNAL_WRITE_SLOTS_MAX: usize = 8;

/// A log is written back once it has staged this much, or its oldest staged batch is this old.
pub const STAGED_BYTES_MAX: usize = 192 * 1024;
pub const STAGED_BATCHES_MAX: usize = 1024;
pub const STAGED_MS_MAX: u64 = 30_000;

/// Replaces [`STAGED_BYTES_MAX`] for a fast log, and after a large batch.
pub const FAST_STAGED_BYTES_MAX: usize = 624 * 1024;

/// Write-backs that one shard has in flight: few while the journal has space, so that they do not delay its writes.
pub const WRITE_BACKS_CALM_MAX: usize = 4;
pub const WRITE_BACKS_MAX: usize = SHARD_WRITES_IN_FLIGHT_MAX;

/// Write-backs that are due only to their age start at least this far apart.
pub const WRITE_BACK_AGED_APART_MS: u64 = 5;

/// Segment files that a replay completes at the same time, and the most that it reads of one at once.
pub const REPLAY_FILES_AT_ONCE: usize = 64;
pub const REPLAY_WINDOW_BYTES: usize = 256 * 1024;

/// Those files are divided into this many groups, which are synced separately.
pub const REPLAY_GROUPS_AT_ONCE: usize = 4;

/// Space that is prepared ahead of the writes grows from the first to the second of these.
pub const EXTENT_BYTES_MIN: u64 = 64 * 1024;
pub const EXTENT_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// It stays this small for a log that has taken so long to use up the last: what is left of it need not be cut off at the next start.
pub const SLOW_EXTENT_BYTES_MAX: u64 = 128 * 1024;
pub const SLOW_EXTENT_MS: u64 = 10_000;

/// A freed segment gives its blocks back so many at a time. Where the file system has the device discard them, all writes wait for that: a
/// second for a gigabyte.
pub const FREED_BYTES_AT_ONCE: u64 = 16 * 1024 * 1024;

/// Logs that a shard deletes at the same time. The writes of all other logs queue behind their write-backs and unlinks.
pub const DELETIONS_AT_ONCE: usize = 8;
/// A log recycles freed segments while it has filled two within this time, and one part in so many of the disk is free.
pub const RECYCLING_TWO_SEGMENTS_MS: u64 = 600_000;
pub const RECYCLING_FREE_PARTS: u64 = 8;
/// On a large disk, free space for this many of the log's segments is enough.
pub const RECYCLING_FREE_SEGMENTS: u64 = 128;

/// What waits for that in one log; one file may be longer.
pub const RECYCLED_BYTES_MAX: u64 = 1 << 30;
pub const RECYCLED_FILES_MAX: u64 = 16;

/// What no disk tears.
pub const SECTOR_BYTES: u64 = 512;

/// A segment is recycled with one split header in so many bytes, and a few more. Each costs a write, and batches of 10 KiB have as many.
pub const SPLIT_HEADER_EVERY_BYTES: u64 = 256 * 1024;
pub const SPLIT_HEADERS_SPARE: u64 = 32;

/// Transferring this much costs a device about as much as one more durable write. Logs with longer
/// writes do without the journal on a full device, because it writes each byte twice.
pub const LARGE_WRITE_BYTES: usize = 48 * 1024;

/// What a shard's logs leave in the device's cache. All writes wait while that is flushed: 440 ms for what a second had brought.
pub const SHARD_UNFLUSHED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Zeros behind the last batch that stay for the next process, which looks at every byte of them. With more the file is cut.
pub const KEPT_ZEROS_MAX: u64 = 256 * 1024;

/// Largest segment: positions in the index are 32-bit.
pub const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// The most of a segment that is prepared ahead of need: as long as one is by default.
pub const SPARE_BYTES_MAX: u64 = 1 << 30;

/// Bytes that one read answers at most, unless a single batch is larger.
pub const READ_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes read at once to find a batch.
pub const LOOKUP_BYTES: usize = 32 * 1024;

/// And to recover a segment: what a pooled buffer holds. A longer read needs memory of its own, whose new pages cost more than it saves.
pub const SCAN_BYTES: usize = crate::limits::TAIL_BUFFER_BYTES;

/// What is read at once of a segment that is not in memory; as long as a pooled buffer.
pub const CHUNK_BYTES: usize = crate::limits::TAIL_BUFFER_BYTES;

/// Chunks that a shard keeps, a quarter of its buffers within these bounds; more are read into memory of their own.
pub const CHUNKS_MIN: usize = 16;
pub const CHUNKS_MAX: usize = 128;

/// Chunks that are read ahead of a reader that goes on where its last read ended, while logs leave the disk alone.
pub const CHUNKS_AHEAD: u64 = 6;

/// Closed segments of one partition that keep an open file and a loaded index.
pub const WARM_SEGMENTS_MAX: usize = 4;

/// Ends of sequential reads that one partition remembers.
pub const READ_ENDS_MAX: usize = 8;

/// Bytes that a log has grown by when a checkpoint is worth its flushes before its time.
pub const CHECKPOINT_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Logs that use the journal store interim checkpoints so often that a shard has at most about this much after its recovery points.
pub const UNCHECKPOINTED_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Such a log grows by at least this many times the size of its interim checkpoint from one to the next.
pub const INTERIM_BYTES_FACTOR: u64 = 16;

/// A durable checkpoint is due once a log has grown by this much, which recovery reads if a power loss tears the interim one.
pub const INTERIM_SPAN_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Bytes that opening a log may have to read for want of a checkpoint or an index: about what those would cost to write.
pub const READ_AT_OPEN_BYTES_MAX: u64 = 64 * 1024;

/// A checkpoint writes the active segment's index again once it lacks one part in so many of the segment, and so many bytes at least, or half of
/// what the segment may hold. Opening reads what it lacks; the index is a 256th of the segment at most.
pub const UNINDEXED_PARTS: u64 = 16;
pub const UNINDEXED_BYTES_MIN: u64 = 256 * 1024;

/// Entries of one index file, and its bytes.
pub const INDEX_ENTRIES_MAX: usize = 4 * 1024 * 1024;
pub const INDEX_FILE_BYTES_MAX: usize = INDEX_ENTRIES_MAX * 16 + 4096;

/// Producers whose state one partition keeps; the longest silent one makes room.
pub const PRODUCERS_MAX: usize = 10_000;

/// Batches per producer by which a repeated one is recognised (KIP-98).
pub const PRODUCER_BATCHES: usize = 5;

/// Leader epochs whose start one partition remembers; the oldest make room.
pub const EPOCHS_MAX: usize = 10_000;

/// A log that was refused descriptors, memory or room tries again after this long.
pub const SHORTAGE_RETRY_MS: u64 = 100;

/// After this long without success it takes no more batches.
pub const SHORTAGE_STALL_MS: u64 = 2_000;

/// The cleaner reads and writes this much at a time, with so many reads in flight.
pub const CLEANER_CHUNK_BYTES: usize = 512 * 1024;
pub const CLEANER_READS_AHEAD: usize = 8;

/// It frees a replaced segment in steps of this size, because some devices accept no writes while they discard.
pub const CLEANER_FREED_BYTES_AT_ONCE: u64 = 2 * 1024 * 1024;

/// It puts that off until the end of a pass for at most this many segments, while the disk has so many times their size free.
pub const CLEANER_REPLACED_FILES_MAX: usize = 8;
pub const CLEANER_REPLACED_SPACE_FACTOR: u64 = 8;

/// It merges at most this many segments at once, because deleting them holds up checkpoints and seals.
pub const CLEANER_MERGED_SEGMENTS_MAX: usize = 256;

/// With `retention.ms`, it merges only within one of this many periods, so a record outlives its retention by at most one of them.
pub const CLEANER_RETENTION_PERIODS: i64 = 4;

/// It stops writing when less than this is free on the disk.
pub const CLEANER_FREE_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Corrupt ranges that one log records.
pub const CORRUPT_RANGES_MAX: usize = 256;

/// Bytes of CRC computation that count as one step of a paced loop.
pub const CRC_BYTES_PER_STEP: usize = 1024;

/// One search for the end of a corrupt range stops at a batch boundary after this many bytes or unreadable blocks.
pub const RESYNC_BYTES_MAX: u64 = 16 * 1024 * 1024;
pub const RESYNC_READ_ERRORS_MAX: u32 = 64;

/// Consecutive valid headers that confirm a batch found by scanning, if the next index entry is further away.
pub const RESYNC_HEADERS_MAX: u32 = 128;

/// A repair writes this many bytes at a time, rounded up to a whole batch.
pub const REPAIR_BYTES_MAX: usize = 1024 * 1024;

/// A file operation is hung after this long without progress in the shard, or after the longer time while other logs make progress.
pub const HUNG_MS: u64 = 4_000;
pub const HUNG_BESIDE_PROGRESS_MS: u64 = 7_000;

/// A longer gap between two polls for hung operations counts as this much: the process may have been paused.
pub const HUNG_POLL_GAP_MS_MAX: u64 = 1_000;

/// Segments that a checkpoint can list, and the bytes of its file.
pub const SEGMENTS_MAX: usize = 100_000;
pub const CHECKPOINT_BYTES_MAX: usize = 16 * 1024 * 1024;
pub const INTERIM_FILE_BYTES_MAX: usize = CHECKPOINT_BYTES_MAX + 1024 * 1024;

const _: () = assert!(
    BATCH_BYTES_MAX <= SEGMENT_BYTES_MAX as usize,
    "a batch fits a segment"
);
const _: () = assert!(
    TERMINATOR_BYTES <= BLOCK_BYTES,
    "one more block always holds the terminator"
);
const _: () = assert!(2 * SLOW_EXTENT_BYTES_MAX <= KEPT_ZEROS_MAX);
const _: () = assert!(EXTENT_BYTES_MIN.is_multiple_of(BLOCK_BYTES as u64));
const _: () = assert!(
    SPARE_BYTES_MAX <= SEGMENT_BYTES_MAX && SPARE_BYTES_MAX.is_multiple_of(BLOCK_BYTES as u64)
);
const _: () = assert!(PIPELINED_WRITE_BYTES_MIN >= BLOCK_BYTES);
const _: () = assert!(CHUNK_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(
    (CHUNKS_AHEAD as usize) < CHUNKS_MIN,
    "what is read ahead leaves what is being read"
);
const _: () = assert!(SCAN_BYTES >= BATCH_BYTES_MIN && LOOKUP_BYTES >= BATCH_BYTES_MIN);

const _: () = assert!(
    FAST_STAGED_BYTES_MAX + JOURNAL_ENTRY_BYTES_MAX
        <= (WRITE_BUFFERS_MAX - 1) * (crate::limits::TAIL_BUFFER_BYTES - BLOCK_BYTES),
    "a write-back fits one write, even if it starts at the end of a buffer"
);
const _: () = assert!(SHORTAGE_RETRY_MS < SHORTAGE_STALL_MS);
const _: () = assert!(SHARD_WRITES_IN_FLIGHT < SHARD_WRITES_IN_FLIGHT_MAX);

/// Markers above the high watermark that a truncation can undo. Beyond that it reads the whole log again.
pub const RECENT_MARKERS_MAX: usize = 16_384;

/// Aborted transactions in one file of their index, and in the result of one search.
pub const ABORTS_PER_FILE: usize = 1_024;
pub const ABORTS_PER_READ: usize = 1_024;

/// Aborted transactions that a checkpoint may hold, so that it stays below [`CHECKPOINT_BYTES_MAX`].
pub const CHECKPOINT_ABORTS_MAX: usize = 256 * 1024;
