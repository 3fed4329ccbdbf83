//! The configuration keys that Millrace knows, of topics and of brokers: one table each.
//!
//! The control plane checks a change against them before it is proposed, the broker's DescribeConfigs prints them, and the
//! data plane reads the typed [`TopicConfig`]. A key that Kafka knows and that would do nothing here is refused, unless
//! clients commonly set it and leaving it aside is harmless ([`ConfigKey::acts`] is false).

mod compaction;
mod tiering;

use std::collections::BTreeMap;
use std::str::FromStr;

use crate::balancer;
use crate::config_key::{
    ConfigKey, address_counts, boolean, checked, double, int, level, list, long, replicas, string,
};
use crate::connection_limits::split_listener_key;
use crate::deletion;
use crate::kafka_settings;
use crate::schema_validation::{self as schema, SchemaValidation};
use crate::throttled_replicas::ThrottledReplicas;

use compaction::includes;
pub use compaction::{CompactionConfig, check_compaction_lags};
pub use tiering::{
    REMOTE_COPY_BYTES_PER_SECOND, REMOTE_FETCH_BYTES_PER_SECOND, REMOTE_STORAGE_ENABLE,
    TieringConfig, check_tiering, check_tiering_defaults, enables_tiering,
};

/// The per-broker key that cordons it.
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// The largest record batch that a log takes, whatever `max.message.bytes` allows.
pub const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Kafka's name for what sends consumers to replicas in their rack (KIP-392).
pub const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The broker's key behind the topic's `write.caching`: Redpanda's `write_caching_default`.
pub const WRITE_CACHING_DEFAULT: &str = "write.caching.default";

/// The broker's key for the rate of the background scrub. Kafka has no such key.
pub const LOG_SCRUB_BYTES_PER_SECOND: &str = "log.scrub.bytes.per.second";

/// The broker's key for the delay before replication. Kafka has no such key.
pub const REPLICA_LINGER_MS: &str = "replica.linger.ms";
pub const REPLICA_SLOW_MS: &str = "replica.slow.threshold.ms";
pub const SHARD_BALANCING_ENABLE: &str = "shard.balancing.enable";

/// Leaders and controllers must agree on this key, so it cannot be set for a single broker (KIP-966).
pub const MIN_ISR: &str = "min.insync.replicas";

pub const DEFAULT_REPLICATION_FACTOR: &str = "default.replication.factor";

/// The broker's key that allows DeleteTopics.
pub const DELETE_TOPIC_ENABLE: &str = "delete.topic.enable";

