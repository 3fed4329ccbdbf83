//! A bound on memory, and charges on it that give themselves back wherever they end.
//!
//! A charge belongs to the budget that it was taken from, however many shards it travels to with the bytes it stands for: whoever holds
//! those holds it too, so no path on which they are dropped can forget to give it back.

use super::pressure;
use atomic_waker::AtomicWaker;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Clones are handles to the same budget.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Ledger>);

#[derive(Debug)]
struct Ledger {
    charged: AtomicUsize,
    bytes_max: usize,
    /// Under memory pressure, nothing more is granted once more than this is charged.
    reduced_bytes: usize,
    /// How often somebody could get nothing and nothing in its place.
    shortages: AtomicUsize,
    released: ReleaseSignal,
}

/// Wakes the tasks that wait for a resource when any thread releases some of it. Clones are handles to the same signal.
#[derive(Clone, Debug, Default)]
pub struct ReleaseSignal(Arc<Subscribers>);

#[derive(Debug, Default)]
struct Subscribers {
    /// Spares a release the lock while no task waits.
    any: AtomicBool,
    wakers: Mutex<Vec<Arc<AtomicWaker>>>,
}

/// Bytes of a budget that are in use until this is dropped, on whichever thread.
#[derive(Debug)]
#[must_use = "a charge that is dropped is given back"]
pub struct Charge {
    ledger: Arc<Ledger>,
    bytes: usize,
}

impl MemoryBudget {
    pub fn new(bytes_max: usize) -> MemoryBudget {
        MemoryBudget::with_limits(bytes_max, bytes_max)
    }

    /// A budget that is reduced under memory [`pressure`]. A charge of any size still passes once
    /// others have been released.
    pub fn elastic(bytes_max: usize) -> MemoryBudget {
        MemoryBudget::with_limits(bytes_max, bytes_max / pressure::REDUCTION)
    }

    fn with_limits(bytes_max: usize, reduced_bytes: usize) -> MemoryBudget {
        MemoryBudget(Arc::new(Ledger {
            charged: AtomicUsize::new(0),
            bytes_max,
            reduced_bytes,
            shortages: AtomicUsize::new(0),
            released: ReleaseSignal::default(),
        }))
    }

    /// Fires whenever a charge shrinks or is dropped.
    pub fn released(&self) -> ReleaseSignal {
        self.0.released.clone()
    }

    pub fn charged(&self) -> usize {
        self.0.charged.load(Ordering::Relaxed)
    }

    /// Bytes that can still be charged.
    pub fn left(&self) -> usize {
        self.0.left(self.charged(), pressure::is_high)
    }

    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Somebody could get nothing, and has nothing to take in its place: who holds charges may hear of it.
    pub fn note_shortage(&self) {
        self.0.shortages.fetch_add(1, Ordering::Relaxed);
    }

    /// How often [`MemoryBudget::note_shortage`] was called.
    pub fn shortages(&self) -> usize {
        self.0.shortages.load(Ordering::Relaxed)
    }

    /// Takes `bytes` bytes of the budget, or nothing if it has not that many left.
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        let mut charge = self.empty_charge();
        charge.resize(bytes).then_some(charge)
    }

    /// As [`MemoryBudget::try_charge`], whatever the memory pressure. It is for a caller that holds
    /// another charge of this budget, which alone could fill the reduced budget on every attempt.
    pub fn try_charge_again(&self, bytes: usize) -> Option<Charge> {
        let mut charge = self.empty_charge();
        charge.resize_under(bytes, || false).then_some(charge)
    }

    fn empty_charge(&self) -> Charge {
        Charge {
            ledger: Arc::clone(&self.0),
            bytes: 0,
        }
    }
}

impl Ledger {
    fn is_half_full(&self, is_pressure_high: bool) -> bool {
        let limit = if is_pressure_high {
            self.reduced_bytes
        } else {
            self.bytes_max
        };
        self.charged.load(Ordering::Relaxed) > limit / 2
    }

