//! Transaction records and staged offsets. Every command is followed by a snapshot round trip, which rebuilds the indexes and sizes.

use crate::command::{ExpiredGroup, Expiry, OffsetsCommand, proposed};
use crate::offsets::OffsetsState;
use crate::rules::Rules;
use control_api::groups::{
    Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset, StoredGeneration,
};
use control_api::ids::TopicId;
use control_api::image::{COORDINATOR_SHARDS, coordinator_shard};
use control_api::level::Level;
use control_api::message::{ControlError, OffsetSelection, Response};
use control_api::transactions::packing::{self, UNKNOWN_ID, UNPACKED};
use control_api::transactions::record::{
    Ending, TransactionAction, TransactionChange, TransactionRecord,
};
use control_api::transactions::{Marker, PARTITIONS_MAX, Producer, Resolution, StagedOffsets};

type Outcome = Result<(), ControlError>;

const TOPIC: TopicId = TopicId([1; 16]);
const PRODUCER: Producer = Producer { id: 7, epoch: 0 };
const RULES: &Rules = Rules::of(Level::TRANSACTIONS);
const FENCED: Outcome = Err(ControlError::FencedCommit);

struct Cluster {
    state: OffsetsState,
    by: Authority,
    checks_snapshots: bool,
}

impl Cluster {
    /// With a transaction of id "t" that is open on partition 0.
    fn open() -> Cluster {
        let mut cluster = Cluster {
            state: OffsetsState::default(),
            by: Authority::default(),
            checks_snapshots: true,
        };
        let raise = OffsetsCommand::RaiseFeatureLevel(Level::TRANSACTIONS);
        cluster.apply(&raise).unwrap();
        cluster.claim(1);
        cluster.change("t", init(PRODUCER)).unwrap();
        cluster.change("t", add(0)).unwrap();
        cluster
    }

    fn claim(&mut self, epoch: i32) {
        let claims = (0..COORDINATOR_SHARDS).map(|shard| CoordinatorClaim { shard, epoch });
        let command = OffsetsCommand::ClaimCoordinators(claims.collect());
        self.apply(&command).unwrap();
        self.by = Authority { epoch, number: 0 };
    }

    fn apply(&mut self, command: &OffsetsCommand) -> Outcome {
        let Response::Done(mut results) = self.state.apply(command) else {
            panic!("every command is answered with Done")
        };
        if self.checks_snapshots {
            let restored = OffsetsState::from_image(self.state.to_image());
            assert_eq!(restored, self.state);
        }
        results.remove(0)
    }

    fn command(&mut self, id: &str, action: TransactionAction) -> OffsetsCommand {
        self.by.number += 1;
        OffsetsCommand::ChangeTransactions(vec![TransactionChange {
            id: id.to_owned(),
            by: self.by,
            now_ms: 1_000 + self.by.number as i64,
            finished_through: (action == TransactionAction::Finish).then_some(1),
            action,
        }])
    }

    fn change(&mut self, id: &str, action: TransactionAction) -> Outcome {
        let command = self.command(id, action);
        self.apply(&command)
    }

    fn group_command(&mut self, action: GroupAction) -> OffsetsCommand {
        self.by.number += 1;
        let (group, by) = ("g".to_owned(), self.by);
        OffsetsCommand::ChangeGroups(vec![GroupChange { group, by, action }])
    }

    fn group(&mut self, action: GroupAction) -> Outcome {
        let command = self.group_command(action);
        self.apply(&command)
    }

    fn end(&mut self, ending: Ending) {
        self.change("t", decide(ending, PRODUCER)).unwrap();
    }

    fn committed(&self) -> Vec<(u32, i64)> {
        let offsets = self.state.fetch("g", &OffsetSelection::All).into_iter();
        offsets.map(|it| (it.partition, it.offset)).collect()
    }

