//! A bounded cache of what was read from the object store. A lookup never waits: it starts the load and names who is to be woken.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::tiering::ObjectId;

use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::budgets::remote_memory::CacheSize;
use crate::task::event::Event;

/// A failed load is the response to lookups for this long.
const FAILURE_MS: u64 = 500;
/// A loaded item is kept at least this long for the reader that asked for it.
const UNREAD_MS_MIN: u64 = 2_000;
/// Items become evictable as they age, so those who wait for room look again after this long.
const FULL_RETRY_MS: u64 = 100;
/// Reading ahead evicts only spent items, and those that were idle for this long.
const IDLE_MS: u64 = 60_000;
/// A cache without a lookup for this long leaves its part of the broker's memory to the others.
const ACTIVE_MS: u64 = 5_000;

/// What an item is charged beside its own bytes.
const OVERHEAD_BYTES: usize = 512;

/// An object, and a position in it.
pub(crate) type Key = (ObjectId, u64);

pub(crate) trait Item: Clone + 'static {
    fn memory_bytes(&self) -> usize;
}

pub trait Waiter {
    fn wake(&self);
}

impl Waiter for Event {
    fn wake(&self) {
        self.notify();
    }
}

/// Why a lookup has no result.
#[derive(Clone, Debug)]
pub enum Miss {
    /// The waiter is woken when the load ends.
    Loading,
    /// The waiter is woken when there may be room.
    Full,
    Failed(StoreError),
}

/// In the order of eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    /// A reader has gone past it.
    Spent,
    Read,
    Unread,
}

type Rank = (Use, Instant, Key);

enum State<T> {
    Loading(Vec<Rc<dyn Waiter>>),
    Loaded(Result<T, StoreError>, Rank),
}

struct Slot<T> {
    state: State<T>,
    bytes: usize,
}

struct Items<T> {
    slots: BTreeMap<Key, Slot<T>>,
    /// The loaded ones.
    ranks: BTreeSet<Rank>,
    awaiting_room: Vec<Rc<dyn Waiter>>,
    bytes: usize,
}

/// It may exceed its size by one item, so that the largest batch can be read.
pub(crate) struct Cache<I: Io, T> {
    io: I,
    size: RefCell<CacheSize>,
    last_lookup: Cell<Instant>,
    /// How long read and unread items are safe from other readers.
    ages_min: [u64; 2],
    items: Rc<RefCell<Items<T>>>,
}

impl<I: Io, T: Item> Cache<I, T> {
    /// With `is_read_in_parts`, an item stays for its reader until [`Cache::mark_spent`], or until that reader pauses.
    pub(crate) fn new(io: I, size: CacheSize, is_read_in_parts: bool) -> Self {
        let items = Items {
            slots: BTreeMap::new(),
            ranks: BTreeSet::new(),
            awaiting_room: Vec::new(),
            bytes: 0,
        };
        Cache {
            io,
            size: RefCell::new(size),
            last_lookup: Cell::default(),
            ages_min: [
                if is_read_in_parts { UNREAD_MS_MIN } else { 0 },
                UNREAD_MS_MIN,
            ],
            items: Rc::new(RefCell::new(items)),
        }
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.size.borrow().bytes()
    }

    /// Grows or shrinks the cache to its part of the broker's memory.
    pub(crate) fn review_size(&self) {
        let now = self.io.now();
        let mut size = self.size.borrow_mut();
        let mut items = self.items.borrow_mut();
        let is_active = size.is_active() && now < self.last_lookup.get().after_ms(ACTIVE_MS);
        size.adjust(is_active, items.bytes);
        // What was read ahead for a reader that pauses stays, unless another shard needs the room.
        let ages = if size.is_pool_short() {
            self.ages_min
        } else {
            [IDLE_MS; 2]
        };
        items.evict(size.bytes(), now, ages);
        size.adjust(is_active, items.bytes);
    }

