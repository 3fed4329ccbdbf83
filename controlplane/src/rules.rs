//! The rules by which commands are applied, which belong to the feature level that a group is at.
//!
//! Every controller must come to the same state, whichever version of the program it runs. So what a command does follows from
//! the state, the command, and these numbers, of which each level has its own; those of a level that was ever released are never
//! changed. Defaults and the tables of configs, which versions of the program differ in, are consulted before a command is
//! proposed ([`crate::proposal`]).

use control_api::level::Level;

#[derive(Debug, PartialEq, Eq)]
pub struct Rules {
    pub topics_max: usize,
    pub partitions_per_topic_max: usize,
    pub partitions_max: usize,
    pub brokers_max: usize,
    /// How many topics are remembered that were deleted, so that none is made again by a request that comes late.
    pub deleted_topics_max: usize,
    /// The highest replication factor.
    pub replicas_max: i16,
    pub host_bytes_max: usize,
    pub version_bytes_max: usize,
    /// How many producer ids a broker is given at a time.
    pub producer_ids_per_block: i32,
    pub offsets_max: usize,
    pub groups_max: usize,
    pub group_name_bytes_max: usize,
    /// Kafka's `offset.metadata.max.bytes`.
    pub offset_metadata_bytes_max: usize,
    /// Over all offsets.
    pub offset_metadata_bytes_total_max: usize,
    /// What the generations of all groups may come to.
    pub generations_bytes_max: usize,
    /// How many groups may have settings of their own.
    pub configured_groups_max: usize,
    /// Whether a partition begins a leader epoch when one of its replicas is taken out.
    pub removal_begins_epoch: bool,
    /// Whether brokers report on their replicas, and complete disks and unclean elections are remembered.
    pub tracks_integrity: bool,
    /// Whether a reassignment to fewer replicas waits until all of them are in the ISR.
    pub shrinking_waits: bool,
    /// Whether a broker with `cordoned.log.dirs` gets no new replicas.
    pub cordons: bool,
    /// Whether a broker that shuts down, or has done so, gets new replicas when there are too few other brokers.
    pub places_on_stopped_brokers: bool,
    /// Whether added partitions must have the topic's replication factor.
    pub keeps_replication_factor: bool,
    /// Whether the last item may be subtracted from a list config.
    pub empties_lists: bool,
    /// Whether a broker's own `unclean.leader.election.enable` overrides the default of all brokers.
    pub unclean_election_per_broker: bool,
    /// Limits on all ACLs, users and quotas, as `control_api::security::size` counts them.
    pub acl_bytes_max: usize,
    pub user_bytes_max: usize,
    pub quota_bytes_max: usize,
    /// How many patterns and entries the filters of one DeleteAcls may be compared with.
    pub acl_visits_max: usize,
    /// How many ACLs one DeleteAcls may match, as in Kafka. Heartbeats wait while a command is applied.
    pub acl_deletions_max: usize,
    pub transactional_ids_max: usize,
    pub transactional_id_bytes_max: usize,
    /// Once all transaction state has this size, transactions can end but not begin or grow.
    pub transaction_bytes_max: usize,
    /// The part of `transaction_bytes_max` that new transactional ids cannot take.
    pub transaction_bytes_reserved: usize,
    /// Over all open transactions. Staged offsets count against `offsets_max` too.
    pub staged_offsets_max: usize,
    /// How many removed brokers are remembered, so that they stay out until they are admitted.
    pub removed_brokers_max: usize,
}

const OF_LEVEL_1: Rules = Rules {
    topics_max: 20_000,
    partitions_per_topic_max: 10_000,
    partitions_max: 100_000,
    brokers_max: 1_000,
    deleted_topics_max: 0,
    replicas_max: 1,
    host_bytes_max: 255,
    version_bytes_max: 255,
    producer_ids_per_block: 1_000,
    offsets_max: 2_000_000,
    groups_max: 200_000,
    group_name_bytes_max: 1_024,
    offset_metadata_bytes_max: 4_096,
    offset_metadata_bytes_total_max: 256 << 20,
    generations_bytes_max: 0,
    configured_groups_max: 0,
    removal_begins_epoch: false,
    tracks_integrity: false,
    shrinking_waits: false,
    cordons: false,
    places_on_stopped_brokers: false,
    keeps_replication_factor: false,
    empties_lists: false,
    unclean_election_per_broker: false,
    acl_bytes_max: 0,
    user_bytes_max: 0,
    quota_bytes_max: 0,
    acl_visits_max: 0,
    acl_deletions_max: 0,
    transactional_ids_max: 0,
    transactional_id_bytes_max: 0,
    transaction_bytes_max: 0,
    transaction_bytes_reserved: 0,
    staged_offsets_max: 0,
    removed_brokers_max: 0,
};

/// Partitions have replicas from here on.
const OF_LEVEL_3: Rules = Rules {
    replicas_max: REPLICAS_MAX,
    ..OF_LEVEL_1
};

const OF_LEVEL_4: Rules = Rules {
    deleted_topics_max: 10_000,
    ..OF_LEVEL_3
};

const OF_LEVEL_5: Rules = Rules {
    generations_bytes_max: 256 << 20,
    ..OF_LEVEL_4
};

const OF_LEVEL_6: Rules = Rules {
    configured_groups_max: 10_000,
    ..OF_LEVEL_5
};

const OF_LEVEL_7: Rules = Rules {
    removal_begins_epoch: true,
    ..OF_LEVEL_6
};

const OF_LEVEL_8: Rules = Rules {
    tracks_integrity: true,
    shrinking_waits: true,
    ..OF_LEVEL_7
};

