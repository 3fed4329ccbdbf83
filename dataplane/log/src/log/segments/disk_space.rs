//! Decides when the disk is full, and grants its space to the logs of one shard.
//!
//! ```text
//! | logs and other programs | available | headroom | reserve file |
//! ```
//! Appends are refused once nothing is available. The headroom stays free for small files and for a controller on the same disk. The reserve
//! is released in small steps, because another program may take whatever is free: first for batches that were already accepted, then for
//! the work that frees space. Shards do not coordinate, just as two brokers on one disk cannot.

use std::cell::{Cell, OnceCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::io::Io;
use crate::log::limits::{CLEANER_FREE_BYTES_MIN, EXTENT_BYTES_MIN};
use crate::log::segments::reserve::ReserveFile;
use crate::log::types::block_floor;
use crate::task::lock::Lock;

const MIB: u64 = 1 << 20;
/// A file system that reports less than this does not know its size.
const VOLUME_BYTES_MIN: u64 = MIB;
/// Less available space than this counts as none, so that shards agree although small files come and go.
const MARGIN_BYTES: u64 = 256 * 1024;
/// Released beyond what is needed, for the file system's metadata.
const METADATA_BYTES: u64 = 64 * 1024;
/// Between two measurements, the broker allocates at most one of this many parts of the available space.
const ALLOWANCE_PARTS: u64 = 8;
/// The size of the reserve file is read again after this many reviews.
const RELOAD_REVIEWS: u64 = 20;

/// Without [`DiskSpace::configure`], or on a volume of unknown size, it grants everything.
#[derive(Default)]
pub struct DiskSpace {
    setup: OnceCell<Setup>,
    sizes: Cell<Option<Sizes>>,
    is_full: Cell<bool>,
    /// Free bytes at the last measurement, less those granted since.
    free: Cell<u64>,
    /// What may be granted without another measurement.
    allowance: Cell<u64>,
    /// Granted, and possibly not yet allocated.
    in_flight: Cell<u64>,
    /// Bytes of accepted batches for which no segment space is allocated.
    unallocated: Rc<Cell<u64>>,
    /// Released from the reserve, and not yet granted.
    released: Cell<u64>,
    /// What the reserve has given to the headroom and not regained.
    given_to_headroom: Cell<u64>,
    reviews: Cell<u64>,
    lock: Lock,
}

struct Setup {
    data: PathBuf,
    shards: u64,
    tail_bytes: u64,
    reserve: ReserveFile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sizes {
    /// Of one shard.
    reserve: u64,
    headroom: u64,
    /// Segments roll early on a disk that is nearly full, because retention and compaction free only closed ones.
    segment_bytes_max: u64,
}

impl Sizes {
    fn of(total: u64, free: u64, shards: u64, tail_bytes: u64) -> Sizes {
        let reserve = (tail_bytes.clamp(64 * MIB, 1024 * MIB)).min(total / 8 / shards);
        let headroom = (total / 2048).clamp(2 * MIB, 2048 * MIB).min(total / 16);
        Sizes {
            reserve: block_floor(reserve),
            headroom,
            segment_bytes_max: (free / 8).max(headroom / 8),
        }
    }

    /// Appends resume only with this much available, so that leadership does not move back and forth.
    fn resume_bytes(self) -> u64 {
        (self.reserve / 8).max(2 * MARGIN_BYTES)
    }
}

/// Space that the caller allocates before it drops this.
pub(crate) struct Grant<'a> {
    pub(crate) bytes: u64,
    in_flight: &'a Cell<u64>,
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        self.in_flight.set(self.in_flight.get() - self.bytes);
    }
}

/// One segment's part of the shard's unallocated bytes.
#[derive(Default)]
pub(crate) struct Unallocated {
    bytes: Cell<u64>,
    total: OnceCell<Rc<Cell<u64>>>,
}

impl Unallocated {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }
}

impl Drop for Unallocated {
    fn drop(&mut self) {
        if let Some(total) = self.total.get() {
            total.set(total.get() - self.bytes());
        }
    }
}

impl DiskSpace {
    pub fn configure(&self, data: &Path, shard: usize, shards: usize, tail_bytes: usize) {
        self.setup.get_or_init(|| Setup {
            data: data.to_path_buf(),
            shards: shards as u64,
            tail_bytes: tail_bytes as u64,
            reserve: ReserveFile::new(data, shard),
        });
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.is_full.get()
    }

    pub fn reserve_bytes(&self) -> u64 {
        self.setup.get().map_or(0, |setup| setup.reserve.bytes())
    }