    /// Without a waiter this reads ahead: it leaves a quarter of the cache to other lookups, and does not count as a use.
    /// `bytes` is an estimate, which is charged during the load.
    pub(crate) fn get<F: Future<Output = Result<T, StoreError>> + 'static>(
        &self,
        key: Key,
        bytes: usize,
        waiter: Option<&Rc<dyn Waiter>>,
        load: impl FnOnce() -> F,
    ) -> Result<T, Miss> {
        let (now, mut items) = (self.io.now(), self.items.borrow_mut());
        self.last_lookup.set(now);
        if !self.size.borrow().is_active() {
            self.size.borrow_mut().adjust(true, items.bytes);
        }
        match items.slots.get_mut(&key).map(|slot| &mut slot.state) {
            Some(State::Loading(waiters)) => {
                let is_new = |new: &&Rc<dyn Waiter>| !waiters.iter().any(|it| Rc::ptr_eq(it, new));
                let new = waiter.filter(is_new).cloned();
                waiters.extend(new);
                return Err(Miss::Loading);
            }
            Some(State::Loaded(Ok(item), _)) => {
                let item = item.clone();
                if waiter.is_some() {
                    items.rerank(key, Use::Read, now);
                }
                return Ok(item);
            }
            Some(State::Loaded(Err(error), (_, at, _))) if now < at.after_ms(FAILURE_MS) => {
                return Err(Miss::Failed(error.clone()));
            }
            Some(State::Loaded(Err(_), _)) => items.remove(key),
            None => {}
        }
        let bytes = bytes + OVERHEAD_BYTES;
        let has_room = match waiter {
            Some(_) => {
                items.evict(self.bytes_max().saturating_sub(bytes), now, self.ages_min);
                items.bytes < self.bytes_max()
            }
            None => (self.bytes_max() / 4 * 3)
                .checked_sub(bytes)
                .is_some_and(|left| items.evict(left, now, [IDLE_MS; 2])),
        };
        if !has_room {
            if waiter.is_some() && items.awaiting_room.is_empty() {
                let (io, shared) = (self.io.clone(), self.items.clone());
                self.io.spawn(async move {
                    io.sleep_until(now.after_ms(FULL_RETRY_MS)).await;
                    wake_for_room(&shared);
                });
            }
            items.awaiting_room.extend(waiter.cloned());
            return Err(Miss::Full);
        }
        let state = State::Loading(Vec::from_iter(waiter.cloned()));
        items.slots.insert(key, Slot { state, bytes });
        items.bytes += bytes;
        let (io, shared, loading) = (self.io.clone(), self.items.clone(), load());
        self.io.spawn(async move {
            let result = loading.await;
            let waiters = shared.borrow_mut().finish(key, result, io.now());
            waiters.iter().for_each(|it| it.wake());
        });
        Err(Miss::Loading)
    }

    /// Adds an item that this shard has written.
    pub(crate) fn insert(&self, key: Key, item: T) {
        let (now, mut items) = (self.io.now(), self.items.borrow_mut());
        let bytes = item.memory_bytes() + OVERHEAD_BYTES;
        if items.evict(self.bytes_max().saturating_sub(bytes), now, self.ages_min) {
            let rank = (Use::Read, now, key);
            let state = State::Loaded(Ok(item), rank);
            items.remove(key);
            items.slots.insert(key, Slot { state, bytes });
            items.ranks.insert(rank);
            items.bytes += bytes;
        }
    }

    /// Makes an item the first to be evicted.
    pub(crate) fn mark_spent(&self, key: Key) {
        (self.items.borrow_mut()).rerank(key, Use::Spent, self.io.now());
        wake_for_room(&self.items);
    }
}

fn wake_for_room<T>(items: &RefCell<Items<T>>) {
    let waiters = std::mem::take(&mut items.borrow_mut().awaiting_room);
    waiters.iter().for_each(|it| it.wake());
}

impl<T: Item> Items<T> {
    fn rerank(&mut self, key: Key, new_use: Use, now: Instant) {
        if let Some(State::Loaded(_, rank)) = self.slots.get_mut(&key).map(|it| &mut it.state) {
            self.ranks.remove(rank);
            *rank = (new_use, now, key);
            self.ranks.insert(*rank);
        }
    }

    fn remove(&mut self, key: Key) {
        if let Some(slot) = self.slots.remove(&key) {
            self.bytes -= slot.bytes;
            if let State::Loaded(_, rank) = slot.state {
                self.ranks.remove(&rank);
            }
        }
    }

    /// Evicts down to `bytes`, and returns whether it got there. Read and unread items stay until they have these ages.
    fn evict(&mut self, bytes: usize, now: Instant, [read_ms, unread_ms]: [u64; 2]) -> bool {
        let first_key = (ObjectId::default(), 0);
        for (kind, age_ms) in [
            (Use::Spent, 0),
            (Use::Read, read_ms),
            (Use::Unread, unread_ms),
        ] {
            while self.bytes > bytes
                && let Some(&(found, at, key)) =
                    (self.ranks.range((kind, Instant(0), first_key)..)).next()
                && found == kind
                && at.after_ms(age_ms) <= now
            {
                self.remove(key);
            }
        }
        self.bytes <= bytes
    }

    fn finish(
        &mut self,
        key: Key,
        result: Result<T, StoreError>,
        now: Instant,
    ) -> Vec<Rc<dyn Waiter>> {
        let Some(slot) = self.slots.get_mut(&key) else {
            return Vec::new();
        };
        let State::Loading(waiters) = &mut slot.state else {
            return Vec::new();
        };
        let waiters = std::mem::take(waiters);
        let bytes = result.as_ref().map_or(0, T::memory_bytes) + OVERHEAD_BYTES;
        self.bytes = self.bytes + bytes - std::mem::replace(&mut slot.bytes, bytes);
        let rank = (Use::Unread, now, key);
        slot.state = State::Loaded(result, rank);
        self.ranks.insert(rank);
        waiters
    }
}
