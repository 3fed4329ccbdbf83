//! Every limit of the data plane, and how they relate.
//!
//! Full means backpressure (the socket is not read) or a Kafka error, never growth. A shard with little memory has smaller [`Budgets`].

mod budgets;

pub use budgets::Budgets;
use std::time::Duration;

/// The largest request frame, as Kafka's `socket.request.max.bytes`.
pub const FRAME_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Frames up to this size are parsed where the receive buffers lie; larger ones are received into a buffer of their own.
pub const FRAME_BYTES_HELD_MAX: usize = 256 * 1024;

/// An unfinished frame of at most this many bytes is copied out of its receive buffer while the connection waits for the rest, so
/// that slow clients do not pin receive buffers.
pub const FRAME_BYTES_COPIED_MAX: usize = 4 * 1024;

/// Pieces that a frame may lie in before it is copied together.
pub const FRAME_PIECES_MAX: usize = 32;

/// Bytes of unfinished frames that one shard's connections may hold in receive buffers.
pub const HELD_BYTES_MAX: usize = RECEIVE_BUFFER_BYTES * RECEIVE_BUFFERS / 2;

/// Bytes of receive buffers that whole frames may keep while they wait, and batches on their way to other shards.
pub const PINNED_BYTES_MAX: usize = RECEIVE_BUFFER_BYTES * RECEIVE_BUFFERS * 3 / 8;

/// Small batches on their way to other shards are copied into buffers of this size, of which so many are kept to be used again.
pub const SMALL_BATCHES_BYTES: usize = 32 * 1024;
pub const SMALL_BATCHES_BUFFERS_KEPT: usize = 8;

/// Bytes of large frames that one shard may hold, counted as they arrive.
pub const LARGE_FRAME_BYTES_MAX: usize = 256 * 1024 * 1024;

/// As much of it is for one frame at a time, which can so be finished whatever the others hold: without it, frames that arrive
/// together would use the budget up before any of them is whole, and wait for each other.
pub const LARGE_FRAME_RESERVE_BYTES: usize = FRAME_BYTES_MAX;

/// A large frame is received in steps of this size.
pub const LARGE_FRAME_STEP_BYTES: usize = 1024 * 1024;

/// And one that is too large for the buffers that stay mapped in steps of this size: a megabyte of memory that is touched for the first time
/// takes the kernel 2 ms while other shards do the same.
pub const FRESH_STEP_BYTES: usize = LARGE_FRAME_STEP_BYTES / 4;

/// Once half of the budget is in use, a step is as long as what has arrived so far, but at least this. A client then has to send bytes
/// to hold memory.
pub const LARGE_FRAME_STEP_BYTES_MIN: usize = 8 * 1024;

/// Frames over `LARGE_FRAME_BUFFER_BYTES` leave this fraction of the budget to smaller ones, the size that most producers send.
pub const LARGE_FRAME_HEADROOM_PART: usize = 5;

/// The sender of a large frame is checked after each such time spent waiting for its bytes. While other frames wait for memory, it is
/// disconnected if it has sent less than the minimum in so many checks in a row, or has kept them waiting at under 1 MB/s for so many
/// checks in all.
pub const LARGE_FRAME_CHECK_MS: u64 = 500;
pub const LARGE_FRAME_CHECK_BYTES_MIN: u64 = 32 * 1024;
pub const LARGE_FRAME_SLOW_CHECKS_MAX: u32 = 4;
pub const LARGE_FRAME_CONTENDED_CHECKS_MAX: u32 = 20;

/// Bytes in each of a shard's budgets for what is copied out of the receive buffers; `connection/frame_memory.rs` lists them.
pub const MOVED_FRAME_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Frames are read only while the budget of parked frames has this much left: enough to empty every receive buffer into whole blocks.
pub const PARKED_HEADROOM_BYTES: usize = 2 * RECEIVE_BUFFER_BYTES * RECEIVE_BUFFERS;

/// The longest that a fetch waits for records if it holds request memory beyond the first half of a budget.
pub const FETCH_WAIT_UNDER_PRESSURE_MS_MAX: i32 = 1_000;

/// Buffers of a shard that stay mapped for large frames, and for frames and batches that have to leave the receive buffers. Who finds none
/// free, or needs a larger one, has it mapped.
pub const LARGE_FRAME_BUFFERS: usize = 4;
pub const LARGE_FRAME_BUFFER_BYTES: usize = 2 * 1024 * 1024;
pub const MOVED_FRAME_BUFFERS: usize = 64;
pub const MOVED_FRAME_BUFFER_BYTES: usize = FRAME_BYTES_HELD_MAX;

/// Receive buffers of a shard's ring: 32 KiB x 64 measured best.
pub const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;
pub const RECEIVE_BUFFERS: usize = 64;