const PRODUCER_EXPIRATION_MS: &str = "producer.id.expiration.ms";
const WEEK_MS: &str = "604800000";
const FOREVER: &str = "9223372036854775807";
const LEVEL: &str = "Accepted but has no effect: each codec uses a fixed level.";
const THROTTLE: &str = "Replicas to which the broker's matching replication.throttled.rate applies until they are in the ISR.";
const STRATEGY: &str = "Which subjects the validation accepts: the topic's own, all, or those that begin with the topic's name and a dash.";
const POLICIES: &[&str] = &["", "compact", "delete"];
const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// Ordered by name, as tools print them.
pub const TOPIC_KEYS: &[ConfigKey] = &[
    string("cleanup.policy", "delete", POLICIES, Some("log.cleanup.policy"))
        .of_several()
        .documented("With delete, retention removes old segments. With compact, the last record of each key is kept. List both for both, or neither to keep everything."),
    level("compression.gzip.level", (1, 9), (-1, "-1"), Some("compression.gzip.level"))
        .documented(LEVEL)
        .without_effect(),
    int("compression.lz4.level", "9", 1, Some("compression.lz4.level"))
        .at_most(17)
        .documented(LEVEL)
        .without_effect(),
    string("compression.type", "producer", CODECS, Some("compression.type"))
        .documented("Compression of stored batches. With producer, batches keep the producer's codec; any other value recompresses them, which costs broker CPU."),
    int("compression.zstd.level", "3", -131_072, Some("compression.zstd.level"))
        .at_most(22)
        .documented(LEVEL)
        .without_effect(),
    boolean(schema::KEY_VALIDATION, "false", None)
        .documented("Whether the broker refuses a record whose key lacks a schema id of the topic's subject."),
    string(schema::KEY_STRATEGY, schema::TOPIC_NAME, schema::STRATEGIES, None).documented(STRATEGY),
    boolean(schema::VALUE_VALIDATION, "false", None)
        .documented("Whether the broker refuses a record whose value lacks a schema id of the topic's subject."),
    string(schema::VALUE_STRATEGY, schema::TOPIC_NAME, schema::STRATEGIES, None).documented(STRATEGY),
    long("delete.retention.ms", "86400000", 0, Some("log.cleaner.delete.retention.ms"))
        .documented("In a compacted topic, the minimum time that a tombstone stays after it was first compacted."),
    boolean(deletion::PROTECTION, "false", None)
        .documented("Whether every client is refused the topic's deletion, DeleteRecords, and a change of configs by which it keeps fewer records."),
    boolean("errors.deadletterqueue.group.enable", "false", None)
        .documented("Whether share groups may write dead letters to this topic."),
    long("file.delete.delay.ms", "60000", 0, Some("log.segment.delete.delay.ms"))
        .documented("Accepted but has no effect: a file is deleted as soon as no read uses it.")
        .without_effect(),
    long("flush.messages", FOREVER, 1, Some("log.flush.interval.messages"))
        .documented("With write.caching, the number of unflushed records that forces a flush."),
    long("flush.ms", "1000", 0, Some("log.flush.interval.ms"))
        .documented("Maximum time that an acknowledged record stays unflushed."),
    replicas("follower.replication.throttled.replicas")
        .documented(THROTTLE),
    int("index.interval.bytes", "4096", 0, Some("log.index.interval.bytes"))
        .documented("Bytes of log between two entries of the offset index."),
    replicas("leader.replication.throttled.replicas")
        .documented(THROTTLE),
    long("local.retention.bytes", "-2", -2, Some("log.local.retention.bytes"))
        .documented("In a tiered topic, the size on a broker above which the oldest uploaded segments are removed from its disk. -2 means retention.bytes."),
    long("local.retention.ms", "-2", -2, Some("log.local.retention.ms"))
        .documented("In a tiered topic, the age after which an uploaded segment is removed from the brokers' disks. -2 means retention.ms."),
    long("max.compaction.lag.ms", FOREVER, 1, Some("log.cleaner.max.compaction.lag.ms"))
        .documented("In a compacted topic, the age of an uncompacted record at which compaction starts, whatever the dirty ratio."),
    int("max.decompressed.message.bytes", "2147483639", 1, Some("max.decompressed.message.bytes"))
        .documented("The largest record accepted in a compressed batch, after decompression."),
    int("max.message.bytes", "1048588", 0, Some("message.max.bytes"))
        .documented("The largest record batch accepted, after compression. A value above 16 MiB counts as 16 MiB."),
    long("message.timestamp.after.max.ms", "3600000", 0, Some("log.message.timestamp.after.max.ms"))
        .documented("Maximum time by which a record's timestamp may be ahead of the broker's clock."),
    long("message.timestamp.before.max.ms", FOREVER, 0, Some("log.message.timestamp.before.max.ms"))
        .documented("Maximum time by which a record's timestamp may be behind the broker's clock."),
    string(
        "message.timestamp.type",
        "CreateTime",
        &["CreateTime", "LogAppendTime"],
        Some("log.message.timestamp.type"),
    )
    .documented("Whether a record keeps its producer's timestamp or gets the broker's."),
    double("min.cleanable.dirty.ratio", "0.5", (0.0, 1.0), Some("log.cleaner.min.cleanable.ratio"))
        .documented("In a compacted topic, the share of uncompacted bytes at which compaction starts."),
    long("min.compaction.lag.ms", "0", 0, Some("log.cleaner.min.compaction.lag.ms"))
        .documented("In a compacted topic, the minimum time that a record stays uncompacted."),
    int("min.insync.replicas", "1", 1, Some("min.insync.replicas"))
        .documented("Minimum ISR size at which a write with acks=all is accepted. The default is 2 for a topic that was created with three or more replicas."),
    boolean("preallocate", "false", Some("log.preallocate"))
        .documented("Accepted but has no effect: the broker always allocates segment space ahead of writes.")
        .without_effect(),
    long("remote.copy.lag.bytes", "-1", -1, Some("log.remote.copy.lag.bytes"))
        .documented("A closed segment is uploaded once this many bytes follow it, or at remote.copy.lag.ms. -1 means the local retention."),
    long("remote.copy.lag.ms", "0", -1, Some("log.remote.copy.lag.ms"))
        .documented("A closed segment is uploaded at this age, or at remote.copy.lag.bytes. -1 means the local retention."),
    boolean("remote.log.copy.disable", "false", None)
        .documented("Whether a tiered topic stops uploading. What was uploaded stays readable until it expires."),
    boolean("remote.log.delete.on.disable", "false", None)
        .documented("Must be true to turn remote.storage.enable off, which deletes the records that are only in the object store."),
    boolean(REMOTE_STORAGE_ENABLE, "false", None)
        .documented("Whether closed segments are uploaded to the object store. It needs --tiered-store on every broker."),
    long("retention.bytes", "-1", i64::MIN, Some("log.retention.bytes"))
        .documented("Partition size above which the oldest segments are deleted. A negative value means no limit."),
    long("retention.ms", WEEK_MS, -1, Some("log.retention.ms"))
        .documented("Age after which a segment is deleted. It counts from the later of a record's timestamp and its arrival. -1 means no limit."),
    int("segment.bytes", "1073741824", 1 << 20, Some("log.segment.bytes"))
        .documented("Size at which the log rolls to a new segment."),
    int("segment.index.bytes", "10485760", 4, Some("log.index.size.max.bytes"))
        .documented("Accepted but has no effect: an index grows with its segment.")
        .without_effect(),
    long("segment.jitter.ms", "0", 0, Some("log.roll.jitter.ms"))
        .documented("Maximum random jitter subtracted from segment.ms."),
    long("segment.ms", WEEK_MS, 1, Some("log.roll.ms"))
        .documented("Age at which the log rolls to a new segment."),
    boolean("unclean.leader.election.enable", "false", Some("unclean.leader.election.enable"))
        .documented("Whether a replica outside the ISR may be elected leader as a last resort. This can lose acknowledged records."),
    boolean("write.caching", "false", Some(WRITE_CACHING_DEFAULT))
        .documented("Acknowledge acks=all after replication, without waiting for the flush. The flush follows within flush.ms and flush.messages."),
];

