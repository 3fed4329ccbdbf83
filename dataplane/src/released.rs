//! The public paths of the items that live in the internal crates.
//!
//! A `pub use` here is a promise to users. A glob gives the rest of a module to the broker alone,
//! under the same path: add one when the broker needs a new item.

pub mod connection {
    pub mod frame {
        pub use dataplane_net::connection::frame::{Frame, FrameError, FrameMemory, FrameReader};
    }
    pub mod frame_memory {
        pub use dataplane_net::connection::frame_memory::{FrameMemory, Lent, SharedRecords};
    }
    pub mod outbox {
        pub use dataplane_net::connection::outbox::Outbox;
    }
    pub mod peer {
        pub use dataplane_net::connection::peer::{Peer, Software};
    }
    pub mod stream {
        pub use dataplane_net::connection::stream::{Stream, StreamHandoff, TlsError};
    }
}

pub(crate) mod groups {
    pub(crate) use dataplane_groups::groups::*;
    pub mod classic {
        pub use dataplane_groups::groups::classic::{ClassicGroup, Effect, GroupConfig, NEVER};
    }
    pub mod consumer {
        pub use dataplane_groups::groups::consumer::{
            ConsumerConfig, ConsumerGroup, Effect, Migration, NEVER_STORED,
        };
        pub mod assignors {
            pub use dataplane_groups::groups::consumer::assignors::{Assignor, Candidate, Topics};
        }
        pub mod members {
            pub use dataplane_groups::groups::consumer::members::{Member, Members};
        }
    }
    pub mod group {
        pub use dataplane_groups::groups::group::{Effect, Group};
    }
    pub mod members {
        pub use dataplane_groups::groups::members::{Member, Members};
    }
    pub mod roster {
        pub use dataplane_groups::groups::roster::{Configs, Effect, RosterGroup};
    }
    pub mod stored {
        pub use dataplane_groups::groups::stored::{from_store, parts, to_store};
    }
}

pub mod io {
    pub(crate) use dataplane_base::io::*;
    pub use dataplane_base::io::{
        BLOCK_BYTES, Buffer, Charge, FilePosition, Gather, GatherPart, Instant, Io, MemoryBudget,
        OpenMode, Pool, SendCounters, Slice, VolumeBytes, WriteDurability, WriteLease, WriteLeases,
    };
    pub mod budget {
        pub use dataplane_base::io::budget::{Charge, MemoryBudget, ReleaseSignal};
    }
    pub mod objects {
        pub use dataplane_base::io::objects::{
            Cause, Encode, ObjectStore, StoreError, StoreFuture,
        };
        pub mod client {
            pub use dataplane_base::io::objects::client::{
                StoreClient, StoreConfig, StoreThreads, UploadOptions,
            };
        }
    }
    pub mod ring {
        pub use dataplane_base::io::ring::{RingHandoff, RingIo, host_clock_ms, now};
    }
    pub mod workers {
        pub use dataplane_base::io::workers::start;
    }
}