/// Append buffers of a shard.
pub const TAIL_BUFFER_BYTES: usize = 256 * 1024;

/// Requests of one connection that may wait for their answers before the socket is no longer read.
pub const PENDING_RESPONSES_MAX: usize = 128;

/// Bytes of encoded answers that may wait for a connection's socket before the next request is read.
pub const PENDING_RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Bytes that one gather-send carries.
pub const SEND_BYTES_MAX: usize = 1024 * 1024;

/// While a shard has answered a producer within so long, longer answers than this are sent so much at a time. That costs their bytes a third
/// more processor time, and keeps producers from waiting milliseconds for a consumer that catches up.
pub const SEND_BYTES_PER_TURN_MAX: usize = 128 * 1024;
pub const PRODUCERS_ACTIVE_MS: u64 = 100;

/// Of one partition's log a follower is sent so much before others on its stream have their turn, unless a batch is larger.
pub const REPLICA_BYTES_PER_TURN_MAX: usize = 256 * 1024;

/// Each end of a replication stream sends a heartbeat this often, and closes the stream after this many intervals of silence.
pub const REPLICA_HEARTBEAT_MS: u64 = 1_000;
pub const REPLICA_SILENT_TICKS_MAX: u64 = 4;

/// Bytes of large replication frames that one shard may hold, besides the one frame that has the reserve.
pub const REPLICA_FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Replication handshakes that one shard serves at a time; a new one evicts the oldest.
pub const REPLICA_HANDSHAKES_MAX: usize = 128;

/// Connections beyond the connection limit that may wait to show that they are replication streams.
pub const OVERFLOW_CONNECTIONS_MAX: usize = 16;

/// Connections of one shard that are in a TLS handshake or a first login. Further ones wait. The
/// inter-broker listener has as many of its own.
pub const LOGINS_MAX: usize = 1024;

/// Listeners with TLS or SASL accept nothing while this many steps of handshakes and logins wait for a thread.
pub const LOGIN_BACKLOG_MAX: usize = 64;

/// How long a TLS handshake may take, and a first login, and the wait for current metadata.
pub const LOGIN_MS_MAX: u64 = 10_000;

/// The largest request before the first login.
pub const LOGIN_FRAME_BYTES_MAX: usize = 64 * 1024;

/// Logs that a shard opens at a time. Each takes a buffer to read what it has, and a disk that is given more has no time for anybody else.
pub const LOGS_OPENED_AT_ONCE_MAX: usize = 8;

/// The same while the broker starts, and has no clients to delay. With fewer, the shard idles while it waits for the disk.
pub const LOGS_OPENED_AT_START_MAX: usize = 48;

/// Replicas that nobody waits for are opened, and begin to catch up, so far apart; closer where the last would wait longer than the second.
pub const RETURN_APART_MS: u64 = 10;
pub const RETURN_MS_MAX: u64 = 5_000;

/// The time over which so many of them are spread.
pub fn return_ms(replicas: u64) -> u64 {
    RETURN_MS_MAX.min(replicas * RETURN_APART_MS)
}

/// A shard tells the control link so often that it runs, and is taken for stuck when it has not for so long.
pub const SHARD_PULSE_MS: u64 = 1_000;
pub const SHARD_SILENT_MS_MAX: u64 = 10_000;

/// Who is in sync is looked at so often.
pub const REPLICA_REVIEW_MS: u64 = 500;

/// Retention visits every partition this often.
pub const RETENTION_CHECK_MS: u64 = 10_000;

/// A connection is looked at so often, at least, before it is closed for being idle.
pub const IDLE_LOOKS_MIN: u64 = 10;

/// Of the files that the process may have open, one in so many, and no fewer than this, is kept from connections: whatever clients do,
/// segments find descriptors.
pub const OPEN_FILES_RESERVED_PART: u64 = 4;
pub const OPEN_FILES_RESERVED_MIN: u64 = 64;

/// Connections of a process that may have so many files open.
pub fn connections_max(open_files: u64) -> usize {
    let reserved = (open_files / OPEN_FILES_RESERVED_PART).max(OPEN_FILES_RESERVED_MIN);
    usize::try_from(open_files.saturating_sub(reserved)).unwrap_or(usize::MAX)
}

/// Segment files that each shard may keep open. The rest of what connections leave is for health checks, the controller client,
/// outgoing replication streams and short-lived files.
pub fn segment_files_max(open_files: u64, shards: usize) -> usize {
    let reserved = open_files as usize - connections_max(open_files);
    let others = (reserved / 4).max(128);
    (reserved.saturating_sub(others) / shards).max(16)
}

/// Connections on which metrics and health are asked for. Each may hold a page in memory, for a minute.
pub const SCRAPERS_MAX: usize = 16;

/// Connections of one shard.
pub const CONNECTIONS_MAX: usize = 100_000;