/// Dynamic keys of brokers. Each takes effect without a restart, for one broker or as the default of all.
pub const BROKER_KEYS: &[ConfigKey] = &[
    boolean("auto.create.topics.enable", "true", None)
        .documented("Whether a Metadata request for an unknown topic creates the topic."),
    long(crate::backup::HISTORY_MS, "86400000", 0, None)
        .documented("How far back `millrace topic restore` reaches. The object store keeps removed records for this long."),
    long(crate::backup::INTERVAL_MS, "0", 0, None)
        .at_most(86_400_000)
        .documented("Time between two backups of all topics and offsets to the object store. 20000 keeps the backup less than a minute old. 0 pauses the backup, and `millrace delete-backup` deletes it."),
    long(crate::backup::RESTORE_SEQUENCE, "0", 0, None)
        .documented("Read-only. It is set while a restored cluster loads its records from the backup."),
    string(balancer::BROKER_STATE, "active", &["active", "maintenance", "decommission"], None)
        .documented("Per-broker only. In maintenance, the balancer gives the broker no replicas and never replaces its own. With decommission, it cordons and empties the broker."),
    long(balancer::BYTES_PER_SECOND, "10485760", 1, None)
        .documented("Rate at which a broker sends, and at which it receives, the replicas that the balancer moves, and at which it loads a restored topic. Newly produced records do not count."),
    long(balancer::DELAY_MS, "60000", 0, None)
        .documented("Time that the balancer waits before it improves the balance, after a broker has come or gone and after a topic was created."),
    int(balancer::DISK_MAX_PERCENT, "80", 10, None)
        .at_most(100)
        .documented("Disk use above which the balancer moves replicas off a broker."),
    list(balancer::LEADER_RACKS)
        .documented("Racks whose brokers the balancer makes the preferred leaders, of each partition that has a replica there."),
    string(balancer::MODE, "on", &["off", "plan", "on"], None)
        .documented("Whether the balancer moves replicas by itself, or only shows its plan. It empties decommissioned and removed brokers in every mode."),
    int(balancer::MOVES_PER_BROKER, "4", 1, None)
        .at_most(64)
        .documented("Number of replicas that the balancer copies to one broker at a time."),
    long(balancer::REPLACE_AFTER_MS, "900000", 0, None)
        .documented("Time that a broker must be down before the balancer replaces its replicas."),
    string("compression.type", "producer", CODECS, None)
        .documented("Default for the topic config of the same name."),
    list(CORDONED_LOG_DIRS)
        .documented("Per-broker only. Set it to * or to the broker's log directory to place no new replicas on that broker."),
    int(DEFAULT_REPLICATION_FACTOR, "3", 1, None)
        .documented("The replication factor of topics that are created without one. The default is lower while fewer than three brokers can take replicas."),
    boolean(DELETE_TOPIC_ENABLE, "true", None)
        .documented("Whether clients may delete topics. The test topics of `smoke`, whose names start with millrace-smoke-, are exempt."),
    long(deletion::RETENTION_MS, "86400000", 0, None)
        .documented("Cluster-wide only. Time for which a deleted topic's records stay, so that `millrace topic undelete` can bring it back. 0 erases them at once."),
    boolean("errors.deadletterqueue.auto.create.topics.enable", "false", None)
        .documented("Whether a share group's dead-letter topic is created if it does not exist."),
    checked("errors.deadletterqueue.topic.name.prefix", "dlq.", |_| true, "")
        .documented("The name of every dead-letter topic must start with this."),
    int("group.consumer.heartbeat.interval.ms", "5000", 100, None)
        .documented("Heartbeat interval for members that use the consumer protocol."),
    int("group.consumer.max.size", "2147483647", 1, None)
        .documented("Maximum number of members in a group that uses the consumer protocol."),
    string(
        "group.consumer.migration.policy",
        "bidirectional",
        &["bidirectional", "upgrade", "downgrade", "disabled"],
        None,
    )
    .documented("Directions in which a non-empty group may migrate between the classic and the consumer protocol."),
    int("group.consumer.session.timeout.ms", "45000", 1000, None)
        .documented("A member that uses the consumer protocol is removed after this long without a heartbeat."),
    int("group.initial.rebalance.delay.ms", "3000", 0, None)
        .documented("Time that the first rebalance of an empty group waits for more members after each join."),
    int("group.max.session.timeout.ms", "1800000", 0, None)
        .documented("Maximum session timeout that a group member may request."),
    int("group.max.size", "2147483647", 1, None)
        .documented("Maximum number of members in a group that uses the classic protocol."),
    int("group.min.session.timeout.ms", "6000", 0, None)
        .documented("Minimum session timeout that a group member may request."),
    int("group.share.delivery.count.limit", "5", 2, None)
        .at_most(10)
        .documented("Default for the group config share.delivery.count.limit."),
    int("group.share.heartbeat.interval.ms", "5000", 100, None)
        .documented("Default for the group config share.heartbeat.interval.ms."),
    int("group.share.max.record.lock.duration.ms", "60000", 30_000, None)
        .at_most(3_600_000)
        .documented("The highest share.record.lock.duration.ms that a group may set."),
    int("group.share.max.share.sessions", "2000", 1, None)
        .documented("Maximum number of share sessions on a broker."),
    int("group.share.max.size", "200", 1, None)
        .at_most(1_000)
        .documented("Maximum number of members in a share group."),
    int("group.share.min.record.lock.duration.ms", "15000", 1_000, None)
        .at_most(30_000)
        .documented("The lowest share.record.lock.duration.ms that a group may set."),
    int("group.share.partition.max.record.locks", "2000", 100, None)
        .at_most(10_000)
        .documented("Default for the group config share.partition.max.record.locks."),
    int("group.share.record.lock.duration.ms", "30000", 1000, None)
        .at_most(3_600_000)
        .documented("Default for the group config share.record.lock.duration.ms."),
    int("group.share.session.timeout.ms", "45000", 1000, None)
        .documented("Default for the group config share.session.timeout.ms."),
    int("group.streams.heartbeat.interval.ms", "5000", 100, None)
        .documented("Default for the group config streams.heartbeat.interval.ms."),
    int("group.streams.initial.rebalance.delay.ms", "3000", 0, None)
        .documented("Default for the group config streams.initial.rebalance.delay.ms."),
    int("group.streams.max.size", "2147483647", 1, None)
        .documented("Maximum number of members in a Streams group."),
    int("group.streams.num.standby.replicas", "0", 0, None)
        .at_most(2)
        .documented("Default for the group config streams.num.standby.replicas."),
    int("group.streams.session.timeout.ms", "45000", 1000, None)
        .documented("Default for the group config streams.session.timeout.ms."),
    long("log.cleaner.backoff.ms", "15000", 0, None)
        .documented("Time that the log cleaner sleeps when no partition needs compaction."),
    long("log.cleaner.dedupe.buffer.size", "134217728", 1, None)
        .documented("Memory for the log cleaner's key maps, which the broker's shards share. More keys than fit take more passes."),
    long("log.cleaner.delete.retention.ms", "86400000", 0, None)
        .documented("Default for the topic config delete.retention.ms."),
    double("log.cleaner.io.max.bytes.per.second", "1.7976931348623157E308", (1.0, f64::INFINITY), None)
        .documented("Limit on the sum of the log cleaner's reads and writes on a broker."),
    long("log.cleaner.max.compaction.lag.ms", FOREVER, 1, None)
        .documented("Default for the topic config max.compaction.lag.ms."),
    double("log.cleaner.min.cleanable.ratio", "0.5", (0.0, 1.0), None)
        .documented("Default for the topic config min.cleanable.dirty.ratio."),
    long("log.cleaner.min.compaction.lag.ms", "0", 0, None)
        .documented("Default for the topic config min.compaction.lag.ms."),
    string("log.cleanup.policy", "delete", POLICIES, None)
        .of_several()
        .documented("Default for the topic config cleanup.policy."),
    long("log.flush.interval.messages", FOREVER, 1, None)
        .documented("Default for the topic config flush.messages."),
    long("log.flush.interval.ms", "1000", 0, None)
        .instead_of("log.flush.scheduler.interval.ms", "9223372036854775807")
        .documented("Default for the topic config flush.ms."),
    int("log.index.interval.bytes", "4096", 0, None)
        .documented("Default for the topic config index.interval.bytes."),
    long("log.local.retention.bytes", "-2", -2, None)
        .documented("Default for the topic config local.retention.bytes."),
    long("log.local.retention.ms", "-2", -2, None)
        .documented("Default for the topic config local.retention.ms."),
    long("log.message.timestamp.after.max.ms", "3600000", 0, None)
        .documented("Default for the topic config message.timestamp.after.max.ms."),
    long("log.message.timestamp.before.max.ms", FOREVER, 0, None)
        .documented("Default for the topic config message.timestamp.before.max.ms."),
    string(
        "log.message.timestamp.type",
        "CreateTime",
        &["CreateTime", "LogAppendTime"],
        None,
    )
    .documented("Default for the topic config message.timestamp.type."),
    long("log.remote.copy.lag.bytes", "-1", -1, None)
        .documented("Default for the topic config remote.copy.lag.bytes."),
    long("log.remote.copy.lag.ms", "0", -1, None)
        .documented("Default for the topic config remote.copy.lag.ms."),
    long("log.retention.bytes", "-1", i64::MIN, None)
        .documented("Default for the topic config retention.bytes."),
    long("log.retention.ms", WEEK_MS, -1, None)
        .instead_of("log.retention.hours", "168")
        .documented("Default for the topic config retention.ms."),
    long("log.roll.jitter.ms", "0", 0, None)
        .instead_of("log.roll.jitter.hours", "0")
        .documented("Default for the topic config segment.jitter.ms."),
    long("log.roll.ms", WEEK_MS, 1, None)
        .instead_of("log.roll.hours", "168")
        .documented("Default for the topic config segment.ms."),
    long(LOG_SCRUB_BYTES_PER_SECOND, "8388608", 0, None)
        .documented("Read rate of the background scrub, which checks stored data for corruption. 0 disables the scrub."),
    int("log.segment.bytes", "1073741824", 1 << 20, None)
        .documented("Default for the topic config segment.bytes."),
    int("max.connection.creation.rate", "2147483647", 0, None)
        .documented("Maximum number of new connections per second per broker; further ones wait. Set it for one listener with the prefix listener.name.<name in lower case>."),
    int("max.connections", "2147483647", 0, None)
        .documented("Maximum number of client connections per broker; further connections are closed. The open file limit may allow fewer. Set it for one listener with the prefix listener.name.<name in lower case>."),
    int("max.connections.per.ip", "2147483647", 0, None)
        .documented("Maximum number of connections from one IP address per broker; further connections are closed. It can be 0 only if there are overrides."),
    address_counts("max.connections.per.ip.overrides")
        .documented("Values of max.connections.per.ip for single addresses, as in 10.0.0.1:100,10.0.0.2:200. Host names are not accepted."),
    int("max.decompressed.message.bytes", "2147483639", 1, None)
        .at_most(2_147_483_639)
        .documented("Default for the topic config of the same name."),
    int("message.max.bytes", "1048588", 0, None)
        .documented("Default for the topic config max.message.bytes."),
    int("min.insync.replicas", "1", 1, None)
        .documented("Default for the topic config of the same name."),
    int(deletion::NEW_TOPIC_MIN_ISR, "1", 1, None)
        .documented("Cluster-wide only. A topic with a lower min.insync.replicas is not created."),
    int(deletion::NEW_TOPIC_MIN_REPLICAS, "1", 1, None)
        .documented("Cluster-wide only. A topic with fewer replicas is not created."),
    int("num.partitions", "1", 1, None)
        .documented("The partition count of topics that are created without one."),
    boolean(OFFSETS_TOPIC_ENABLE, "false", None)
        .documented("Cluster-wide only. Whether committed offsets are copied to a read-only __consumer_offsets topic."),
    int(PRODUCER_EXPIRATION_MS, "86400000", 1, None)
        .documented("Time for which a partition retains an idempotent producer's state after its last batch."),
    long(REMOTE_COPY_BYTES_PER_SECOND, FOREVER, 1, None)
        .documented("Limit on a broker's uploads to the object store."),
    long(REMOTE_FETCH_BYTES_PER_SECOND, FOREVER, 1, None)
        .documented("Limit on a broker's reads of records from the object store."),
    long("replica.lag.time.max.ms", "30000", 1, None)
        .documented("A follower that has not caught up within this time is removed from the ISR."),
    int(REPLICA_LINGER_MS, "0", 0, None)
        .at_most(20)
        .documented("How long a leader holds acks=all batches of replicated topics, to flush and replicate more at a time. It adds latency, and saves CPU and disk writes."),
    string("replica.selector.class", "", &["", RACK_AWARE_SELECTOR], None)
        .shown_unset()
        .documented("The rack-aware selector directs consumers that set client.rack to a replica in that rack."),
    int(REPLICA_SLOW_MS, "50", 0, None)
        .documented("A replica that keeps storing records this much later than its peers, and many times slower, leaves the ISR while enough others remain. 0 turns this off."),
    int(crate::schema_validation::USED_ID, "0", 0, None)
        .documented("Cluster-wide only. The schema registry sets it, so that no id is reused after a loss of _schemas."),
    boolean(SHARD_BALANCING_ENABLE, "true", None)
        .documented("Move partitions between the shards of a broker when their load is uneven."),
    int("transaction.max.timeout.ms", "900000", 1, None)
        .documented("Maximum transaction.timeout.ms that a producer may request."),
    int("transactional.id.expiration.ms", WEEK_MS, 1, None)
        .documented("Time without a transaction after which a transactional id is removed."),
    int("transactional.id.idle.max.bytes", "67108864", 1 << 20, None)
        .at_most(192 << 20)
        .documented("Limit on the cluster's idle transactional ids in the coordinators' memory. They keep a quarter of it, and the controllers keep the rest in a compact form. An id counts 256 bytes plus its length."),
    boolean("unclean.leader.election.enable", "false", None)
        .documented("Default for the topic config of the same name. A per-broker value decides whether that broker may win an unclean election."),
    boolean(WRITE_CACHING_DEFAULT, "false", None)
        .documented("Default for the topic config write.caching (--write-caching)."),
];