    fn resolve(&self, producer_id: i64, partition: u32) -> Resolution {
        (self.state).resolve_transactions(&[(producer_id, (TOPIC, partition))])[0]
    }
}

fn init(producer: Producer) -> TransactionAction {
    TransactionAction::Init {
        producer,
        previous: None,
        timeout_ms: 60_000,
    }
}

fn add(partition: u32) -> TransactionAction {
    TransactionAction::Add(vec![(TOPIC, partition)])
}

fn decide(ending: Ending, producer: Producer) -> TransactionAction {
    TransactionAction::Decide {
        ending,
        marker_epoch: 0,
        producer,
        previous: None,
    }
}

fn offsets(pairs: &[(u32, i64)]) -> Vec<PartitionOffset> {
    let offsets = pairs.iter().map(|&(partition, offset)| PartitionOffset {
        topic: TOPIC,
        partition,
        offset,
        leader_epoch: -1,
        metadata: "m".to_owned(),
        timestamp_ms: 0,
        retention_ms: -1,
    });
    offsets.collect()
}

fn stage(pairs: &[(u32, i64)]) -> GroupAction {
    GroupAction::Stage(Box::new(StagedOffsets {
        transactional_id: "t".to_owned(),
        producer: PRODUCER,
        number: 1,
        offsets: offsets(pairs),
    }))
}

fn is_limit(outcome: Outcome) -> bool {
    matches!(outcome, Err(ControlError::LimitReached(_)))
}

#[test]
fn staged_offsets_are_unstable_until_the_decision_commits_or_drops_them() {
    for (ending, expected) in [
        (Ending::Committed, 5),
        (Ending::Aborted, 1),
        (Ending::TimedOut, 1),
        (Ending::Fenced, 1),
    ] {
        let mut cluster = Cluster::open();
        let commit = GroupAction::Commit(offsets(&[(0, 1), (1, 2)]));
        cluster.group(commit).unwrap();
        cluster.group(stage(&[(0, 5)])).unwrap();
        assert_eq!(cluster.committed(), [(0, 1), (1, 2)]);
        assert_eq!(cluster.state.offset_count(), 2);
        let stable = cluster.state.fetch_stable("g", &OffsetSelection::All);
        assert_eq!(stable.unstable, [(TOPIC, 0)]);
        assert_eq!(stable.offsets.len(), 1);
        let other = OffsetSelection::Partitions(vec![(TOPIC, 1)]);
        assert_eq!(cluster.state.fetch_stable("g", &other).unstable, []);
        cluster.end(ending);
        assert_eq!(cluster.committed(), [(0, expected), (1, 2)]);
        let stable = cluster.state.fetch_stable("g", &OffsetSelection::All);
        assert_eq!(stable.unstable, []);
    }
}

#[test]
fn the_later_of_two_offsets_wins_and_a_rebalance_changes_nothing() {
    let mut cluster = Cluster::open();
    let first = cluster.group_command(stage(&[(0, 3), (1, 3)]));
    cluster.apply(&first).unwrap();
    cluster.group(stage(&[(0, 4)])).unwrap();
    cluster.apply(&first).unwrap();
    let commit = GroupAction::Commit(offsets(&[(1, 9)]));
    cluster.group(commit).unwrap();
    cluster.claim(2);
    let generation = StoredGeneration {
        number: 2,
        protocol_type: None,
        protocol: None,
        leader: None,
        members: Vec::new(),
        timestamp_ms: 0,
    };
    cluster.group(GroupAction::Complete(generation)).unwrap();
    cluster.end(Ending::Committed);
    assert_eq!(cluster.committed(), [(0, 4), (1, 9)]);
}

#[test]
fn a_delayed_stage_does_not_join_the_next_transaction() {
    let mut cluster = Cluster::open();
    cluster.end(Ending::Aborted);
    let ended = Err(ControlError::TransactionEnded);
    assert_eq!(cluster.group(stage(&[(0, 5)])), ended);
    cluster.change("t", add(0)).unwrap();
    assert_eq!(cluster.group(stage(&[(0, 5)])), ended);
}

