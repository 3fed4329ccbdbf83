//! What the tiered logs of a shard share: the store, the caches and the memory for uploads.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use crate::task::lock::{LocalSemaphore, Permit, semaphore};
use control_api::tiering::ObjectId;

use super::cache::{Cache, Item, Miss, Waiter};
use super::format::{Block, Directory, Entry, Kind, Manifest, ObjectIndex};
use super::read_ahead::ReadWindows;
use super::store::Store;
use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::io::{BLOCK_BYTES, Charge, Instant, Io, Slice};
use crate::limits::Budgets;
use crate::log::budgets::BrokerBudgets;
use crate::log::budgets::remote_memory::{CacheSize, METADATA_SHARE, RemoteMemory};
use crate::metrics::tiering::TieringMetrics;
use crate::task::event::Event;
use crate::task::select;

/// The estimate for a manifest, whose size is not known before it is read. It is that of a full page.
const MANIFEST_BYTES: usize = 16 << 10;
/// Room for the index, so that appending it rarely moves the batches.
const INDEX_BYTES: usize = 4 << 10;
const SPARE_UPLOAD_MS: u64 = 10_000;
/// Objects shrink after an upload that fails or takes this long, so that little work is at risk.
const SLOW_UPLOAD_MS: u64 = 10_000;
/// They shrink to this part of their full size at most.
const SHRINK_FACTOR_MAX: usize = 32;

/// The sizes of what is uploaded. Readers do not depend on them, and the simulator's are small.
#[derive(Clone, Copy, Debug)]
pub struct ObjectSizes {
    pub block_bytes: usize,
    /// It is far below S3's limit for a single request, so there are no multipart uploads.
    pub object_bytes: usize,
    pub page_objects: usize,
}

impl Default for ObjectSizes {
    fn default() -> Self {
        ObjectSizes {
            block_bytes: 1 << 20,
            object_bytes: 8 << 20,
            page_objects: 256,
        }
    }
}

/// A shard's access to the object store.
#[derive(Clone, Default)]
pub struct StoreAccess {
    pub store: Option<Rc<dyn ObjectStore>>,
    pub sizes: ObjectSizes,
    pub budgets: BrokerBudgets,
}

/// The memory of one upload, until it is dropped.
pub enum UploadMemory<'a> {
    Own(Permit<'a>),
    Borrowed(Charge),
}

pub struct RemoteTier<I: Io> {
    pub(super) io: I,
    pub store: Rc<Store<I>>,
    pub(super) sizes: ObjectSizes,
    /// The size of the next object. It is below the full size while the store is slow.
    object_bytes: Cell<usize>,
    /// One permit for each byte.
    upload_memory: LocalSemaphore,
    broker_memory: RemoteMemory,
    pub(super) read_windows: ReadWindows,
    /// The memory of the last large upload, and when that ended. Faulting in new memory would cost more than filling it.
    spare_upload: Cell<Option<(Vec<u8>, Instant)>>,
    pub(super) blocks: Cache<I, Slice>,
    manifests: Cache<I, Rc<Manifest>>,
    indexes: Cache<I, Rc<ObjectIndex>>,
}

impl Item for Slice {
    fn memory_bytes(&self) -> usize {
        self.len().next_multiple_of(BLOCK_BYTES)
    }
}

impl Item for Rc<Manifest> {
    fn memory_bytes(&self) -> usize {
        let entries = self.pages.capacity() + self.objects.capacity();
        entries * size_of::<Entry>() + size_of_val(self.epochs.entries())
    }
}

impl Item for Rc<ObjectIndex> {
    fn memory_bytes(&self) -> usize {
        size_of_val(&self.blocks[..]) + size_of_val(&self.aborts[..])
    }
}

impl<I: Io> RemoteTier<I> {
    pub fn new(io: I, access: StoreAccess, budgets: &Budgets, metrics: TieringMetrics) -> Self {
        let metadata_bytes = budgets.remote_reads / METADATA_SHARE;
        let upload_bytes = budgets.remote_uploads.max(access.sizes.object_bytes);
        let store = Store::new(io.clone(), access.store, &access.budgets, metrics);
        let broker_memory = access.budgets.remote_memory;
        RemoteTier {
            store: Rc::new(store),
            sizes: access.sizes,
            object_bytes: Cell::new(access.sizes.object_bytes),
            read_windows: ReadWindows::default(),
            upload_memory: semaphore(upload_bytes),
            spare_upload: Cell::default(),
            blocks: Cache::new(io.clone(), broker_memory.cache_size(), true),
            manifests: Cache::new(io.clone(), CacheSize::fixed(metadata_bytes), false),
            indexes: Cache::new(io.clone(), CacheSize::fixed(metadata_bytes), false),
            broker_memory,
            io,
        }
    }

    pub fn sizes(&self) -> ObjectSizes {
        self.sizes
    }

    /// How large the next object should be.
    pub fn object_bytes(&self) -> usize {
        self.object_bytes.get()
    }

    /// Stores an object of records, and adapts the size of the next ones.
    pub async fn put_records(&self, name: String, bytes: Arc<Vec<u8>>) -> Result<(), StoreError> {
        let started = self.io.now();
        let size = bytes.len();
        let result = self.store.put(name, bytes).await;
        let elapsed_ms = self.io.now().nanos_since(started) / 1_000_000;
        let current = self.object_bytes.get();
        let has_timed_out = matches!(&result, Err(error) if error.cause == Cause::Unavailable);
        let next = if has_timed_out || elapsed_ms > SLOW_UPLOAD_MS {
            current.min(size / 2)
        } else if elapsed_ms < SLOW_UPLOAD_MS / 4 {
            current.max(2 * size)
        } else {
            current
        };
        let full = self.sizes.object_bytes;
        (self.object_bytes).set(next.clamp(full.div_ceil(SHRINK_FACTOR_MAX), full));
        result
    }