/// Settings of each broker's process: shown among its keys, and changed by a restart only.
pub static PROCESS_KEYS: [ConfigKey; 8] = [
    string("advertised.listeners", "", &[], None)
        .of_several()
        .shown_unset()
        .documented("The addresses at which clients reach the broker (--advertised-listeners or --advertise)."),
    int("broker.id", "-1", 0, None).documented("The same as node.id."),
    string("broker.rack", "", &[], None)
        .shown_unset()
        .documented("The broker's rack (--rack)."),
    CONNECTIONS_MAX_IDLE_MS,
    string("listeners", "PLAINTEXT://:9092", &[], None)
        .of_several()
        .documented("The addresses on which the broker listens (--listeners or --listen)."),
    string("log.dirs", "", &[], None)
        .of_several()
        .shown_unset()
        .documented("The broker's data directory (--data)."),
    int("node.id", "", 0, None)
        .shown_unset()
        .documented("The broker id (--id)."),
    string("process.roles", "", &[], None)
        .of_several()
        .shown_unset()
        .documented("Controllers always run as separate processes."),
];

pub const CONNECTIONS_MAX_IDLE_MS: ConfigKey =
    long("connections.max.idle.ms", "600000", i64::MIN, None)
        .documented("Idle time after which a connection is closed. A negative value means never.");

pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
pub const OFFSETS_TOPIC_ENABLE: &str = "offsets.topic.enable";

/// Whether Kafka uses this name for an internal topic. Clients can neither create such a topic nor produce to it.
#[inline]
pub fn is_reserved_topic(name: &str) -> bool {
    matches!(
        name,
        "__consumer_offsets" | "__transaction_state" | "__share_group_state" | "__cluster_metadata"
    )
}

/// It is in no table, so nobody can set it, and only a request that names it gets it.
pub static HANDOVER_KEY: ConfigKey = string("mirror.handover", "", &[], None)
    .documented("The topic that this one is or was a copy of, and its cut.");

/// Of a broker. As in Kafka, it is listed only where it is set.
pub static ALLOW_EVERYONE_KEY: ConfigKey = string("allow.everyone.if.no.acl.found", "", &[], None)
    .documented("Every client may use a resource that no ACL applies to.");

/// DescribeConfigs returns this and the next key only if the request names one of them.
pub static REMOTE_BYTES_KEY: ConfigKey = string("remote.log.bytes", "", &[], None)
    .documented("The size of the topic's records in the object store.");
pub static REMOTE_PARTITION_BYTES_KEY: ConfigKey =
    string("remote.log.partition.bytes", "", &[], None)
        .documented("The size of each partition's records in the object store.");

