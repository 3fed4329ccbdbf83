//! A partition that changes its role while producers and consumers wait, or while its log is truncated.

use std::cell::Cell;
use std::path::PathBuf;

use control_api::ids::{BrokerId, PartitionEpoch};
use dataplane_base::io::Instant;
use dataplane_base::metrics::partitions::PartitionFamilies;
use dataplane_base::task::select;
use dataplane_log::log::{Level, WaitError};
use dataplane_partition::partition::{
    Followers, Isolation, OffsetQuery, Partition, PartitionIdentity,
};

use super::replicas::numbered;
use super::*;

async fn partition(io: &SimIo) -> Rc<Partition<SimIo>> {
    let identity = PartitionIdentity {
        topic: "t".to_owned(),
        partition: 0,
    };
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
    let families = PartitionFamilies::new().unwrap();
    let directory = PathBuf::from(DIRECTORY);
    let opened = Partition::open(
        io.clone(),
        directory,
        identity,
        durable(),
        shared,
        &families,
    );
    opened.await.unwrap()
}

fn produce(partition: &Partition<SimIo>, bytes: &[u8]) -> Appended {
    let batch = Batch::first(&Records::from_slice(bytes)).unwrap();
    partition
        .append(&batch, Acknowledgement::FromMemory)
        .unwrap()
}

#[test]
fn an_answer_is_for_a_batch_of_its_epoch_and_not_for_whatever_has_its_offset_later() {
    let simulation = simulation(4);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        let soon = io.now().after_ms(1_000);
        partition.lead(LeaderEpoch(1));
        let first = produce(&partition, &one(b"of both leaders"));
        let waited = partition
            .acks()
            .wait_until(&first, Level::Flushed, soon)
            .await;
        assert_eq!(waited, Ok(()));
        let lost = produce(&partition, &one(b"of the old leader"));
        let waiting = Rc::clone(&partition);
        let ended = Rc::new(Cell::new(None));
        let seen = Rc::clone(&ended);
        io.spawn(async move {
            seen.set(Some(
                waiting.acks().wait_until(&lost, Level::Flushed, soon).await,
            ));
        });
        io.sleep_until(io.now()).await;
        partition.resign(LeaderEpoch(2));
        io.sleep_until(io.now().after_ms(1)).await;
        assert_eq!(ended.get(), Some(Err(WaitError::LeaderEpochChanged)));
        assert_eq!(
            partition.follower().truncate(Offset(1)).await.unwrap(),
            Offset(1)
        );
        let mut bytes = one(b"of the new leader");
        wire::stamp_offset_and_epoch(&mut bytes, 1, 2);
        let batch = Batch::first(&Records::from_slice(&bytes)).unwrap();
        partition
            .follower()
            .append_as_follower(&batch, Acknowledgement::AfterFlush)
            .unwrap();
        partition.lead(LeaderEpoch(3));
        let after = produce(&partition, &one(b"of the old leader again"));
        let waited = partition
            .acks()
            .wait_until(&after, Level::Flushed, soon)
            .await;
        assert_eq!(waited, Ok(()));
        // Its offset is flushed, and is another batch's.
        assert!(!partition.acks().has_reached(&lost, Level::Flushed));
        let waited = partition
            .acks()
            .wait_until(&lost, Level::Flushed, soon)
            .await;
        assert_eq!(waited, Err(WaitError::LeaderEpochChanged));
        // This batch survived the leader changes.
        assert!(partition.acks().has_reached(&first, Level::Flushed));
    })
    .unwrap();
}

/// Where an epoch begins is its leader's to say: a follower that is behind would claim offsets for it that belong to an older one.
#[test]
fn an_epoch_of_another_leader_begins_with_its_first_batch_and_not_where_we_ended() {
    let simulation = simulation(5);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        partition.lead(LeaderEpoch(1));
        let first = produce(&partition, &one(b"first"));
        partition.resign(LeaderEpoch(2));
        let mut bytes = one(b"still of the first leader");
        wire::stamp_offset_and_epoch(&mut bytes, first.next_offset.0, 1);
        let batch = Batch::first(&Records::from_slice(&bytes)).unwrap();
        partition
            .follower()
            .append_as_follower(&batch, Acknowledgement::AfterFlush)
            .unwrap();
        assert_eq!(partition.offsets().epoch_end(1).end_offset, 2);
        assert_eq!(partition.offsets().epoch_end(2).end_offset, 2);
    })
    .unwrap();
}