    /// Borrows from the broker rather than wait for this shard's other uploads.
    pub(super) async fn reserve_upload(&self, bytes: usize) -> UploadMemory<'_> {
        if let Some(own) = self.upload_memory.try_acquire(bytes) {
            return UploadMemory::Own(own);
        }
        match self.broker_memory.try_borrow(bytes) {
            Some(charge) => UploadMemory::Borrowed(charge),
            None => UploadMemory::Own(self.upload_memory.acquire(bytes).await),
        }
    }

    /// An empty buffer for an object with up to `bytes_max` of batches.
    pub(super) fn upload_buffer(&self, bytes_max: usize) -> Vec<u8> {
        if bytes_max < self.sizes.object_bytes / 2 {
            return Vec::with_capacity(bytes_max + INDEX_BYTES);
        }
        let new = || Vec::with_capacity(self.sizes.object_bytes + INDEX_BYTES);
        self.spare_upload
            .take()
            .map_or_else(new, |(spare, _)| spare)
    }

    pub(super) fn return_upload_buffer(&self, mut buffer: Vec<u8>) {
        if buffer.capacity() == self.sizes.object_bytes + INDEX_BYTES {
            buffer.clear();
            self.spare_upload.set(Some((buffer, self.io.now())));
        }
    }

    /// Must be called every second.
    pub fn free_idle_memory(&self) {
        self.blocks.review_size();
        let is_recent = |(_, at): &(_, Instant)| self.io.now() < at.after_ms(SPARE_UPLOAD_MS);
        (self.spare_upload).set(self.spare_upload.take().filter(is_recent));
    }

    pub fn new_id(&self, sequence: u64) -> ObjectId {
        let random = self.io.random_u64();
        ObjectId { sequence, random }
    }

    /// A manifest or a page. The one with sequence number 0 is empty.
    pub(crate) fn manifest(
        &self,
        directory: &Directory,
        id: ObjectId,
        waiter: Option<&Rc<dyn Waiter>>,
    ) -> Result<Rc<Manifest>, Miss> {
        if id.sequence == 0 {
            return Ok(Rc::default());
        }
        self.manifests.get((id, 0), MANIFEST_BYTES, waiter, || {
            let (store, name) = (self.store.clone(), directory.object(id, Kind::Manifest));
            let decode = |bytes: Slice| Manifest::decode(&bytes).map(Rc::new);
            async move { store.get(name, None, decode).await }
        })
    }

    pub async fn load_manifest(
        &self,
        directory: &Directory,
        id: ObjectId,
    ) -> Result<Rc<Manifest>, StoreError> {
        self.wait_for(|waiter| self.manifest(directory, id, Some(waiter)))
            .await
    }

    pub(super) async fn store_manifest(
        &self,
        directory: &Directory,
        id: ObjectId,
        manifest: Manifest,
    ) -> Result<(), StoreError> {
        let (name, bytes) = (directory.object(id, Kind::Manifest), manifest.encode());
        self.store.put(name, bytes).await?;
        self.manifests.insert((id, 0), Rc::new(manifest));
        Ok(())
    }

    pub(super) fn index(
        &self,
        directory: &Directory,
        object: &Entry,
        waiter: Option<&Rc<dyn Waiter>>,
    ) -> Result<Rc<ObjectIndex>, Miss> {
        let bytes = object.index_bytes as usize;
        self.indexes.get((object.id, 0), bytes, waiter, || {
            let (store, name) = (self.store.clone(), directory.object(object.id, Kind::Data));
            let range = object.extent.bytes..object.extent.bytes + bytes as u64;
            let decode = |bytes: Slice| ObjectIndex::decode(&bytes).map(Rc::new);
            async move { store.get(name, Some(range), decode).await }
        })
    }

    pub(super) fn block(
        &self,
        directory: &Directory,
        id: ObjectId,
        (position, block): (u64, Block),
        waiter: Option<&Rc<dyn Waiter>>,
    ) -> Result<Slice, Miss> {
        let bytes = block.bytes as usize;
        self.blocks.get((id, position), bytes, waiter, || {
            let (io, store) = (self.io.clone(), self.store.clone());
            let name = directory.object(id, Kind::Data);
            let check = move |found: Slice| {
                let is_intact = found.len() == bytes && crc32c::crc32c(&found) == block.crc;
                is_intact.then_some(found).ok_or("checksum mismatch")
            };
            async move {
                store.read_rate.admit(&io, bytes).await;
                let range = position..position + bytes as u64;
                store.get(name, Some(range), check).await
            }
        })
    }

    /// Repeats a lookup until it has a result or the store fails.
    pub(crate) async fn wait_for<T>(
        &self,
        lookup: impl Fn(&Rc<dyn Waiter>) -> Result<T, Miss>,
    ) -> Result<T, StoreError> {
        const WAIT_MS_MAX: u64 = 20_000;
        let loaded = Rc::new(Event::default());
        let waiter: Rc<dyn Waiter> = loaded.clone();
        let looking = async {
            loop {
                match lookup(&waiter) {
                    Ok(found) => return Ok(found),
                    Err(Miss::Failed(error)) => return Err(error),
                    Err(Miss::Loading | Miss::Full) => {
                        loaded.changed_since(loaded.generation()).await
                    }
                }
            }
        };
        let deadline = self.io.now().after_ms(WAIT_MS_MAX);
        let late = || {
            Err(self
                .store
                .report("get", Cause::Unavailable.error("a lookup takes too long")))
        };
        (select::until(&self.io, deadline, looking).await).unwrap_or_else(late)
    }
}
