//! Erases every disk of a cluster, restores it from its bucket, and compares the records.

use std::ops::Range;

use control_api::image::MetadataImage;
use control_api::secret::Secret;
use controlplane::backup::restore::snapshot::Restored;
use dataplane::broker::restore::Snapshot;
use dataplane::io::Io;
use wire::ErrorCode;

use super::Cluster;
use super::by_id::Place;
use super::checks::tiers;

const FIRST_SNAPSHOT_MS_MAX: u64 = 10_000;
/// Simulated time within which a partition must be read.
const READ_MS_MAX: u64 = 60_000;
/// Then the controllers pause, so that the cluster makes no further claim.
const ATTEMPTS_BEFORE_PAUSE: u32 = 5;

/// Takes the store over as `restore --from-bucket` does, but does not wait for the cluster to stop.
pub fn take_over(cluster: &Cluster) -> (MetadataImage, Restored) {
    let (snapshot, restored) = take_snapshot_over(cluster, None);
    (snapshot.image, restored)
}

pub(super) fn take_snapshot_over(cluster: &Cluster, at_ms: Option<i64>) -> (Snapshot, Restored) {
    let (io, bucket) = (&cluster.clients, cluster.bucket.as_ref().unwrap());
    let store = bucket.access(io.clone()).store.unwrap();
    cluster.run(async {
        let mut attempts = 0;
        loop {
            attempts += 1;
            // Checking many objects may take longer than the interval between two claims.
            if attempts == ATTEMPTS_BEFORE_PAUSE {
                cluster.control.borrow_mut().set_available(false);
            }
            let secret = Secret::none();
            let read = match at_ms {
                Some(at_ms) => Snapshot::read_at(&*store, Some(&secret), at_ms).await,
                None => Snapshot::read(&*store, Some(&secret)).await,
            };
            let mut snapshot = read.unwrap();
            let taken = snapshot.take_over(&*store, io.random_u64(), io.wall_clock_ms());
            match taken.await {
                Ok(restored_ms) => {
                    // Before the takeover, the running cluster may replace the snapshot.
                    assert_eq!(
                        snapshot.unreadable_partitions(&*store).await,
                        Ok(Vec::new())
                    );
                    if attempts >= ATTEMPTS_BEFORE_PAUSE {
                        cluster.control.borrow_mut().set_available(true);
                    }
                    let ends = snapshot.backup_ends();
                    let restored = Restored::new(
                        &snapshot.image,
                        &snapshot.offsets,
                        &ends,
                        &snapshot.incomplete_partitions(),
                        restored_ms,
                    );
                    return (snapshot, restored.unwrap());
                }
                Err(error) => assert!(error.to_string().contains("still running"), "{error}"),
            }
        }
    })
}

pub fn replace_everything(cluster: &mut Cluster, restored: Restored) {
    cluster.brokers().for_each(|id| cluster.lose_disk(id));
    cluster.control.borrow_mut().replace(restored);
    cluster.brokers().for_each(|id| cluster.boot(id));
}

/// For the end of a history. The old cluster goes on for a while after the takeover, and must delete nothing that the new one needs.
pub fn check(cluster: &mut Cluster) {
    // Faults may have interrupted every snapshot of a short history.
    let bucket = cluster.bucket.clone().unwrap();
    let deadline = cluster.clients.now().after_ms(FIRST_SNAPSHOT_MS_MAX);
    while tiers::newest_snapshot(&bucket.objects.borrow()).is_none() {
        assert!(
            cluster.clients.now() < deadline,
            "the healthy cluster stores no snapshot"
        );
        cluster.pass(100);
    }
    let (image, restored) = take_over(cluster);
    let uploaded = cluster.places().into_iter().filter_map(|place| {
        let remote = image
            .replica_state(place.id, place.partition as u32)?
            .remote?;
        let offsets = remote.start..remote.end();
        let records = read(cluster, &place, offsets.clone());
        Some((place, offsets, records))
    });
    let uploaded = Vec::from_iter(uploaded);
    cluster.pass(2_000);
    replace_everything(cluster, restored);
    for (place, offsets, (old_start, mut before)) in uploaded {
        let (start, mut after) = read(cluster, &place, offsets);
        for records in [&mut before, &mut after] {
            records.retain(|(offset, _)| *offset >= start.max(old_start));
        }
        assert!(
            before == after,
            "{place} has other records after the restore"
        );
    }
}

/// The records at these offsets, and the offset from which on retention has left them all.
fn read(cluster: &Cluster, place: &Place, offsets: Range<i64>) -> (i64, Vec<(i64, Vec<u8>)>) {
    let (mut customer, io) = (cluster.customer(), &cluster.clients);
    let (mut start, mut next, mut records) = (offsets.start, offsets.start, Vec::new());
    let deadline = io.now().after_ms(READ_MS_MAX);
    cluster.run(async {
        while next < offsets.end {
            assert!(
                io.now() < deadline,
                "offset {next} of {place} cannot be read"
            );
            let fetching = customer.ask_leader(place, async |client, leader| {
                client.fetch_from(place, leader.epoch, next).await
            });
            match fetching.await {
                Some(fetched) if fetched.error == ErrorCode::None && fetched.next_offset > next => {
                    let found = fetched
                        .records
                        .into_iter()
                        .filter(|it| offsets.contains(&it.offset));
                    records.extend(found.map(|it| (it.offset, it.value)));
                    next = fetched.next_offset;
                }
                _ => {
                    customer.forget(place);
                    customer.pause(50).await;
                    let control = cluster.control.borrow();
                    let state = control
                        .image()
                        .replica_state(place.id, place.partition as u32);
                    start = state
                        .and_then(|it| it.remote)
                        .map_or(start, |it| it.start.max(start));
                    next = next.max(start);
                }
            }
        }
    });
    (start, records)
}