pub mod limits {
    pub use dataplane_base::limits::{
        ADMIN_ITEMS_MAX, APPEND_CALLS_MAX, ASSIGNMENT_INTERVAL_MS, Budgets, CALLS_MAX,
        CLOSES_AT_ONCE, CONNECTIONS_MAX, COPIED_BYTES_MAX, COPYING_ANSWERS,
        DECOMPRESSED_BYTES_FREE, DECOMPRESSED_BYTES_PER_BYTE, FETCH_BYTES_MAX,
        FETCH_SESSION_PARTITIONS_MAX, FETCH_SESSIONS_MAX, FETCH_SESSIONS_PARTITIONS_MAX,
        FETCH_WAIT_MS_MAX, FETCH_WAIT_UNDER_PRESSURE_MS_MAX, FRAME_BYTES_COPIED_MAX,
        FRAME_BYTES_HELD_MAX, FRAME_BYTES_MAX, FRAME_PIECES_MAX, FREED_MEMORY_KEPT,
        FRESH_STEP_BYTES, GROUP_UNPAGED_BYTES_MAX, GROUPS_BYTES_MAX, GROUPS_HELD_UP_MS,
        HELD_BYTES_MAX, IDLE_LOOKS_MIN, INBOX_APPENDS_MAX, INBOX_FULL_PAUSE_MS, INBOX_MESSAGES_MAX,
        INBOX_MESSAGES_PER_TURN_MAX, INSPECTED_BYTES_AT_ONCE, LARGE_FRAME_BUFFER_BYTES,
        LARGE_FRAME_BUFFERS, LARGE_FRAME_BYTES_MAX, LARGE_FRAME_CHECK_BYTES_MIN,
        LARGE_FRAME_CHECK_MS, LARGE_FRAME_CONTENDED_CHECKS_MAX, LARGE_FRAME_HEADROOM_PART,
        LARGE_FRAME_RESERVE_BYTES, LARGE_FRAME_SLOW_CHECKS_MAX, LARGE_FRAME_STEP_BYTES,
        LARGE_FRAME_STEP_BYTES_MIN, LARGE_GROUP_MEMBERS_MIN, LOGIN_BACKLOG_MAX,
        LOGIN_FRAME_BYTES_MAX, LOGIN_MS_MAX, LOGINS_MAX, LOGS_OPENED_AT_ONCE_MAX,
        LOGS_OPENED_AT_START_MAX, MEMORY_WAIT_MS, MIGRATION_BUSY_RATIO_MAX, MIGRATION_RELIEF_MS,
        MIGRATION_SATURATED_RATIO, MIGRATION_WINDOW_BATCHES_MIN, MIGRATION_WINDOW_MS,
        MOVED_FRAME_BUFFER_BYTES, MOVED_FRAME_BUFFERS, MOVED_FRAME_BYTES_MAX,
        OPEN_FILES_RESERVED_MIN, OPEN_FILES_RESERVED_PART, OVERFLOW_CONNECTIONS_MAX,
        PARKED_HEADROOM_BYTES, PENDING_RESPONSE_BYTES_MAX, PENDING_RESPONSES_MAX, PINNED_BYTES_MAX,
        PLAIN_REQUEST_BYTES_MAX, PRODUCE_BATCH_BYTES_MIN, PRODUCE_BYTES_PER_TURN_MAX,
        PRODUCE_ELEMENTS_MAX, PRODUCE_PARTITIONS_KEPT_MAX, PRODUCERS_ACTIVE_MS, PRODUCES_KEPT_MAX,
        RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, REPLICA_BYTES_PER_TURN_MAX, REPLICA_FRAME_BYTES_MAX,
        REPLICA_HANDSHAKES_MAX, REPLICA_HEARTBEAT_MS, REPLICA_REVIEW_MS, REPLICA_SILENT_TICKS_MAX,
        REQUEST_BYTES_NOT_COUNTED, REQUEST_BYTES_PER_TURN_MAX, REQUEST_ELEMENT_BYTES,
        REQUEST_ELEMENTS_MAX, REQUEST_MEMORY_BYTES_MAX, RETENTION_CHECK_MS, RETURN_APART_MS,
        RETURN_MS_MAX, SCRAPERS_MAX, SEND_BYTES_MAX, SEND_BYTES_PER_TURN_MAX, SHARD_PULSE_MS,
        SHARD_SILENT_MS_MAX, SHORTAGE_DRAIN_SECONDS_MAX, SHORTAGE_STALL_TICKS_MAX, SHOWN_MS_MAX,
        SMALL_BATCHES_BUFFERS_KEPT, SMALL_BATCHES_BYTES, SNAPPY_BLOCK_BYTES_MAX,
        STEPS_PER_TURN_MAX, TAIL_BUFFER_BYTES, TAIL_STEP_BUFFERS, connections_max, return_ms,
        segment_files_max,
    };
}