/// Messages that may wait in a shard's or the control link's inbox.
pub const INBOX_MESSAGES_MAX: usize = 8 * 1024;

/// Whoever finds an inbox full tries again after this long.
pub const INBOX_FULL_PAUSE_MS: u64 = 1;

/// Messages that a shard takes from its inbox before its connections and logs have their turn.
pub const INBOX_MESSAGES_PER_TURN_MAX: usize = 64;

/// Calls to other shards and the control plane that one shard may have open.
pub const CALLS_MAX: usize = 4 * 1024;

/// Of these, batches take only so many, however fast producers are: fetches and new connections would be turned away otherwise.
pub const APPEND_CALLS_MAX: usize = CALLS_MAX * 3 / 4;

/// No request sends batches to a shard in whose inbox so many batches and other messages wait: whatever comes behind it waits for as many
/// turns of that shard as the messages before it take.
pub const INBOX_APPENDS_MAX: usize = 4 * INBOX_MESSAGES_PER_TURN_MAX;

/// A connection's shard is reviewed once it has produced for this long and this many batches since the last review.
pub const MIGRATION_WINDOW_MS: u64 = 1_000;
pub const MIGRATION_WINDOW_BATCHES_MIN: u64 = 100;

/// No connection moves to a shard that was busy for more than this fraction of the last second.
pub const MIGRATION_BUSY_RATIO_MAX: f64 = 0.7;

/// A shard that was busy for this fraction of the last second gives connections to other shards.
pub const MIGRATION_SATURATED_RATIO: f64 = 0.9;

/// Such a connection stays away this long. Its old shard looks idle without it, and would get it back at once.
pub const MIGRATION_RELIEF_MS: u64 = 60_000;

/// Bytes that one fetch response carries, whatever the client asks, as Kafka's `fetch.max.bytes`.
pub const FETCH_BYTES_MAX: usize = 55 * 1024 * 1024;

/// Once answers pin all the log memory that they may, records are copied, into so much memory over all of a shard's answers. One takes a
/// share of what is left of it, or a batch, so that hundreds of clients that do not read leave something for the next one that does.
pub const COPIED_BYTES_MAX: usize = 64 * 1024 * 1024;
pub const COPYING_ANSWERS: usize = 128;

/// While there is none, so many seconds in a row without a byte taken end the connection that keeps most of it, one each second.
pub const SHORTAGE_STALL_TICKS_MAX: u32 = 5;

/// A client that would need longer than this to read the responses it holds counts as taking nothing.
pub const SHORTAGE_DRAIN_SECONDS_MAX: usize = 60;

/// A fetch for whose records there is no memory looks again after this long.
pub const MEMORY_WAIT_MS: u64 = 5;

/// The longest that a fetch is parked, whatever the client asks.
pub const FETCH_WAIT_MS_MAX: u64 = 60_000;

/// Who asks for the newest offset waits for the disk at most so long, if it has not yet what producers were answered.
pub const SHOWN_MS_MAX: u64 = 1_000;

/// Incremental fetch sessions of one shard (KIP-227), partitions over all of them and of each. A client that wants more is served without
/// a session.
pub const FETCH_SESSIONS_MAX: usize = 1000;
pub const FETCH_SESSIONS_PARTITIONS_MAX: usize = 100_000;
pub const FETCH_SESSION_PARTITIONS_MAX: usize = 20_000;

/// The largest request of any API but Produce, which alone carries records. One that names every partition of a large cluster takes a
/// few megabytes; to take apart and look at more would keep the shard from everything else for long.
pub const PLAIN_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Elements of all arrays of a request together: topics, partitions, names, keys. Memory and time go by these rather than by bytes.
pub const REQUEST_ELEMENTS_MAX: usize = 250_000;

/// The memory that one element may take on its way to the response.
pub const REQUEST_ELEMENT_BYTES: usize = 640;

/// Bytes of what the requests of one shard come to, from the time that they are taken apart until their answers are sent; of a small one
/// nothing is counted.
pub const REQUEST_MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;
pub const REQUEST_BYTES_NOT_COUNTED: usize = 16 * 1024;

/// Buffers by which a shard's memory for recent records grows or shrinks at once.
pub const TAIL_STEP_BUFFERS: usize = 64;

/// How long the allocator keeps what was freed, at most.
pub const FREED_MEMORY_KEPT: Duration = Duration::from_secs(5);

/// Elements of a Produce request, whose batches are appended in one go.
pub const PRODUCE_ELEMENTS_MAX: usize = 20_000;

/// Answered Produce requests whose memory a shard keeps for the next ones, and topics or partitions that such a one may have named.
pub const PRODUCES_KEPT_MAX: usize = 1024;
pub const PRODUCE_PARTITIONS_KEPT_MAX: usize = 64;