#[test]
fn deletions_remove_exactly_the_staged_offsets_that_they_name() {
    let run = |delete: fn(&mut Cluster) -> Outcome| {
        let mut cluster = Cluster::open();
        cluster.group(stage(&[(0, 5), (1, 6)])).unwrap();
        assert_eq!(cluster.state.topics(), [TOPIC].into());
        delete(&mut cluster).unwrap();
        cluster.end(Ending::Committed);
        (cluster.committed(), cluster.state.knows("g"))
    };
    let left = run(|it| it.group(GroupAction::DeleteOffsets(vec![(TOPIC, 1)])));
    assert_eq!(left, (vec![(0, 5)], true));
    assert_eq!(run(|it| it.group(GroupAction::Delete)), (vec![], false));
    let left = run(|it| it.apply(&OffsetsCommand::ForgetTopics(vec![TOPIC])));
    assert_eq!(left, (vec![], true));
}

#[test]
fn expiry_and_delayed_deletions_spare_staged_offsets() {
    let mut cluster = Cluster::open();
    let delete = cluster.group_command(GroupAction::Delete);
    let delete_offset = cluster.group_command(GroupAction::DeleteOffsets(vec![(TOPIC, 0)]));
    cluster.group(stage(&[(0, 5)])).unwrap();
    assert_eq!(cluster.apply(&delete), FENCED);
    cluster.apply(&delete_offset).unwrap();
    let expiry = Expiry {
        now_ms: i64::MAX,
        retention_ms: 1,
    };
    assert!(cluster.state.expired(expiry).is_empty());
    let (group, partitions) = ("g".to_owned(), Vec::new());
    let groups = vec![ExpiredGroup { group, partitions }];
    let expire = OffsetsCommand::ExpireOffsets { expiry, groups };
    cluster.apply(&expire).unwrap();
    cluster.end(Ending::Committed);
    assert_eq!(cluster.committed(), [(0, 5)]);
}

#[test]
fn repeated_and_delayed_changes_have_no_effect() {
    let mut cluster = Cluster::open();
    let end = cluster.command("t", decide(Ending::Committed, PRODUCER));
    cluster.apply(&end).unwrap();
    let before = cluster.state.clone();
    cluster.apply(&end).unwrap();
    assert_eq!(cluster.state, before);
    cluster.change("t", add(0)).unwrap();
    assert_eq!(cluster.apply(&end), FENCED);

    let create = cluster.command("u", init(Producer { id: 8, epoch: 0 }));
    let expire = cluster.command("u", TransactionAction::Expire);
    for command in [&create, &expire, &expire] {
        cluster.apply(command).unwrap();
    }
    assert_eq!(cluster.apply(&create), FENCED);
    assert_eq!(cluster.change("u", add(0)), FENCED);

    let deposed = cluster.command("t", decide(Ending::Aborted, PRODUCER));
    cluster.claim(2);
    assert_eq!(cluster.apply(&deposed), FENCED);
    let summary = cluster.state.transaction_store().summary();
    assert_eq!((summary.ids, summary.open, summary.unfinished), (1, 1, 1));
    assert_eq!(summary.oldest_open, Some((1_004, "t".to_owned())));
    assert_eq!(summary.oldest_unfinished, Some((1_002, "t".to_owned())));
}

#[test]
fn an_old_producer_id_resolves_until_its_markers_are_flushed() {
    let mut cluster = Cluster::open();
    assert_eq!(cluster.resolve(7, 0), Resolution::Open);
    assert_eq!(cluster.resolve(7, 1), Resolution::Unknown);
    let next = decide(Ending::Committed, Producer { id: 8, epoch: 0 });
    cluster.change("t", next).unwrap();
    cluster.change("t", add(0)).unwrap();
    let marker = Marker {
        producer: PRODUCER,
        number: 1,
        commit: true,
    };
    assert_eq!(cluster.resolve(7, 0), Resolution::Decided(marker));
    assert_eq!(cluster.resolve(8, 0), Resolution::Open);
    cluster.change("t", TransactionAction::Finish).unwrap();
    assert_eq!(cluster.resolve(7, 0), Resolution::Unknown);
}