/// Stands for each logger of a broker.
pub static LOGGER_KEY: ConfigKey =
    string("logger", "", &[], None).documented("The level of this logger.");

/// The table's entry for a topic's key.
pub fn topic_key(name: &str) -> Option<&'static ConfigKey> {
    TOPIC_KEYS.iter().find(|key| key.name == name)
}

/// The entry for a broker's key that may be changed.
pub fn broker_key(name: &str) -> Option<&'static ConfigKey> {
    let kept = || kafka_settings::kept(name);
    BROKER_KEYS
        .iter()
        .find(|key| key.name == name)
        .or_else(kept)
}

/// The entry by which `listener.name.<listener>.<key>` is read, if that may be changed.
pub fn listener_key(name: &str) -> Option<&'static ConfigKey> {
    split_listener_key(name).and_then(|(_, key)| broker_key(key))
}

/// `Err` is the text for the client, worded as Kafka words it.
pub fn check_topic_config(name: &str, value: &str) -> Result<(), String> {
    let key = topic_key(name).ok_or_else(|| format!("Unknown topic config name: {name}"))?;
    key.read(value).map(drop)
}

/// As [`check_topic_config`], for a broker's dynamic configuration.
pub fn check_broker_config(name: &str, value: &str) -> Result<(), String> {
    let unknown = || format!("Cannot update these configs dynamically: [{name}]");
    let key = broker_key(name).or_else(|| listener_key(name));
    key.ok_or_else(unknown)?.read(value).map(drop)
}