const OF_LEVEL_9: Rules = Rules {
    cordons: true,
    places_on_stopped_brokers: true,
    keeps_replication_factor: true,
    empties_lists: true,
    unclean_election_per_broker: true,
    generations_bytes_max: 512 << 20,
    acl_bytes_max: 28 << 20,
    user_bytes_max: 12 << 20,
    quota_bytes_max: 4 << 20,
    acl_visits_max: 2_000_000,
    acl_deletions_max: 10_000,
    transactional_ids_max: 1_000_000,
    transactional_id_bytes_max: 32_767,
    transaction_bytes_max: 256 << 20,
    staged_offsets_max: 1_000_000,
    ..OF_LEVEL_8
};

const OF_LEVEL_10: Rules = Rules {
    transaction_bytes_reserved: 32 << 20,
    ..OF_LEVEL_9
};

const OF_LEVEL_12: Rules = Rules {
    removed_brokers_max: 10_000,
    ..OF_LEVEL_10
};

/// More copies than anybody keeps, and few enough that all of them fit the metadata.
const REPLICAS_MAX: i16 = 16;

/// Other ones than before, so that a program which goes by its own and not by the level's can be told.
const OF_TRIAL: Rules = Rules {
    producer_ids_per_block: 2_000,
    ..OF_LEVEL_12
};

impl Rules {
    /// Before a group is at any level it goes by the first one's.
    pub const fn of(level: Level) -> &'static Rules {
        match level {
            Level::TRIAL => &OF_TRIAL,
            Level(3) => &OF_LEVEL_3,
            Level(4) => &OF_LEVEL_4,
            Level(5) => &OF_LEVEL_5,
            Level(6) => &OF_LEVEL_6,
            Level(7) => &OF_LEVEL_7,
            Level(8) => &OF_LEVEL_8,
            Level(9) => &OF_LEVEL_9,
            Level(10 | 11) => &OF_LEVEL_10,
            Level(12 | 13) => &OF_LEVEL_12,
            _ => &OF_LEVEL_1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another version of the program goes by these already: a number that is to change changes with a new level.
    #[test]
    fn the_rules_of_a_level_are_never_changed() {
        let rules = Rules {
            topics_max: 20_000,
            partitions_per_topic_max: 10_000,
            partitions_max: 100_000,
            brokers_max: 1_000,
            deleted_topics_max: 0,
            replicas_max: 1,
            host_bytes_max: 255,
            version_bytes_max: 255,
            producer_ids_per_block: 1_000,
            offsets_max: 2_000_000,
            groups_max: 200_000,
            group_name_bytes_max: 1_024,
            offset_metadata_bytes_max: 4_096,
            offset_metadata_bytes_total_max: 256 << 20,
            generations_bytes_max: 0,
            configured_groups_max: 0,
            removal_begins_epoch: false,
            tracks_integrity: false,
            shrinking_waits: false,
            cordons: false,
            places_on_stopped_brokers: false,
            keeps_replication_factor: false,
            empties_lists: false,
            unclean_election_per_broker: false,
            acl_bytes_max: 0,
            user_bytes_max: 0,
            quota_bytes_max: 0,
            acl_visits_max: 0,
            acl_deletions_max: 0,
            transactional_ids_max: 0,
            transactional_id_bytes_max: 0,
            transaction_bytes_max: 0,
            transaction_bytes_reserved: 0,
            staged_offsets_max: 0,
            removed_brokers_max: 0,
        };
        assert_eq!(*Rules::of(Level(1)), rules);
        assert_eq!(*Rules::of(Level(2)), rules);
        let rules = Rules {
            replicas_max: 16,
            ..rules
        };
        assert_eq!(*Rules::of(Level(3)), rules);
        let rules = Rules {
            deleted_topics_max: 10_000,
            ..rules
        };
        assert_eq!(*Rules::of(Level(4)), rules);
        let rules = Rules {
            generations_bytes_max: 256 << 20,
            ..rules
        };
        assert_eq!(*Rules::of(Level(5)), rules);
        let rules = Rules {
            configured_groups_max: 10_000,
            ..rules
        };
        assert_eq!(*Rules::of(Level(6)), rules);
        let rules = Rules {
            removal_begins_epoch: true,
            ..rules
        };
        assert_eq!(*Rules::of(Level(7)), rules);
        let rules = Rules {
            tracks_integrity: true,
            shrinking_waits: true,
            ..rules
        };
        assert_eq!(*Rules::of(Level(8)), rules);
        let rules = Rules {
            cordons: true,
            places_on_stopped_brokers: true,
            keeps_replication_factor: true,
            empties_lists: true,
            unclean_election_per_broker: true,
            generations_bytes_max: 512 << 20,
            acl_bytes_max: 28 << 20,
            user_bytes_max: 12 << 20,
            quota_bytes_max: 4 << 20,
            acl_visits_max: 2_000_000,
            acl_deletions_max: 10_000,
            transactional_ids_max: 1_000_000,
            transactional_id_bytes_max: 32_767,
            transaction_bytes_max: 256 << 20,
            staged_offsets_max: 1_000_000,
            ..rules
        };
        assert_eq!(*Rules::of(Level(9)), rules);
        let rules = Rules {
            transaction_bytes_reserved: 32 << 20,
            ..rules
        };
        assert_eq!(*Rules::of(Level(10)), rules);
        assert_eq!(*Rules::of(Level(11)), rules);
        let rules = Rules {
            removed_brokers_max: 10_000,
            ..rules
        };
        assert_eq!(*Rules::of(Level(12)), rules);
    }
}