    #[inline]
    fn left(&self, charged: usize, is_pressure_high: impl FnOnce() -> bool) -> usize {
        if charged > self.reduced_bytes && is_pressure_high() {
            return 0;
        }
        self.bytes_max.saturating_sub(charged)
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// How often its budget was short so far.
    pub fn shortages(&self) -> usize {
        self.ledger.shortages.load(Ordering::Relaxed)
    }

    /// Whether more than half of what its budget allows at the moment is in use.
    pub fn is_under_pressure(&self) -> bool {
        self.ledger.is_half_full(pressure::is_high())
    }

    /// Makes it a charge of `bytes` bytes. False, and nothing changes, if the budget has not that many more left.
    pub fn resize(&mut self, bytes: usize) -> bool {
        self.resize_under(bytes, pressure::is_high)
    }

    #[inline]
    fn resize_under(&mut self, bytes: usize, is_pressure_high: impl Fn() -> bool) -> bool {
        let charged = &self.ledger.charged;
        if bytes < self.bytes {
            charged.fetch_sub(self.bytes - bytes, Ordering::SeqCst);
            self.ledger.released.notify();
        } else if bytes > self.bytes {
            let more = bytes - self.bytes;
            let taken = charged.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |charged| {
                (more <= self.ledger.left(charged, &is_pressure_high)).then(|| charged + more)
            });
            if taken.is_err() {
                return false;
            }
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl ReleaseSignal {
    /// Wakes `waker` at the next release. The caller must check the resource after this call.
    pub fn subscribe(&self, waker: &Arc<AtomicWaker>) {
        let mut wakers = self.wakers();
        if !wakers.iter().any(|known| Arc::ptr_eq(known, waker)) {
            wakers.push(waker.clone());
        }
        self.0.any.store(true, Ordering::SeqCst);
        // Either the caller's check sees a concurrent release, or that release sees the flag.
        fence(Ordering::SeqCst);
    }

    /// Call it after the release. A release on another thread than the waiter's must be a `SeqCst` operation.
    #[inline]
    pub fn notify(&self) {
        if self.0.any.load(Ordering::SeqCst) {
            self.wake_all();
        }
    }

    #[cold]
    fn wake_all(&self) {
        let mut wakers = self.wakers();
        self.0.any.store(false, Ordering::SeqCst);
        wakers.drain(..).for_each(|waker| waker.wake());
    }

    fn wakers(&self) -> MutexGuard<'_, Vec<Arc<AtomicWaker>>> {
        self.0.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_is_given_back_where_it_ends() {
        let budget = MemoryBudget::new(100);
        let charge = budget.try_charge(60).expect("there is room");
        assert!(budget.try_charge(41).is_none());
        let other = budget.try_charge(40).expect("there is room");
        assert_eq!(budget.left(), 0);
        std::thread::scope(|scope| scope.spawn(move || drop(charge)).join()).expect("it ends");
        assert_eq!(budget.charged(), 40);
        drop(other);
        assert_eq!(budget.charged(), 0);
    }

    #[test]
    fn under_pressure_an_elastic_budget_grants_only_while_little_is_charged() {
        let left = |budget: MemoryBudget| [0, 25, 26].map(|it| budget.0.left(it, || true));
        assert_eq!(left(MemoryBudget::elastic(100)), [100, 75, 0]);
        assert_eq!(left(MemoryBudget::new(100)), [100, 75, 74]);
        assert_eq!(MemoryBudget::elastic(100).0.left(26, || false), 74);
    }

    #[test]
    fn a_reduced_budget_is_half_full_before_it_refuses() {
        let budget = MemoryBudget::elastic(100);
        let _charge = budget.try_charge(13).expect("there is room");
        assert_eq!(
            [false, true].map(|it| budget.0.is_half_full(it)),
            [false, true]
        );
    }

    #[test]
    fn a_charge_shrinks_and_grows_within_the_budget() {
        let budget = MemoryBudget::new(100);
        let mut charge = budget.try_charge(60).expect("there is room");
        assert!(charge.resize(10));
        assert_eq!(budget.left(), 90);
        assert!(!charge.resize(101) && charge.bytes() == 10);
        assert!(charge.resize(100));
        assert_eq!(budget.left(), 0);
    }
}