/// `compression.type`: how batches are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionType {
    /// As the producer compressed them.
    Producer,
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    CreateTime,
    LogAppendTime,
}

/// What a topic's configuration comes to, typed for the data plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// `None` unless `cleanup.policy` includes `compact` and the topic is not tiered.
    pub compaction: Option<CompactionConfig>,
    pub compression: CompressionType,
    /// Whether `cleanup.policy` includes `delete`. Without it there are no retention limits.
    pub deletes: bool,
    pub flush_messages: u64,
    pub flush_ms: u64,
    pub follower_throttled_replicas: ThrottledReplicas,
    pub index_interval_bytes: u32,
    /// `deletion.protection`
    pub is_protected: bool,
    pub leader_throttled_replicas: ThrottledReplicas,
    pub max_decompressed_message_bytes: u32,
    pub max_message_bytes: u32,
    pub message_timestamp_after_max_ms: u64,
    pub message_timestamp_before_max_ms: u64,
    pub message_timestamp_type: TimestampType,
    pub min_insync_replicas: u32,
    /// No key sets it; see [`TopicConfig::mirrored`].
    pub origin: Origin,
    pub producer_expiration_ms: u32,
    /// `None`: no limit.
    pub retention_bytes: Option<u64>,
    /// `None`: no limit.
    pub retention_ms: Option<u64>,
    pub schema_validation: SchemaValidation,
    pub segment_bytes: u32,
    pub segment_jitter_ms: u64,
    pub segment_ms: u64,
    pub tiering: TieringConfig,
    pub unclean_leader_election_enable: bool,
    pub write_caching: bool,
}

/// Where a topic's records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Local,
    /// Only its mirror appends.
    Mirror,
    /// It was a mirror, and is writable now.
    Promoted,
}

impl Default for TopicConfig {
    fn default() -> Self {
        TopicConfig::resolve(&BTreeMap::new(), &BTreeMap::new())
    }
}