/// Bytes of records that a Produce request has looked at and appended before other tasks have their turn, and what a batch counts at least.
pub const PRODUCE_BYTES_PER_TURN_MAX: usize = 256 * 1024;
pub const PRODUCE_BATCH_BYTES_MIN: usize = 4 * 1024;

/// As much of the requests of one connection, each counted as a batch is, is begun before other tasks have their turn, and the kernel its.
pub const REQUEST_BYTES_PER_TURN_MAX: usize = 512 * 1024;

/// Steps of a loop over what a request names before other tasks have their turn; each takes less than a microsecond or gives way itself.
pub const STEPS_PER_TURN_MAX: usize = 256;

/// Partitions that a shard closes at a time when it stops. File systems commit flushes that wait together as one.
pub const CLOSES_AT_ONCE: usize = 64;

/// Topics, partitions or resources that one admin request may name.
pub const ADMIN_ITEMS_MAX: usize = 10_000;

/// What the members of all groups that one shard coordinates may take of memory: their names, subscriptions and assignments.
/// A classic member sends its topic names once for each of its assignors, so 1,000 members with 1,000 long names take up to 500 MB.
pub const GROUPS_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// A group of the consumer protocol with this many members computes its target assignment at most once in this interval.
pub const LARGE_GROUP_MEMBERS_MIN: usize = 100;
pub const ASSIGNMENT_INTERVAL_MS: u64 = 1_000;

/// A coordinator that looks at what is due so much too late did not run, and its members could not be heard.
pub const GROUPS_HELD_UP_MS: u64 = 1_000;

/// What a batch's records may come to when they are decompressed: so many bytes, and as many for each compressed one. What clients
/// send is rarely 20 times as long; a batch of zeros may be 10,000 times, and its producer is told to send smaller ones.
pub const DECOMPRESSED_BYTES_FREE: u64 = 64 * 1024 * 1024;
pub const DECOMPRESSED_BYTES_PER_BYTE: u64 = 32;

/// What one Snappy block may come to, because it comes out as a whole: as long as the largest batch.
pub const SNAPPY_BLOCK_BYTES_MAX: usize = config_tables::topic_config::BATCH_BYTES_MAX;

/// Decompressed bytes of a batch that are looked at before other tasks get their turn.
pub const INSPECTED_BYTES_AT_ONCE: u64 = 256 * 1024;

const _: () = assert!(SNAPPY_BLOCK_BYTES_MAX as u64 <= DECOMPRESSED_BYTES_FREE);
const _: () = assert!(
    FRAME_BYTES_HELD_MAX <= HELD_BYTES_MAX,
    "one held frame must fit what a shard may hold"
);
const _: () = assert!(
    HELD_BYTES_MAX + PINNED_BYTES_MAX < RECEIVE_BUFFER_BYTES * RECEIVE_BUFFERS,
    "some receive buffers always remain for frames that need not wait"
);
const _: () = assert!(FRAME_BYTES_COPIED_MAX <= SMALL_BATCHES_BYTES);
const _: () = assert!(
    FRAME_BYTES_MAX <= LARGE_FRAME_BYTES_MAX - LARGE_FRAME_RESERVE_BYTES,
    "the largest frame must fit the budget of large frames without the reserve"
);
const _: () = assert!(OPEN_FILES_RESERVED_PART > 1);
const _: () = assert!(2 * SHARD_PULSE_MS < SHARD_SILENT_MS_MAX);
const _: () = assert!(
    SCRAPERS_MAX as u64 <= OPEN_FILES_RESERVED_MIN / 4,
    "scrapes leave most of the reserve to logs"
);
const _: () = assert!(FRAME_BYTES_COPIED_MAX < RECEIVE_BUFFER_BYTES);
const _: () = assert!(
    PARKED_HEADROOM_BYTES < PLAIN_REQUEST_BYTES_MAX,
    "the smallest budget for moved frames lets frames be read"
);
const _: () = assert!(TAIL_BUFFER_BYTES.is_multiple_of(crate::io::BLOCK_BYTES));
const _: () = assert!(
    FETCH_BYTES_MAX < i32::MAX as usize,
    "a response's length is an i32"
);
const _: () = assert!(PLAIN_REQUEST_BYTES_MAX <= MOVED_FRAME_BYTES_MAX / 2);
const _: () = assert!(config_tables::topic_config::BATCH_BYTES_MAX <= MOVED_FRAME_BYTES_MAX);
const _: () = assert!(FETCH_SESSION_PARTITIONS_MAX <= FETCH_SESSIONS_PARTITIONS_MAX);
const _: () = assert!(
    config_tables::topic_config::BATCH_BYTES_MAX <= COPIED_BYTES_MAX,
    "a batch of any size can be answered"
);
const _: () = assert!(
    CALLS_MAX < INBOX_MESSAGES_MAX,
    "every open call's reply fits an inbox"
);