pub mod log {
    pub(crate) use dataplane_log::log::*;
    pub use dataplane_log::log::{
        AbortIndex, AbortedTransaction, ActiveProducer, AppendError, Appended, Appender, Bound,
        BulkRead, Checkpoints, CleanError, Cleaner, CleanerLimits, CleaningNeed, Corruption,
        EpochStart, FoundRecord, KeptMemory, Level, Log, LogConfig, LogError, LogOffsets, LogOwner,
        LogReader, LogShared, Loss, Offset, OpenTransaction, PassStats, ProducerTable,
        ProducerTransaction, Read, ReadError, Remains, RepairError, Retention, ScrubCursor,
        SpareSegments, Supply, SyncedSegments, Truncation, WaitError, WriteCounts, is_shortage,
        trim_filler,
    };
    pub mod decompress {
        pub use dataplane_log::log::decompress::{Decompression, Decompressor, STEP_BYTES};
    }
    pub mod index_memory {
        pub use dataplane_log::log::index_memory::trim;
    }
    pub mod journal {
        pub use dataplane_log::log::journal::{JournalConfig, remove_unused, start, stop};
    }
    pub mod limits {
        pub use dataplane_log::log::limits::{
            ABORTS_PER_FILE, ABORTS_PER_READ, BATCH_BYTES_MAX, BATCH_BYTES_MIN,
            CHECKPOINT_ABORTS_MAX, CHECKPOINT_BYTES_MAX, CHECKPOINT_BYTES_MIN, CHUNK_BYTES,
            CHUNKS_AHEAD, CHUNKS_MAX, CHUNKS_MIN, CLEANER_CHUNK_BYTES, CLEANER_FREE_BYTES_MIN,
            CLEANER_FREED_BYTES_AT_ONCE, CLEANER_MERGED_SEGMENTS_MAX, CLEANER_READS_AHEAD,
            CLEANER_REPLACED_FILES_MAX, CLEANER_REPLACED_SPACE_FACTOR, CLEANER_RETENTION_PERIODS,
            CORRUPT_RANGES_MAX, CRC_BYTES_PER_STEP, DELETIONS_AT_ONCE, EPOCHS_MAX,
            EXTENT_BYTES_MAX, EXTENT_BYTES_MIN, FAST_STAGED_BYTES_MAX, FREED_BYTES_AT_ONCE,
            GATHERED_BYTES, GATHERING_MS_MAX, GATHERING_PARTS_OF_FLUSH, HUNG_BESIDE_PROGRESS_MS,
            HUNG_MS, HUNG_POLL_GAP_MS_MAX, INDEX_ENTRIES_MAX, INDEX_FILE_BYTES_MAX,
            INTERIM_BYTES_FACTOR, INTERIM_FILE_BYTES_MAX, INTERIM_SPAN_BYTES_MAX,
            JOURNAL_ACTIVE_LOGS_MIN, JOURNAL_BYPASS_BYTES, JOURNAL_ENTRY_BYTES_MAX,
            JOURNAL_INTERVAL_MS, JOURNAL_PREPARED_LOGS_MIN, JOURNAL_SLOTS_MAX,
            JOURNAL_WRITE_SLOTS_MAX, KEPT_ZEROS_MAX, LARGE_WRITE_BYTES, LOOKUP_BYTES,
            PIPELINED_WRITE_BYTES_MIN, PRODUCER_BATCHES, PRODUCERS_MAX, READ_AT_OPEN_BYTES_MAX,
            READ_BYTES_MAX, READ_ENDS_MAX, RECENT_MARKERS_MAX, RECYCLED_BYTES_MAX,
            RECYCLED_FILES_MAX, RECYCLING_FREE_PARTS, RECYCLING_FREE_SEGMENTS,
            RECYCLING_TWO_SEGMENTS_MS, REPAIR_BYTES_MAX, REPLAY_FILES_AT_ONCE,
            REPLAY_GROUPS_AT_ONCE, REPLAY_WINDOW_BYTES, RESYNC_BYTES_MAX, RESYNC_HEADERS_MAX,
            RESYNC_READ_ERRORS_MAX, SCAN_BYTES, SECTOR_BYTES, SEGMENT_BYTES_MAX, SEGMENTS_MAX,
            SHARD_UNFLUSHED_BYTES_MAX, SHARD_WRITE_BYTES_IN_FLIGHT, SHARD_WRITES_IN_FLIGHT,
            SHARD_WRITES_IN_FLIGHT_MAX, SHORTAGE_RETRY_MS, SHORTAGE_STALL_MS,
            SLOW_EXTENT_BYTES_MAX, SLOW_EXTENT_MS, SPARE_BYTES_MAX, SPLIT_HEADER_EVERY_BYTES,
            SPLIT_HEADERS_SPARE, STAGED_BATCHES_MAX, STAGED_BYTES_MAX, STAGED_MS_MAX,
            TERMINATOR_BYTES, UNCHECKPOINTED_BYTES_MAX, UNINDEXED_BYTES_MIN, UNINDEXED_PARTS,
            UNWRITTEN_BUFFERS_MAX, WARM_SEGMENTS_MAX, WRITE_BACK_AGED_APART_MS,
            WRITE_BACKS_CALM_MAX, WRITE_BACKS_MAX, WRITE_BUFFERS_MAX, WRITES_IN_FLIGHT_MAX,
            ZEROS_AHEAD_BYTES,
        };