#[test]
fn at_the_limits_a_transaction_cannot_grow_but_still_commits() {
    let mut cluster = Cluster::open();
    let all = (0..=PARTITIONS_MAX as u32).map(|partition| (TOPIC, partition));
    let too_many = TransactionAction::Add(all.collect());
    assert!(is_limit(cluster.change("t", too_many)));
    let long = "x".repeat(RULES.transactional_id_bytes_max + 1);
    let other = init(Producer { id: 8, epoch: 0 });
    assert!(is_limit(cluster.change(&long, other.clone())));
    cluster.group(stage(&[(0, 5)])).unwrap();

    cluster.checks_snapshots = false;
    cluster.state.size.offsets += RULES.offsets_max - 1;
    assert!(is_limit(cluster.group(stage(&[(1, 5)]))));
    cluster.state.transactions.bytes += RULES.transaction_bytes_max;
    assert!(is_limit(cluster.change("t", add(1))));
    let refused = cluster.command("u", other.clone());
    assert!(is_limit(cluster.apply(&refused)));
    cluster.end(Ending::Committed);
    assert_eq!(cluster.committed(), [(0, 5)]);

    // A refusal is final, even if a copy of the change arrives when there is space again.
    cluster.state.transactions.bytes -= RULES.transaction_bytes_max;
    assert!(is_limit(cluster.apply(&refused)));
    cluster.change("u", other).unwrap();
}

#[test]
fn new_ids_are_refused_while_existing_ones_still_have_room() {
    let mut cluster = Cluster::open();
    let raise = OffsetsCommand::RaiseFeatureLevel(Level::RESOURCE_LIMITS);
    cluster.apply(&raise).unwrap();
    cluster.checks_snapshots = false;
    cluster.state.transactions.bytes += RULES.transaction_bytes_max - (1 << 20);
    let other = init(Producer { id: 8, epoch: 0 });
    assert!(is_limit(cluster.change("u", other)));
    cluster.change("t", add(1)).unwrap();
    cluster.group(stage(&[(0, 5)])).unwrap();
}

#[test]
fn a_change_that_a_refusal_overtook_is_fenced_and_not_blamed_on_a_limit() {
    let mut cluster = Cluster::open();
    let overtaken = cluster.command("t", add(1));
    let all = (0..=PARTITIONS_MAX as u32).map(|partition| (TOPIC, partition));
    let too_many = TransactionAction::Add(all.collect());
    assert!(is_limit(cluster.change("t", too_many)));
    assert_eq!(cluster.apply(&overtaken), Err(ControlError::FencedCommit));
    cluster.change("t", add(1)).unwrap();
}

#[test]
fn pages_hold_each_record_of_the_shards_once() {
    let mut cluster = Cluster::open();
    for id in 100..200 {
        let action = init(Producer { id, epoch: 0 });
        cluster.change(&id.to_string(), action).unwrap();
    }
    let shards: Vec<u32> = (0..COORDINATOR_SHARDS).step_by(2).collect();
    let mut loaded: Vec<TransactionRecord> = Vec::new();
    loop {
        let after = loaded.last().map(|record| record.id.as_str());
        let page = cluster.state.transaction_store().page(&shards, after, 600);
        assert!((1..=3).contains(&page.records.len()));
        loaded.extend(page.records);
        if page.is_last {
            break;
        }
    }
    let all = cluster.state.transactions();
    assert!(
        all.filter(|it| shards.contains(&coordinator_shard(&it.id)))
            .eq(&loaded)
    );
}

