//! The optional kinds of faults and workload. Each seed draws its own subset of the allowed kinds (swarm testing): a history with few
//! kinds goes deep into each, and one with many finds how they interact.

use std::fmt;

use crate::sim::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Topics with short segments and small `retention.ms` or `retention.bytes`.
    Retention,
    /// One partition with enough traffic to recycle its segments.
    Recycling,
    DeleteRecords,
    /// An operator elects a replica that lacks acknowledged records.
    UncleanElection,
    /// A broker's disk is replaced by an earlier copy.
    Restore,
    BitFlip,
    MissingFile,
    HungDisk,
    /// A disk stays full for long enough that its broker should give up leadership.
    FullDisk,
    SilentConnection,
    /// Brokers have a small journal, and restart with another number of shards.
    Journal,
    /// Most topics are compacted, and their `cleanup.policy` changes.
    Compaction,
    /// Transactional producers and `read_committed` consumers take the place of some other clients.
    Transactions,
    /// The balancer runs, and brokers are decommissioned or stay down.
    Balancing,
    /// Most topics that are not compacted are tiered, to a store with faults of its own.
    Tiering,
    /// A share group consumes all topics.
    Shares,
    /// A second cluster, with faults of its own, mirrors all topics and is promoted at the end.
    Mirror,
    /// Parts are slow or half reachable, and the history ends with the availability check.
    Incident,
    /// Partitions move between the shards of their brokers.
    ShardMoves,
    /// One principal keeps the controllers' budgets full, and idle transactional ids are packed.
    SmallBudgets,
    /// The cluster has a continuous backup, which is restored during and after the faults.
    Backup,
    /// One server's clock jumps by up to a month, and the checks allow nothing for it.
    WrongClock,
    /// The data directory, or a partition's, is removed while its broker runs.
    VanishingDirectory,
    /// A topic is deleted under its clients, and undeleted after other faults.
    Undelete,
    /// The controllers are lost, and restored from the brokers' metadata.
    ControllerRestore,
}

const NAMES: [(Kind, &str); 25] = [
    (Kind::Retention, "retention"),
    (Kind::Recycling, "recycling"),
    (Kind::DeleteRecords, "delete-records"),
    (Kind::UncleanElection, "unclean-election"),
    (Kind::Restore, "restore"),
    (Kind::BitFlip, "bit-flip"),
    (Kind::MissingFile, "missing-file"),
    (Kind::HungDisk, "hung-disk"),
    (Kind::FullDisk, "full-disk"),
    (Kind::SilentConnection, "silent-connection"),
    (Kind::Journal, "journal"),
    (Kind::Compaction, "compaction"),
    (Kind::Transactions, "transactions"),
    (Kind::Balancing, "balancing"),
    (Kind::Tiering, "tiering"),
    (Kind::Shares, "shares"),
    (Kind::Mirror, "mirror"),
    (Kind::Incident, "incident"),
    (Kind::ShardMoves, "shard-moves"),
    (Kind::SmallBudgets, "small-budgets"),
    (Kind::Backup, "backup"),
    (Kind::WrongClock, "wrong-clock"),
    (Kind::VanishingDirectory, "vanishing-directory"),
    (Kind::Undelete, "undelete"),
    (Kind::ControllerRestore, "controller-restore"),
];

/// Recycling takes megabytes of records, so fewer seeds draw it.
const RECYCLING_ONE_IN: u64 = 12;
/// Compaction replaces most topics, so most seeds do without it.
const COMPACTION_ONE_IN: u64 = 4;
const TRANSACTIONS_ONE_IN: u64 = 3;
const BALANCING_ONE_IN: u64 = 3;
const TIERING_ONE_IN: u64 = 4;
const SHARES_ONE_IN: u64 = 3;
const INCIDENT_ONE_IN: u64 = 4;
const SMALL_BUDGETS_ONE_IN: u64 = 4;
const BACKUP_ONE_IN: u64 = 5;
const CONTROLLER_RESTORE_ONE_IN: u64 = 5;
/// It doubles the brokers.
const MIRROR_ONE_IN: u64 = 10;

/// A set of kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kinds(u32);

impl Kinds {
    pub const NONE: Kinds = Kinds(0);
    pub const ALL: Kinds = Kinds((1 << NAMES.len()) - 1);

    pub fn of(kinds: &[Kind]) -> Kinds {
        Kinds(kinds.iter().fold(0, |bits, kind| bits | 1 << *kind as u32))
    }

    /// Parses `all`, `none`, or names separated by commas.
    pub fn parse(text: &str) -> Option<Kinds> {
        let kind = |name| Some(NAMES.iter().find(|(_, known)| *known == name)?.0);
        match text {
            "all" => Some(Kinds::ALL),
            "none" => Some(Kinds::NONE),
            _ => {
                let kinds: Option<Vec<Kind>> = text.split(',').map(kind).collect();
                Some(Kinds::of(&kinds?))
            }
        }
    }

    pub fn has(self, kind: Kind) -> bool {
        self.0 & 1 << kind as u32 != 0
    }

    pub fn union(self, other: Kinds) -> Kinds {
        Kinds(self.0 | other.0)
    }

    pub const fn with(self, kind: Kind) -> Kinds {
        Kinds(self.0 | 1 << kind as u32)
    }

    pub const fn without(self, kind: Kind) -> Kinds {
        Kinds(self.0 & !(1 << kind as u32))
    }

    pub fn iter(self) -> impl Iterator<Item = Kind> {
        let all = NAMES.into_iter().map(|(kind, _)| kind);
        all.filter(move |kind| self.has(*kind))
    }

    /// The subset for one seed. A set of one or two kinds is used whole: whoever names so few wants to see them.
    pub fn draw(self, seed: u64) -> Kinds {
        if self.0.count_ones() <= 2 {
            return self;
        }
        // The simulation does not exist yet, and its shape depends on the result.
        let mut random = Random::new(!seed);
        let is_drawn = |kind: &Kind| match kind {
            Kind::Recycling => random.below(RECYCLING_ONE_IN) == 0,
            Kind::Compaction => random.below(COMPACTION_ONE_IN) == 0,
            Kind::Transactions => random.below(TRANSACTIONS_ONE_IN) == 0,
            Kind::Balancing => random.below(BALANCING_ONE_IN) == 0,
            Kind::Tiering => random.below(TIERING_ONE_IN) == 0,
            Kind::Shares => random.below(SHARES_ONE_IN) == 0,
            Kind::Mirror => random.below(MIRROR_ONE_IN) == 0,
            Kind::Incident => random.below(INCIDENT_ONE_IN) == 0,
            Kind::SmallBudgets => random.below(SMALL_BUDGETS_ONE_IN) == 0,
            Kind::Backup => random.below(BACKUP_ONE_IN) == 0,
            Kind::ControllerRestore => random.below(CONTROLLER_RESTORE_ONE_IN) == 0,
            _ => random.coin(),
        };
        Kinds::of(&self.iter().filter(is_drawn).collect::<Vec<_>>())
    }
}

/// In the form that [`Kinds::parse`] reads.
impl fmt::Display for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = NAMES.iter().filter(|(kind, _)| self.has(*kind));
        let names: Vec<&str> = named.map(|(_, name)| *name).collect();
        match *self {
            Kinds::ALL => f.write_str("all"),
            Kinds::NONE => f.write_str("none"),
            _ => f.write_str(&names.join(",")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_parsed_as_it_is_printed() {
        for text in ["all", "none", "restore", "retention,bit-flip"] {
            assert_eq!(Kinds::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Kinds::parse("restore,nonsense"), None);
    }
}