/// Followers join the ISR once they reach the epoch's start offset, so a truncation must lower that offset.
#[test]
fn the_epoch_of_a_leader_whose_log_is_being_cut_begins_behind_the_cut() {
    let simulation = simulation(6);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        partition.lead(LeaderEpoch(1));
        for value in [b"kept", b"lost"] {
            produce(&partition, &one(value));
        }
        partition.follow(LeaderEpoch(2));
        let (cut, ended) = (Rc::clone(&partition), Rc::new(Cell::new(None)));
        let seen = Rc::clone(&ended);
        io.spawn(async move { seen.set(cut.follower().truncate(Offset(1)).await.ok()) });
        let begun = io.now().0 + 1_000;
        io.sleep_until(Instant(begun)).await;
        assert_eq!((ended.get(), partition.log_end()), (None, Offset(2)));
        let followers = Followers {
            brokers: vec![BrokerId(2)],
            in_sync: vec![BrokerId(1)],
            partition_epoch: PartitionEpoch(3),
            in_sync_min: 1,
            in_sync_needed: 1,
        };
        partition.lead_others(LeaderEpoch(3), &followers);
        while partition.stored().flushed < Offset(2) {
            io.sleep_until(Instant(io.now().0 + 1_000)).await;
        }
        assert!(partition.is_being_cut());
        // Settings have it looked at anew what consumers may see.
        partition.set_config(durable());
        assert!(
            partition.high_watermark() <= Offset(1),
            "nobody sees what goes"
        );
        io.sleep_until(io.now().after_ms(1_000)).await;
        assert_eq!(ended.get(), Some(Offset(1)));
        let began = partition.leader().led_since().map(|(start, _)| start);
        assert_eq!(began, Some(Offset(1)));
    })
    .unwrap();
}

/// After an unclean election a cut goes below the high watermark, and the replica may be elected before a full disk lets it end.
#[test]
fn a_leader_whose_log_is_being_cut_tells_nobody_of_what_goes() {
    let simulation = simulation(6);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        partition.lead(LeaderEpoch(1));
        let batches = [0, 1].map(|number| numbered(number, 0));
        for batch in &batches {
            produce(&partition, batch);
        }
        io.sleep_until(io.now().after_ms(1_000)).await;
        partition.follow(LeaderEpoch(2));
        let soon = Instant(io.now().0 + 1_000);
        select::until(&io, soon, partition.follower().truncate(Offset(1))).await;
        partition.lead(LeaderEpoch(3));
        assert!(partition.is_being_cut() && partition.high_watermark() == Offset(2));
        // How far a fetch and ListOffsets say that the log goes, and whether a batch that is sent again counts as stored.
        let told = async |again: &[u8]| {
            let latest = OffsetQuery {
                timestamp: OffsetQuery::LATEST,
                current_leader_epoch: -1,
                isolation: Isolation::ReadUncommitted,
            };
            let read = partition.read(Offset(0), 1 << 20, true, Bound::HighWatermark);
            let again = Batch::first(&Records::from_slice(again)).unwrap();
            (
                read.await.ok().map(|read| read.next_offset.0),
                partition
                    .offsets()
                    .list_offset(latest)
                    .await
                    .ok()
                    .map(|it| it.offset),
                partition.appended_before(&again).is_some(),
            )
        };
        assert_eq!(told(&batches[1]).await, (None, None, false));
        let deleted = partition
            .deletion()
            .delete_records(-1, dataplane_base::io::Instant(u64::MAX))
            .await;
        assert_eq!(deleted, Err(wire::ErrorCode::NotLeaderOrFollower));
        io.sleep_until(io.now().after_ms(1_000)).await;
        assert_eq!(told(&batches[0]).await, (Some(1), Some(1), true));
    })
    .unwrap();
}

/// The connection ends over which a leader had asked for it.
#[test]
fn a_cut_that_nobody_waits_for_any_more_is_finished() {
    let simulation = simulation(7);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        partition.lead(LeaderEpoch(1));
        for value in [b"kept", b"lost"] {
            produce(&partition, &one(value));
        }
        partition.follow(LeaderEpoch(2));
        let soon = Instant(io.now().0 + 1_000);
        let left = select::until(&io, soon, partition.follower().truncate(Offset(1))).await;
        assert!(left.is_none() && partition.is_being_cut());
        io.sleep_until(io.now().after_ms(1_000)).await;
        assert_eq!(
            (partition.is_being_cut(), partition.log_end()),
            (false, Offset(1))
        );
        partition.lead(LeaderEpoch(3));
        produce(&partition, &one(b"next"));
    })
    .unwrap();
}

#[test]
fn a_parked_fetch_is_woken_by_data_beyond_its_offset_and_when_the_leader_changes() {
    let simulation = simulation(5);
    let io = simulation.boot(HOST);
    io.run(async {
        let partition = partition(&io).await;
        partition.lead(LeaderEpoch(1));
        let event = Rc::new(dataplane_base::task::event::Event::default());
        let waiter = partition.watch(Offset(1), &event);
        let deadline = io.now().after_ms(1_000);
        let before = event.generation();
        let first = produce(&partition, &one(b"value one"));
        let waited = partition
            .acks()
            .wait_until(&first, Level::Flushed, deadline)
            .await;
        assert_eq!(waited, Ok(()));
        assert_eq!(event.generation(), before, "offset 1 is not there yet");
        produce(&partition, &one(b"value two"));
        event.changed_since(before).await;
        assert_eq!(partition.high_watermark(), Offset(2));
        let before = event.generation();
        partition.resign(LeaderEpoch(2));
        assert_ne!(event.generation(), before);
        drop(waiter);
        assert_eq!(partition.parked_fetches(), 0);
    })
    .unwrap();
}