        // These have no effect.
        pub const BYPASS_RETRY_MS: u64 = 10_000;
        pub const BYPASS_SAMPLE_WRITES: u32 = 32;
        pub const BYPASS_WRITE_BYTES_MIN: u32 = 32 * 1024;
        pub const SATURATED_BUSY_PERCENT: u64 = 80;
        pub const SATURATED_BYPASS_BYTES: usize = 64 * 1024;
        pub const SATURATED_DIRECT_WRITE_BYTES: usize = 24 * 1024;
        pub const SATURATED_JOURNAL_WRITE_BYTES: usize = 256 * 1024;
        pub const SATURATED_MS: u64 = 500;
    }
    pub mod notes {
        pub use dataplane_log::log::notes::words_of;
    }
    pub mod remote {
        pub(crate) use dataplane_log::log::remote::*;
        pub mod tier {
            pub(crate) use dataplane_log::log::remote::tier::*;
            pub use dataplane_log::log::remote::tier::{ObjectSizes, StoreAccess};
        }
    }
    pub mod replay {
        pub use dataplane_log::log::replay::{TOPICS, replay, replay_recording};
    }
    pub mod spare {
        pub use dataplane_log::log::spare::{SpareSegments, remove_unused, replenish};
    }
}

pub(crate) mod messages {
    pub mod share {
        pub use dataplane_partition::share::messages::{
            Ack, AckKind, Acquired, Delivery, FetchLimit, Holder, PartitionFetch, Progress,
            ShareOperation, ShareReply, ShareRequest,
        };
    }
    pub mod consumer_group {
        pub use dataplane_groups::messages::consumer_group::{
            Beat, BeatAnswer, Beaten, ConsumerDescription, ConsumerDescriptions, Departure,
            DescribedConsumer, Partitions,
        };
    }
    pub mod group {
        pub use dataplane_groups::messages::group::{
            Change, ChangeAnswer, ChangeRefusal, Commit, DescribedMember, Description,
            Descriptions, Generation, GenerationMember, GroupAnswer, GroupQuestion, Join,
            JoinAnswer, JoinRefusal, Joined, JoinedMember, LeaveAnswer, Leaving, ListedGroup,
            ListedGroups, Name, Opaque, Protocol, Sender, Sync, SyncAnswer, Synced, Ticket,
            Transaction,
        };
    }
    pub mod roster {
        pub(crate) use dataplane_groups::messages::roster::*;
        pub use dataplane_groups::messages::roster::{
            AWAY, EndpointPartitions, Heartbeat, HeartbeatBody, HeartbeatReply, JOINING, LEAVING,
            NamedTasks, Refusal, RosterAnswer, RosterDescription, RosterDescriptions,
            StreamsHeartbeat, StreamsReply, StreamsStatus, TaskProgress, TaskSets,
        };
    }
}

