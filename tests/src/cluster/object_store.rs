//! An object store whose requests fail, lose their responses, take effect late and return flipped bits.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use dataplane::io::objects::{Cause, Encode, ObjectStore, StoreError, StoreFuture};
use dataplane::io::{Buffer, Instant, Io, Slice};
use dataplane::log::remote::tier::{ObjectSizes, StoreAccess};

use super::checks::{backup_objects, tiers};
use super::control::ControlPlane;
use super::coverage::{Coverage, Effect};
use crate::sim::SimIo;

/// `--tiered-delete-delay` of simulated brokers.
pub const DELETE_DELAY_MS: u64 = 500;
pub const SNAPSHOT_INTERVAL_MS: u64 = 1_000;
pub const RESTORE_WINDOW_MS: u64 = 10_000;

const LATENCY_MS_MAX: u64 = 20;
/// The length of an outage, and the delay of a late request.
const DELAY_MS_MAX: u64 = 5_000;
/// Of this many requests, one begins an outage and a few meet each other fault.
const FAULT_DRAWS: u64 = 300;
/// So small that a short history has several blocks in an object, and several pages.
const SIZES: ObjectSizes = ObjectSizes {
    block_bytes: 4 << 10,
    object_bytes: 12 << 10,
    page_objects: 3,
};

pub type Objects = BTreeMap<String, Vec<u8>>;

pub struct Bucket {
    /// A host that never crashes, so that requests outlive their broker.
    io: SimIo,
    control: Rc<RefCell<ControlPlane>>,
    pub objects: RefCell<Objects>,
    pub is_faulty: Cell<bool>,
    /// A read removes its object from here.
    pub unread: RefCell<BTreeSet<String>>,
    /// Every request takes seconds.
    pub is_slow: Cell<bool>,
    /// A listing of the backup's directory takes longer than any round.
    pub hangs_in_sweeps: Cell<bool>,
    pub down_until: Cell<Instant>,
    /// A put fails unless there are fewer objects.
    pub objects_max: Cell<usize>,
    pub coverage: Coverage,
}

/// One broker's way to the bucket.
struct Connection {
    io: SimIo,
    bucket: Rc<Bucket>,
}

/// Whether it belongs to a remote tier.
pub fn is_of_partition(name: &str) -> bool {
    let is_metadata = name == "owner" || name.contains("/claims/") || name.contains("/snapshots/");
    !is_metadata && !is_of_backup(name)
}

pub fn is_of_backup(name: &str) -> bool {
    name.contains("/backup/")
}

/// The last parts of the names directly below a directory.
pub(super) fn list(objects: &Objects, directory: &str) -> Vec<String> {
    let prefix = format!("{directory}/");
    let below = objects.keys().filter_map(|it| it.strip_prefix(&prefix));
    let parts = below.filter_map(|rest| rest.split('/').next());
    let mut names = Vec::from_iter(parts.map(str::to_owned));
    names.dedup();
    names
}

pub(super) fn slice_of(bytes: &[u8]) -> Slice {
    let mut buffer = Buffer::allocate(bytes.len()).unwrap();
    buffer.extend_from_slice(bytes);
    buffer.slice(0..bytes.len())
}

impl Bucket {
    pub fn new(io: SimIo, control: Rc<RefCell<ControlPlane>>) -> Rc<Bucket> {
        Rc::new(Bucket {
            io,
            control,
            objects: RefCell::default(),
            is_faulty: Cell::new(false),
            unread: RefCell::default(),
            is_slow: Cell::new(false),
            hangs_in_sweeps: Cell::new(false),
            down_until: Cell::default(),
            objects_max: Cell::new(usize::MAX),
            coverage: Coverage::default(),
        })
    }

    pub fn access(self: &Rc<Self>, io: SimIo) -> StoreAccess {
        let bucket = self.clone();
        StoreAccess {
            store: Some(Rc::new(Connection { io, bucket })),
            sizes: SIZES,
            ..StoreAccess::default()
        }
    }

    fn check_room(&self) -> Result<(), StoreError> {
        match self.objects.borrow().len() < self.objects_max.get() {
            true => Ok(()),
            false => Err(Cause::Unavailable.error("the store is full")),
        }
    }

    fn draw(&self, end: u64) -> u64 {
        self.io.random_u64() % end
    }

    fn draw_fault(&self) -> Option<Effect> {
        let fault = match self.draw(FAULT_DRAWS) {
            _ if self.io.now() < self.down_until.get() => Effect::StoreRequestFailed,
            _ if self.is_slow.get() => Effect::StoreRequestSlow,
            _ if !self.is_faulty.get() => return None,
            0 => {
                let end = self.io.now().after_ms(self.draw(DELAY_MS_MAX));
                self.down_until.set(end);
                Effect::StoreRequestFailed
            }
            1..6 => Effect::StoreRequestFailed,
            6..11 => Effect::StoreResponseLost,
            11..16 => Effect::StoreRequestLate,
            16..21 => Effect::StoreRequestSlow,
            _ => return None,
        };
        self.coverage.count(fault);
        Some(fault)
    }
}