    /// What appends may still use. `None` if that is unknown.
    pub fn available_bytes(&self) -> Option<u64> {
        let (setup, sizes) = self.known()?;
        let held = match setup.reserve.is_usable() {
            true => setup.reserve.bytes(),
            false => {
                return Some(
                    self.surplus(sizes)
                        .saturating_sub(sizes.reserve * setup.shards),
                );
            }
        };
        Some((self.surplus(sizes) + held).saturating_sub(sizes.reserve))
    }

    #[inline]
    pub(crate) fn segment_bytes_max(&self) -> u64 {
        self.sizes.get().map_or(u64::MAX, |it| it.segment_bytes_max)
    }

    /// Whether there is space for so many bytes that no batch needs yet.
    pub(crate) fn can_preallocate(&self, bytes: u64) -> bool {
        let has_plenty = |available| available / 2 >= bytes;
        !self.is_full() && self.available_bytes().is_none_or(has_plenty)
    }

    /// Whether appends must wait for allocations, so that the reserve can take every accepted batch.
    #[inline]
    pub(crate) fn is_overcommitted(&self) -> bool {
        (self.sizes.get()).is_some_and(|sizes| self.unallocated.get() > sizes.reserve / 2)
    }

    /// Whether logs should allocate for their journaled batches now, before the shard is overcommitted.
    #[inline]
    pub(crate) fn is_nearly_overcommitted(&self) -> bool {
        (self.sizes.get()).is_some_and(|sizes| self.unallocated.get() > sizes.reserve / 4)
    }

    pub(crate) fn set_unallocated(&self, segment: &Unallocated, bytes: u64) {
        let total = segment.total.get_or_init(|| Rc::clone(&self.unallocated));
        let before = segment.bytes.replace(bytes);
        total.set(total.get() - before + bytes);
        // Each log accepts one batch even while the shard is overcommitted.
        if bytes > before && self.is_overcommitted() && self.available_bytes() < Some(total.get()) {
            self.is_full.set(true);
        }
    }