pub mod metrics {
    pub(crate) use dataplane_base::metrics::*;
    pub use dataplane_base::metrics::{LocalCounter, Metrics, ShardMetrics, Stage, TopicMetrics};
    pub mod authorization {
        pub use dataplane_base::metrics::authorization::AuthorizationMetrics;
    }
    pub mod cleaner {
        pub use dataplane_base::metrics::cleaner::{CleanerFamilies, CleanerMetrics};
    }
    pub mod corruption {
        pub use dataplane_base::metrics::corruption::{CorruptionFamilies, CorruptionMetrics};
    }
    pub mod health {
        pub use dataplane_base::metrics::health::{HealthFamilies, IsrRemoval, ReplicaEvent};
    }
    pub mod mirror {
        pub use dataplane_base::metrics::mirror::MirrorMetrics;
    }
    pub mod partitions {
        pub use dataplane_base::metrics::partitions::{
            PartitionFamilies, PartitionMetrics, PartitionOffsets,
        };
    }
    pub mod quotas {
        pub use dataplane_base::metrics::quotas::{QuotaMetrics, RefusalMetrics, ThrottleMetrics};
    }
    pub mod replicas {
        pub use dataplane_base::metrics::replicas::{ReplicaCounts, ReplicaFamilies, ReplicaShare};
    }
    pub mod requests {
        pub use dataplane_base::metrics::requests::RequestCounts;
    }
    pub mod resources {
        pub use dataplane_base::metrics::resources::ResourceMetrics;
    }
    pub mod sasl {
        pub use dataplane_base::metrics::sasl::{LoginResult, SaslMetrics};
    }
    pub mod sends {
        pub use dataplane_base::metrics::sends::{SendFamilies, SendReporter};
    }
    pub mod share {
        pub use dataplane_base::metrics::share::ShareMetrics;
    }
    pub mod tiering {
        pub use dataplane_base::metrics::tiering::TieringMetrics;
    }
    pub mod tls {
        pub use dataplane_base::metrics::tls::TlsMetrics;
    }
    pub mod transaction_coordinator {
        pub use dataplane_base::metrics::transaction_coordinator::TransactionCoordinatorMetrics;
    }
    pub mod transactions {
        pub use dataplane_base::metrics::transactions::TransactionMetrics;
    }
}

pub mod partition {
    pub(crate) use dataplane_partition::partition::*;
    pub use dataplane_partition::partition::{
        Acks, ActiveProducer, AddingReplicas, CleaningProgress, Compaction, Completeness, Deletion,
        EpochEnd, EpochQuery, FetchWaiter, FollowerRole, Followers, Isolation, LeaderRole,
        Leadership, ListedOffset, OffsetQueries, OffsetQuery, Partition, PartitionIdentity,
        Permission, TruncationGuard, Upkeep, Verification,
    };
    pub mod answer_memory {
        pub use dataplane_partition::partition::answer_memory::{
            AnswerMemory, KeptRecords, ReadPermit,
        };
    }
    pub mod append {
        pub use dataplane_partition::partition::append::ProduceOutcome;
        pub(crate) use dataplane_partition::partition::append::*;
    }
    pub mod batch_checks {
        pub use dataplane_partition::partition::batch_checks::Verdict;
    }
    pub mod fetch_watch {
        pub use dataplane_partition::partition::fetch_watch::Watch;
        pub(crate) use dataplane_partition::partition::fetch_watch::*;
    }
    pub mod foreign_appends {
        pub use dataplane_partition::partition::foreign_appends::{
            ForeignAppends, ForeignBatch, ForeignRequest,
        };
    }
    pub mod inspection {
        pub use dataplane_partition::partition::inspection::Inspector;
        pub(crate) use dataplane_partition::partition::inspection::*;
    }
    pub mod interruption {
        pub use dataplane_partition::partition::interruption::EarlyBatches;
    }
    pub mod lease {
        pub use dataplane_partition::partition::lease::Lease;
        pub(crate) use dataplane_partition::partition::lease::*;
    }
    pub mod news {
        pub use dataplane_partition::partition::news::{News, Subscription};
    }
    pub mod partitions {
        pub use dataplane_partition::partition::partitions::Partitions;
        pub(crate) use dataplane_partition::partition::partitions::*;
    }
    pub mod read {
        pub(crate) use dataplane_partition::partition::read::*;
        pub use dataplane_partition::partition::read::{
            AbortedList, PartitionRead, ReadLimit, ReadOutcome, read_partitions, wait_for_data,
        };
    }
    pub mod routes {
        pub use dataplane_partition::partition::routes::{
            PartitionKey, PartitionSlot, Place, Readable, Routes, ShardId, TopicRoute, in_sync_min,
            shard_of,
        };
    }
    pub mod scrub {
        pub use dataplane_partition::partition::scrub::{ScrubHost, start};
    }
    pub mod tickets {
        pub use dataplane_partition::partition::tickets::Ticket;
        pub(crate) use dataplane_partition::partition::tickets::*;
    }
    pub mod watermark {
        pub use dataplane_partition::partition::watermark::{Follower, Stored, Watermark};
    }
}