impl TopicConfig {
    /// `overrides` are the topic's own (its keys), `broker_defaults` the broker's (its keys, as [`broker_configs`] merges
    /// them). A value that does not check, which only a newer version can have stored, gives way to the next default.
    pub fn resolve(
        overrides: &BTreeMap<String, String>,
        broker_defaults: &BTreeMap<String, String>,
    ) -> TopicConfig {
        let values = Values {
            overrides,
            broker_defaults,
        };
        let replicas = |name| ThrottledReplicas::parse(values.text(name));
        let policy = values.text("cleanup.policy");
        let deletes = includes(policy, "delete");
        let tiering = TieringConfig::read(&values, deletes);
        // The broker's default policy may change after a topic was tiered.
        let compacts = includes(policy, "compact") && !tiering.is_enabled;
        TopicConfig {
            compaction: compacts.then(|| CompactionConfig::read(&values)),
            compression: match values.text("compression.type") {
                "uncompressed" => CompressionType::Uncompressed,
                "gzip" => CompressionType::Gzip,
                "snappy" => CompressionType::Snappy,
                "lz4" => CompressionType::Lz4,
                "zstd" => CompressionType::Zstd,
                _ => CompressionType::Producer,
            },
            deletes,
            flush_messages: values.number("flush.messages"),
            flush_ms: values.number("flush.ms"),
            follower_throttled_replicas: replicas("follower.replication.throttled.replicas"),
            index_interval_bytes: values.number("index.interval.bytes"),
            is_protected: values.number(deletion::PROTECTION),
            leader_throttled_replicas: replicas("leader.replication.throttled.replicas"),
            max_decompressed_message_bytes: values.number("max.decompressed.message.bytes"),
            max_message_bytes: (BATCH_BYTES_MAX as u32).min(values.number("max.message.bytes")),
            message_timestamp_after_max_ms: values.number("message.timestamp.after.max.ms"),
            message_timestamp_before_max_ms: values.number("message.timestamp.before.max.ms"),
            message_timestamp_type: match values.text("message.timestamp.type") {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            min_insync_replicas: values.number("min.insync.replicas"),
            origin: Origin::Local,
            producer_expiration_ms: broker_value(broker_defaults, PRODUCER_EXPIRATION_MS)
                .parse()
                .expect("it passed its check, so it fits its field"),
            retention_bytes: values.limit("retention.bytes").filter(|_| deletes),
            retention_ms: values.limit("retention.ms").filter(|_| deletes),
            schema_validation: SchemaValidation::read(|key| values.text(key)),
            segment_bytes: values.number("segment.bytes"),
            segment_jitter_ms: values.number("segment.jitter.ms"),
            segment_ms: values.number("segment.ms"),
            tiering,
            unclean_leader_election_enable: values.number("unclean.leader.election.enable"),
            write_caching: values.number("write.caching"),
        }
    }

    /// For a topic that a mirror has created. Until its promotion, the source's log start takes the place of retention.
    pub fn mirrored(self, is_promoted: bool) -> TopicConfig {
        match is_promoted {
            true => TopicConfig {
                origin: Origin::Promoted,
                ..self
            },
            false => TopicConfig {
                origin: Origin::Mirror,
                retention_bytes: None,
                retention_ms: None,
                ..self
            },
        }
    }

    /// Whether only compaction may remove records, so that DeleteRecords is rejected.
    pub fn is_compact_only(&self) -> bool {
        self.compaction.is_some() && !self.deletes
    }
}

/// A broker's dynamic configuration: its own values over the defaults of all brokers.
pub fn broker_configs(
    own: Option<&BTreeMap<String, String>>,
    of_all: Option<&BTreeMap<String, String>>,
) -> BTreeMap<String, String> {
    let own = own.into_iter().flatten();
    let own = own.filter(|(name, value)| counts_for_one_broker(name, value, of_all));
    let both = of_all.into_iter().flatten().chain(own);
    both.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Whether a broker's own value is in force. Earlier releases stored [`MIN_ISR`] for single brokers; only a stricter one still counts.
pub fn counts_for_one_broker(
    name: &str,
    value: &str,
    of_all: Option<&BTreeMap<String, String>>,
) -> bool {
    let number = |text: &str| text.trim().parse::<u32>().ok();
    name != MIN_ISR || number(value) >= of_all.and_then(|configs| number(configs.get(MIN_ISR)?))
}

/// The value in force for a broker's key, or the table's default. The key must be in [`BROKER_KEYS`].
pub fn broker_value<'a>(configs: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    let key = broker_key(name).expect("asked for by a name that is in the table");
    let own = configs.get(name).and_then(|value| key.read(value).ok());
    own.unwrap_or(key.default)
}

struct Values<'a> {
    overrides: &'a BTreeMap<String, String>,
    broker_defaults: &'a BTreeMap<String, String>,
}

impl<'a> Values<'a> {
    fn text(&self, name: &str) -> &'a str {
        let key = topic_key(name).expect("asked for by a name that is in the table");
        let of_broker = key
            .broker_key
            .and_then(|name| self.broker_defaults.get(name));
        let candidates = [self.overrides.get(name), of_broker];
        let mut sound = candidates
            .into_iter()
            .flatten()
            .filter_map(|value| key.read(value).ok());
        sound.next().unwrap_or(key.default)
    }

    fn number<N: FromStr>(&self, name: &str) -> N {
        let Ok(number) = self.text(name).parse() else {
            panic!("{name} passed its check, so it fits its field");
        };
        number
    }

    /// Parsed as signed, because `-0` passes the check.
    fn duration_ms(&self, name: &str) -> u64 {
        self.number::<i64>(name).unsigned_abs()
    }

    /// A number of which one below 0 means no limit.
    fn limit(&self, name: &str) -> Option<u64> {
        u64::try_from(self.number::<i64>(name)).ok()
    }
}

#[cfg(test)]
mod tests;