#[test]
fn a_restore_keeps_decisions_and_nothing_else() {
    let mut cluster = Cluster::open();
    cluster.group(stage(&[(0, 5)])).unwrap();
    let other = Producer { id: 8, epoch: 0 };
    for action in [
        init(other),
        add(0),
        decide(Ending::Committed, other),
        add(1),
    ] {
        cluster.change("u", action).unwrap();
    }
    cluster.state.retire_producers();
    cluster.claim(2);
    assert_eq!(cluster.resolve(7, 0), Resolution::Unknown);
    assert!(matches!(cluster.resolve(8, 0), Resolution::Decided(it) if it.commit));
    assert_eq!(cluster.resolve(8, 1), Resolution::Unknown);
    assert_eq!(cluster.state.staged_offsets().count(), 0);
    let epochs = cluster.state.transactions().map(|it| it.producer.epoch);
    assert_eq!(epochs.collect::<Vec<_>>(), [i16::MAX - 1]);
}

#[test]
fn nothing_about_transactions_is_proposed_below_their_level() {
    let mut cluster = Cluster::open();
    for command in [
        cluster.command("t", add(0)),
        cluster.group_command(stage(&[])),
    ] {
        assert_eq!(
            proposed(&command, Level(8)),
            Err(ControlError::UnsupportedVersion)
        );
        assert!(proposed(&command, Level::TRANSACTIONS).is_ok());
    }
}

#[test]
fn a_repeated_deletion_spares_the_offsets_of_a_recreated_group() {
    let mut cluster = Cluster::open();
    let commit = |offset| GroupAction::Commit(offsets(&[(0, offset)]));
    cluster.group(commit(1)).unwrap();
    let deletion = cluster.group_command(GroupAction::Delete);
    cluster.apply(&deletion).unwrap();
    cluster.group(commit(2)).unwrap();
    assert_eq!(cluster.apply(&deletion), Err(ControlError::FencedCommit));
    assert_eq!(cluster.committed(), [(0, 2)]);
}

#[test]
fn a_packed_id_comes_back_whole_whichever_changes_are_repeated_or_late() {
    let mut cluster = Cluster::open();
    let raise = OffsetsCommand::RaiseFeatureLevel(Level::PACKED_IDS);
    cluster.apply(&raise).unwrap();
    let record = |cluster: &Cluster| {
        let found = cluster.state.transactions().find(|it| it.id == "idle");
        found.map(|it| (it.producer, it.updated_ms))
    };
    assert_eq!(
        cluster.change("idle", TransactionAction::Finish),
        Err(UNKNOWN_ID)
    );
    let mut earlier = vec![cluster.command("idle", init(Producer { id: 8, epoch: 5 }))];
    cluster.apply(&earlier[0]).unwrap();
    let expected = record(&cluster);
    for first in [
        init(Producer { id: 9, epoch: 0 }),
        TransactionAction::Finish,
    ] {
        let mut pack = cluster.command("idle", TransactionAction::Expire);
        if let OffsetsCommand::ChangeTransactions(changes) = &mut pack {
            packing::pack(&mut changes[0]);
        }
        assert_eq!(
            [cluster.apply(&pack), cluster.apply(&pack)],
            [Ok(()), Ok(())]
        );
        for late in &earlier {
            assert_eq!(cluster.apply(late), FENCED);
        }
        assert_eq!(record(&cluster), None);
        let repeated = match first {
            TransactionAction::Finish => Ok(()),
            _ => Err(UNPACKED),
        };
        let unpack = cluster.command("idle", first);
        assert_eq!(cluster.apply(&unpack), Err(UNPACKED));
        assert_eq!(cluster.apply(&unpack), repeated);
        assert_eq!(cluster.apply(&pack), FENCED);
        assert_eq!(record(&cluster), expected);
        earlier.push(unpack);
    }
}