    /// Grants at least the `needed` bytes of accepted batches, and up to `wanted` if space is plentiful.
    pub(crate) async fn grant<I: Io>(&self, io: &I, needed: u64, wanted: u64) -> Grant<'_> {
        let wanted = self.extent_bytes_max().clamp(needed, wanted);
        if self.is_allowed(wanted) {
            return self.take(wanted);
        }
        let _guard = self.lock.lock().await;
        if !self.is_full() && !self.is_allowed(wanted) {
            self.measure(io).await;
        }
        if !self.is_full() && self.available_bytes().is_none_or(|it| it >= needed) {
            return self.take(block_floor(self.allowance.get() / 4).clamp(needed, wanted));
        }
        self.is_full.set(true);
        self.release(io, needed, |sizes| sizes.reserve / 8).await;
        self.take(needed)
    }

    /// An allocation found no space. `was_minimal`: a smaller one would not do, so a quota may be used up that measurements do not show.
    pub(crate) fn note_refusal(&self, was_minimal: bool) {
        self.allowance.set(0);
        self.released.set(0);
        if was_minimal && self.known().is_some() {
            self.is_full.set(true);
        }
    }

    /// Releases space for a checkpoint that could not be written. Returns whether another attempt may succeed.
    pub(crate) async fn release_for_checkpoint<I: Io>(&self, io: &I, bytes: u64) -> bool {
        let _guard = self.lock.lock().await;
        self.note_refusal(true);
        self.release(io, bytes, |sizes| sizes.reserve / 16).await
    }

    /// Whether the cleaner may write so many bytes. It never makes the disk full, and may use the reserve once it is.
    pub(crate) async fn grant_to_cleaner<I: Io>(&self, io: &I, bytes: u64) -> bool {
        if !self.is_allowed(bytes) {
            let _guard = self.lock.lock().await;
            self.measure(io).await;
            // A large disk has more headroom than small files need.
            if self.is_full() && self.free.get() < CLEANER_FREE_BYTES_MIN + bytes {
                let floor = |sizes: Sizes| sizes.reserve / 8 + self.unallocated.get();
                return self.release(io, bytes, floor).await;
            }
            if !self.is_full() && !self.can_preallocate(bytes + MARGIN_BYTES) {
                return false;
            }
        }
        drop(self.take(bytes));
        true
    }

    /// Measures the disk, adjusts the reserve, and decides whether the disk is full. Must be called regularly.
    pub async fn review<I: Io>(&self, io: &I) {
        let _guard = self.lock.lock().await;
        self.measure(io).await;
        let Some((setup, sizes)) = self.known() else {
            return;
        };
        let reserve = &setup.reserve;
        if (self.reviews.replace(self.reviews.get() + 1)).is_multiple_of(RELOAD_REVIEWS) {
            reserve.load(io).await;
        }
        let was_full = self.is_full();
        let required = match was_full {
            true => sizes.resume_bytes() + self.unallocated.get(),
            false => MARGIN_BYTES,
        };
        let has_space = self.available_bytes() >= Some(required);
        self.is_full.set(was_full || !has_space);
        // Until appends resume, the reserve also collects the space that they wait for.
        let target = sizes.reserve + if has_space { 0 } else { required };
        let (held, given) = (reserve.bytes(), self.given_to_headroom.get());
        let mut wanted = target.min(held + self.surplus(sizes) / setup.shards);
        if was_full && self.free.get() < sizes.headroom / 2 {
            let step = (sizes.headroom - self.free.get())
                .min((sizes.reserve / 4).saturating_sub(given))
                .min(held.saturating_sub(sizes.reserve / 8 + self.unallocated.get()));
            self.given_to_headroom.set(given + step);
            wanted = wanted.min(held - step);
        }
        self.resize(io, reserve, wanted).await;
        if reserve.bytes() > held {
            self.released.set(0);
            (self.given_to_headroom).set(given.saturating_sub(reserve.bytes() - held));
        }
        if was_full && has_space && (reserve.bytes() >= sizes.reserve || !reserve.is_usable()) {
            self.given_to_headroom.set(0);
            self.is_full.set(false);
        }
    }

    fn known(&self) -> Option<(&Setup, Sizes)> {
        self.setup.get().zip(self.sizes.get())
    }

    fn surplus(&self, sizes: Sizes) -> u64 {
        self.free.get().saturating_sub(sizes.headroom)
    }

    /// All logs together preallocate about a quarter of the available space at most, so a full disk holds little unused space.
    fn extent_bytes_max(&self) -> u64 {
        let (Some(setup), Some(available)) = (self.setup.get(), self.available_bytes()) else {
            return u64::MAX;
        };
        // Each segment that this process writes holds one reference.
        let segments = Rc::strong_count(&self.unallocated) as u64 * setup.shards;
        block_floor(available / 4 / segments).max(EXTENT_BYTES_MIN)
    }

    fn is_allowed(&self, bytes: u64) -> bool {
        self.known().is_none() || !self.is_full() && bytes <= self.allowance.get()
    }

    fn take(&self, bytes: u64) -> Grant<'_> {
        for left in [&self.free, &self.allowance] {
            left.set(left.get().saturating_sub(bytes));
        }
        let in_flight = &self.in_flight;
        in_flight.set(in_flight.get() + bytes);
        Grant { bytes, in_flight }
    }

    async fn measure<I: Io>(&self, io: &I) {
        let Some(setup) = self.setup.get() else {
            return;
        };
        let in_flight = self.in_flight.get();
        let volume = io.volume_bytes(&setup.data).await;
        let Some(volume) = volume.filter(|it| it.total >= VOLUME_BYTES_MIN) else {
            self.sizes.set(None);
            return self.is_full.set(false);
        };
        let free = (volume.usable).saturating_sub(in_flight.max(self.in_flight.get()));
        self.free.set(free);
        let sizes = Sizes::of(volume.total, free, setup.shards, setup.tail_bytes);
        self.sizes.set(Some(sizes));
        let available = self.available_bytes().unwrap_or(0);
        self.allowance
            .set(available / ALLOWANCE_PARTS / setup.shards);
    }

    /// Takes `bytes` from the reserve, as far as it stays above `floor`. Returns whether it had all of them. The caller holds the lock.
    async fn release<I: Io>(&self, io: &I, bytes: u64, floor: impl Fn(Sizes) -> u64) -> bool {
        let Some((Setup { reserve, .. }, sizes)) = self.known() else {
            return false;
        };
        if !reserve.is_usable() {
            self.measure(io).await;
            return self.surplus(sizes) >= floor(sizes) + bytes;
        }
        if self.released.get() < bytes {
            // Each step costs a flush, and thousands of logs may wait.
            let step = self.unallocated.get().min(sizes.reserve / 16).max(bytes) + METADATA_BYTES;
            let held = reserve.bytes();
            let step = step.min(held.saturating_sub(floor(sizes)));
            self.resize(io, reserve, held - step).await;
            (self.released).set(self.released.get() + held.saturating_sub(reserve.bytes()));
        }
        let released = self.released.get();
        self.released.set(released.saturating_sub(bytes));
        released >= bytes
    }

    async fn resize<I: Io>(&self, io: &I, reserve: &ReserveFile, bytes: u64) {
        let held = reserve.bytes();
        reserve.resize(io, bytes).await;
        (self.free).set((self.free.get() + held).saturating_sub(reserve.bytes()));
    }
}

/// Whether an operation failed because the disk or a quota is full.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