impl Connection {
    fn request<T: 'static>(
        &self,
        apply: impl FnOnce(&Bucket) -> Result<T, StoreError> + 'static,
    ) -> StoreFuture<T> {
        let (bucket, fault) = (self.bucket.clone(), self.bucket.draw_fault());
        let (latency_ms, delay_ms) = (1 + bucket.draw(LATENCY_MS_MAX), bucket.draw(DELAY_MS_MAX));
        let (effect_ms, response_ms) = match fault {
            Some(Effect::StoreRequestLate) => (delay_ms, latency_ms),
            Some(Effect::StoreRequestSlow) => (bucket.draw(delay_ms + 1), delay_ms + latency_ms),
            _ => (bucket.draw(latency_ms), latency_ms),
        };
        let outcome = Rc::new(Cell::new(None));
        if fault != Some(Effect::StoreRequestFailed) {
            let (outcome, due) = (outcome.clone(), bucket.io.now().after_ms(effect_ms));
            self.bucket.io.spawn(async move {
                bucket.io.sleep_until(due).await;
                outcome.set(Some(apply(&bucket)));
            });
        }
        let io = self.io.clone();
        Box::pin(async move {
            io.sleep_until(io.now().after_ms(response_ms)).await;
            if !matches!(fault, None | Some(Effect::StoreRequestSlow)) {
                return Err(Cause::Unavailable.error("simulated failure"));
            }
            loop {
                match outcome.take() {
                    Some(outcome) => return outcome,
                    None => io.sleep_until(io.now().after_ms(1)).await,
                }
            }
        })
    }
}

impl ObjectStore for Connection {
    fn put(&self, name: String, bytes: Arc<Vec<u8>>) -> StoreFuture<()> {
        let bytes = Arc::unwrap_or_clone(bytes);
        self.request(move |bucket| {
            bucket.check_room()?;
            let mut objects = bucket.objects.borrow_mut();
            // A purge may only zero bytes of a shared object.
            let is_redaction = |before: &Vec<u8>| {
                let mut pairs = before.iter().zip(&bytes);
                name.ends_with(".records")
                    && before.len() == bytes.len()
                    && pairs.all(|(old, new)| new == old || *new == 0)
                    && bucket
                        .control
                        .borrow()
                        .image()
                        .purged_topics()
                        .next()
                        .is_some()
            };
            assert!(
                objects.get(&name).is_none_or(is_redaction),
                "{name} was overwritten"
            );
            objects.insert(name, bytes);
            bucket.coverage.count(Effect::ObjectStored);
            Ok(())
        })
    }

    fn put_encoded(&self, name: String, encode: Encode) -> StoreFuture<usize> {
        let bytes = encode();
        let (length, put) = (bytes.len(), self.put(name, bytes.into()));
        Box::pin(async move { put.await.map(|()| length) })
    }

    fn create(&self, name: String, bytes: Vec<u8>) -> StoreFuture<()> {
        self.request(move |bucket| {
            bucket.check_room()?;
            bucket.objects.borrow_mut().entry(name).or_insert(bytes);
            Ok(())
        })
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> StoreFuture<Slice> {
        self.request(move |bucket| {
            let objects = bucket.objects.borrow();
            let object = objects.get(&name).ok_or(Cause::NotFound.error(&name))?;
            let range = range.map_or(0..object.len(), |it| it.start as usize..it.end as usize);
            let mut bytes = object[range].to_vec();
            bucket.unread.borrow_mut().remove(&name);
            if bucket.is_faulty.get() && bucket.draw(FAULT_DRAWS) < 5 {
                let position = bucket.draw(bytes.len() as u64) as usize;
                bytes[position] ^= 1 << bucket.draw(8);
                bucket.coverage.count(Effect::FlipInStoreResponse);
            }
            if name.ends_with(".data") {
                bucket.coverage.count(Effect::ObjectRead);
            }
            Ok(slice_of(&bytes))
        })
    }

    fn list(&self, directory: String) -> StoreFuture<Vec<String>> {
        if self.bucket.hangs_in_sweeps.get() && directory.ends_with("/backup") {
            return Box::pin(std::future::pending());
        }
        self.request(move |bucket| Ok(list(&bucket.objects.borrow(), &directory)))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<()> {
        self.request(move |bucket| {
            let mut objects = bucket.objects.borrow_mut();
            let may_be_live = names.iter().any(|name| is_of_partition(name));
            let is_backup_affected = names.iter().any(|name| is_of_backup(name));
            for name in names {
                let deleted = objects.remove(&name).is_some();
                bucket.coverage.add(Effect::ObjectDeleted, deleted.into());
            }
            if is_backup_affected {
                backup_objects::check_complete(&objects);
            }
            let restorable = tiers::newest_snapshot(&objects);
            if may_be_live {
                tiers::live_objects(bucket.control.borrow().image(), &objects);
                tiers::live_objects(
                    &restorable.expect("nothing is deleted without a claim"),
                    &objects,
                );
            }
            Ok(())
        })
    }
}