pub mod security {
    pub use dataplane_net::security::{DEFAULT_LISTENER, Listener, Principal, Security};
    pub mod authorizer {
        pub use dataplane_net::security::authorizer::{
            Acls, Authorizer, AuthorizerSettings, Denial, GrantCache, Grants, Requester,
            STANDARD_AUTHORIZER, TopicViewer,
        };
    }
    pub mod overrides {
        pub(crate) use dataplane_net::security::overrides::*;
        pub use dataplane_net::security::overrides::{VARIABLE_PREFIX, flag_name};
    }
    pub mod quota {
        pub use dataplane_net::security::quota::{
            Admission, ConnectionLimits, ConnectionPermit, MutationQuota, QuotaCache, QuotaClient,
            Quotas, Transfer, Usage,
        };
    }
    pub mod sasl {
        pub(crate) use dataplane_net::security::sasl::*;
        pub use dataplane_net::security::sasl::{
            Failure, INVALID_TOKEN, MESSAGE_BYTES_MAX, Mechanism, SaslServer, SaslSettings,
            SaslState,
        };
        pub mod bearer {
            pub use dataplane_net::security::sasl::bearer::BearerMessage;
        }
        pub mod credentials {
            pub use dataplane_net::security::sasl::credentials::{Credential, Users};
        }
        pub mod plain {
            pub use dataplane_net::security::sasl::plain::{PlainMessage, verify};
        }
        pub mod scram {
            pub use dataplane_net::security::sasl::scram::{ClientFinal, ClientFirst, Exchange};
        }
    }
    pub mod tls {
        pub use dataplane_net::security::tls::{
            AnyHostName, ClientAuth, ClientTls, Password, ServerTls, TlsError, TlsSettings,
            load_inter_broker, reload_in_background,
        };
    }
}

pub mod task {
    pub(crate) use dataplane_base::task::*;
    pub mod abandon {
        pub use dataplane_base::task::abandon::{Asked, Asking, question};
    }
    pub mod bounded {
        pub use dataplane_base::task::bounded::BoundedTasks;
    }
    pub mod calls {
        pub use dataplane_base::task::calls::{Call, CallId, Calls, OpenCount};
    }
    pub mod event {
        pub use dataplane_base::task::event::Event;
    }
    pub mod lasting {
        pub use dataplane_base::task::lasting::{Started, lasting};
    }
    pub mod line {
        pub use dataplane_base::task::line::Line;
    }
    pub mod owner {
        pub use dataplane_base::task::owner::TaskOwner;
    }
    pub mod pace {
        pub use dataplane_base::task::pace::{Pace, give_way, with_waits};
    }
    pub mod select {
        pub use dataplane_base::task::select::{either, first, until};
    }
    pub mod turns {
        pub use dataplane_base::task::turns::{Turn, Turns};
    }
}
