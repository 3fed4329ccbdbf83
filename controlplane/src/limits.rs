//! Every limit of the control plane, in one place, but those by which commands are applied: [`Rules`].

use crate::rules::Rules;
use control_api::frame::{FRAME_BYTES_MAX, REQUEST_BYTES_MAX};
use control_api::level::Level;
use std::time::Duration;

/// Groups that one answer lists.
pub const GROUPS_PER_ANSWER_MAX: usize = 10_000;
/// A page of stored group members ends once it is longer than this.
pub const GROUP_PAGE_BYTES: usize = 1 << 20;
/// A page of transaction records ends once it is this long.
pub const TRANSACTION_PAGE_BYTES: usize = 1 << 20;
/// Changes of in-sync sets that one command makes.
pub const IN_SYNC_CHANGES_PER_COMMAND: usize = 1_000;
/// Partitions that get their first replicas back as leaders by one command.
pub const ELECTIONS_PER_COMMAND: usize = 1_000;
/// All connections to the control port.
pub const CONNECTIONS_MAX: usize = 4_096;
/// Connections that have not proved yet that they belong to the cluster, and how long each has for it.
pub const STRANGERS_MAX: usize = 256;
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(2);
/// What a stranger may take over TLS: a message of its handshake may have 64 KiB, and comes in records that are held beside it.
pub const TLS_STRANGER_BYTES_MAX: usize = 96 << 10;
/// The memory for what all brokers and operators send at a time.
pub const CLIENT_MEMORY_BYTES_MAX: usize = 128 << 20;
/// Connections from other controllers, and the memory for what all of them send at a time.
pub const CONTROLLERS_MAX: usize = 256;
pub const CONTROLLER_MEMORY_BYTES_MAX: usize = 512 << 20;
/// How long a frame that has begun may take to come whole.
pub const FRAME_TIME_MAX: Duration = Duration::from_secs(10);
/// Images that are on their way to brokers and operators at a time.
pub const IMAGES_IN_FLIGHT_MAX: usize = 4;
/// Threads that scan the state or encode listings at a time. Further requests wait in order.
pub(crate) const SCANS_MAX: usize = 4;
/// No vote is cast so many terms ahead: at six elections a second it would have been a month of them in vain.
pub const TERM_STEP_MAX: u64 = 1 << 24;
/// No log gets this long.
pub const INDEX_MAX: u64 = u64::MAX / 4;
/// A frame between controllers: a batch of log entries, or a part of a snapshot.
pub const PEER_FRAME_BYTES_MAX: usize = 160 << 20;
/// Entries per batch.
pub const ENTRIES_PER_BATCH_MAX: usize = 128;
/// A batch is cut short once it holds so much.
pub const BATCH_BYTES_SOFT_MAX: usize = 4 << 20;
/// A snapshot is due when so many entries lie behind the last one, however short they are: the log has each in memory.
pub const LOG_ENTRIES_MAX: u64 = 1_000_000;
/// With little memory it is due after one entry for each so many bytes. An entry takes about a twentieth of that.
pub const MEMORY_BYTES_PER_LOG_ENTRY: usize = 4 << 10;
/// Lasting state may take a quarter of the memory, and transient state an eighth. The rest is for
/// the copies that snapshots make, and for caches and requests.
pub(crate) const MEMORY_PER_LASTING_BYTE: usize = 4;
pub(crate) const MEMORY_PER_TRANSIENT_BYTE: usize = 8;
/// Packed transactional ids may take a 32nd. A snapshot may keep a second set of them.
pub(crate) const MEMORY_PER_PACKED_BYTE: usize = 32;
pub const SNAPSHOT_BYTES_MAX: usize = 1536 << 20;
pub const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// Recent metadata changes kept for brokers that fell behind a little; the others get a snapshot.
pub const HISTORY_ENTRIES_MAX: usize = 8_192;
pub const HISTORY_BYTES_MAX: usize = 16 << 20;

/// How long a proposal or a linearizable read may take before the answer is that there is no majority.
pub const QUORUM_TIME_MAX: Duration = Duration::from_millis(1_000);
/// How long a peer may leave a request unanswered.
pub const PEER_TIME_MAX: Duration = Duration::from_secs(5);
/// How long writing one frame may take before the reader at the other end is given up.
pub const WRITE_TIME_MAX: Duration = Duration::from_secs(5);
/// The same for a reader that keeps reading. Its frame may hold one of the places for images.
pub(crate) const SLOW_WRITE_TIME_MAX: Duration = Duration::from_secs(60);

const _: () = assert!(
    BATCH_BYTES_SOFT_MAX + crate::command::COMMAND_BYTES_MAX + ENTRIES_PER_BATCH_MAX * 64
        < PEER_FRAME_BYTES_MAX,
    "a full batch that ends with the longest command must fit one frame"
);
const _: () = assert!(
    GROUPS_PER_ANSWER_MAX * (Rules::of(Level::NEWEST).group_name_bytes_max + 64) < FRAME_BYTES_MAX,
    "a full list of the longest names must fit a frame"
);
const _: () = assert!(
    IN_SYNC_CHANGES_PER_COMMAND * (64 + 16 * Rules::of(Level::NEWEST).replicas_max as usize)
        < crate::command::PLAIN_COMMAND_BYTES_MAX / 2,
    "as many changes as one command makes must fit it"
);
const _: () = assert!(
    STRANGERS_MAX * TLS_STRANGER_BYTES_MAX <= 24 << 20,
    "all strangers together take little"
);
const _: () = assert!(
    2 * PEER_FRAME_BYTES_MAX < CONTROLLER_MEMORY_BYTES_MAX,
    "the longest frame of each group's leader must find memory"
);
const _: () = assert!(
    REQUEST_BYTES_MAX < CLIENT_MEMORY_BYTES_MAX,
    "the longest request must find memory"
);
const _: () = assert!(
    HISTORY_BYTES_MAX < FRAME_BYTES_MAX,
    "any kept change must fit a frame"
);
const _: () = {
    let rules = Rules::of(Level::NEWEST);
    assert!(
        rules.acl_bytes_max + rules.user_bytes_max + rules.quota_bytes_max + (20 << 20)
            <= FRAME_BYTES_MAX,
        "the security state must leave room in a frame for the topics and configs of the image"
    );
    assert!(
        rules.acl_bytes_max / 32 <= rules.acl_visits_max,
        "one filter must be able to visit every pattern and entry"
    );
};

/// How long a clock may be wrong after a start or a jump before it is believed.
pub const CLOCK_GRACE: Duration = Duration::from_secs(600);
