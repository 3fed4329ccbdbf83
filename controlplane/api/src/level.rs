//! Feature levels: what the programs of a cluster may say to each other and write down.
//!
//! A level stands for the commands that may be in the logs, the form of everything that is stored or sent, and the rules by which
//! commands are applied. A program supports a range of them. The cluster is at one, which all of its controllers and brokers
//! support; it is raised by a command and never lowered, so that until then every program can be replaced by the one before.
//!
//! Levels 1 to 12 are released and frozen. A new format, command or rule needs level 13.

use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

/// One feature level. Kafka's are 16-bit numbers too (KIP-584). The default is none.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
)]
pub struct Level(pub u16);

impl Level {
    /// The first there was.
    pub const FIRST: Level = Level(1);
    /// The newest that this program knows. `docs/internals/formats.md` lists what each level adds.
    pub const NEWEST: Level = Level(13);
    /// The oldest at which brokers serve. The controllers raise a cluster to it by themselves.
    pub const SERVING_MIN: Level = Level(11);
    /// From here on brokers say which disk they have and what has failed on it, and replicas may be eligible that are not in sync.
    pub const DISKS: Level = Level(4);
    /// From here on a group's coordinator claims it before it acts, and the next one goes on with its members.
    pub const GROUPS: Level = Level(5);
    /// From here on a group may have settings of its own, and a broker a default for `write.caching`.
    pub const GROUP_CONFIGS: Level = Level(6);
    /// From here on brokers report incomplete, stalled and corrupt replicas, and controllers record unclean elections.
    pub const REPLICA_REPORTS: Level = Level(8);
    /// From here on the metadata image and the snapshots are stored as sections.
    pub const SECTIONS: Level = Level(9);
    /// From here on the metadata has ACLs, SCRAM users, client quotas and the listeners of brokers.
    pub const SECURITY: Level = Level(9);
    /// From here on `offsets` stores transactions, and logs may contain transactional batches and markers.
    pub const TRANSACTIONS: Level = Level(9);
    /// From here on space is reserved for existing transactional ids, and brokers report lost records and the state of their disks.
    pub const RESOURCE_LIMITS: Level = Level(10);
    /// From here on a commit may reserve its partitions for the producer's next transaction.
    pub const RESERVATIONS: Level = Level(10);
    /// From here on the metadata has each partition's adding, removing, eligible and failed replicas.
    pub const REPLICA_STATE: Level = Level(10);
    /// From here on the controllers store each partition's epoch chain, and elect leaders by [`crate::recovery`].
    pub const RECOVERY: Level = Level(10);
    /// From here on brokers report their load, and the controllers move replicas by themselves.
    pub const BALANCING: Level = Level(10);
    /// From here on topics may be tiered, and the metadata has their manifests.
    pub const TIERING: Level = Level(10);
    /// From here on `offsets` stores share groups and Streams groups, and brokers may create the offsets topic.
    pub const SHARE_GROUPS: Level = Level(10);
    /// From here on the metadata has mirrors and their topics.
    pub const MIRRORS: Level = Level(10);
    /// From here on neither writes nor elections wait for a replica that a reassignment is adding.
    pub const INCOMING_REPLICAS: Level = Level(11);
    /// From here on controllers relay requests and fence brokers together, and a leader may resign
    /// or report its final log end.
    pub const PARTIAL_FAILURES: Level = Level(11);
    /// From here on `offsets` stores the principal that uses each group and transactional id.
    pub const OWNERS: Level = Level(11);
    /// From here on the controllers keep idle transactional ids that their coordinators unload.
    pub const PACKED_IDS: Level = Level(11);
    /// From here on empty share groups expire.
    pub const SHARE_EXPIRY: Level = Level(11);
    /// A controller that supports this level answers [`crate::inspection`].
    pub const INSPECTIONS: Level = Level(11);
    /// From here on snapshots export `offsets` at one index, and the cluster may have a backup.
    pub const BACKUP: Level = Level(11);
    /// From here on a promotion stores each partition's cut, and a mirror may be altered or reversed.
    pub const HANDOVERS: Level = Level(11);
    /// From here on the cluster has a common clock, and stores what its safe defaults need.
    pub const SAFE_DEFAULTS: Level = Level(12);
    /// From here on a leader may be told to append a commit marker before the producer's next batch.
    pub const MARKERS_IN_TICKETS: Level = Level(12);
    /// From here on deleted topics are retained, and a topic may be protected.
    pub const RETAINED_TOPICS: Level = Level(12);
    /// From here on a name changes its log in one command, and the metadata has what a restore needs.
    pub const GUARDED_RESTORES: Level = Level(13);
    /// From here on the metadata has a schema id that was used, and brokers tell each other GUIDs.
    pub const SCHEMA_IDS: Level = Level(13);
    /// One more than the newest, which a program has that is told to try a later one: see [`try_later_level`].
    pub const TRIAL: Level = Level(Level::NEWEST.0 + 1);

    /// Whether a cluster is formed, and must be raised before its brokers serve.
    pub fn is_outdated(self) -> bool {
        (Level::FIRST..Level::SERVING_MIN).contains(&self)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The levels that a program supports, both ends included.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    pub min: Level,
    pub max: Level,
}

static TRIES_LATER_LEVEL: AtomicBool = AtomicBool::new(false);

impl Levels {
    /// This program's.
    pub fn supported() -> Self {
        let max = match TRIES_LATER_LEVEL.load(Ordering::Relaxed) {
            true => Level::TRIAL,
            false => Level::NEWEST,
        };
        Levels {
            min: Level::FIRST,
            max,
        }
    }

    pub fn contain(self, level: Level) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// Makes this process support one level more, at which everything has a form that no other program reads. So what a later
/// version will do to this one can be tried before there is one. To be called before anything is read or written; a model of
/// several programs calls it for each of them in turn.
pub fn try_later_level(tries: bool) {
    TRIES_LATER_LEVEL.store(tries, Ordering::Relaxed);
}

/// The name under which Kafka's tools show and raise the level (KIP-584).
pub const FEATURE_NAME: &str = "millrace.version";

/// The level of the cluster as far as this process knows it, at which it writes what others read. Clones are one level.
#[derive(Clone, Debug)]
pub struct ClusterLevel(Arc<AtomicU16>);

impl Default for ClusterLevel {
    /// What every program reads, until more is known.
    fn default() -> Self {
        ClusterLevel(Arc::new(AtomicU16::new(Level::FIRST.0)))
    }
}

impl ClusterLevel {
    pub fn get(&self) -> Level {
        Level(self.0.load(Ordering::Relaxed))
    }

    /// It never goes down.
    pub fn raise(&self, level: Level) {
        self.0.fetch_max(level.0, Ordering::Relaxed);
    }
}
