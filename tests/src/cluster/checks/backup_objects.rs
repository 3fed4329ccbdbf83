//! No object is deleted that the newest backup needs, and none is left once the backup is deleted.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use control_api::backup::{BackupDeletion, HistoryGap};
use dataplane::broker::restore::{BeforeHistory, Snapshot};
use dataplane::io::objects::{Cause, Encode, ObjectStore, StoreFuture};
use dataplane::io::{Io, Slice};

use crate::cluster::object_store::{Objects, is_of_backup, list, slice_of};
use crate::cluster::{Cluster, backup};

/// Simulated time within which the store must be clean.
const SWEEP_MS_MAX: u64 = 60_000;

/// Responds at once, and cannot be written.
struct ReadOnly<'a>(&'a Objects);

/// A restore would use the newest snapshot, and find all its objects.
pub fn check_complete(objects: &Objects) {
    let snapshot = futures::executor::block_on(Snapshot::read(&ReadOnly(objects), None)).unwrap();
    assert!(
        snapshot.skipped.is_empty() && snapshot.missing_objects.is_empty(),
        "live objects of the backup are missing: {:?} {:?}",
        snapshot.skipped,
        snapshot.missing_objects
    );
}

/// Returns the first time of the history, whose cut must have all its objects. So must the cut
/// before `at_ms`.
pub fn check_history(objects: &Objects, at_ms: i64) -> Option<i64> {
    let read =
        |at_ms| futures::executor::block_on(Snapshot::read_at(&ReadOnly(objects), None, at_ms));
    let error = read(0).err().unwrap();
    let Some(range) = error.downcast_ref::<BeforeHistory>() else {
        assert!(error.to_string().contains("has no"), "{error}");
        return None;
    };
    for at_ms in [range.start_ms, at_ms.max(range.start_ms)] {
        let missing = read(at_ms).unwrap().missing_objects;
        assert!(
            missing.is_empty(),
            "the history lacks objects at {at_ms}: {missing:?}"
        );
    }
    Some(range.start_ms)
}

/// As `restore --from-bucket --dry-run --at` does, it reads and verifies every object.
pub fn read_verified(objects: &Objects, at_ms: i64) -> Result<Snapshot, HistoryGap> {
    let store = ReadOnly(objects);
    let reading = Snapshot::read_verified(&store, None, Some(at_ms), u64::MAX);
    futures::executor::block_on(reading).map_err(|error| error.downcast().unwrap())
}

/// Deletes the paused backup, and waits until its objects are gone.
pub fn check_deleted(cluster: &Cluster) {
    backup::delete(cluster, BackupDeletion::Everything);
    let objects = &cluster.bucket.as_ref().unwrap().objects;
    let left = || objects.borrow().keys().find(|it| is_of_backup(it)).cloned();
    let deadline = cluster.clients.now().after_ms(SWEEP_MS_MAX);
    while let Some(name) = left() {
        assert!(cluster.clients.now() < deadline, "{name} is never deleted");
        cluster.pass(500);
    }
}

impl ObjectStore for ReadOnly<'_> {
    fn get(&self, name: String, range: Option<Range<u64>>) -> StoreFuture<Slice> {
        assert_eq!(range, None);
        let object = self.0.get(&name).map(|it| slice_of(it));
        Box::pin(ready(object.ok_or(Cause::NotFound.error(&name))))
    }

    fn list(&self, directory: String) -> StoreFuture<Vec<String>> {
        Box::pin(ready(Ok(list(self.0, &directory))))
    }

    fn put(&self, _: String, _: Arc<Vec<u8>>) -> StoreFuture<()> {
        unreachable!("the check only reads")
    }

    fn put_encoded(&self, _: String, _: Encode) -> StoreFuture<usize> {
        unreachable!("the check only reads")
    }

    fn create(&self, _: String, _: Vec<u8>) -> StoreFuture<()> {
        unreachable!("the check only reads")
    }

    fn delete(&self, _: Vec<String>) -> StoreFuture<()> {
        unreachable!("the check only reads")
    }
}
